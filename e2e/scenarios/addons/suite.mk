# Add-ons with their real programs; see README.md beside this file. Uses the variables of ../../suites.mk.
.PHONY: addons

addons: $(SUITE_PREREQUISITE) | suite-setup $(HELM_BINARY)
	@.ci/packages jq
	e2e/scenarios/addons/run.sh $(SUITE_BINARY) $(ARGS)
