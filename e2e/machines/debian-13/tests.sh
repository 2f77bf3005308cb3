# shellcheck shell=bash
# Runs the tests inside the virtual machine of run.sh.
# cpus: 2
# memory: 8192
# linux: 6.12

# The tests that start containers or read cgroups.
readonly TESTS='binary_id(node::containers) | binary_id(e2e::lifecycle)
  | binary_id(node) & test(/^(preflight|sockets|uninstall)::/)
  | binary_id(host) & not test(/^(paths|util)::/)
  | binary_id(runtime) & test(/^shim::staging::/)
  | binary_id(utils) & test(/^isolation::/)
  | (package(minik8s) | package(dev-cluster)) & test(cgroup)
  | binary_id(e2e::compat) & test(restored)
  | binary_id(e2e::tenant) & test(permissions::)
  | binary_id(e2e::hosts) & not test(/^(bad_input|encryption|envtest|golden|helm|hollow|input_files|install)::/)
    & not test(/^(cluster_access|python|recorded_responses|shared_token)::/)'
readonly TOO_SLOW='test(/^(console|upgrade_command)::/)
  | test(=doctor::names_root_causes_and_nothing_else) | test(=faults::killed_server_loses_nothing)
  | test(=certificates::rotation::rotates_three_servers_and_two_agents_under_load)'

# shellcheck source=/dev/null
. ./settings.sh
must 'the host has only cgroup v2' test -e /sys/fs/cgroup/cgroup.controllers
must 'AppArmor is enabled' grep -qx Y /sys/module/apparmor/parameters/enabled

# As `make tools` does.
modprobe br_netfilter

# The tests have the checkout's path compiled in.
mkdir -p "${checkout:?}" /var/tmp/{upper,work}
mount -t overlay -o lowerdir=/e2e/checkout,upperdir=/var/tmp/upper,workdir=/var/tmp/work overlay "$checkout"
rm /usr/local/bin/minik8s

# shellcheck disable=SC2154 # settings.sh sets the arguments.
env --unset KUBECONFIG --chdir "$checkout" MINIK8S_BIN=/e2e/bin/minik8s TEST_DEADLINE_FACTOR=8 \
  target/tools/bin/cargo-nextest nextest run --cargo-metadata /e2e/cargo.json --binaries-metadata /e2e/binaries.json \
  --profile emulated --filterset "($TESTS) - ($TOO_SLOW)" "${arguments[@]}" 2>&1 | cat
