# The tests of `make test` that depend on the host, on Debian 13 with cgroup v2, systemd and AppArmor. ARGS selects
# tests by name. Uses the variables of ../../suites.mk.
.PHONY: debian-13-test

$(E2E)/debian-13/root.img: e2e/machines/hosts/rootfs.sh e2e/machines/debian-13/suite.mk | suite-setup
	@.ci/packages mmdebstrap e2fsprogs
	VARIANT=trixie PACKAGES='$(TEST_PACKAGES) git runc gcc libc6-dev' e2e/machines/hosts/rootfs.sh $(@D)

debian-13-test: $(SUITE_PREREQUISITE) tools test-build $(E2E)/debian-13/root.img
	@.ci/packages qemu-system-x86
	e2e/machines/debian-13/run.sh $(SUITE_BINARY) $(E2E)/debian-13 $(E2E)/results/$@ $(ARGS)
