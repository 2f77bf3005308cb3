# The node beside the kubelet with containerd and runc. ARGS goes to compare.py. Uses the variables of ../../suites.mk.
.PHONY: node-differential node-differential-vm

# Debian 12 has only containerd 1.6.
$(addprefix $(REFERENCE)/,containerd containerd-shim-runc-v2): e2e/reference/runtime/go.mod | suite-setup
	$(call go-build,e2e/reference/runtime,github.com/containerd/containerd/v2/cmd/$(@F))
$(REFERENCE)/runc: e2e/reference/runtime/go.mod | suite-setup build-setup
	@.ci/packages pkg-config
	go -C e2e/reference/runtime build $(GO_BUILD_FLAGS) -tags seccomp -o $@ github.com/opencontainers/runc && touch $@

REFERENCE_NODE := $(addprefix $(REFERENCE)/,kubelet containerd containerd-shim-runc-v2 runc)

node-differential: $(SUITE_PREREQUISITE) suite-setup $(REFERENCE_NODE)
	@.ci/packages containernetworking-plugins iptables
	e2e/differential/node/run.sh $(SUITE_BINARY) $(REFERENCE) $(E2E)/results/$@ --seed $(SEED) $(ARGS)

# Fewer pods, on cgroup v2.
node-differential-vm: $(SUITE_PREREQUISITE) suite-setup $(REFERENCE_NODE) $(E2E)/debian-13/root.img
	@.ci/packages qemu-system-x86
	e2e/differential/node/vm.sh $(SUITE_BINARY) $(REFERENCE) $(E2E)/debian-13 $(E2E)/results/$@ --seed $(SEED) $(ARGS)
