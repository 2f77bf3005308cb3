# `make dev` and `make test` are the two commands of the README: each does all set-up on a fresh Debian 12 or 13 with
# cargo and root. `make verify` runs the suites that are too long for `make test`.
.PHONY: dev check test verify compat docs openapi-schemas vagrant tools build test-build suite-build release
.PHONY: lint lint-rust lint-format lint-scripts lint-dependencies lint-console advisories
.PHONY: build-setup nextest-setup browser-setup lint-setup dev-kubectl

HOST := $(shell rustc --print host-tuple)
LIBRARIES := $(firstword $(wildcard /usr/lib/$(shell uname -m)-linux-gnu) /usr/lib)
export LIBSECCOMP_LIB_PATH ?= $(LIBRARIES)
TOOLS := $(CURDIR)/target/tools/bin
MACHINE_PATH := $(PATH)
export PATH := $(TOOLS):$(PATH):/usr/sbin:/sbin
# Keeps the tests from reading the config file of an installed service.
export MINIK8S_CONFIG ?= /dev/null
# Plain cargo only warns if it cannot bundle the web console.
export MINIK8S_REQUIRE_CONSOLE := 1

# To build, and to route; then, what the tests' hosts, images and clients are made of.
BUILD_PACKAGES := build-essential libseccomp-dev nftables
TEST_PACKAGES := iproute2 util-linux e2fsprogs procps curl openssl docker-registry skopeo busybox-static nginx-light bind9-dnsutils python3-venv
TEST_PACKAGES += containernetworking-plugins iptables crun dnsmasq-base passt uidmap jq minisign
BROWSER_PACKAGES := chromium fonts-liberation
# Virtual machines, their box, and their images.
VAGRANT_PACKAGES := vagrant vagrant-libvirt libvirt-daemon-system qemu-system-x86 qemu-utils dnsmasq-base iproute2
VAGRANT_PACKAGES += mmdebstrap fdisk mtools syslinux syslinux-common e2fsprogs busybox-static nginx-light curl

NEXTEST := cargo nextest run --locked --workspace
DEBUG_BUILD := target/$(HOST)/debug/minik8s
# The optimized binary that the suites test. Benchmarks and `dist` use the release.
SUITE_BUILD := target/$(HOST)/suite/minik8s
RELEASE_BUILD := target/$(HOST)/release/minik8s

# npm writes this file at the end of an installation.
CONSOLE_MODULES := cmd/console/node_modules/.package-lock.json

.DEFAULT_GOAL := dev
include e2e/tools/tools.mk

# kubectl supports a cluster within one minor version of its own.
KUBECTL_MINORS := $$(($(KUBERNETES_MINOR) - 1))|$(KUBERNETES_MINOR)|$$(($(KUBERNETES_MINOR) + 1))

# ARGS has flags for `minik8s dev`.
dev: build
	@export PATH='$(MACHINE_PATH)'; \
		kubectl version --client 2>/dev/null | grep -qE "^Client Version: v1\.($(KUBECTL_MINORS))\." || \
		$(MAKE) --no-print-directory dev-kubectl
	@echo 'For minik8s and kubectl in another terminal: export PATH="$(abspath $(dir $(DEBUG_BUILD))):$(TOOLS):$$PATH"'
	$(DEBUG_BUILD) dev $(ARGS)

# For a machine without a fitting kubectl. One that it already has is left alone.
dev-kubectl: $(KUBECTL_BINARY)
	@if PATH='$(MACHINE_PATH)' command -v kubectl >/dev/null; then \
		echo "This machine's kubectl does not support Kubernetes 1.$(KUBERNETES_MINOR). Use the PATH below."; \
	elif test -w /usr/local/bin; then \
		install -v $(KUBECTL_BINARY) /usr/local/bin/; \
	fi

# A few seeds of each simulation, the same each time. .ci/run derives them from the commit.
check test: export SIM_SEED ?= 1
check test: export SIM_SEEDS ?= 200
check test: export MODEL_SEED ?= 1
check test: export MODEL_SEEDS ?= 100

# What a contributor runs first. It needs no root, and leaves out the tests that nothing has affected since it last
# passed; ALL=1 runs them too.
check: lint-rust nextest-setup
	.ci/check $(if $(ALL),--all)

# The first tier, as .config/nextest.toml selects it. ARGS selects tests by name.
test: tools test-build
	$(NEXTEST) $(ARGS)

# The second tier. SUITES selects suites by name, and SINCE those that the changes since a commit affect.
verify:
	@e2e/verify/run.sh $(if $(SINCE),--since '$(SINCE)') $(SUITES)

CSI_PROGRAMS := $(CURDIR)/target/compat/csi
$(CSI_PROGRAMS)/driver: e2e/scenarios/csi/driver.go | go-setup
	$(call go-build,e2e/reference,$(abspath $<))
$(CSI_PROGRAMS)/registrar: e2e/scenarios/compat/registrar.go | go-setup
	$(call go-build,e2e/reference,$(abspath $<))

