# `make dev` and `make test` are the two commands of the README: each does all set-up on a fresh Debian 12 with cargo and root.
.PHONY: dev test simulate vagrant lint build release

HOST := $(shell rustc --print host-tuple)
LIBRARIES := $(firstword $(wildcard /usr/lib/$(shell uname -m)-linux-gnu) /usr/lib)
export LIBSECCOMP_LIB_PATH ?= $(LIBRARIES)

# To link, and to route; then, what the tests' hosts, images and clients are made of.
BUILD_PACKAGES := build-essential libseccomp-dev nftables
TEST_PACKAGES := iproute2 util-linux e2fsprogs procps curl docker-registry skopeo busybox-static nginx-light dnsutils python3-venv
TEST_PACKAGES += containernetworking-plugins iptables
# Virtual machines, their box, and their images.
VAGRANT_PACKAGES := vagrant vagrant-libvirt libvirt-daemon-system qemu-system-x86 qemu-utils dnsmasq-base iproute2
VAGRANT_PACKAGES += mmdebstrap fdisk mtools syslinux syslinux-common e2fsprogs busybox-static nginx-light curl

dev: release
	./target/$(HOST)/release/minik8s dev

# The same seeds of the simulation each time: `simulate` takes other ones.
test: export SIM_SEED ?= 1
test: export SIM_SEEDS ?= 200
test: export MODEL_SEED ?= 1
test: export MODEL_SEEDS ?= 100
# And the same random user, who never meets quite the same cluster.
test: export USER_SEED ?= 7
test: build
	@.ci/packages $(TEST_PACKAGES)
	cargo test --locked --workspace --no-fail-fast

# As many seeds as fit into three minutes, other ones each time, on every processor; a failure prints the seed. Asked of the
# whole workspace, as the tests are: alone, the store would be built anew, with fewer features of what it stands on.
simulate: export SIM_SECONDS ?= 120
simulate: export MODEL_SECONDS ?= 60
simulate:
	cargo test --locked --workspace --no-fail-fast --lib seeds_run_clean -- --nocapture

# By hand: a server and two workers as virtual machines. The box is made once, of Debian's packages.
vagrant: export BINARY ?= $(CURDIR)/target/$(HOST)/release/minik8s
vagrant: release
	@.ci/packages $(VAGRANT_PACKAGES)
	test -e target/bookworm.box || e2e/vagrant/box.sh target/bookworm.box
	e2e/vagrant/isolated.sh target/bookworm.box e2e/vagrant/test.sh

build:
	@.ci/packages $(BUILD_PACKAGES)
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	cargo build --locked --workspace

release:
	@.ci/packages $(BUILD_PACKAGES)
	@command -v kubectl >/dev/null || .ci/packages kubernetes-client
	cargo build --locked --release --package minik8s

lint:
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
