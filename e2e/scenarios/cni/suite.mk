# Flannel as the pod network of two nodes. Uses the variables of ../../suites.mk.
.PHONY: cni

# Later releases need a newer Go than the other suites do.
FLANNEL_VERSION := v0.28.10
FLANNEL := $(E2E)/flannel-$(FLANNEL_VERSION)

$(FLANNEL)/kube-flannel.yml: e2e/scenarios/cni/build.sh | suite-setup
	e2e/scenarios/cni/build.sh $(FLANNEL_VERSION) $(@D)

$(FLANNEL)/images/index.json: $(FLANNEL)/kube-flannel.yml e2e/scenarios/cni/images.sh e2e/scenarios/cni/plugin.sh \
		e2e/images.sh | suite-setup
	@.ci/packages iptables
	rm -rf $(@D) $(@D).new
	e2e/scenarios/cni/images.sh $(FLANNEL) $(@D).new
	mv $(@D).new $(@D)

cni: $(SUITE_PREREQUISITE) suite-setup $(FLANNEL)/images/index.json
	@.ci/packages containernetworking-plugins iptables jq dnsmasq-base bind9-dnsutils
	e2e/scenarios/cni/run.sh $(SUITE_BINARY) $(FLANNEL) $(E2E)/results/$@
