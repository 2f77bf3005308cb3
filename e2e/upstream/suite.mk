# Follows Kubernetes' releases: see docs/contributing/new-kubernetes-release.md. Uses the variables of ../suites.mk.
.PHONY: update-kubernetes verify-generated upstream-setup record-golden record-responses record-kubectl

# Other targets, and some environments, have a variable VERSION of their own.
NEW_KUBERNETES_VERSION := $(if $(filter command line,$(origin VERSION)),$(VERSION))

update-kubernetes verify-generated: export PATH := $(CURDIR)/target/tools/pyyaml/bin:$(PATH)

update-kubernetes: upstream-setup
	e2e/upstream/update.py $(NEW_KUBERNETES_VERSION:%=--version %) $(FROM:%=--from %) $(STEPS)

verify-generated: upstream-setup
	cd e2e/upstream && python3 -m unittest --quiet derived.test_derived routine.test_routine
	e2e/upstream/update.py --check $(STEPS)

upstream-setup:
	@.ci/packages git python3
	@.ci/tools go pyyaml

# update.py runs these, and stamps their output.
record-golden: build-setup $(REFERENCE_CONTROL_PLANE)
	e2e/upstream/record-golden.sh cargo test --locked --package apiserver --lib --

# `make test` replays these requests, so they are fewer than in `make differential`.
record-responses: export SEEDS := 1
record-responses:
	$(MAKE) differential ARGS='--count 9000 --record $(E2E)/answers.json.gz'
	mv $(E2E)/answers.json.gz e2e/testdata/

record-kubectl: $(SUITE_PREREQUISITE) | suite-setup old-kubectl
	e2e/upstream/record-kubectl.sh $(SUITE_BINARY)
