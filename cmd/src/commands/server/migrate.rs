//! Converts what earlier releases left in a server's data directory, as the server starts.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use node::registration::node_id;

use super::address::Record;

/// Returns the record for a server of 0.2.0 or earlier, which wrote none, and ignored `--node-ip` and
/// `--node-external-ip`. `None` if no server has run in `data_dir`.
///
/// The caller stores the record once the server has started, so neither a full disk nor a failed start with other flags
/// changes the address.
pub(super) fn address(data_dir: &Path, requested: Option<IpAddr>, node_ip: Option<IpAddr>) -> Option<Record> {
    let kubeconfig = fs::read_to_string(data_dir.join("kubeconfig.yaml")).ok()?;
    // 0.2.0 wrote a configured address there. Without one, it gave its node the detected address.
    let of_node = node_id::address(data_dir).filter(|_| node_ip.is_none());
    Some(Record { requested, address: configured_in(&kubeconfig).or(of_node.map(|address| address.ip())) })
}

fn configured_in(kubeconfig: &str) -> Option<IpAddr> {
    let address: SocketAddr = kubeconfig.split_once(" server: https://")?.1.lines().next()?.parse().ok()?;
    Some(address.ip()).filter(|ip| !ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_comes_from_the_kubeconfig_unless_that_names_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let requested = Some(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(address(dir.path(), requested, None), None);
        for (url, expected) in [("127.0.0.1:6443", None), ("[fd00::1]:6443", Some("fd00::1".parse().unwrap()))] {
            let kubeconfig = format!("cluster:\n  server: https://{url}\nusers: []\n");
            fs::write(dir.path().join("kubeconfig.yaml"), kubeconfig).unwrap();
            assert_eq!(address(dir.path(), requested, None), Some(Record { requested, address: expected }));
        }
    }
}
