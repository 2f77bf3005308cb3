//! Converts the states of clusters that earlier releases have started.
//!
//! They are those of other clusters, so the conversion writes nothing. Each stores its own ports at its next start.

use machine::dev::state::{State, Transport};
use netdata::dev::{
    localhost::{INGRESS_PORTS, published_port},
    network::Network,
};

/// Returns the host's ports for a state that has none recorded: the default cluster keeps the URLs that it had.
pub(crate) fn reserved_ports(state: &State, host: &Network) -> Vec<(u16, Transport)> {
    if !(state.takes_default_ports() && state.is_disposable) {
        return Vec::new();
    }
    INGRESS_PORTS.map(|number| (published_port(host, number), Transport::Tcp)).to_vec()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn only_the_default_cluster_keeps_the_ingress_ports() {
        let default = State::new(Path::new("/x"), true);
        assert_eq!(reserved_ports(&default, &Network::Current), [(80, Transport::Tcp), (443, Transport::Tcp)]);
        let named = State { name: Some("a".to_owned()), ..default };
        assert!(reserved_ports(&named, &Network::Current).is_empty());
    }
}
