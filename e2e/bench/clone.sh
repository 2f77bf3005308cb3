#!/bin/bash
# Times a fresh installation of cert-manager, a CRD, PostgreSQL and a web server, and clones of that cluster, as root
# and as the ordinary user alice. Each time is from the `minik8s dev` command until the web server answers with the
# number of rows. The clones have no registry. Fails if one lacks anything, or accepts another cluster's credentials.
#
# usage: clone.sh MINIK8S BUILD     BUILD is the output of clone/build.sh
#   RUNS   runs for each median (3)
#   ROWS   rows in the database (100000)
#   NODES  nodes of the cluster (1)
#   USERS  who saves and clones ("root alice")
set -euo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "$0")")
# shellcheck source=../scenarios/rootless/lib.sh
. "$here/../scenarios/rootless/lib.sh"
build=$(realpath "${2:?usage: clone.sh MINIK8S BUILD}")
isolate "$@"

: "${RUNS:=3}" "${ROWS:=100000}" "${NODES:=1}" "${USERS:=root alice}"
readonly CLONES=(a b c)
readonly CHECKSUM_QUERY="select md5(string_agg(key::text, '' order by id)) from orders"

# The functions act on the cluster named $cluster of $user. What they keep of a saved cluster is in $saved.
main() {
  local user owner run saved cluster=original
  for user in $USERS; do
    saved=$CLUSTER_DIR/saved-by-$user
    for ((run = 0; run < RUNS; run++)); do
      install_application
      save
      remove
    done
  done

  stop_registry
  cluster=clone
  for user in $USERS; do
    for owner in $USERS; do
      saved=$CLUSTER_DIR/saved-by-$owner
      install -m 600 -o "$user" "$saved/cluster.tar" "$(home)/cluster.tar"
      if [ "$owner" != "$user" ]; then
        clear_cache
        time_clone "clone of $owner's file, cold cache"
        continue
      fi
      for ((run = 0; run < RUNS; run++)); do
        clear_cache
        time_clone 'clone, cold cache'
        time_clone 'clone, warm cache'
      done
      clear_cache
      run_clones_at_once
    done
  done
  report
}

install_application() {
  clear_cache
  start_clock
  start --nodes "$NODES"
  kubectl create namespace cert-manager >/dev/null
  kubectl create -f "$build/cert-manager.yaml" -f "$here/clone/database.yaml" >/dev/null
  kubectl rollout status statefulset/db --timeout "${TIMEOUT_SECONDS}s" >/dev/null
  sql "create table orders (id serial primary key, key uuid default gen_random_uuid());
    insert into orders select from generate_series(1, $ROWS)"
  await_webhook
  await kubectl apply -f "$here/clone/shop.yaml"
  await answers_at_localhost
  record 'fresh installation, cold cache'
}

save() {
  mkdir -p "$saved"
  sql "$CHECKSUM_QUERY" >"$saved/checksum"
  field '.data.tls\.crt' secret ca | base64 -d >"$saved/issuer.crt"
  export_credentials "$saved"
  start_clock
  minik8s dev save "$(home)/cluster.tar"
  record 'dev save'
  mv "$(home)/cluster.tar" "$saved"
}

time_clone() { # LABEL
  start_clock
  start --from "$(home)/cluster.tar"
  await answers_at_localhost
  record "$1"
  issue_certificate
  record "$1, until a new certificate"
  check_contents
  remove
}

run_clones_at_once() {
  local cluster other pid pids=()
  start_clock
  for cluster in "${CLONES[@]}"; do
    start --from "$(home)/cluster.tar" &
    pids+=($!)
  done
  for pid in "${pids[@]}"; do wait "$pid"; done
  for cluster in "${CLONES[@]}"; do await answers "$ROWS"; done
  record "${#CLONES[@]} clones at once, cold cache"

  for cluster in "${CLONES[@]}"; do
    issue_certificate
    check_contents
    sql 'insert into orders default values'
    export_credentials "$CLUSTER_DIR/credentials-$cluster"
  done
  for cluster in "${CLONES[@]}"; do
    await answers $((ROWS + 1))
    for other in "${CLONES[@]}"; do
      [ "$other" = "$cluster" ] || await prints '^401 (401|000)$' status_codes "$CLUSTER_DIR/credentials-$other"
    done
    await prints '^200 200$' status_codes "$CLUSTER_DIR/credentials-$cluster"
  done
  for cluster in "${CLONES[@]}"; do remove; done
}

check_contents() {
  await prints "^$(<"$saved/checksum")$" sql "$CHECKSUM_QUERY"
  await prints '^EUR$' field .spec.currency shop shop
  field '.data.tls\.crt' secret new | base64 -d | openssl verify -CAfile "$saved/issuer.crt" >/dev/null
  await prints 'webhook.cert-manager.io" denied' create_certificate invalid ''
  await prints '^401 (401|000)$' status_codes "$saved"
}

