# shellcheck shell=bash
# A development cluster of three nodes, for a user without sudo. Nothing loads a kernel module for it.
# variant: user

# shellcheck source=../user.sh
. ./user.sh
readonly WAIT=--ready-timeout=${TIMEOUT_SECONDS}s
export KUBECONFIG=/home/user/.kube/config

# The files of a release, in place of the installed binary.
download_release() {
  rm /usr/local/bin/minik8s
  cp install.sh /home/user
  ln -s /e2e/bin/minik8s /home/user/minik8s-linux-amd64
  ln -s /e2e/images.tar /home/user/web.tar
  (cd /home/user && sha256sum minik8s-linux-amd64 >SHA256SUMS)
}

# A module that the kernel loads on demand adds sysctls, so only those from before are compared.
host_settings() {
  [ -e /tmp/sysctls ] || find /proc/sys -type f -perm -644 ! -name ns_last_pid >/tmp/sysctls
  xargs grep --no-messages '' </tmp/sysctls
  ip -brief link
  ip -brief -4 addr
  ip route
  [ ! -d /sys/module/nf_tables ] || nft list ruleset
  cat /proc/self/mounts
}

# Leaves out the base directories, and the files of kubectl and of the user's systemd and D-Bus.
leftovers() {
  find /etc /home /run /run/user/* /tmp /usr/local /var /dev/shm -xdev \
    \( -uid +999 -o -name '*minik8s*' \) ! -path '/home/user/.kube*' ! -path '/run/user/*/dbus-1*' \
    ! -path '/run/user/*/systemd/*' ! -path /home/user/.cache ! -path /home/user/.local/share | sort
  find /sys/fs/cgroup -name '*minik8s*'
  ps -e -o uid=,comm= | awk '$1 > 999 && $2 != "dbus-daemon"'
}

is_unchanged() { # FUNCTION
  diff "/tmp/$1" <("$1")
}

check_ingress() {
  eventually 'the Ingress answers' prints '^web saw' curl -sS --max-time 10 --header 'Host: web.test' localhost:20080
}

# pasta runs under Debian's AppArmor profile here.
check_outbound_network() {
  echo "$NODE_IP intranet.test" >>/etc/hosts
  systemd-socket-activate --listen "$NODE_IP:7000" --accept --inetd echo hello &
  eventually 'a pod resolves a name that only systemd-resolved knows' \
    prints "$NODE_IP" kubectl exec client -- nslookup -type=a intranet.test.
  expect 'it connects through pasta' kubectl exec client -- timeout 60 nc "$NODE_IP" 7000 -e grep -qx hello
}

check_memory_limit() {
  must 'a pod that exceeds its limit is created' create_pod over-limit
  eventually 'it is killed' prints OOMKilled container_states over-limit
}

check_clone() {
  local pod
  # Six nodes are about to share one emulated CPU.
  for pod in client guaranteed privileged; do must "pod $pod is deleted" delete_pod $pod; done
  user_runs minik8s dev save web.cluster
  user_runs minik8s dev --name copy --from web.cluster --detach "$WAIT"
  as_user minik8s kubeconfig --name copy >/tmp/copy.yaml
  eventually 'the web app runs in the clone' \
    prints '^web saw' kubectl --kubeconfig /tmp/copy.yaml exec web -- curl -sS --max-time 10 web
  user_runs minik8s dev rm copy
  rm /home/user/web.cluster
}

log_in
expect 'the user is in a logind session' prints '/session-.*\.scope$' as_user cat /proc/self/cgroup
download_release
user_runs sh install.sh --binary-only
host_settings >/tmp/host_settings
leftovers >/tmp/leftovers

user_runs minik8s check
user_runs minik8s dev --nodes 3 --detach "$WAIT"
user_runs minik8s kubeconfig --merge --use
user_runs minik8s image import web.tar
as_user /e2e/bin/kubectl proxy >/tmp/proxy.log 2>&1 &
proxy=$!

must 'the web app is created' kubectl apply --server-side --validate=false --filename manifests/web-app.yaml
must 'the web app is ready' is_ready web
must 'its client is ready' is_ready client
check_client
check_ingress
check_outbound_network
check_limits_and_privileges
check_memory_limit
check_clone
check_ingress
expect "the host's settings are as before while the cluster runs" is_unchanged host_settings

# shellcheck disable=SC2154
[ "$failures" = 0 ] || finish
pkill --parent $proxy
user_runs minik8s dev rm
expect "the host's settings are as before" is_unchanged host_settings
eventually 'no file, cgroup or process is left' is_unchanged leftovers
