//! Reserves the host's ports for `--port` and the ingress. They are bound before the cluster starts, and no other
//! cluster in a sibling directory chooses them while this one is stopped.

mod claims;
mod request;

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixListener},
    },
    path::Path,
    sync::Arc,
};

use machine::dev::state::{PublishedPort, State, Transport};
use netdata::dev::{
    bridge::NodeBridge,
    localhost::{self, INGRESS_PORTS, MAX_PORTS, Mapping, PRIVILEGED_PORT_OFFSET, ReservedPort, published_port},
    network::Network,
};
use reporting::{Context, Result, bail, ensure};
use shared::{local_only::OpenedPort, views::service::Protocol};

use self::claims::HostPort;
pub use self::request::PortRequest;
use crate::instance::PORT_SEARCH_RANGE;

pub struct Ports {
    host: Network,
    serves_localhost: bool,
    reserved: Vec<(PublishedPort, Reservation)>,
    /// The ports of the clusters in sibling directories, with their names.
    taken: BTreeMap<HostPort, String>,
    /// The ports of the machine that `--port` opens under their own number, and so without a relay.
    pub opened: Vec<OpenedPort>,
    /// Lines for the user.
    pub notes: Vec<String>,
}

enum Reservation {
    Socket(Arc<ReservedPort>),
    /// For 80 and 443 in the host's network, which pods and other programs may want, and which are therefore bound
    /// only while an Ingress exists. The abstract socket excludes a cluster that starts at the same time.
    Name {
        _socket: UnixListener,
    },
}

/// Who has asked for a port.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    User,
    Ingress,
}

impl Ports {
    /// Binds the ports, and records them in `state`. Fails if one that the user has chosen is in use.
    pub fn reserve(
        host: &Network,
        given: &[PortRequest],
        serves_localhost: bool,
        state: &mut State,
        data_dir: &Path,
    ) -> Result<Ports> {
        ensure!(given.len() <= MAX_PORTS, "--port: a cluster can map at most {MAX_PORTS} ports");
        let taken = claims::of_others(data_dir, host);
        let mut ports = Ports {
            host: host.clone(),
            serves_localhost,
            reserved: Vec::new(),
            taken,
            opened: Vec::new(),
            notes: Vec::new(),
        };
        let mut requests = given.to_vec();
        // The ports that the user has chosen come first, so that no search takes one.
        requests.sort_by_key(|request| ports.fixed_port(request).is_none());
        for request in requests {
            match ports.fixed_port(&request) {
                Some(number) => ports.reserve_fixed(&request, number)?,
                None => ports.reserve_any(&request, Requester::User, state)?,
            }
        }
        for number in INGRESS_PORTS {
            if serves_localhost && !ports.reserved.iter().any(|(port, _)| port.serves(number)) {
                ports.reserve_any(&PortRequest::tcp(number), Requester::Ingress, state)?;
            }
        }
        state.ports = Some(ports.reserved.iter().map(|(port, _)| *port).collect());
        ports.describe(state);
        Ok(ports)
    }

    /// `node_ip` is that of the first node.
    pub fn relay_settings(&self, node_ip: IpAddr, bridge: Option<&NodeBridge>, data_dir: &Path) -> localhost::Settings {
        let mappings = self.reserved.iter().filter_map(|(port, reservation)| {
            let Reservation::Socket(socket) = reservation else { return None };
            let worker_ip = bridge.filter(|_| port.node > 1).map(|bridge| bridge.node_ips(port.node).first());
            Some(Mapping { from: Arc::clone(socket), node_port: port.node_port, worker_ip })
        });
        let own = self.reserved.iter().map(|(port, _)| (port.host_port, port.protocol)).collect();
        localhost::Settings {
            host: self.host.clone(),
            node_ip,
            mappings: mappings.collect(),
            serves_all: self.serves_localhost,
            claim: claims::claim(data_dir.to_owned(), self.host.clone(), own),
        }
    }

    /// Returns the port that the user has chosen, unless it needs root and so has to move.
    fn fixed_port(&self, request: &PortRequest) -> Option<u16> {
        request.host_port.filter(|number| published_port(&self.host, *number) == *number)
    }

    fn reserve_fixed(&mut self, request: &PortRequest, number: u16) -> Result<()> {
        let bound = self.bind(request, number);
        bound.with_context(|| format!("--port {request}: cannot listen on port {number} of this machine"))?;
        if let Some(name) = self.taken.get(&(number, request.protocol)) {
            self.notes.push(format!(
                "note: the cluster {name} has reserved port {number} too, and cannot use it while this one runs"
            ));
        }
        Ok(())
    }

    /// Tries the ports of the last start, and then those that no other cluster has.
    fn reserve_any(&mut self, request: &PortRequest, requester: Requester, state: &State) -> Result<()> {
        let node_port = request.node_port;
        let previous = state.ports.iter().flatten().filter(|port| request.leads_to(port));
        let previous: Vec<u16> = previous.map(|port| port.host_port).collect();
        let wanted = request.host_port.unwrap_or(node_port);
        let unused = candidates(wanted, published_port(&self.host, wanted));
        let unused = unused.filter(|number| !self.taken.contains_key(&(*number, request.protocol)));
        let numbers: Vec<u16> = previous.iter().copied().chain(unused).collect();
        for number in numbers {
            let is_remembered = previous.contains(&number);
            let reserved = if requester == Requester::Ingress && number == node_port && !state.is_isolated {
                self.reserve_name(request, is_remembered)
            } else {
                self.bind(request, number)
            };
            if reserved.is_err() {
                continue;
            }
            if let Some(lost) = previous.first().filter(|_| !is_remembered) {
                self.notes.push(format!(
                    "note: port {lost} is in use, so {number} leads to {node_port}: \
                     --port {lost}:{node_port} moves it back"
                ));
            }
            return Ok(());
        }
        bail!("--port {request}: cannot listen on any port: choose one")
    }

