//! Decides when a server restarts because its machine has gained or lost its network.

use std::{future::pending, net::IpAddr, time::Duration};

use apiserver::{default_route_source, outgoing_address};
use netdata::{Family, host::monitor};
use node::registration::source_address;
use tokio::time::sleep;
use utils::host_address::is_assigned;

use crate::wiring::config::{Config, DefaultAddress};

/// Longer than a network manager takes to restart, or to replace a lease.
const OFFLINE_DELAY: Duration = Duration::from_secs(10);
/// A server that reaches its peers starts well within this time.
const START_GRACE: Duration = Duration::from_secs(30);

/// The machine's network at the start of a server.
#[derive(Clone, Copy)]
pub struct Uplink {
    family: Family,
    state: State,
    /// The address that the server advertises, unless a flag names it.
    detected: Option<IpAddr>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// `--bind` names an address, so the server can take no other.
    Bound,
    /// The addresses are configured, or those of the last start or the default route.
    Settled,
    /// This address of an interface stands in for that of the default route, which at boot may come a moment later.
    Provisional(IpAddr),
    Offline,
}

impl Uplink {
    pub fn observe(config: &Config, node: Option<&node::Config>) -> Uplink {
        let family = config.networks.primary_family();
        let detects_node_ip = |node: &node::Config| node.node_ips.is_none() && source_address::previous(node).is_none();
        let is_detected =
            config.advertise_address.or(config.default_address.ip()).is_none() || node.is_some_and(detects_node_ip);
        let has_default_route = default_route_source(family).is_some();
        let state = match outgoing_address(family) {
            _ if !config.bind.ip().is_unspecified() => State::Bound,
            None => State::Offline,
            Some(ip) if is_detected && !has_default_route => State::Provisional(ip),
            Some(_) => State::Settled,
        };
        let detected = match config.default_address {
            _ if config.advertise_address.is_some() || state == State::Bound => None,
            DefaultAddress::Node(_) => None,
            DefaultAddress::Previous(ip) => Some(ip),
            DefaultAddress::Detect => Some(outgoing_address(family).unwrap_or(family.loopback())),
        };
        Uplink { family, state, detected }
    }

    /// Sets aside a `--node-ip` that is missing because the machine has no network.
    pub fn adapt(self, mut node: node::Config) -> node::Config {
        node.node_ips = node.node_ips.filter(|ips| self.state != State::Offline || is_assigned(ips.first()));
        node
    }

    /// Waits until the machine has a better address than at the start, and returns it.
    pub async fn improved(self) -> IpAddr {
        let family = self.family;
        match self.state {
            State::Offline => monitor::wait_for(family, || outgoing_address(family)).await,
            State::Provisional(current) => {
                let source = monitor::wait_for(family, || default_route_source(family)).await;
                if source == current { pending().await } else { source }
            }
            State::Bound | State::Settled => pending().await,
        }
    }

    /// Waits until a start has taken too long with an outdated address, at which peers may never reach the server.
    pub async fn start_stalled(self) -> anyhow::Error {
        let (from, to) = match (self.state, self.detected) {
            (State::Provisional(from), _) => (from, self.improved().await),
            // After a power cut, the DHCP server may start later than this machine.
            (_, Some(from)) => {
                (from, monitor::wait_for_address_change(from, async || outgoing_address(Family::of(from))).await)
            }
            (_, None) => return pending().await,
        };
        sleep(START_GRACE).await;
        anyhow::anyhow!(
            "this machine's IP address changed from {from} to {to} during the start: start the server again"
        )
    }

    /// Waits until the cluster's only server has lost `advertised` and every other address. Returns the offline
    /// address. One of several servers keeps running, because it could not start again without them.
    pub async fn lost(self, advertised: IpAddr, store: &store::Store) -> IpAddr {
        if matches!(self.state, State::Bound | State::Offline) || store.datastore().is_some() {
            return pending().await;
        }
        let is_lost = || {
            let is_alone = store.membership().borrow().ids().count() == 1;
            is_alone && !is_assigned(advertised) && outgoing_address(self.family).is_none()
        };
        loop {
            monitor::wait_for(self.family, || is_lost().then_some(())).await;
            sleep(OFFLINE_DELAY).await;
            if is_lost() {
                return self.family.offline_address();
            }
        }
    }
}
