//! Which cluster a port of the host belongs to, also while that is stopped.
//!
//! A cluster's state has its reserved ports. Those of its Services change while it runs, and have a file of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use machine::{
    dev::{
        state::{self, DEFAULT_NAME, State, Transport},
        workers::NODES_DIR,
    },
    paths::sibling_dirs,
};
use netdata::dev::{
    localhost::{Claim, Port},
    network::Network,
};
use reporting::Result;
use shared::views::service::Protocol;

use super::protocol;
use crate::migrate;

const FILE: &str = "service-ports.json";

pub type HostPort = (u16, Transport);

/// Returns the ports of the clusters in sibling directories, with their names.
pub fn of_others(data_dir: &Path, host: &Network) -> BTreeMap<HostPort, String> {
    let own = read(data_dir);
    let mut holders = BTreeMap::new();
    for dir in sibling_dirs(data_dir) {
        let Ok(Some(state)) = State::load(&dir) else { continue };
        let mut ports = read(&dir);
        // Two clusters have claimed a port at the same time. Both must come to the same decision.
        ports.retain(|port| !own.contains(port) || dir.as_path() < data_dir);
        match &state.ports {
            Some(reserved) => ports.extend(reserved.iter().map(|port| (port.host_port, port.protocol))),
            None => ports.extend(migrate::reserved_ports(&state, host)),
        }
        let name = state.name.as_deref().unwrap_or(DEFAULT_NAME);
        holders.extend(ports.into_iter().map(|port| (port, name.to_owned())));
    }
    holders
}

/// `reserved` are the cluster's own ports, which need no claim.
pub fn claim(data_dir: PathBuf, host: Network, reserved: BTreeSet<HostPort>) -> Claim {
    Arc::new(move |wanted: &BTreeSet<Port>| {
        let transport = |protocol| if protocol == Protocol::Udp { Transport::Udp } else { Transport::Tcp };
        let mut own: BTreeSet<HostPort> = wanted.iter().map(|(number, it)| (*number, transport(*it))).collect();
        own.retain(|port| !reserved.contains(port));
        let mut holders = of_others(&data_dir, &host);
        holders.retain(|port, _| own.contains(port));
        own.retain(|port| !holders.contains_key(port));
        if let Err(error) = write(&data_dir, &own) {
            tracing::warn!("failed to record the ports of Services: {error:#}");
        }
        holders.into_iter().map(|((number, transport), name)| ((number, protocol(transport)), name)).collect()
    })
}

/// A missing or damaged file claims nothing.
fn read(data_dir: &Path) -> BTreeSet<HostPort> {
    serde_json::from_slice(&fs::read(data_dir.join(NODES_DIR).join(FILE)).unwrap_or_default()).unwrap_or_default()
}

fn write(data_dir: &Path, ports: &BTreeSet<HostPort>) -> Result<()> {
    if read(data_dir) == *ports {
        return Ok(());
    }
    let dir = data_dir.join(NODES_DIR);
    apiserver::create_private_dir(&dir)?;
    state::write_private(&dir.join(FILE), &serde_json::to_string(ports)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_stays_with_its_cluster_until_that_releases_it() {
        let root = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| {
            let dir = root.path().join(name);
            fs::create_dir(&dir).unwrap();
            State { name: Some(name.to_owned()), ..State::new(&dir, true) }.save(&dir).unwrap();
            let claim = claim(dir, Network::Current, BTreeSet::new());
            move |numbers: &[u16]| {
                let holders = claim(&numbers.iter().map(|number| (*number, Protocol::Tcp)).collect());
                Vec::from_iter(holders.into_iter().map(|((number, _), name)| format!("{number} {name}")))
            }
        });
        assert!(b(&[8080]).is_empty());
        assert_eq!(a(&[8080, 9090]), ["8080 b"]);
        assert_eq!(b(&[8080, 9090]), ["9090 a"]);
        assert!(b(&[]).is_empty() && a(&[8080, 9090]).is_empty());
    }
}
