//! What the agent finds out about the host at its start.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf};

use api::well_known::HOSTNAME_LABEL;
use host::info::{meminfo, read};
use k8s_openapi::{
    api::core::v1::{NodeSystemInfo, Taint},
    apimachinery::pkg::api::resource::Quantity,
};
use netdata::{Dual, podnet::cni::NetworkMode};

use crate::{registration::labels, server};

/// Node properties that are fixed while the agent runs.
#[derive(Clone, Debug)]
pub struct NodeProperties {
    pub name: String,
    pub ips: Dual<IpAddr>,
    pub port: u16,
    pub network_mode: NetworkMode,
    pub seccomp_default: bool,
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    pub data_dir: PathBuf,
    pub capacity: BTreeMap<String, Quantity>,
    pub allocatable: BTreeMap<String, Quantity>,
    pub memory_bytes: i64,
    pub info: NodeSystemInfo,
    /// The label, taint and external IP flags.
    pub flags: labels::FlagChange,
    /// The UID of the Node that this agent saw last. If that Node is deleted, its replacement is annotated with it.
    pub previous_uid: Option<String>,
}

impl NodeProperties {
    /// Inspects the host. The caller sets `capacity` and `allocatable`.
    pub fn gather(
        name: &str,
        ips: Dual<IpAddr>,
        extra_labels: &BTreeMap<String, String>,
        taints: Vec<Taint>,
        data_dir: PathBuf,
    ) -> NodeProperties {
        let arch = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let mut labels = BTreeMap::new();
        for prefix in ["kubernetes.io", "beta.kubernetes.io"] {
            labels.insert(format!("{prefix}/os"), "linux".to_owned());
            labels.insert(format!("{prefix}/arch"), arch.to_owned());
        }
        labels.insert(HOSTNAME_LABEL.to_owned(), name.to_owned());
        labels.extend(extra_labels.iter().map(|(key, value)| (key.clone(), value.clone())));
        let release = read("/etc/os-release");
        let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
        NodeProperties {
            seccomp_default: true,
            name: name.to_owned(),
            ips,
            port: server::PORT,
            network_mode: NetworkMode::Bridge,
            labels,
            taints,
            data_dir,
            capacity: BTreeMap::new(),
            allocatable: BTreeMap::new(),
            memory_bytes: i64::try_from(meminfo("MemTotal")).unwrap_or(i64::MAX),
            flags: labels::FlagChange::default(),
            previous_uid: None,
            info: NodeSystemInfo {
                architecture: arch.to_owned(),
                boot_id: read("/proc/sys/kernel/random/boot_id"),
                container_runtime_version: concat!("minik8s://", env!("CARGO_PKG_VERSION")).to_owned(),
                kernel_version: read("/proc/sys/kernel/osrelease"),
                kube_proxy_version: String::new(),
                kubelet_version: api::VERSION.to_owned(),
                machine_id: read("/etc/machine-id"),
                operating_system: "linux".to_owned(),
                os_image: pretty.unwrap_or("Linux").trim_matches('"').to_owned(),
                system_uuid: read("/sys/class/dmi/id/product_uuid"),
                ..NodeSystemInfo::default()
            },
        }
    }
}
