# `make dist` writes the release files to dist/. On x86-64 it also cross-compiles for arm64. It signs them with
# ~/.config/minik8s/release.key, which it creates on first use, and compiles the public key in.
#   SIGNING_KEY=FILE            uses this minisign key instead
#   SIGNING_PASSWORD_FILE=FILE  has that key's password
#   UNSIGNED=1                  uses no key
#   ARCHES=amd64                builds only these architectures
#   BINARY_arm64=...            packages this binary instead of building one
#   GZIP_LEVEL=1                compresses faster
# docs/contributing/releasing.md explains the other targets.
.PHONY: dist dist-files dist-sign dist-verify check-tag publish dist-setup signing-setup
.PHONY: release-amd64 release-arm64 suite-build-arm64 libraries-amd64 libraries-arm64 arm64-setup check-arm64

HOST_ARCH := $(if $(findstring aarch64,$(HOST)),arm64,amd64)
ARCHES ?= $(sort $(HOST_ARCH) arm64)
PACKAGING := cmd/packaging

# The script runs `make dist-files`.
dist: signing-setup
	+@$(PACKAGING)/dist.sh $(foreach arch,$(ARCHES),$(BINARY_$(arch)))

dist-files: $(foreach arch,$(ARCHES),$(if $(BINARY_$(arch)),,release-$(arch)))
dist-files: site $(ARCHES:%=libraries-%) $(ARCHES:%=target/dist/image-root-%) target/dist/npm/installed | dist-setup
	@git diff --quiet HEAD || echo "warning: the release files name the last commit, but include uncommitted changes" >&2
	rm -rf dist
	install -D -m 644 -t dist target/site/minik8s-manual.tar.gz
	$(foreach arch,$(ARCHES),$(PACKAGING)/package.sh $(arch) $(or $(BINARY_$(arch)),$(RELEASE_$(arch))) \
		target/dist/image-root-$(arch) dist && )$(PACKAGING)/manifest.sh dist

dist-sign: signing-setup
	$(PACKAGING)/sign.sh dist

dist-verify: signing-setup
	$(PACKAGING)/release.sh verify dist $(ARCHES)

check-tag:
	$(PACKAGING)/release.sh check-tag

publish: check-tag dist-verify
	@command -v gh >/dev/null || .ci/packages gh
	$(PACKAGING)/release.sh publish dist

dist-setup:
	@.ci/packages binutils busybox-static git jq mmdebstrap python3 rpm

signing-setup:
	@.ci/packages git jq minisign

# The console's packages, for their licence texts.
target/dist/npm/installed: $(addprefix cmd/console/,package.json package-lock.json .npmrc) | build-setup
	install -D -m 644 -t $(@D) $^
	cd $(@D) && npm ci --omit=dev --omit=optional --ignore-scripts --prefer-offline
	touch $@

target/dist/image-root-%: $(PACKAGING)/dist.mk $(PACKAGING)/extract-packages.sh | dist-setup
	$(PACKAGING)/extract-packages.sh $* $@ busybox-static,ca-certificates,netbase,nftables,tini
	touch $@

RELEASE_$(HOST_ARCH) := target/$(HOST)/release/minik8s
release-$(HOST_ARCH): release
# The static C libraries, which the bill of materials describes.
libraries-$(HOST_ARCH): build-setup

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

SUITE_arm64 := target/arm64/$(ARM64)/suite/minik8s
suite-build-arm64: arm64-setup target/tools/libseccomp-arm64
	$(ARM64_CARGO) build --profile suite $(ARM64_FLAGS)

# Type-checks the binary for arm64, where C types such as `char` differ.
check-arm64: arm64-setup
	$(ARM64_CARGO) check $(ARM64_FLAGS) --config 'profile.dev.package."*".opt-level=0'

ARM64_PACKAGES := gcc-aarch64-linux-gnu libc6-dev-arm64-cross
libraries-arm64: target/tools/libseccomp-arm64
	@.ci/packages $(ARM64_PACKAGES)

arm64-setup: build-setup
	@.ci/packages $(ARM64_PACKAGES)
	@.ci/tools rust-arm64

# Only the archive and its description are kept, so that the linker finds no other C library there.
target/tools/libseccomp-arm64: $(PACKAGING)/extract-packages.sh | dist-setup
	$(PACKAGING)/extract-packages.sh arm64 $@ libseccomp-dev
	find $@ ! -type d ! -name libseccomp.a ! -name status ! -name copyright -delete
	touch $@
endif