issue_certificate() {
  await_webhook
  await create_certificate new new.test
  await kubectl wait --for condition=Ready certificate/new
}

create_certificate() { # NAME DNS-NAME
  kubectl create -f - <<YAML
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: $1}
spec: {secretName: $1, dnsNames: [$2], privateKey: {algorithm: ECDSA}, issuerRef: {name: ca}}
YAML
}

export_credentials() { # DIRECTORY
  local key
  mkdir -p "$1"
  kubectl create token default >"$1/token"
  for key in client-certificate-data client-key-data; do
    kubectl config view --raw -o "jsonpath={.users[0].user.$key}" | base64 -d
  done >"$1/admin.pem"
}

# Prints the status codes for a ServiceAccount token and for the admin's certificate. 000 is a failed handshake.
status_codes() { # CREDENTIALS-DIRECTORY
  local server
  server=$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
  local request=(curl --silent --insecure --max-time 5 --output /dev/null --write-out '%{http_code}' "$server/api")
  echo "$("${request[@]}" --oauth2-bearer "$(<"$1/token")") $("${request[@]}" --cert "$1/admin.pem")"
}

start() { # FLAG...
  minik8s dev --detach --name "$cluster" --image-cache-dir "$(home)/cache" \
    --registries "$CLUSTER_DIR/registries.yaml" "$@"
}

# Prints the output only on a failure.
minik8s() { # ARGUMENT...
  local output command=("$CLUSTER_DIR/bin/minik8s" "$@" --data-dir "$(home)/$cluster")
  [ "$user" = root ] || command=(as "$user" "${command[@]}")
  output=$("${command[@]}" 2>&1) || { echo "FAILED: ${command[*]}: $output" >&2 && exit 1; }
}

stop_registry() {
  kill "$(pgrep --parent "$registry_shell")"
  await prints "Couldn't connect|Could not connect|refused" curl --max-time 5 "http://$REGISTRY/v2/"
}

# Root's data directories are where remove_cluster looks for them.
home() { if [ "$user" = root ]; then echo "$CLUSTER_DIR"; else echo "$CLUSTER_DIR/$user"; fi; }
remove() { minik8s dev rm; }
clear_cache() { rm -rf "$(home)/cache"; }
kubectl() { command kubectl --kubeconfig "$(home)/$cluster/kubeconfig.yaml" --cache-dir "$CLUSTER_DIR/kubectl" "$@"; }
sql() { kubectl exec db-0 -- psql -h /tmp -qAtc "$1"; }
answers() { prints "^$1$" kubectl get --raw /api/v1/namespaces/default/services/shop:8080/proxy/; }
answers_at_localhost() { prints "^$ROWS$" curl --silent --show-error --max-time 5 http://localhost:8080; }
await_webhook() { await kubectl --namespace cert-manager wait --for condition=Available deployments --all; }

# As `expect`, but silent, and precise enough for a measurement.
await() { # CONDITION...
  local deadline=$((SECONDS + TIMEOUT_SECONDS)) output
  until output=$("$@" 2>&1); do
    if [ $SECONDS -ge $deadline ]; then
      printf "FAILED in %s's cluster %s: %s\n%s\n" "$user" "$cluster" "$*" "$output" >&2
      tail "$(home)/$cluster/dev.log" >&2
      minik8s doctor
      exit 1
    fi
    sleep 0.1
  done
}

# Without the sync, the first fsync of a run would wait for the writes of the previous one.
start_clock() {
  sync --file-system "$CLUSTER_DIR"
  started_ms=$(date +%s%3N)
}

record() { # LABEL
  printf '%s: %s\t%d\tms\n' "$user" "$1" $(($(date +%s%3N) - started_ms)) | tee -a "$CLUSTER_DIR/times" >&2
}

report() {
  printf '| time | median, s | range, s | runs |\n|---|---|---|---|\n'
  jq --null-input --raw-input --raw-output '[inputs | split("\t")] | group_by(.[0])[] | .[0][0] as $name
    | map(.[1] | tonumber / 100 | round / 10) | sort
    | "| \($name) | \(.[length / 2 | floor]) | \(min) to \(max) | \(length) |"' "$CLUSTER_DIR/times"
  echo "$ROWS rows, $NODES node(s), a file of $(($(stat --format %s "$saved/cluster.tar") >> 20)) MiB;" \
    "load average $(cut -d' ' -f1 /proc/loadavg) on $(nproc) cores"
}

set_up_host "$1"
mount_private_var
start_registry "$build/images"
registry_shell=$!
mirror_config registry.k8s.io docker.io quay.io >"$CLUSTER_DIR/registries.yaml"
main
