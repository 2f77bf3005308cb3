#!/bin/bash
# Runs the README's web app in an arm64 virtual machine, whose root file system is the arm64 image and Debian's kernel.
#
# usage: arm64.sh DIST ROOTS LOGS
#   ROOTS  has the directories arm64-kernel and arm64-nginx; see suite.mk
set -euo pipefail
dist=${1:?usage: arm64.sh DIST ROOTS LOGS} kernel=$2/arm64-kernel nginx=$2/arm64-nginx log=$3/arm64.log
here=$(dirname "$(realpath "$0")")
# shellcheck source=gateway.sh
. "$here/gateway.sh"
# shellcheck source=../hosts/lib.sh
. "$here/../hosts/lib.sh"
# shellcheck source=steps.sh
. "$here/steps.sh"

build_nginx_image() {
  mkdir -p "$dir"/web/{etc/nginx,run}
  echo 'root:x:0:0::/:' >"$dir/web/etc/passwd"
  echo 'root:x:0:' >"$dir/web/etc/group"
  # shellcheck disable=SC2016
  echo 'daemon off; user root; events {} http { server { return 200 $hostname; } }' >"$dir/web/etc/nginx/nginx.conf"
  "$here/../../../cmd/packaging/oci-archive.sh" "$dir/nginx.tar" nginx:latest arm64 '{"Cmd": ["/usr/sbin/nginx"]}' \
    "$nginx" "$dir/web"
}

build_disk() {
  local root=$dir/root image=$dist/minik8s-image-arm64.tar layer
  mkdir -p "$root"/{dev,proc,sys,sbin}
  for layer in $(tar -xOf "$image" manifest.json | jq --raw-output '.[0].Layers[]'); do
    tar -xOf "$image" "$layer" | tar -xzC "$root"
  done
  cmp "$dist/minik8s-linux-arm64" "$root/usr/local/bin/minik8s"
  cp -r "$kernel/lib/modules" "$root/lib/"
  depmod --basedir "$root" "$release"
  ln -s /bin/busybox "$root/sbin/modprobe"
  cp "$dir/registries.yaml" "$root/"
  install /dev/stdin "$root/init" <<END
#!/bin/sh
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs dev /dev; mount -t tmpfs run /run
ln -s /proc/self/fd /dev/fd; ln -s fd/0 /dev/stdin; ln -s fd/1 /dev/stdout; ln -s fd/2 /dev/stderr
modprobe virtio_net; hostname vm
ip link set lo up; ip link set eth0 up; ip addr add $NODE_IP/24 dev eth0; ip route add default via $GATEWAY
minik8s version; minik8s check
httpd -p 8000 -h /var/lib/minik8s
exec entrypoint server --node --advertise-address $NODE_IP --registries /registries.yaml
END
  mkfs.ext4 -q -d "$root" "$dir/root.img" 4G >/dev/null
}

build_initrd() {
  local root=$dir/initrd module
  mkdir -p "$root"/{dev,root}
  install -D "$dir/root/bin/busybox" "$root/bin/sh"
  {
    echo '#!/bin/sh'
    for module in $(modprobe --dirname "$dir/root" --set-version "$release" --show-depends --all \
      virtio_mmio virtio_blk crc32c_generic ext4 | awk '$1 == "insmod" && !seen[$2]++ {print $2}'); do
      cp "$module" "$root/"
      echo "/busybox insmod /${module##*/}"
    done
    echo '/busybox mount -t devtmpfs dev /dev; /busybox mount -t ext4 /dev/vda /root; exec /busybox switch_root /root /init'
  } | install /dev/stdin "$root/init"
  ln -s bin/sh "$root/busybox"
  (cd "$root" && find . | cpio --quiet --create --format newc) >"$dir/initrd.img"
}

finish() {
  kubectl get nodes,pods,events --output wide --request-timeout 30s
  echo "arm64 FAILED: see $log"
  exit 1
}

release=$(basename "$kernel"/lib/modules/*)
mkdir -p "$(dirname "$log")"
build_nginx_image
start_gateway "$dist" "oci-archive:$dir/nginx.tar"
build_disk
build_initrd
qemu-system-aarch64 -accel tcg -machine virt -cpu cortex-a72 -m 2048 -nodefaults -display none -serial "file:$log" \
  -kernel "$kernel/boot/vmlinuz-$release" -initrd "$dir/initrd.img" \
  -append 'console=ttyAMA0 quiet norandmaps mitigations=off cryptomgr.notests' \
  -drive "file=$dir/root.img,format=raw,if=none,id=disk" -device virtio-blk-device,drive=disk \
  -netdev tap,id=net,ifname=tap0,script=no,downscript=no -device virtio-net-device,netdev=net &

set +e
export KUBECONFIG=$dir/kubeconfig KUBECACHEDIR=$dir/cache
must 'the server starts' curl -fsS --max-time 10 --output "$KUBECONFIG" "http://$NODE_IP:8000/kubeconfig.yaml"
must 'an arm64 node is Ready' kubectl wait --for condition=Ready node --selector kubernetes.io/arch=arm64
deploy_readme_app kubectl
expect 'exec works' prints '^aarch64$' kubectl exec deployment/web -- uname -m
eventually 'the pod reaches its Service by name' prints '^web-' kubectl exec deployment/web -- wget -qO- http://web
run 'a pod with the default seccomp profile is created' kubectl run confined --image nginx \
  --overrides '{"spec": {"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}}}'
eventually 'it runs under the filter' prints '^Seccomp:.2$' kubectl exec confined -- grep ^Seccomp: /proc/1/status
[ "$failures" = 0 ] || finish
echo "arm64 passed in $SECONDS s"
