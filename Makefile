# `make dev` and `make test` are the two commands of the README: each does all set-up on a fresh Debian 12 with cargo and root.
.PHONY: dev check test simulate compat docs openapi-schemas vagrant tools build quick suite-build release
.PHONY: lint lint-rust lint-scripts lint-dependencies advisories build-setup nextest-setup browser-setup console-test lint-console

HOST := $(shell rustc --print host-tuple)
LIBRARIES := $(firstword $(wildcard /usr/lib/$(shell uname -m)-linux-gnu) /usr/lib)
export LIBSECCOMP_LIB_PATH ?= $(LIBRARIES)
export PATH := $(CURDIR)/target/tools/bin:$(PATH)
# Keeps the tests from reading the config file of an installed service.
export MINIK8S_CONFIG ?= /dev/null
# Plain cargo only warns if it cannot bundle the web console.
export MINIK8S_REQUIRE_CONSOLE := 1

# To build, and to route; then, what the tests' hosts, images and clients are made of.
BUILD_PACKAGES := build-essential libseccomp-dev protobuf-compiler libprotobuf-dev nftables
TEST_PACKAGES := iproute2 util-linux e2fsprogs procps curl openssl docker-registry skopeo busybox-static nginx-light dnsutils python3-venv
TEST_PACKAGES += containernetworking-plugins iptables crun dnsmasq-base passt uidmap jq minisign
BROWSER_PACKAGES := chromium fonts-liberation
# Virtual machines, their box, and their images.
VAGRANT_PACKAGES := vagrant vagrant-libvirt libvirt-daemon-system qemu-system-x86 qemu-utils dnsmasq-base iproute2
VAGRANT_PACKAGES += mmdebstrap fdisk mtools syslinux syslinux-common e2fsprogs busybox-static nginx-light curl

NEXTEST := cargo nextest run --locked --workspace
# The optimized binary that the suites test. Benchmarks and `dist` use the release.
SUITE_BUILD := target/$(HOST)/suite/minik8s
RELEASE_BUILD := target/$(HOST)/release/minik8s

# npm writes this file at the end of an installation.
CONSOLE_MODULES := cmd/console/node_modules/.package-lock.json
CONSOLE_TEST = cd cmd/console && MINIK8S_BINARY=$(abspath $(or $(BINARY),target/$(HOST)/debug/minik8s)) npm test

dev: quick
	./target/$(HOST)/quick/minik8s dev

# The same seeds of the simulation each time: `simulate` takes other ones.
check test: export SIM_SEED ?= 1
check test: export SIM_SEEDS ?= 200
check test: export MODEL_SEED ?= 1
check test: export MODEL_SEEDS ?= 100

# What a contributor runs first. It needs no root, and leaves out the tests that nothing has affected since it last
# passed; ALL=1 runs them too.
check: lint-rust nextest-setup
	.ci/check $(if $(ALL),--all)

# The same random user and tenant, who never meet quite the same cluster.
test: export USER_SEED ?= 7
test: export TENANT_SEED ?= 7
# The Rust tests compile while the browser tests wait for their cluster. The second cargo command shows any errors.
# ARGS selects Rust tests, and leaves out the browser tests.
test: tools build
	nice -n 10 cargo test --locked --workspace --no-run >/dev/null 2>&1 & \
		($(if $(ARGS),true,$(CONSOLE_TEST))); console=$$?; wait; \
		$(NEXTEST) $(ARGS) && \
		{ test $$console = 0 || { echo 'the console tests failed: see above, or run `make console-test`' >&2; false; }; }

# The web console's unit and browser tests. BINARY names the binary to test.
console-test: browser-setup $(if $(BINARY),,build)
	$(CONSOLE_TEST)

# About three minutes of seeds that derive from the commit; a failure prints the command that replays it.
simulate: export SIM_SEED ?= $(shell .ci/seed)
simulate: export SIM_SEEDS ?= 6000
simulate: export MODEL_SEED ?= $(SIM_SEED)
simulate: export MODEL_SEEDS ?= 1000
simulate: nextest-setup
	cargo nextest run --locked --package store --package controllers --lib --success-output final seeds_run_clean

