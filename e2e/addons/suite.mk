# Add-ons with their real programs; see README.md beside this file. Uses the variables of ../suites.mk.
.PHONY: addons

addons: $(SUITE_PREREQUISITE) $(E2E)/bin/kubectl | suite-setup
	@.ci/packages jq
	@.ci/tools helm
	$(WITH_KUBECTL) e2e/addons/run.sh $(SUITE_BINARY) $(ARGS)
