# Tilt with a rootless cluster. Uses the variables of ../suites.mk.
.PHONY: tilt-test

tilt-test: $(SUITE_PREREQUISITE) | suite-setup
	@.ci/packages passt uidmap dnsmasq-base umoci
	@.ci/tools tilt
	e2e/tilt/run.sh $(SUITE_BINARY)
