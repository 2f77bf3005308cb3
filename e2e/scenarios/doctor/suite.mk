# The doctor on broken and healthy applications. Uses the variables of ../../suites.mk and ../../tests/suite.mk.
#   ARGS=REGEX...  selects cases by name
#   CHANGES=N      the number of random changes, each with a seed of its own from SEED on
.PHONY: doctor-cases doctor-changes doctor-setup

CHANGES ?= 100
DOCTOR_IMAGE := $(E2E)/doctor-image

doctor-setup: suite-setup
	@.ci/packages jq dnsmasq-base

$(DOCTOR_IMAGE)/index.json: $(filter-out %/__pycache__,$(wildcard e2e/scenarios/doctor/image/*)) | doctor-setup
	@.ci/packages postgresql redis-tools python3-venv
	rm -rf $(@D)
	e2e/scenarios/doctor/image/build.sh $(@D)

doctor-cases: $(SUITE_PREREQUISITE) $(DOCTOR_IMAGE)/index.json
	e2e/scenarios/doctor/run.sh $(SUITE_BINARY) $(DOCTOR_IMAGE) $(E2E)/results/$@ $(ARGS)

doctor-changes: $(SUITE_PREREQUISITE) $(DOCTOR_IMAGE)/index.json
	e2e/scenarios/doctor/changes.sh $(SUITE_BINARY) $(DOCTOR_IMAGE) $(E2E)/results/$@ --seed $(SEED) --changes $(CHANGES)