    fn bind(&mut self, request: &PortRequest, number: u16) -> io::Result<()> {
        let mut port = request.at(number);
        let is_own_target = matches!(self.host, Network::Current) && port.node == 1 && number == port.node_port;
        // The first node is the machine itself, so a relay at another address could connect to itself.
        let opened_at = port.address.take_if(|address| is_own_target && !address.is_loopback());
        let socket = ReservedPort::bind(&self.host, port.address, (number, protocol(port.protocol)))?;
        self.reserved.push((port, Reservation::Socket(Arc::new(socket))));
        if let Some(ip) = opened_at {
            let address = std::net::SocketAddr::new(ip, number);
            self.opened.push(OpenedPort { address, is_udp: port.protocol == Transport::Udp });
            self.notes.push(format!("port: {address}/{} is open to other machines", protocol(port.protocol)));
        }
        Ok(())
    }

    /// A remembered port is not tested, since a process that `--keep` has left may have it.
    fn reserve_name(&mut self, request: &PortRequest, is_remembered: bool) -> io::Result<()> {
        let number = request.node_port;
        if !is_remembered || self.reserved.iter().any(|(port, _)| port.host_port == number) {
            ReservedPort::bind(&self.host, None, (number, Protocol::Tcp))?;
        }
        let socket = UnixListener::bind_addr(&SocketAddr::from_abstract_name(format!("minik8s-dev-port-{number}"))?)?;
        self.reserved.push((request.at(number), Reservation::Name { _socket: socket }));
        Ok(())
    }

    fn describe(&mut self, state: &State) {
        if let [Some(http), Some(https)] = state.ingress_ports()
            && [http, https] != INGRESS_PORTS
        {
            self.notes.push(format!("ingress: http://localhost:{http} and https://localhost:{https}"));
            if published_port(&self.host, INGRESS_PORTS[0]) != INGRESS_PORTS[0] {
                self.notes.push(format!(
                    "  Ports that need root move up by {PRIVILEGED_PORT_OFFSET} or more, also those of load balancers."
                ));
            }
        }
        for (port, _) in &self.reserved {
            let PublishedPort { address, host_port, node_port, node, .. } = *port;
            let is_ingress = state.ingress_ports().contains(&Some(host_port)) && port.protocol == Transport::Tcp;
            if !is_ingress || address.is_some() || !self.serves_localhost {
                let from = address.map_or(format!("localhost:{host_port}"), |ip| {
                    std::net::SocketAddr::new(ip, host_port).to_string()
                });
                self.notes
                    .push(format!("port: {from} leads to {node_port}/{} of node {node}", protocol(port.protocol)));
            }
        }
    }
}

/// Lists the ports to try for `wanted`, which a lone cluster has at `first`.
fn candidates(wanted: u16, first: u16) -> impl Iterator<Item = u16> {
    /// The default of `net.ipv4.ip_unprivileged_port_start`. Root's clusters leave the services below it alone.
    const FIRST_UNPRIVILEGED_PORT: u16 = 1024;
    let base = if wanted < FIRST_UNPRIVILEGED_PORT { wanted + PRIVILEGED_PORT_OFFSET } else { first };
    [first].into_iter().chain((1..PORT_SEARCH_RANGE).filter_map(move |step| base.checked_add(step)))
}

fn protocol(transport: Transport) -> Protocol {
    match transport {
        Transport::Tcp => Protocol::Tcp,
        Transport::Udp => Protocol::Udp,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn free_port() -> u16 {
        TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
    }

    fn reserve(dir: &Path, request: &str) -> (State, Vec<String>) {
        std::fs::create_dir_all(dir).unwrap();
        let mut state = State::new(dir, true);
        let ports = Ports::reserve(&Network::Current, &[request.parse().unwrap()], false, &mut state, dir).unwrap();
        state.save(dir).unwrap();
        (state, ports.notes)
    }

    #[test]
    fn only_a_mapping_at_localhost_is_that_of_the_ingress() {
        let root = tempfile::tempdir().unwrap();
        for (address, is_ingress) in [("", true), ("127.0.0.1", true), ("127.0.0.2", false)] {
            let number = free_port();
            let (state, _) = reserve(&root.path().join("a"), &format!("{address}:{number}:80"));
            assert_eq!(state.ingress_ports(), [is_ingress.then_some(number), None], "{address}");
        }
    }

    #[test]
    fn notes_a_fixed_port_of_a_stopped_cluster() {
        let root = tempfile::tempdir().unwrap();
        let request = format!("{}:80", free_port());
        for (name, is_noted) in [("a", false), ("b", true)] {
            let (_, notes) = reserve(&root.path().join(name), &request);
            assert_eq!(notes.concat().contains("has reserved port"), is_noted, "{notes:?}");
        }
    }

    #[test]
    fn further_clusters_get_unprivileged_ports() {
        for (wanted, first, expected) in [
            (80, 20_080, vec![20_080, 20_081]),
            (443, 443, vec![443, 20_444]),
            (30_000, 30_000, vec![30_000, 30_001]),
            (65_535, 65_535, vec![65_535]),
        ] {
            assert_eq!(candidates(wanted, first).take(2).collect::<Vec<_>>(), expected);
        }
    }
}
