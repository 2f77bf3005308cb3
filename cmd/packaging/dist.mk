# `make dist` writes the release files to dist/. On x86-64 it also cross-compiles for arm64.
#   ARCHES=amd64     builds only these architectures
#   BINARY_arm64=... packages this binary instead of building one
.PHONY: dist dist-setup release-amd64 release-arm64 arm64-setup check-arm64

HOST_ARCH := $(if $(findstring aarch64,$(HOST)),arm64,amd64)
ARCHES ?= $(sort $(HOST_ARCH) arm64)
PACKAGING := cmd/packaging

dist: $(foreach arch,$(ARCHES),$(if $(BINARY_$(arch)),,release-$(arch)) target/dist/image-root-$(arch)) | dist-setup
	@git diff --quiet HEAD || echo "warning: the release files name the last commit, but include uncommitted changes" >&2
	rm -rf dist
	$(foreach arch,$(ARCHES),$(PACKAGING)/package.sh $(arch) $(or $(BINARY_$(arch)),$(RELEASE_$(arch))) \
		target/dist/image-root-$(arch) dist && )install $(PACKAGING)/install.sh dist/
	cd dist && sha256sum install.sh minik8s-* >SHA256SUMS

dist-setup:
	@.ci/packages binutils busybox-static git jq mmdebstrap

target/dist/image-root-%: $(PACKAGING)/dist.mk | dist-setup
	$(PACKAGING)/extract-packages.sh $* $@ busybox-static,ca-certificates,netbase,nftables,tini
	touch $@

RELEASE_$(HOST_ARCH) := target/$(HOST)/release/minik8s
release-$(HOST_ARCH): release

ifeq ($(HOST_ARCH),amd64)
ARM64 := aarch64-unknown-linux-gnu
# Its own target directory, because the toolchain may be another version.
ARM64_FLAGS := --locked --package minik8s --target $(ARM64) --target-dir target/arm64
ARM64_CARGO = PATH="$(CURDIR)/target/tools/rust-arm64/bin:$$PATH" CC_aarch64_unknown_linux_gnu=aarch64-linux-gnu-gcc \
	CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
	LIBSECCOMP_LIB_PATH=$(realpath target)/tools/libseccomp-arm64/usr/lib/aarch64-linux-gnu cargo
RELEASE_arm64 := target/arm64/$(ARM64)/release/minik8s

release-arm64: arm64-setup target/tools/libseccomp-arm64
	$(ARM64_CARGO) build --release $(ARM64_FLAGS)

# Type-checks the binary for arm64, where C types such as `char` differ.
check-arm64: arm64-setup
	$(ARM64_CARGO) check $(ARM64_FLAGS) --config 'profile.dev.package."*".opt-level=0'

arm64-setup: build-setup
	@.ci/packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross
	@.ci/tools rust-arm64

# Only the archive is kept, so that the linker finds no other C library there.
target/tools/libseccomp-arm64: | dist-setup
	$(PACKAGING)/extract-packages.sh arm64 $@ libseccomp-dev
	find $@ ! -type d ! -name libseccomp.a -delete
endif
