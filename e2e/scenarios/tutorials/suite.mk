# The commands of docs/tutorials, as written. ARGS selects pages by name. Uses the variables of ../../suites.mk.
.PHONY: tutorials

$(E2E)/images/tutorials/index.json: e2e/scenarios/tutorials/images.sh \
		e2e/scenarios/tutorials/doubles/postgres-entrypoint.sh e2e/images.sh \
		e2e/conformance/mkimage.py | suite-setup
	@.ci/packages postgresql-15
	rm -rf $(@D) $(@D).new
	e2e/scenarios/tutorials/images.sh $(@D).new
	mv $(@D).new $(@D)

tutorials: $(SUITE_PREREQUISITE) $(E2E)/images/tutorials/index.json | suite-setup
	@.ci/packages buildah ca-certificates dnsmasq-base jq make openssh-client openssh-server passt pebble sudo uidmap
	e2e/scenarios/tutorials/run.sh $(SUITE_BINARY) $(E2E)/images/tutorials $(E2E)/results/$@ $(ARGS)
