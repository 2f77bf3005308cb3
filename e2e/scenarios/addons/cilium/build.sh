#!/bin/bash
# Builds Cilium's agent and operator, without Envoy, and copies its chart and the Gateway API's CRDs.
# shellcheck source=../lib/build.sh
. "$(dirname "$0")/../lib/build.sh"

export GOTOOLCHAIN=go1.27.3
readonly VERSION=1.20.5 CLANG=clang-19
readonly MODULE=github.com/cilium/cilium@v$VERSION GATEWAY_API=sigs.k8s.io/gateway-api@v1.6.3

build() { # PACKAGE OUTPUT
  go_build $MODULE "./$1" "$2" -tags ipam_provider_operator \
    -ldflags "-s -w -X ${MODULE%@*}/pkg/version.ciliumVersion=$VERSION"
}

build daemon agent/usr/bin/cilium-agent
build cilium-dbg agent/usr/bin/cilium-dbg
build cilium-health/responder agent/usr/bin/cilium-health-responder
build tools/mount agent/usr/bin/cilium-mount
build tools/sysctlfix agent/usr/bin/cilium-sysctlfix
build plugins/cilium-cni agent/opt/cni/bin/cilium-cni
build operator operator/usr/bin/cilium-operator-generic

source=$(module_dir $MODULE)
install "$source"/{images/cilium/init-container.sh,plugins/cilium-cni/{install-plugin,cni-uninstall}.sh} agent
mkdir -p agent/var/lib/cilium
cp -r --no-preserve=mode "$source/bpf" agent/var/lib/cilium
cp -r --no-preserve=mode "$source/install/kubernetes/cilium" "$out/chart"
cp -r --no-preserve=mode "$(module_dir $GATEWAY_API)/config/crd/standard" "$out/gateway-api"

# The agent compiles its BPF programs on the node. Busybox's nsenter cannot enter a cgroup namespace.
packages $CLANG bpftool ipset iptables
add_programs runtime /bin/bash /usr/bin/{$CLANG,ip,mount,nsenter} /usr/sbin/{bpftool,ipset,xtables-nft-multi} \
  /usr/lib/*/xtables/*.so
ln -s $CLANG runtime/usr/bin/clang
mkdir runtime/{run,var}
ln -s /run runtime/var/run
for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "runtime/usr/sbin/$name"; done

image quay.io/cilium/cilium:v$VERSION --layers base runtime agent --cmd cilium-dbg
image quay.io/cilium/operator-generic:v$VERSION --layers operator --cmd cilium-operator-generic
