//! A virtual IP for a process on the host, such as the API server. Its holder is elected like that of a pool IP, but
//! also assigns the address, so it needs neither a node nor nftables.
//!
//! Invariant: the address is assigned as a [`lease`], so a holder that is killed or stalls loses it.

pub(crate) mod lease;

use std::{collections::BTreeMap, future::poll_fn, io, net::IpAddr};

use api::net::{cidr::Cidr, ip_family::Family};
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};

use super::{
    RETRY_INTERVAL,
    election::{Election, NodeId, Role, TICK},
    interfaces,
    plan::{Host, Link},
    sockets::LinkSockets,
};
use crate::{
    error::{Error, Result},
    podnet::links::Links,
};

/// Why this host cannot hold a virtual IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("it is already an address of this machine: choose an unused one")]
    Assigned,
    #[error("it is the network or broadcast address of {0}: choose another one")]
    Reserved(Cidr),
    #[error("it is not in the subnet of any connected Ethernet interface of this machine")]
    OffSubnet,
    #[error("announcing it needs root, or the capabilities NET_ADMIN and NET_RAW")]
    Unprivileged,
}

/// Returns the reason if this host cannot hold `ip` now. Changes nothing.
pub async fn check(ip: IpAddr) -> Result<Option<Unusable>> {
    let host = interfaces::read(&Links::open()?).await?;
    match select_link(&host, ip).map(LinkSockets::open) {
        Ok(Ok(_)) => Ok(None),
        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => Ok(Some(Unusable::Unprivileged)),
        Ok(Err(error)) => Err(Error::system("open", "a packet socket")(error)),
        Err(reason) => Ok(Some(reason)),
    }
}

/// Maps a virtual IP that this host holds to the host's own address in that subnet. Returns any other local address
/// as it is.
pub async fn permanent_address(ip: IpAddr) -> IpAddr {
    let host = async { interfaces::read(&Links::open()?).await }.await.unwrap_or_default();
    let own = host.link(ip).and_then(|link| host.same_subnet(ip).find(|address| address.index == link.index));
    own.map_or(ip, |address| address.ip)
}

/// This host in the election for one virtual IP.
pub struct Candidate {
    pub ip: IpAddr,
    /// Unique among the candidates.
    pub name: String,
    /// Whether this host may hold the address.
    pub is_eligible: watch::Receiver<bool>,
    pub is_holder: watch::Sender<bool>,
}

impl Candidate {
    /// Takes part in the election until `is_eligible` has no sender, and then releases the address.
    pub async fn run(self) -> Result<()> {
        let links = Links::open()?;
        let (observed, host) = watch::channel(Ok(Host::default()));
        let mut is_eligible = self.is_eligible.clone();
        let released = async {
            while is_eligible.changed().await.is_ok() {}
            drop(self.is_holder.subscribe().wait_for(|is_holder| !is_holder).await);
        };
        tokio::select! {
            () = interfaces::observe(&links, [Family::of(self.ip)].into_iter(), observed) => {}
            () = self.follow_link(&links, host) => {}
            () = released => {}
        }
        lease::end(&links, self.ip).await
    }

    /// Runs the election on whichever interface is in the address's subnet.
    async fn follow_link(&self, links: &Links, mut host: watch::Receiver<Result<Host>>) {
        let link_of = |host: &Result<Host>| match host {
            Ok(host) => select_link(host, self.ip).map_err(|reason| reason.to_string()),
            Err(error) => Err(describe(error)),
        };
        // The sender outlives this future.
        let _ = host.changed().await;
        let mut last_reported = String::new();
        loop {
            self.set_holder(false);
            let selected = link_of(&host.borrow_and_update());
            let reason = match selected {
                Ok(link) => tokio::select! {
                    error = self.run_election(links, link) => describe(&error),
                    _ = host.wait_for(|host| host.is_ok() && link_of(host) != Ok(link)) => {
                        last_reported.clear();
                        continue;
                    }
                },
                Err(reason) => reason,
            };
            self.set_holder(false);
            if reason != last_reported {
                tracing::error!(reason, "cannot hold the virtual IP {}; retrying", self.ip);
                last_reported = reason;
            }
            // Longer than an election, so that another candidate takes over.
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn run_election(&self, links: &Links, link: Link) -> Error {
        let listen = |mut sockets: LinkSockets| sockets.listen_for([self.ip].into_iter()).map(|()| sockets);
        let sockets = match LinkSockets::open(link).and_then(listen) {
            Ok(sockets) => sockets,
            Err(error) => return Error::system("listen on interface", link.index.to_string())(error),
        };
        let id = NodeId::of(&self.name);
        let (mut election, mut ticks) = (Election::new(id), interval(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let due = tokio::select! {
                biased;
                due = ticks.tick() => due,
                received = poll_fn(|context| sockets.poll_packet(context)) => {
                    sockets.handle(received, &mut election);
                    continue;
                }
            };
            // The lease ran out while this process was stalled. Do not contest the successor.
            if due.elapsed() >= lease::DURATION {
                election = Election::new(id);
            }
            election.set_roles(&BTreeMap::from([(self.ip, self.role())]));
            let actions = election.tick();
            // After a release the lease is left to expire, so that open connections can still be closed.
            if election.holds(self.ip)
                && let Err(error) = lease::renew(links, self.ip).await
            {
                return error;
            }
            sockets.send_tick(&actions).await;
            self.set_holder(election.holds(self.ip));
        }
    }

    fn role(&self) -> Role {
        let has_sender = self.is_eligible.has_changed().is_ok();
        if has_sender && *self.is_eligible.borrow() { Role::Candidate } else { Role::Observer }
    }

    fn set_holder(&self, is_holder: bool) {
        if self.is_holder.send_replace(is_holder) != is_holder {
            tracing::info!("{} the virtual IP {}", if is_holder { "acquired" } else { "released" }, self.ip);
        }
    }
}

fn select_link(host: &Host, ip: IpAddr) -> std::result::Result<Link, Unusable> {
    if host.addresses.iter().any(|address| address.ip == ip) {
        return Err(Unusable::Assigned);
    }
    let mut subnets = host.same_subnet(ip).filter_map(|address| Cidr::containing(address.ip, address.prefix));
    match subnets.find(|subnet| ip == subnet.base() || (ip.is_ipv4() && ip == subnet.last())) {
        Some(subnet) => Err(Unusable::Reserved(subnet)),
        None => host.link(ip).ok_or(Unusable::OffSubnet),
    }
}

fn describe(error: &Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::podnet::links::Address;

    #[test]
    fn selects_the_connected_interface_in_the_subnet() {
        let addresses = [(2, "10.0.0.1", 24), (3, "fd00::1", 64), (4, "10.4.0.1", 24)];
        let host = Host {
            addresses: addresses.map(|(index, ip, prefix)| Address { index, ip: ip.parse().unwrap(), prefix }).into(),
            macs: [(2, [2; 6]), (3, [4; 6])].into(),
        };
        let reserved = |subnet: &str| Err(Unusable::Reserved(subnet.parse().unwrap()));
        for (ip, expected) in [
            ("10.0.0.100", Ok(2)),
            ("fd00::100", Ok(3)),
            ("10.0.0.1", Err(Unusable::Assigned)),
            ("10.0.0.255", reserved("10.0.0.0/24")),
            ("fd00::", reserved("fd00::/64")),
            ("10.4.0.100", Err(Unusable::OffSubnet)),
            ("10.9.0.100", Err(Unusable::OffSubnet)),
        ] {
            assert_eq!(select_link(&host, ip.parse().unwrap()).map(|link| link.index), expected, "{ip}");
        }
    }
}
