# The suites that are too slow for `make test`; see README.md beside this file. Each target installs and builds what it needs.
#   BINARY=PATH  tests this binary instead of building one
#   ARGS=...     is passed to the suite's script
.PHONY: conformance gateway-conformance differential hosts hosts-conformance scenarios bench reference suite-setup

E2E := $(CURDIR)/target/e2e
SUITE_BINARY = $(abspath $(or $(BINARY),$(SUITE_BUILD)))
SUITE_PREREQUISITE := $(if $(BINARY),,suite-build)
SUITE_PACKAGES := build-essential nftables iproute2 util-linux procps curl openssl perl python3
SUITE_PACKAGES += docker-registry skopeo busybox-static nginx-light

suite-setup: go-setup $(KUBECTL_BINARY)
	@test "$$(id -u)" = 0 || { echo 'the suites create network namespaces: run them as root' >&2; exit 1; }
	@.ci/packages $(SUITE_PACKAGES)

# The programs of e2e/conformance/go.mod, each named after the last element of its package.
IMAGE_GO_PACKAGES := $(addprefix k8s.io/kubernetes/test/images/,agnhost nonewprivs regression-issue-74839 resource-consumer)
IMAGE_GO_PACKAGES += k8s.io/kubernetes/test/images/resource-consumer/consume-cpu k8s.io/sample-apiserver
IMAGE_GO_PACKAGES += k8s.io/kubernetes/test/images/apparmor-loader
CONFORMANCE_GO_PACKAGES := $(IMAGE_GO_PACKAGES) k8s.io/kubernetes/test/images/sample-device-plugin github.com/onsi/ginkgo/v2/ginkgo

$(addprefix $(E2E)/bin/,$(notdir $(CONFORMANCE_GO_PACKAGES))): e2e/conformance/go.mod | suite-setup
	$(call go-build,e2e/conformance,$(filter %/$(@F),$(CONFORMANCE_GO_PACKAGES)))
$(E2E)/bin/etcd: e2e/conformance/go.mod | suite-setup
	$(call go-build,e2e/conformance,go.etcd.io/etcd/server/v3)
