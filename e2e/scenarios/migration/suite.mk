# `minik8s import` from the reference cluster, and `minik8s export` back into it. Uses the variables of ../../suites.mk,
# ../../differential/node/suite.mk and ../doctor/suite.mk.
#   ARGS=DIR...  for `migration`: also copies the applications in these directories of manifests
.PHONY: migration migration-volumes

migration: $(SUITE_PREREQUISITE) $(REFERENCE_CONTROL_PLANE) | suite-setup $(HELM_BINARY)
	@.ci/packages jq
	e2e/scenarios/migration/run.sh $(SUITE_BINARY) $(REFERENCE) $(ARGS)

migration-volumes: $(SUITE_PREREQUISITE) $(REFERENCE_CONTROL_PLANE) $(REFERENCE_NODE) $(DOCTOR_IMAGE)/index.json | $(HELM_BINARY)
	@.ci/packages acl attr containernetworking-plugins e2fsprogs iptables jq
	e2e/scenarios/migration/volumes.sh $(SUITE_BINARY) $(REFERENCE) $(DOCTOR_IMAGE)