# Builds each release in e2e/testdata/releases, and upgrades a running cluster from it. BINARY names the new binary.
compat: build-setup $(if $(BINARY),,suite-build)
	@.ci/packages $(TEST_PACKAGES)
	cargo build --locked --package e2e --example compat
	set -e; for release in $$(ls e2e/testdata/releases); do \
		e2e/compat/build.sh $$release; \
		target/$(HOST)/debug/examples/compat upgrade --from target/compat/$$release/minik8s \
			--to $(or $(BINARY),$(SUITE_BUILD)); \
	done

# Regenerates docs/reference/cli.md. `test` fails while that page is outdated.
docs: build-setup
	UPDATE_DOCS=1 cargo test --locked --package minik8s cli_reference_is_current

# Regenerates the OpenAPI schemas of the built-in types, after an update of k8s-openapi.
OPENAPI := lib/kinds/data/openapi
openapi-schemas:
	mkdir -p target
	cargo run --locked --manifest-path $(OPENAPI)/Cargo.toml --target-dir target/openapi-schemas >target/schemas.txt
	mv target/schemas.txt $(OPENAPI)/schemas.txt

# By hand: a server and two workers as virtual machines. The box is made once, of Debian's packages.
vagrant: export BINARY ?= $(CURDIR)/$(SUITE_BUILD)
vagrant: $(if $(BINARY),,suite-build)
	@.ci/packages $(VAGRANT_PACKAGES)
	test -e target/bookworm.box || e2e/vagrant/box.sh target/bookworm.box
	e2e/vagrant/isolated.sh target/bookworm.box e2e/vagrant/test.sh

build: build-setup
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	cargo build --locked --workspace --bins --examples

# The figure is that of docs/design/build.md.
quick: build-setup
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	@test -e target/$(HOST)/quick/minik8s || \
		echo "The first build takes up to $$((30 / $$(nproc) + 2)) minutes on this machine's $$(nproc) CPUs."
	cargo build --locked --profile quick --package minik8s

suite-build: build-setup
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	cargo build --locked --profile suite --package minik8s

release: build-setup
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	cargo build --locked --release --package minik8s

build-setup:
	@.ci/packages $(BUILD_PACKAGES)
	@.ci/tools node

nextest-setup: build-setup
	@.ci/tools nextest

browser-setup: $(CONSOLE_MODULES)
	@.ci/packages $(TEST_PACKAGES) $(BROWSER_PACKAGES)
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client

# For the linters and the tests. cmd/build.rs installs its own, smaller set.
$(CONSOLE_MODULES): cmd/console/package.json cmd/console/package-lock.json | build-setup
	cd cmd/console && npm ci --include=dev --prefer-offline

tools: nextest-setup browser-setup
	@.ci/packages $(TEST_PACKAGES) git
	@command -v runc >/dev/null || .ci/packages runc
	@.ci/tools go helm kubectl linters actionlint

lint: lint-rust lint-dependencies lint-scripts lint-console

lint-rust: build-setup
	cargo fmt --all --check
	rustfmt --check --edition 2024 $(OPENAPI)/main.rs
	cargo clippy --locked --workspace --all-targets -- -D warnings

# The licences, sources and duplicate versions of the crates in Cargo.lock: see .cargo/deny.toml.
lint-dependencies:
	@.ci/tools deny
	cargo deny --locked check --hide-inclusion-graph licenses sources bans

# Known vulnerabilities. This downloads RustSec's database, so CI does not run it.
advisories:
	@.ci/tools deny
	cargo deny --locked check advisories

lint-scripts: tools
	.ci/lint-scripts

lint-console: $(CONSOLE_MODULES)
	cd cmd/console && npm run typecheck && npm run lint
	cmd/console/node_modules/.bin/eslint --config .github/eslint.config.cjs .github

include cmd/packaging/dist.mk
include e2e/suites.mk
include e2e/addons/suite.mk
include e2e/cni/suite.mk
include e2e/install/suite.mk
include e2e/migration/suite.mk
include e2e/envtest/suite.mk
include e2e/action/suite.mk
include e2e/tilt/suite.mk
include e2e/upstream/suite.mk
