# shellcheck shell=bash
# minik8s as the first process of a privileged Docker container, in the root of a cgroup namespace.

# The image is only a directory tree: the container gets the machine's programs from a mount of /usr.
import_image() {
  tar -C / -c bin sbin lib lib64 etc/{passwd,group,protocols,services,ssl} | docker import - node
}

on_node() { # COMMAND...
  docker exec node "$@"
}

must 'Docker starts' systemctl start docker
must 'the image is imported' import_image
# A container cannot load the host's modules by name.
modprobe --all overlay bridge veth vxlan nf_tables
must 'the container starts' docker run --detach --name node --hostname vm --privileged --publish={6443:6443,80:80,30080:30080} \
  --volume /usr:/usr:ro --volume /e2e:/e2e:ro --volume /var/lib/minik8s:/var/lib/minik8s \
  --tmpfs /run --tmpfs /tmp node /e2e/bin/minik8s server --node
docker logs --follow node &
must 'the kubeconfig is written' test -s "$KUBECONFIG"
connect
deploy_web_app
check_limits_and_privileges
