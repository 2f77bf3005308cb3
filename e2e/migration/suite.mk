# `minik8s import` from the reference cluster, and `minik8s export` back into it. Include it after e2e/suites.mk.
#   ARGS=DIR...  also copies the applications in these directories of manifests
.PHONY: migration

migration: $(SUITE_PREREQUISITE) $(REFERENCE_CONTROL_PLANE) | suite-setup $(HELM_BINARY)
	@.ci/packages jq
	e2e/migration/run.sh $(SUITE_BINARY) $(REFERENCE) $(ARGS)
