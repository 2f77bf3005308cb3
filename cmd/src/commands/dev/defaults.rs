//! The defaults of a named cluster's flags.

use anyhow::Result;
use dev_cluster::instance::{self, Allocation, PendingAllocation};
use machine::{dev::state::ALLOCATION_FILE, paths::named_cluster_dir};

use crate::cli::flags::Dev;

/// Fills in the directories, ports and CIDRs that the user did not set. Returns the values in effect, to be persisted.
pub async fn apply(flags: &mut Dev, name: &str) -> Result<PendingAllocation> {
    instance::validate_name(name)?;
    let defaulted = flags.defaulted_flags.clone();
    let is_default = |flag: &str| defaulted.iter().any(|name| name == flag);
    for (flag, dir) in [("data_dir", &mut flags.data.data_dir), ("run_dir", &mut flags.node.run.run_dir)] {
        if is_default(flag) {
            *dir = named_cluster_dir(dir, name);
        }
    }
    let file = flags.data.data_dir.join(ALLOCATION_FILE);
    let allocation = match instance::read(&file)? {
        Some(allocation) => allocation,
        // Nothing conflicts in a network namespace of its own, and the host's port is chosen at each start.
        None if host::isolation::is_isolated() => allocation_of(flags),
        None => instance::allocate(&flags.data.data_dir).await?,
    };
    if is_default("bind") {
        flags.bind.set_port(allocation.api);
    }
    if is_default("kubelet_port") {
        flags.node.kubelet_port = allocation.kubelet;
    }
    if is_default("cluster_cidr") {
        flags.networks.cluster_cidr = allocation.cluster_cidr;
    }
    if is_default("service_cidr") {
        flags.networks.service_cidr = allocation.service_cidr;
        if is_default("cluster_dns") {
            flags.networks.cluster_dns = allocation.cluster_dns;
        }
    }
    Ok(PendingAllocation { file, allocation: allocation_of(flags) })
}

fn allocation_of(flags: &Dev) -> Allocation {
    Allocation {
        api: flags.bind.port(),
        kubelet: flags.node.kubelet_port,
        cluster_cidr: flags.networks.cluster_cidr.clone(),
        service_cidr: flags.networks.service_cidr.clone(),
        cluster_dns: flags.networks.cluster_dns,
    }
}
