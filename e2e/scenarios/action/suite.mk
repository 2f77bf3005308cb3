# The GitHub Action, without GitHub. ARGS selects cases by name. Uses the variables of ../../suites.mk.
.PHONY: action-test

action-test: $(SUITE_PREREQUISITE) | suite-setup
	@.ci/packages passt uidmap dnsmasq-base python3-yaml sudo minisign
	@.ci/tools node
	e2e/scenarios/action/run.sh $(SUITE_BINARY) $(ARGS)
