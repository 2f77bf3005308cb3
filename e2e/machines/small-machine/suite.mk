# Clusters in 256 MB. Uses the variables of ../../suites.mk and ../../scenarios/doctor/suite.mk.
#   ARGS=NAME...      selects parts: applications, full-store, three-servers
#   MEMORY_MIB=N      another size of the virtual machine
#   SERVER_FLAGS=...  flags for the servers whose store is filled
SMALL_MACHINE_VMS := small-machine-applications small-machine-full-store
.PHONY: small-machine $(SMALL_MACHINE_VMS) small-machine-three-servers

# The parts run one at a time, and the rest still run after one has failed.
small-machine: $(SUITE_PREREQUISITE)
	@$(MAKE) --no-print-directory --keep-going --jobs=1 BINARY=$(SUITE_BINARY) \
		$(addprefix small-machine-,$(or $(ARGS),applications full-store three-servers))

$(SMALL_MACHINE_VMS): small-machine-%: $(E2E)/hosts/root.img $(DOCTOR_IMAGE)/index.json $(HELM_BINARY) | suite-setup
	@.ci/packages qemu-system-x86 e2fsprogs jq minisign
	e2e/machines/small-machine/run.sh $(SUITE_BINARY) $(E2E)/hosts $(DOCTOR_IMAGE) $* $(E2E)/results/small-machine/$*.log \
		$(SERVER_FLAGS)

small-machine-three-servers: $(HELM_BINARY) | suite-setup
	@.ci/packages jq minisign
	e2e/bench/growth/isolated.sh e2e/machines/small-machine/three_servers.py $(SUITE_BINARY) \
		$(E2E)/results/small-machine/three-servers $(SERVER_FLAGS)
