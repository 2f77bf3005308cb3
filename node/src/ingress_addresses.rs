//! The default of `--ingress-addresses`.

use std::{fs, path::Path};

use host::paths::Paths;
use shared::ingress_proxy::AddressSelector;

use crate::{Config, Error, preflight};

/// Exists on nodes whose default is `all`. A node without it listens only on the node IPs, and an upgrade must not
/// expose it on another interface.
const ALL_ADDRESSES_FILE: &str = "ingress-all-addresses";

/// Records the default of a node that has yet to join.
pub fn record_default(data_dir: &Path) -> Result<(), Error> {
    if preflight::has_joined(data_dir) {
        return Ok(());
    }
    let marker = Paths::new(data_dir).agent_dir().join(ALL_ADDRESSES_FILE);
    fs::write(&marker, "").map_err(Error::io("write", &marker))
}

/// Returns `--ingress-addresses`, or the node's default.
pub fn selectors(config: &Config) -> Vec<AddressSelector> {
    let marker = Paths::new(&config.data_dir).agent_dir().join(ALL_ADDRESSES_FILE);
    if config.ingress_addresses.is_empty() && marker.exists() {
        return vec![AddressSelector::All];
    }
    config.ingress_addresses.clone()
}
