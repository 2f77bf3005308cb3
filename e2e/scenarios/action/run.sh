#!/bin/bash
# Runs jobs with the GitHub Action in runner.py, and the manual's GitLab job, as an ordinary user.
# usage: run.sh MINIK8S [CASE...]
set -euo pipefail
here=$(dirname "$(realpath "$0")")
# shellcheck source=../rootless/lib.sh
. "$here/../rootless/lib.sh"
: "${1:?usage: run.sh MINIK8S [CASE...]}"
isolate "$@"

readonly CASES=(bad_inputs signature failing_job rootless_clone existing_cluster gitlab sudo_failing_job sudo_workflow)
readonly WORKSPACE=$CLUSTER_DIR/alice/work/app/app URL=http://$ROUTER:8000/minik8s LOG=$CLUSTER_DIR/job.log

test_bad_inputs() {
  job failed 'neither a file nor' binary=$'missing\n::error::text'
  job failed '"sha256" is required' binary="$URL"
  job failed "has the checksum $checksum" binary="$URL" sha256=0000
  job failed 'cannot download' binary="$URL-missing" sha256="$checksum"
  job failed '"name" must be' name=$'a\nPATH=b'
  job failed '"sudo" must be' sudo=yes
  job failed 'cannot have --data-dir' args=--data-dir=data
  job failed "unexpected argument '--a b; c'" args='--a b; c'
}

test_signature() {
  local key sums=$CLUSTER_DIR/bin/SHA256SUMS
  minisign -G -W -p "$CLUSTER_DIR/key.pub" -s "$CLUSTER_DIR/key" >/dev/null
  key=$(tail -1 "$CLUSTER_DIR/key.pub")
  job failed '"publisher-key" must be' publisher-key=key.pub
  echo "$checksum  install.sh" >"$sums"
  job failed 'cannot download SHA256SUMS.minisig' binary="$URL" publisher-key="$key"
  minisign -S -s "$CLUSTER_DIR/key" -m "$sums"
  job failed 'lists no binary' binary="$CLUSTER_DIR/bin/minik8s" publisher-key="$key"
  echo "$checksum  minik8s-linux-amd64" >"$sums"
  job failed 'signature of SHA256SUMS does not match' binary="$URL" publisher-key="$key"
  minisign -S -s "$CLUSTER_DIR/key" -m "$sums"
  job succeeded 'verified the signature' binary="$URL" publisher-key="$key"
}

test_failing_job() { # [INPUT=VALUE...]
  job failed 'log: ##[error]no database' "$@" args="--registries=$CLUSTER_DIR/registries.yaml" script="
    kubectl run app --image busybox -- sh -c 'echo \"##[error]no database\"; exit 1'
    timeout $TIMEOUT_SECONDS sh -c 'until minik8s doctor | grep -q \"no database\"; do sleep 1; done'
    false"
}

test_rootless_clone() {
  job succeeded node/ args=$'--node-label\ndisk=ssd\n' script='
    kubectl get nodes --selector disk=ssd --output name
    kubectl create configmap saved
    minik8s dev save --name ci "saved cluster.tar"'
  job succeeded configmap/saved from='saved cluster.tar' script='kubectl get configmaps --output name'
  job failed missing.tar from=missing.tar
}

test_existing_cluster() {
  as alice minik8s dev --name mine --detach >/dev/null
  job failed 'a cluster named mine exists' name=mine
  expect 'that cluster is left alone' prints Running as alice minik8s dev ls mine
  as alice minik8s dev rm mine >/dev/null
}

# GitLab runs `after_script` in a new shell.
test_gitlab() {
  local section script
  printf 'e2e:\n\tkubectl wait --for=condition=Ready nodes --all\n' >"$WORKSPACE/Makefile"
  for section in script after_script; do
    script=$(sed -nE "/^  $section:/,/^  [a-z]|^\`/s/^    - //p" "$e2e/../docs/develop/ci.md")
    in_workspace CI_JOB_ID=7 CI_JOB_STATUS=failed CI_PROJECT_DIR="$WORKSPACE" bash -ec "${script:?}" >"$LOG" 2>&1 ||
      fail "the GitLab job's $section failed"
  done
  assert_clusters_removed
  echo 'ok: the GitLab job'
}

test_sudo_failing_job() { with_sudo test_failing_job sudo=true; }

test_sudo_workflow() {
  with_sudo run_job succeeded 'configmap/saved' .github/workflows/cluster-action.yml save-and-clone \
    binary="$URL" sha256="$checksum"
}

with_sudo() { # COMMAND...
  printf 'Defaults !fqdn, !pam_acct_mgmt\nalice ALL=(ALL) NOPASSWD: ALL\n' >/etc/sudoers.d/alice
  "$@"
  rm /etc/sudoers.d/alice
}

job() { # RESULT TEXT [INPUT=VALUE...]
  run_job "$1" "$2" job.yml script "${@:3}"
}

run_job() { # RESULT TEXT RUNNER-ARGUMENT...
  in_workspace ./runner.py "${@:3}" >"$LOG" 2>&1 || true
  grep -qx "job $1" "$LOG" || fail "the job should have $1"
  grep -qF -- "$2" "$LOG" || fail "the job should have printed: $2"
  ! grep -q '^COMMAND: ' "$LOG" || fail 'text became a workflow command'
  [ "$1" = failed ] || ! grep -q "doctor's findings" "$LOG" || fail 'the doctor ran after a success'
  assert_clusters_removed
  echo "ok: the job $1 with: $2"
}

assert_clusters_removed() {
  local clusters
  clusters=$(as alice minik8s dev ls && "$CLUSTER_DIR/bin/minik8s" dev ls)
  ! grep -E '^(ci|clone)' <<<"$clusters" || fail 'the job has left a cluster'
}

in_workspace() { as alice env --chdir "$WORKSPACE" "$@"; }

fail() { # MESSAGE
  cat "$LOG" >&2
  echo "FAILED: $1" >&2
  exit 1
}

set_up_host "$1"
mount_private_var
add_program node
# shellcheck disable=SC2119
start_registry
on_router busybox httpd -p 8000 -h "$CLUSTER_DIR/bin"
checksum=$(sha256sum <"$1" | cut -d' ' -f1)
as alice mkdir -p "$WORKSPACE"
cp -R "$e2e/../.github" "$here"/{job.yml,runner.py} "$WORKSPACE"
ln -s "$CLUSTER_DIR/bin/minik8s" "$WORKSPACE"

shift
for name in "${@:-${CASES[@]}}"; do "test_$name"; done
