//! Every flag of `k3s server` and `k3s agent`, except those that minik8s has by the same name independently of k3s,
//! such as `--tls-san`, `--datastore-endpoint` and `--etcd-s3`. Any flag in this table makes a server use k3s'
//! defaults.

use Rule::{Add, AlreadyTrue, Convert, Listener, Only, Own, Refuse, Rename, Set};

use super::{Effect, values};

pub struct Flag {
    pub name: &'static str,
    /// A boolean flag has no effect if it is false.
    pub takes_value: bool,
    pub(super) rule: Rule,
}

pub(super) enum Rule {
    /// We have adopted the flag.
    Own,
    /// We have the flag by another name.
    Rename(&'static str),
    /// Sets our flag to this value.
    Set(&'static str, &'static str),
    /// Adds this item to our list flag.
    Add(&'static str, &'static str),
    Convert(fn(&str) -> Vec<Effect>),
    /// A part of `--bind`.
    Listener,
    /// minik8s always behaves as the flag asks.
    AlreadyTrue,
    /// These values describe how minik8s behaves. Others are refused with this advice.
    Only(&'static [&'static str], &'static str),
    Refuse(&'static str),
}

pub fn find(subcommand: &str, name: &str) -> Option<&'static Flag> {
    let specific = match subcommand {
        "server" => SERVER,
        "agent" => AGENT,
        _ => return None,
    };
    specific.iter().chain(BOTH).find(|flag| flag.name == name)
}

const fn value(name: &'static str, rule: Rule) -> Flag {
    Flag { name, takes_value: true, rule }
}

const fn switch(name: &'static str, rule: Rule) -> Flag {
    Flag { name, takes_value: false, rule }
}

const LOG_LEVEL: &str = "set MINIK8S_LOG=debug, or levels per module, such as MINIK8S_LOG=warn,scheduler=debug";
const RUNTIME: Rule = Refuse("the container runtime is built in; add OCI runtimes with --runtime-handler");
const FLANNEL: Rule = Refuse("the pod network is built in; to run Flannel itself, use --cni-conf");
const VPN: Rule = Refuse("start the VPN yourself and name its interface with --node-interface, or use --wireguard");
const NODE_DNS: Rule = Refuse("nodes report no DNS names; use --node-ip or --node-external-ip");
const ROLES: Rule = Refuse("every server runs the whole control plane; use `minik8s agent` on other machines");
const METRICS: Rule = Refuse("scrape /metrics of the API server and of the nodes");
const ONE_PORT: Rule = Refuse("a server listens on and advertises one port; set it with --bind");
const CLOUD: Rule = Refuse("there is no cloud controller manager; use --node-external-ip and --load-balancer-pool");

pub(super) const BOTH: &[Flag] = &[
    // Joining
    value("server", Rename("join")),
    value("cluster-secret", Rename("token")),
    value("lb-server-port", Refuse("agents fail over between servers without a local port; remove it")),
    switch("disable-apiserver-lb", Refuse("agents always fail over between all servers; remove it")),
    // Logging
    switch("debug", Refuse(LOG_LEVEL)),
    value("v", Only(&["0"], LOG_LEVEL)),
    value("vmodule", Refuse(LOG_LEVEL)),
    value("log", Refuse("the log goes to standard error; redirect it, or read it with journalctl")),
    switch("alsologtostderr", AlreadyTrue),
    switch("enable-pprof", METRICS),
    // The node
    value("kubelet-arg", Convert(values::kubelet_arg)),
    switch("with-node-id", Refuse("give each node a unique --node-name")),
    value("node-internal-dns", NODE_DNS),
    value("node-external-dns", NODE_DNS),
    switch("protect-kernel-defaults", Refuse("a node sets the sysctls that it needs; audit it with `minik8s check`")),
    switch("selinux", Refuse("containers get no SELinux labels; use seccomp, AppArmor or user namespaces")),
    switch("rootless", Refuse("a node needs root; a server with --disable-agent does not")),
    switch("prefer-bundled-bin", Refuse("minik8s bundles no other programs; remove it")),
    // The container runtime
    value("private-registry", Rename("registries")),
    switch("docker", RUNTIME),
    value("container-runtime-endpoint", RUNTIME),
    value("image-service-endpoint", RUNTIME),
    value("default-runtime", Refuse("add it with --runtime-handler, and set runtimeClassName in pods")),
    value("pause-image", Refuse("pods need no pause image; remove it")),
    value("snapshotter", Only(&["overlayfs"], "put --data-dir on a file system that supports overlayfs")),
    switch("nonroot-devices", Refuse("add the device's group to the pod's supplementalGroups")),
    switch("disable-default-registry-endpoint", Refuse("pulls fall back to the registry; block it in your firewall")),
    value("airgap-extra-registry", Refuse("use mirrors in --registries, or `minik8s image import`")),
    // The network
    value("flannel-backend", Convert(values::flannel_backend)),
    value("flannel-iface", Rename("node-interface")),
    switch("no-flannel", Convert(|_| values::flannel_backend("none"))),
    value("flannel-conf", FLANNEL),
    value("flannel-cni-conf", FLANNEL),
    value("kube-proxy-arg", Refuse("the Service proxy is built in and always uses nftables; remove it")),
    value("vpn-auth", VPN),
    value("vpn-auth-file", VPN),
];

pub(super) const AGENT: &[Flag] = &[value("bind-address", Only(&["0.0.0.0"], "use --node-ip and --kubelet-port"))];

pub(super) const SERVER: &[Flag] = &[
    // The listener and its clients
    value("bind-address", Listener),
    value("https-listen-port", Listener),
    value("advertise-port", ONE_PORT),
    value("supervisor-port", ONE_PORT),
    value("apiserver-port", ONE_PORT),
    value("apiserver-bind-address", ONE_PORT),
    switch("tls-san-security", AlreadyTrue),
    value("write-kubeconfig", Own),
    value("write-kubeconfig-mode", Own),
    value("write-kubeconfig-group", Own),
    // The cluster
    switch("cluster-init", Own),
    value("agent-token", Own),
    value("agent-token-file", Own),
    switch("cluster-reset", Refuse("run `minik8s server recover`")),
    value("cluster-reset-restore-path", Refuse("run `minik8s snapshot restore --in-place FILE`")),
    // The store
    switch("secrets-encryption", Add("encrypt", "secrets")),
    value("secrets-encryption-provider", Refuse("the cipher is fixed; select resources with --encrypt")),
    switch("kine-tls", Refuse("SQL datastores are not supported; use the embedded store or an external etcd")),
    value("etcd-arg", Convert(values::etcd_arg)),
    switch("etcd-expose-metrics", METRICS),
    // Snapshots
    switch("etcd-disable-snapshots", Set("snapshot-interval", "0")),
    value("etcd-snapshot-schedule-cron", Convert(values::snapshot_schedule)),
    value("etcd-snapshot-retention", Rename("snapshot-keep")),
    value("etcd-snapshot-dir", Refuse("make <data-dir>/snapshots a symbolic link or a mount point")),
    value("etcd-snapshot-name", Refuse("snapshots are named by time; `minik8s snapshot save FILE` takes a name")),
    switch("etcd-snapshot-compress", Refuse("pipe `minik8s snapshot save -` into gzip")),
    value("etcd-snapshot-reconcile-interval", Refuse("`minik8s snapshot ls` reads the directory itself; remove it")),
    value("etcd-s3-proxy", Refuse("set HTTPS_PROXY in the server's environment")),
    value("etcd-s3-config-secret", Refuse("use the other --etcd-s3 flags, and --s3-credentials-file")),
    value("etcd-s3-timeout", Refuse("the timeout grows with the snapshot's size; remove it")),
    // The network
    switch("flannel-ipv6-masq", AlreadyTrue),
    switch("flannel-external-ip", Refuse("pod traffic uses --node-ip; give each node one that the others reach")),
    value("egress-selector-mode", Only(&["agent", "cluster", "pod"], "servers reach pods through nodes; remove it")),
    value("servicelb-namespace", Refuse("load balancers run no pods; remove it")),
    // Components
    value("disable", Convert(values::disable)),
    value("no-deploy", Convert(values::disable)),
    switch("disable-agent", Set("node", "false")),
    switch("disable-helm-controller", Add("controllers", "-helm")),
    switch("disable-cloud-controller", AlreadyTrue),
    switch("disable-scheduler", Refuse("set schedulerName in pods, or rename the profile with --scheduler-config")),
    switch("disable-kube-proxy", Own),
    switch("disable-network-policy", Own),
    switch("disable-apiserver", ROLES),
    switch("disable-controller-manager", ROLES),
    switch("disable-etcd", ROLES),
    switch("embedded-registry", AlreadyTrue),
    switch("supervisor-metrics", METRICS),
    value("system-default-registry", Refuse("the only system image is Helm's; set --helm-job-image")),
    value("kube-apiserver-arg", Convert(values::apiserver_arg)),
    value("kube-controller-manager-arg", Convert(values::controller_manager_arg)),
    value("kube-controller-arg", Convert(values::controller_manager_arg)),
    value("kube-scheduler-arg", Convert(values::scheduler_arg)),
    value("helm-controller-arg", Refuse("use --helm-job-image")),
    value("kube-cloud-controller-manager-arg", CLOUD),
    value("kube-cloud-controller-arg", CLOUD),
];

/// k3s takes these as lists, and our flags take one comma-separated pair.
pub const DUAL_STACK_FLAGS: [&str; 4] = ["cluster-cidr", "service-cidr", "node-ip", "node-external-ip"];

pub const SHORT_FLAGS: &[(&str, &str)] = &[
    ("-c", "config"),
    ("-d", "data-dir"),
    ("-i", "node-ip"),
    ("-l", "log"),
    ("-o", "write-kubeconfig"),
    ("-s", "server"),
    ("-t", "token"),
    ("-v", "v"),
];

pub const VARIABLES: &[(&str, &str)] = &[
    ("K3S_AGENT_TOKEN", "agent-token"),
    ("K3S_AGENT_TOKEN_FILE", "agent-token-file"),
    ("K3S_CLUSTER_INIT", "cluster-init"),
    ("K3S_CLUSTER_RESET", "cluster-reset"),
    ("K3S_CLUSTER_SECRET", "cluster-secret"),
    ("K3S_CONFIG_FILE", "config"),
    ("K3S_DATASTORE_CAFILE", "datastore-cafile"),
    ("K3S_DATASTORE_CERTFILE", "datastore-certfile"),
    ("K3S_DATASTORE_ENDPOINT", "datastore-endpoint"),
    ("K3S_DATASTORE_KEYFILE", "datastore-keyfile"),
    ("K3S_DATA_DIR", "data-dir"),
    ("K3S_DEBUG", "debug"),
    ("K3S_KUBECONFIG_GROUP", "write-kubeconfig-group"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_LB_SERVER_PORT", "lb-server-port"),
    ("K3S_NODE_NAME", "node-name"),
    ("K3S_RESOLV_CONF", "resolv-conf"),
    ("K3S_SELINUX", "selinux"),
    ("K3S_SYSTEM_DEFAULT_REGISTRY", "system-default-registry"),
    ("K3S_TOKEN", "token"),
    ("K3S_TOKEN_FILE", "token-file"),
    ("K3S_URL", "server"),
    ("K3S_VPN_AUTH", "vpn-auth"),
    ("K3S_VPN_AUTH_FILE", "vpn-auth-file"),
];

/// Subcommands of k3s, and what to use instead.
pub const COMMANDS: &[(&str, &str)] = &[
    ("kubectl", "install kubectl (https://kubernetes.io/docs/tasks/tools/), then run `minik8s kubeconfig --merge`"),
    ("crictl", "use `minik8s ps`, `minik8s logs` and `minik8s image`"),
    ("ctr", "use `minik8s image import`, `minik8s image ls` and `minik8s ps`"),
    ("etcd-snapshot", "use `minik8s snapshot save`, `ls` and `restore`"),
    ("secrets-encrypt", "use `minik8s encryption status` and `rotate`"),
    ("check-config", "use `minik8s check`"),
];
