# shellcheck shell=bash
# The documented unit in an unprivileged LXC container with nesting, which is how Proxmox sets one up.

readonly ROOT=/var/lib/lxc/node/rootfs FIRST_ID=100000 HOST_IP=198.51.100.1
NODE_IP=198.51.100.2

# The container gets a copy of the machine's /etc, and its programs from a mount of /usr.
create_container() {
  mkdir -p $ROOT/{dev,e2e,proc,root,run,sys,tmp,usr,var/lib}
  cp -a /bin /sbin /lib /lib64 /etc $ROOT
  rm $ROOT/etc/{fstab,systemd/system/multi-user.target.wants/scenario.service}
  cp minik8s.service $ROOT/etc/systemd/system/
  chown -hR $FIRST_ID:$FIRST_ID $ROOT
  echo "root:$FIRST_ID:65536" | tee /etc/subuid >/etc/subgid
  cat >/var/lib/lxc/node/config <<CONFIG
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 $FIRST_ID 65536
lxc.idmap = g 0 $FIRST_ID 65536
lxc.apparmor.profile = generated
lxc.apparmor.allow_nesting = 1
lxc.mount.auto = sys:mixed
lxc.rootfs.path = dir:$ROOT
lxc.mount.entry = /usr usr none bind,ro
lxc.mount.entry = /e2e e2e none bind,ro
lxc.net.0.type = veth
lxc.net.0.veth.pair = lxc0
lxc.net.0.flags = up
lxc.net.0.ipv4.address = $NODE_IP/24
lxc.net.0.ipv4.gateway = $HOST_IP
CONFIG
}

on_node() { # COMMAND...
  # lxc-attach would hand its output file to the container's root.
  env --unset KUBECONFIG lxc-attach node -- "$@" 2>&1 | cat
}

create_container
# A container cannot load the host's modules by name.
modprobe overlay
expect 'the container starts' lxc-start node --logfile /tmp/output || finish
ip addr add $HOST_IP/24 dev lxc0
sysctl --quiet net.ipv4.ip_forward=1
expect 'it has a user namespace' prints "^ +0 +$FIRST_ID +65536$" on_node cat /proc/self/uid_map
must 'its systemd runs' prints 'running|degraded' on_node systemctl is-system-running --wait

start_unit
KUBECONFIG=/tmp/kubeconfig.yaml
sed "s|https://.*:6443|https://$NODE_IP:6443|" $ROOT/var/lib/minik8s/kubeconfig.yaml >$KUBECONFIG
connect
deploy_web_app
check_limits_and_privileges