# Builds the previous release, upgrades running clusters from it, by hand and by `minik8s upgrade`, and rolls them back.
# BINARY names the new binary.
PREVIOUS_RELEASE := 0.3.0
PREVIOUS_BUILD := $(CURDIR)/target/compat/$(PREVIOUS_RELEASE)/minik8s
COMPAT := target/$(HOST)/debug/examples/compat
compat: export MINIK8S_BIN = $(SUITE_BINARY)
compat: export MINIK8S_PREVIOUS_BIN = $(PREVIOUS_BUILD)
compat: $(HELM_BINARY)
compat: nextest-setup suite-setup $(CSI_PROGRAMS)/driver $(CSI_PROGRAMS)/registrar $(if $(BINARY),,suite-build)
	@.ci/packages $(TEST_PACKAGES)
	@.ci/tools minio
	cargo build --locked --package e2e --example compat
	e2e/scenarios/compat/build.sh $(PREVIOUS_RELEASE)
	$(COMPAT) upgrade --from $(PREVIOUS_BUILD) --to $(SUITE_BINARY) --csi-programs $(CSI_PROGRAMS)
	$(call second-tier,test(=upgrade_command::upgrades_from_a_url_and_rolls_back) | $(PREVIOUS_RELEASE_TESTS))
	$(COMPAT) trash --from $(PREVIOUS_BUILD) --to $(SUITE_BINARY)
	$(COMPAT) settings --from $(PREVIOUS_BUILD) --to $(SUITE_BINARY)

# Regenerates docs/reference/cli.md. `test` fails while that page is outdated.
docs: build-setup
	UPDATE_DOCS=1 cargo test --locked --package minik8s cli_reference_is_current

# Regenerates the OpenAPI schemas of the built-in types, after an update of k8s-openapi.
OPENAPI := lib/kinds/data/openapi
openapi-schemas:
	mkdir -p target
	cargo run --locked --manifest-path $(OPENAPI)/Cargo.toml --target-dir target/openapi-schemas >target/schemas.txt
	mv target/schemas.txt $(OPENAPI)/schemas.txt

# A server and two workers as virtual machines. The box is made once, of Debian's packages.
vagrant: $(KUBECTL_BINARY) $(if $(BINARY),,suite-build)
	@.ci/packages $(VAGRANT_PACKAGES)
	test -e target/bookworm.box || e2e/vagrant/box.sh target/bookworm.box
	BINARY=$(SUITE_BINARY) e2e/vagrant/isolated.sh target/bookworm.box e2e/vagrant/test.sh

# workspace-hack gives the libraries the features that they have in the tests, so the two builds share them.
# Incremental state pays only after an edit, so it begins with the first one. The figure is in docs/design/build.md.
IS_EDITED = $(or $(wildcard $(dir $(DEBUG_BUILD))incremental/*),$(shell git status --short -uno 2>/dev/null))
build: export CARGO_INCREMENTAL ?= $(if $(IS_EDITED),1,0)
build: build-setup
	@test -e $(DEBUG_BUILD) || \
		echo "The first build takes up to $$((18 / $$(nproc) + 2)) minutes on this machine's $$(nproc) CPUs."
	cargo build --locked --no-default-features --package minik8s --package workspace-hack

test-build: build-setup
	cargo build --locked --profile test --workspace --all-targets

suite-build: build-setup
	cargo build --locked --profile suite --package minik8s

release: build-setup
	cargo build --locked --release --package minik8s

build-setup:
	@.ci/packages $(BUILD_PACKAGES)
	@.ci/tools node

nextest-setup: build-setup
	@.ci/tools nextest

browser-setup: $(CONSOLE_MODULES)
	@.ci/packages $(TEST_PACKAGES) $(BROWSER_PACKAGES)

# For the linters and the tests. cmd/console/server/build.rs installs its own, smaller set.
$(CONSOLE_MODULES): cmd/console/package.json cmd/console/package-lock.json | build-setup
	cd cmd/console && npm ci --include=dev --prefer-offline

# The tests of the pod network also run with br_netfilter, which Debian does not load by itself.
tools: nextest-setup browser-setup $(KUBECTL_BINARY) $(HELM_BINARY)
	@.ci/packages $(TEST_PACKAGES) git
	@command -v runc >/dev/null || .ci/packages runc
	test -e /proc/sys/net/bridge || { .ci/packages kmod && modprobe br_netfilter; }

lint: lint-rust lint-dependencies lint-scripts lint-console lint-site

lint-setup: build-setup upstream-setup $(CONSOLE_MODULES)
	@.ci/tools linters actionlint deny

lint-format:
	cargo fmt --all --check
	rustfmt --check --edition 2024 $(OPENAPI)/main.rs

lint-rust: lint-format build-setup
	cargo clippy --locked --workspace --all-targets -- -D warnings

# The licences, sources and duplicate versions of the crates in Cargo.lock: see .cargo/deny.toml.
lint-dependencies:
	@.ci/tools deny
	cargo deny --locked check --hide-inclusion-graph licenses sources bans

# Known vulnerabilities. This downloads RustSec's database, so only the release workflow runs it.
advisories:
	@.ci/tools deny
	cargo deny --locked check advisories

lint-scripts: lint-setup
	.ci/lint-scripts

lint-console: $(CONSOLE_MODULES)
	cd cmd/console && npm run typecheck && npm run lint
	cmd/console/node_modules/.bin/eslint --config .github/eslint.config.cjs .github

include cmd/packaging/dist.mk
include cmd/packaging/site.mk
include e2e/suites.mk
include e2e/tests/suite.mk
include e2e/machines/debian-13/suite.mk
include e2e/scenarios/addons/suite.mk
include e2e/scenarios/cni/suite.mk
include e2e/differential/node/suite.mk
include e2e/differential/ingress/suite.mk
include e2e/scenarios/doctor/suite.mk
include e2e/scenarios/workloads/suite.mk
include e2e/machines/small-machine/suite.mk
include e2e/bench/growth/suite.mk
include e2e/machines/install/suite.mk
include e2e/scenarios/migration/suite.mk
include e2e/scenarios/envtest/suite.mk
include e2e/scenarios/action/suite.mk
include e2e/tilt/suite.mk
include e2e/scenarios/tutorials/suite.mk
include e2e/scenarios/ansible/suite.mk
include e2e/upstream/suite.mk
