# Debian's programs in pods. Uses the variables of ../../suites.mk.
.PHONY: workloads workloads-vm

$(E2E)/workloads/host/images.tar: PACKAGES := bindfs buildah chromium chromium-sandbox default-jre-headless iproute2
$(E2E)/workloads/host/images.tar: PACKAGES += mariadb-server openssl openvpn
$(E2E)/workloads/vm/images.tar: PACKAGES := docker.io systemd
$(E2E)/workloads/%/images.tar: e2e/scenarios/workloads/image.sh | suite-setup
	@.ci/packages mmdebstrap
	e2e/scenarios/workloads/image.sh $@ $(PACKAGES)

workloads: $(SUITE_PREREQUISITE) suite-setup $(E2E)/workloads/host/images.tar workloads-vm
	e2e/scenarios/workloads/run.sh $(SUITE_BINARY) $(E2E)/workloads/host/images.tar $(E2E)/results/$@

# The programs that manage cgroups.
workloads-vm: $(SUITE_PREREQUISITE) suite-setup $(E2E)/workloads/vm/images.tar $(E2E)/debian-13/root.img
	@.ci/packages qemu-system-x86
	mkdir -p $(E2E)/results
	e2e/machines/hosts/boot.sh $(SUITE_BINARY) $(E2E)/debian-13 e2e/scenarios/workloads/guest.sh $(E2E)/workloads/vm/images.tar \
		e2e/scenarios/workloads/cgroup-managers.yaml </dev/null | tee $(E2E)/results/$@.log
	grep -qa '^scenario passed' $(E2E)/results/$@.log
