# Tests the files in dist/ in virtual machines. Run `make dist` first. ARGS selects scenarios of `install-test` by name.
.PHONY: install-test arm64-test current-dist

# Keeps the files that were built from this commit, so that a release tests those that it publishes.
current-dist:
	git diff --quiet HEAD && grep -qs "$$(git rev-parse --short=12 HEAD)" dist/release.json || $(MAKE) dist

$(E2E)/install/%/root.img: e2e/machines/hosts/rootfs.sh | suite-setup
	@.ci/packages mmdebstrap e2fsprogs
	VARIANT=$* e2e/machines/hosts/rootfs.sh $(@D)

install-test: suite-setup $(foreach variant,fresh openrc podman,$(E2E)/install/$(variant)/root.img)
	@.ci/packages qemu-system-x86 e2fsprogs minisign
	e2e/machines/install/run.sh dist $(E2E)/install $(E2E)/results/install $(ARGS)

$(E2E)/install/arm64-kernel: | dist-setup
	$(PACKAGING)/extract-packages.sh arm64 $@ linux-image-cloud-arm64
$(E2E)/install/arm64-nginx: | dist-setup
	$(PACKAGING)/extract-packages.sh arm64 $@ busybox-static,nginx

arm64-test: suite-setup $(E2E)/install/arm64-kernel $(E2E)/install/arm64-nginx
	@.ci/packages qemu-system-arm e2fsprogs kmod cpio
	e2e/machines/install/arm64.sh dist $(E2E)/install $(E2E)/results/install