$(E2E)/bin/hostpathplugin: e2e/conformance/go.mod $(wildcard e2e/conformance/hostpathplugin/*.go) | suite-setup
	CGO_ENABLED=0 go -C e2e/conformance vet ./hostpathplugin
	$(call go-build,e2e/conformance,./hostpathplugin)
# And the other sidecars.
$(E2E)/bin/snapshot-controller: e2e/conformance/go.mod e2e/conformance/sidecars.sh | suite-setup
	e2e/conformance/sidecars.sh $(@D) && touch $@
$(E2E)/bin/e2e.test: e2e/conformance/go.mod e2e/conformance/conformance_test.go | suite-setup
	$(call go-test,e2e/conformance)
$(E2E)/bin/gateway.test: e2e/conformance/gateway/go.mod e2e/conformance/gateway/gateway_test.go | suite-setup
	$(call go-test,e2e/conformance/gateway)
$(E2E)/bin/echo-basic: e2e/conformance/gateway/go.mod | suite-setup
	$(call go-build,e2e/conformance/gateway,sigs.k8s.io/gateway-api/conformance/echo-basic)
$(E2E)/bin/load: e2e/bench/load/go.mod $(wildcard e2e/bench/load/*.go) | suite-setup
	$(call go-build,e2e/bench/load,.)
$(E2E)/bin/coredns: | suite-setup
	CGO_ENABLED=0 GOBIN=$(@D) go install github.com/coredns/coredns@v1.14.6

TRAEFIK := $(E2E)/traefik-3.7.1
$(TRAEFIK)/bin/traefik:
	@command -v micromamba >/dev/null || { echo 'cannot install Traefik: install micromamba' >&2; exit 1; }
	micromamba create --quiet --yes --prefix $(TRAEFIK) --channel conda-forge $(subst -,=,$(notdir $(TRAEFIK)))

# The reference cluster.

REFERENCE := $(E2E)/reference/bin
REFERENCE_CLUSTER := e2e/reference/cluster.sh
REFERENCE_CONTROL_PLANE := $(addprefix $(REFERENCE)/,etcd kube-apiserver kube-controller-manager kube-scheduler kubectl)

reference: $(REFERENCE_CONTROL_PLANE) $(addprefix $(REFERENCE)/,kubelet kube-proxy etcdctl etcd-benchmark) $(E2E)/bin/load

$(addprefix $(REFERENCE)/,kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy): e2e/reference/go.mod | suite-setup
	$(call go-build,e2e/reference,k8s.io/kubernetes/cmd/$(@F))
$(REFERENCE)/etcd: e2e/reference/go.mod | suite-setup
	$(call go-build,e2e/reference,go.etcd.io/etcd/server/v3)
$(REFERENCE)/etcdctl: e2e/reference/go.mod | suite-setup
	$(call go-build,e2e/reference,go.etcd.io/etcd/etcdctl/v3)
$(REFERENCE)/etcd-benchmark: e2e/reference/benchmark/go.mod | suite-setup
	$(call go-build,e2e/reference/benchmark,go.etcd.io/etcd/v3/tools/benchmark)
$(REFERENCE)/kubectl: $(KUBECTL_BINARY)
	install -D $< $@

# Conformance. An image directory is complete once it has its index.

IMAGE_PACKAGES := bind9-dnsutils bind9-host netcat-openbsd iperf stress conntrack

$(E2E)/images/full/index.json: $(addprefix $(E2E)/bin/,hostpathplugin sample-device-plugin snapshot-controller)
$(E2E)/images/conformance/index.json $(E2E)/images/full/index.json: \
		$(addprefix $(E2E)/bin/,$(notdir $(IMAGE_GO_PACKAGES)) etcd) \
		e2e/conformance/images.sh e2e/conformance/mkimage.py | suite-setup
	@.ci/packages $(IMAGE_PACKAGES)
	rm -rf $(@D) $(@D).new
	e2e/conformance/images.sh $(E2E)/bin $(@D).new $(filter full,$(notdir $(@D)))
	mv $(@D).new $(@D)
$(E2E)/images/gateway/index.json: $(E2E)/bin/echo-basic $(E2E)/bin/coredns \
		e2e/conformance/gateway/images.sh e2e/conformance/mkimage.py | suite-setup
	rm -rf $(@D) $(@D).new
	e2e/conformance/gateway/images.sh $(E2E)/bin $(@D).new
	mv $(@D).new $(@D)

CONFORMANCE_IMAGES := $(E2E)/images/$(if $(findstring --set full,$(ARGS)),full,conformance)

# The scripts find the test programs on the PATH.
conformance conformance-rootless conformance-rootless-vm conformance-vm hosts-conformance gateway-conformance: \
	export PATH := $(E2E)/bin:$(PATH)

conformance: $(SUITE_PREREQUISITE) $(addprefix $(E2E)/bin/,e2e.test ginkgo) $(CONFORMANCE_IMAGES)/index.json
	e2e/conformance/cluster.sh $(SUITE_BINARY) $(CONFORMANCE_IMAGES) $(E2E)/results/$@ \
		e2e/conformance/run.sh --out $(E2E)/results/$@ $(ARGS)

# The same on two servers, with three etcd members as their datastore.
.PHONY: conformance-etcd
conformance-etcd: $(REFERENCE)/etcd
	EXTERNAL_ETCD=$(abspath $<) $(MAKE) conformance

# The same on an ordinary user's cluster. The tests that need cgroups have a target of their own, in a virtual machine.
.PHONY: conformance-rootless conformance-rootless-vm
# $(call test-pattern,FILE): a regular expression for the tests in the first column of a list in e2e/scenarios/rootless.
test-pattern = "$$(grep -v '^\#' e2e/scenarios/rootless/$1 | cut -f1 | paste -sd '|')"
ROOTLESS_CONFORMANCE = e2e/scenarios/rootless/cluster.sh $(SUITE_BINARY) $(E2E)/images/conformance $(E2E)/results/$@ \
	e2e/conformance/run.sh --out $(E2E)/results/$@

conformance-rootless conformance-rootless-vm: $(SUITE_PREREQUISITE) $(addprefix $(E2E)/bin/,e2e.test ginkgo) \
		$(E2E)/images/conformance/index.json
conformance-rootless:
	@.ci/packages dnsmasq-base passt uidmap
	$(ROOTLESS_CONFORMANCE) --skip $(call test-pattern,needs-cgroups.txt) $(ARGS)
conformance-rootless-vm: $(E2E)/hosts/user/root.img
	@.ci/packages dnsmasq-base qemu-system-x86 e2fsprogs
	VM_ROOTFS=$(E2E)/hosts/user \
		$(ROOTLESS_CONFORMANCE) --focus $(call test-pattern,needs-cgroups.txt) --procs 2 $(ARGS)

gateway-conformance: $(SUITE_PREREQUISITE) $(addprefix $(E2E)/bin/,gateway.test) $(E2E)/images/gateway/index.json
	go -C e2e/conformance/gateway mod download sigs.k8s.io/gateway-api && \
		e2e/conformance/cluster.sh $(SUITE_BINARY) $(E2E)/images/gateway $(E2E)/results/$@ \
		e2e/conformance/gateway/run.sh $(E2E)/results/$@ $(ARGS)

differential: $(SUITE_PREREQUISITE) build-setup suite-setup $(REFERENCE_CONTROL_PLANE)
	e2e/differential/api/run.sh $(SUITE_BINARY) $(REFERENCE_CLUSTER) $(ARGS)

.PHONY: cel-differential
cel-differential: $(SUITE_PREREQUISITE) build-setup suite-setup $(REFERENCE_CONTROL_PLANE)
	e2e/differential/cel/run.sh $(SUITE_BINARY) $(REFERENCE_CLUSTER) $(ARGS)

# The failure detector under load. DURATION is in seconds; the script's header lists further variables.

.PHONY: soak
soak: $(SUITE_PREREQUISITE) | suite-setup
	@.ci/packages jq
	e2e/bench/failover/soak.sh $(SUITE_BINARY) $(E2E)/results/$@

# Kernel features that a network namespace cannot provide. ARGS selects scripts by name.

.PHONY: vm-test
vm-test: $(SUITE_PREREQUISITE) | suite-setup
	@.ci/packages qemu-system-x86 cpio kmod e2fsprogs xfsprogs nfs-ganesha nfs-ganesha-vfs postgresql-15 wireguard-tools
	set -e; for name in $(or $(ARGS),nfs quotas postgres wireguard devices); do e2e/machines/vm/$$name.sh $(SUITE_BINARY); done

# The host matrix. ARGS selects scenarios by name. Without ARGS, `hosts` runs all, and then `hosts-conformance`.

$(E2E)/hosts/root.img: e2e/machines/hosts/rootfs.sh | suite-setup
	@.ci/packages mmdebstrap e2fsprogs
	e2e/machines/hosts/rootfs.sh $(@D)
$(E2E)/hosts/%/root.img: e2e/machines/hosts/rootfs.sh | suite-setup
	@.ci/packages mmdebstrap e2fsprogs
	VARIANT=$* e2e/machines/hosts/rootfs.sh $(@D)
$(E2E)/hosts/arm64/root.img: e2e/images.sh | arm64-emulation

.PHONY: arm64-emulation
arm64-emulation:
	@.ci/packages arch-test binfmt-support qemu-system-arm qemu-user-static
	arch-test arm64 || update-binfmts --enable qemu-aarch64

HOST_SCENARIOS := $(wildcard e2e/machines/hosts/scenarios/*.sh)
HOST_SCENARIOS := $(if $(ARGS),$(filter $(addprefix %/,$(ARGS:=.sh)),$(HOST_SCENARIOS)),$(HOST_SCENARIOS))
# $(call host-root,SCENARIO FILE)
host-root = $(E2E)/hosts/$(addsuffix /,$(shell sed -n 's/^\# variant: //p' $1))root.img

hosts: $(SUITE_PREREQUISITE) suite-setup $(foreach scenario,$(HOST_SCENARIOS),$(call host-root,$(scenario)))
hosts: $(if $(BINARY_arm64),,$(if $(filter %/arm64.sh,$(HOST_SCENARIOS)),suite-build-arm64))
	@.ci/packages qemu-system-x86 e2fsprogs dnsmasq-base
	MINIK8S_ARM64=$(if $(filter %/arm64.sh,$(HOST_SCENARIOS)),$(abspath $(or $(BINARY_arm64),$(SUITE_arm64)))) \
		e2e/machines/hosts/run.sh $(SUITE_BINARY) $(E2E)/hosts $(E2E)/results/$@ $(ARGS)
	$(if $(ARGS),,$(MAKE) --no-print-directory BINARY=$(SUITE_BINARY) hosts-conformance)

# The conformance area `node`, AppArmor and user namespaces. The AppArmor tests skip unless the node is said to be Ubuntu.
HOST_TESTS := --set 'sig-node || sig-storage' --focus '\[Conformance\]|\] AppArmor |\[Feature:UserNamespacesSupport\]'
# The emulated CPU is too slow for more processes, and for this test, which does not wait until its server listens.
HOST_TESTS += --procs 4 --skip 'PreStop should call prestop'

# The tests of the set "full" that need cgroup v2 or CAP_SYS_RESOURCE. Their pods have 2% of an emulated CPU, so a
# test waits for up to ten minutes.
.PHONY: conformance-vm
conformance-vm: HOST_TESTS := --set full --area full-vm --procs 16

hosts-conformance conformance-vm: $(SUITE_PREREQUISITE) $(addprefix $(E2E)/bin/,e2e.test ginkgo) \
		$(E2E)/images/conformance/index.json $(E2E)/hosts/root.img
	@.ci/packages qemu-system-x86 e2fsprogs uidmap
	VM_ROOTFS=$(E2E)/hosts \
		e2e/conformance/cluster.sh $(SUITE_BINARY) $(E2E)/images/conformance $(E2E)/results/$@ \
		e2e/conformance/run.sh --out $(E2E)/results/$@ --no-skips $(HOST_TESTS) $(ARGS) -- -node-os-distro=ubuntu

# Scenarios and benchmarks run one at a time, and the rest still run after one has failed. SCENARIOS and BENCHMARKS select
# some by name. The target script-NAME runs SCRIPT, by default e2e/bench/NAME.sh, with the binary and SCRIPT_ARGS.

SCENARIOS ?= stateful dense streams webhooks abuse etcdctl etcd-control-plane csi
BENCHMARKS ?= start everyday clients load pods node churn pull definitions schedule hollow etcd ingress rolling failover dns services move console history clone backup kubectl

scenarios: $(SUITE_PREREQUISITE)
	@$(MAKE) --no-print-directory --keep-going --jobs=1 BINARY=$(SUITE_BINARY) $(SCENARIOS:%=script-%)
bench: $(if $(BINARY),,release)
	@$(MAKE) --no-print-directory --keep-going --jobs=1 BINARY=$(abspath $(or $(BINARY),$(RELEASE_BUILD))) $(BENCHMARKS:%=script-%)

script-%: $(SUITE_PREREQUISITE) | suite-setup
	@.ci/packages $(SCRIPT_PACKAGES)
	$(or $(SCRIPT),e2e/bench/$*.sh) $(SUITE_BINARY) $(SCRIPT_ARGS)

# This benchmark is a lifecycle test.
.PHONY: script-move
script-move: $(SUITE_PREREQUISITE) build-setup | suite-setup
	@.ci/packages postgresql-15
	MINIK8S_BIN=$(SUITE_BINARY) \
		cargo test --locked --package e2e --test lifecycle -- --nocapture volume_move::database

script-stateful: SCRIPT_PACKAGES := postgresql-15 etcd-server etcd-client
script-abuse: SCRIPT_PACKAGES := wrk
script-streams: old-kubectl
script-etcdctl: SCRIPT := e2e/scenarios/etcd/etcdctl.sh
script-etcdctl: $(REFERENCE)/etcd $(REFERENCE)/etcdctl
script-etcd-control-plane: SCRIPT := e2e/scenarios/etcd/control_plane.sh
script-etcd-control-plane: SCRIPT_ARGS := $(E2E)/bin/load
script-etcd-control-plane: $(REFERENCE_CONTROL_PLANE) $(REFERENCE)/etcdctl $(E2E)/bin/load
script-csi: SCRIPT := e2e/scenarios/csi/run.sh
script-csi: SCRIPT_ARGS := $(E2E)/csi

script-everyday script-clients script-load script-node: SCRIPT_ARGS := $(E2E)/bin/load $(REFERENCE_CLUSTER)
script-everyday script-clients script-load script-node: $(REFERENCE_CONTROL_PLANE) $(E2E)/bin/load
script-ingress: SCRIPT_PACKAGES := haproxy nghttp2-client
script-ingress: SCRIPT_ARGS := $(TRAEFIK)/bin/traefik
script-ingress: $(TRAEFIK)/bin/traefik
script-backup: SCRIPT_PACKAGES := time
script-backup: restic
.PHONY: restic
restic:
	@.ci/tools restic
script-kubectl: SCRIPT_PACKAGES := containerd runc containernetworking-plugins iptables
script-kubectl: SCRIPT_ARGS := $(REFERENCE_CLUSTER)
script-kubectl: $(REFERENCE_CONTROL_PLANE) $(REFERENCE)/kubelet
script-pull: SCRIPT_PACKAGES := containerd
script-node: SCRIPT_PACKAGES := containerd runc containernetworking-plugins iptables
script-node: $(REFERENCE)/kubelet
script-pods: SCRIPT_ARGS := $(E2E)/bin/load
script-pods: $(E2E)/bin/load
script-services: $(REFERENCE)/kube-proxy
script-definitions script-schedule: SCRIPT_ARGS := $(REFERENCE_CLUSTER)
script-definitions script-schedule: $(REFERENCE_CONTROL_PLANE)
script-etcd: $(addprefix $(REFERENCE)/,etcd etcdctl etcd-benchmark)
script-dense script-failover: SCRIPT_PACKAGES := jq
script-failover: SCRIPT_ARGS := $(E2E)/results/failover
script-console: browser-setup
script-dns: SCRIPT_PACKAGES := dnsperf python3-dnspython
script-dns: SCRIPT_ARGS := $(E2E)/bin/coredns
script-dns: $(E2E)/bin/coredns
script-services: SCRIPT_PACKAGES := iperf3
script-services: SCRIPT_ARGS := $(REFERENCE)/kube-proxy
script-clone: SCRIPT_PACKAGES := jq passt uidmap dnsmasq-base
script-clone: SCRIPT_ARGS := $(E2E)/addons/clone
script-clone: $(E2E)/addons/clone/cert-manager.yaml

$(E2E)/addons/clone/cert-manager.yaml: e2e/bench/clone/build.sh e2e/bench/clone/cert_manager.go | suite-setup $(HELM_BINARY)
	@.ci/packages jq
	e2e/bench/clone/build.sh
