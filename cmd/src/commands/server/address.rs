//! Chooses the address that a server advertises.
//!
//! As on k3s, it follows `--node-external-ip`, else `--node-ip`. Other machines depend on it, so a server keeps its
//! address until its flags change or its machine loses it.

use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};

use apiserver::default_route_source;
use machine::data_dir::ADDRESS_FILE;
use netdata::Family;
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

use super::migrate;
use crate::wiring::config::{Config, DefaultAddress};

/// The outcome of a start.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    /// What the flags asked for.
    pub requested: Option<IpAddr>,
    /// `None` if the next start detects one.
    pub address: Option<IpAddr>,
}

/// The choice of one start.
pub struct Address {
    data_dir: PathBuf,
    requested: Option<IpAddr>,
    /// Whether the server detects its address without a default route, which may come a moment later.
    is_provisional: bool,
}

impl Address {
    /// Sets the default address of `config`.
    pub fn choose(config: &mut Config, node: Option<&node::Config>) -> Address {
        let family = config.networks.primary_family();
        let node_ip = node.and_then(|node| node.node_ips?.get(family)).filter(|ip| !ip.is_loopback());
        let external_ip = node.and_then(|node| node.external_ips?.get(family));
        let bound = Some(config.bind.ip()).filter(|ip| !ip.is_unspecified());
        let requested = config.advertise_address.or(bound).or(external_ip).or(node_ip);
        let previous = read(&config.data_dir).or_else(|| migrate::address(&config.data_dir, requested, node_ip));
        let is_usable = |ip: IpAddr| Family::of(ip) == family && netdata::host::monitor::can_keep(ip);
        config.default_address = default_address(requested, previous, is_usable);
        if config.advertise_address.or(bound).is_none()
            && let DefaultAddress::Previous(ip) = config.default_address
        {
            if let Some(requested) = requested {
                tracing::warn!("this server keeps its address {ip}; to use {requested}, set --advertise-address");
            }
            // If it is also the node's IP, as with --node-interface, the kubeconfig goes on naming it.
            config.advertise_address = node_ip.filter(|node_ip| *node_ip == ip);
        }
        let is_provisional = config.default_address == DefaultAddress::Detect && default_route_source(family).is_none();
        let address = Address { data_dir: config.data_dir.clone(), requested, is_provisional };
        if previous.is_none() {
            // An interrupted start would otherwise leave a kubeconfig without a record, for `migrate` to find.
            address.write(requested);
        }
        address
    }

    /// Records the advertised address for the next start.
    pub fn record(&self, advertised: IpAddr) {
        if !self.is_provisional {
            self.write(Some(advertised));
        } else if read(&self.data_dir).is_none_or(|previous| previous.requested != self.requested) {
            self.write(None);
        }
    }

    /// A full disk must not keep the server from starting.
    fn write(&self, address: Option<IpAddr>) {
        let record = Record { requested: self.requested, address };
        let path = self.data_dir.join(ADDRESS_FILE);
        if read(&self.data_dir) != Some(record)
            && let Err(error) = AtomicFile::new(&path).write(serde_json::to_vec(&record).unwrap_or_default())
        {
            tracing::warn!(%error, "failed to record the server's address in {}", path.display());
        }
    }
}

/// Lets the next start follow its flags, as a first start does.
pub fn forget(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(ADDRESS_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn default_address(
    requested: Option<IpAddr>,
    previous: Option<Record>,
    is_usable: impl Fn(IpAddr) -> bool,
) -> DefaultAddress {
    match previous {
        Some(previous) if previous.requested == requested && previous.address != requested => {
            previous.address.filter(|ip| is_usable(*ip)).map_or(DefaultAddress::Detect, DefaultAddress::Previous)
        }
        _ => requested.map_or(DefaultAddress::Detect, DefaultAddress::Node),
    }
}

fn read(data_dir: &Path) -> Option<Record> {
    serde_json::from_slice(&fs::read(data_dir.join(ADDRESS_FILE)).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::{DefaultAddress::*, *};

    #[test]
    fn address_stays_until_the_flags_change_or_the_machine_loses_it() {
        let [lan, private, external, lost] = [1, 2, 3, 4].map(|number| IpAddr::from([10, 0, 0, number]));
        let record = |requested, address| Some(Record { requested, address });
        for (case, requested, previous, expected) in [
            ("first start", None, None, Detect),
            ("first start with a flag", Some(external), None, Node(external)),
            ("restart with that flag", Some(external), record(Some(external), Some(external)), Node(external)),
            ("restart", None, record(None, Some(lan)), Previous(lan)),
            ("another network", None, record(None, Some(lost)), Detect),
            ("added flag", Some(private), record(None, Some(lan)), Node(private)),
            ("removed flag", None, record(Some(private), Some(private)), Detect),
            ("upgrade", Some(private), record(Some(private), None), Detect),
            ("restart after an upgrade", Some(private), record(Some(private), Some(lan)), Previous(lan)),
            ("another network after an upgrade", Some(external), record(Some(external), Some(lost)), Detect),
        ] {
            assert_eq!(default_address(requested, previous, |ip| ip == lan || ip == private), expected, "{case}");
        }
    }
}
