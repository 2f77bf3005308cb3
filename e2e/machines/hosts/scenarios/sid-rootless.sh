# shellcheck shell=bash
# A rootless cluster on Debian sid, under the AppArmor profile that `check` advises on Ubuntu.
# variant: sid
# linux: latest

# shellcheck source=../user.sh
. ./user.sh
export KUBECONFIG=/home/user/.kube/config

start_cluster() {
  user_runs minik8s dev --detach "--ready-timeout=${TIMEOUT_SECONDS}s"
  eventually 'pasta runs under its own profile' prints '^pasta \(enforce\)' ps -o label= -C pasta,pasta.avx2
}

pasta_has_exited() {
  ! pgrep --list-name '^pasta'
}

echo 'abi <abi/4.0>, profile minik8s-test "/e2e/bin/minik8s" flags=(unconfined) { userns, }' >/etc/apparmor.d/minik8s-test
must 'the profile is loaded' apparmor_parser --replace /etc/apparmor.d/minik8s-test
log_in
user_runs minik8s check
start_cluster
expect "the profile's programs may not signal pasta" \
  prints 'not permitted|denied' aa-exec --profile minik8s-test -- pkill --signal CONT '^pasta'
user_runs minik8s kubeconfig --merge --use
user_runs minik8s image import /e2e/images.tar
as_user /e2e/bin/kubectl proxy >/tmp/proxy.log 2>&1 &
must 'the web app is created' kubectl apply --server-side --validate=false --filename manifests/web-app.yaml
check_client
check_limits_and_privileges
user_runs minik8s dev stop
eventually 'pasta ends with the cluster' pasta_has_exited

start_cluster
kill -KILL "$(ps -o ppid= -C pasta,pasta.avx2)"
eventually 'pasta ends with a killed launcher' pasta_has_exited
