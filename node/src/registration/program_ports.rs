//! Reports on the Node the ports on which programs of the machine listen, so that no Service takes them.
//!
//! Whichever had a port first on this node keeps it. A program that starts after a Service was granted its port is not
//! reported. One that had the port first gets it back after a restart, even if the Service was served in between.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use crate::sockets;
use client::{Cache, Client, Heartbeat, Key, Patch, object};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use shared::{
    agent_ports::{MAX_PROGRAM_PORTS, PROGRAM_PORTS_ANNOTATION, annotated_ports},
    port_grant::Port,
    views::service::{Protocol, Service},
};
use tokio::time::{sleep, timeout};
use utils::spawn_blocking;

pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(180);
/// The kernel announces no new listener. A change of a Service also starts a scan.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The start of Linux' default `ip_local_port_range`.
const FIRST_EPHEMERAL_PORT: u16 = 32768;

/// On a Node: [`Holders::closed`], for the next agent.
const CLOSED_PORTS_ANNOTATION: &str = "minik8s.io/program-ports-closed";

/// The ports that Services are granted at this node's addresses.
type Grants = BTreeSet<(Port, Key)>;

#[derive(Clone)]
pub struct ProgramPorts {
    pub client: Client,
    pub nodes: Arc<Cache<Node>>,
    pub name: String,
    pub ips: Vec<IpAddr>,
    /// Whether the node has not served any Service yet.
    pub is_new: bool,
}

impl ProgramPorts {
    /// Runs until dropped.
    pub async fn run(self, heartbeat: Arc<Heartbeat>) {
        let services = self.client.cache::<Service>();
        heartbeat.while_waiting(services.synced()).await;
        let mut changes = services.subscribe();
        let mut scanner = Scanner::default();
        let mut holders: Option<Holders> = None;
        loop {
            heartbeat.beat();
            changes.skip();
            let Some(node) = self.nodes.get("", &self.name) else {
                sleep(MIN_SCAN_INTERVAL).await;
                continue;
            };
            let grants = self.grants(&services.list());
            let ips = self.ips.clone();
            let Ok((listening, used)) = spawn_blocking(move || (scanner.scan(&ips), scanner)).await else { return };
            scanner = used;
            let holders = holders.get_or_insert_with(|| Holders::recorded(&node, &grants, self.is_new));
            holders.update(listening, grants);
            self.annotate(&node, holders).await;
            sleep(MIN_SCAN_INTERVAL).await;
            let _ = timeout(SCAN_INTERVAL, changes.next()).await;
        }
    }

    fn grants(&self, services: &[Arc<Service>]) -> Grants {
        let mut grants = Grants::new();
        for service in services {
            let Some(grant) = &service.grant else { continue };
            if grant.at_nodes || self.ips.iter().any(|ip| grant.external_ips.contains(ip)) {
                grants.extend(grant.ports.iter().map(|port| (*port, service.identity.key.clone())));
            }
        }
        grants
    }

    /// After a failure the annotations still differ, so the next call tries again.
    async fn annotate(&self, node: &Node, holders: &Holders) {
        let join = |ports: &BTreeSet<Port>| {
            (!ports.is_empty()).then(|| Vec::from_iter(ports.iter().map(Port::to_string)).join(","))
        };
        let annotations = BTreeMap::from([
            (PROGRAM_PORTS_ANNOTATION, join(&holders.open)),
            (CLOSED_PORTS_ANNOTATION, join(&holders.closed)),
        ]);
        if annotations.iter().all(|(name, value)| object::annotation(node, name) == value.as_deref()) {
            return;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        if let Err(error) = self.client.patch::<Node>("", &self.name, &patch).await {
            tracing::debug!(%error, "failed to annotate the node with the ports of its programs");
        }
    }
}

/// Whether a program or a Service holds each port.
#[derive(Debug, Default)]
struct Holders {
    /// The ports that programs hold and listen on.
    open: BTreeSet<Port>,
    /// The granted ports that programs hold, but do not listen on just now.
    closed: BTreeSet<Port>,
    /// The other grants.
    services: Grants,
}

impl Holders {
    /// Services hold the ports that are not recorded for programs, and so keep theirs on a Node without a record.
    fn recorded(node: &Node, grants: &Grants, is_new: bool) -> Holders {
        let open = annotated_ports(node, PROGRAM_PORTS_ANNOTATION);
        let closed = annotated_ports(node, CLOSED_PORTS_ANNOTATION);
        let held = grants.iter().filter(|(port, _)| !is_new && !open.contains(port) && !closed.contains(port));
        Holders { services: held.cloned().collect(), open, closed }
    }

    fn update(&mut self, listening: BTreeSet<Port>, mut grants: Grants) {
        let of_services: BTreeSet<Port> = self.services.intersection(&grants).map(|(port, _)| *port).collect();
        let granted: BTreeSet<Port> = grants.iter().map(|(port, _)| *port).collect();
        let mut open = Vec::from_iter(listening.into_iter().filter(|port| !of_services.contains(port)));
        // At the limit, the ports that Services ask for matter most.
        open.sort_by_key(|port| (!granted.contains(port), port.number));
        open.truncate(MAX_PROGRAM_PORTS);
        let open = BTreeSet::from_iter(open);
        self.closed = &(&(&self.open | &self.closed) & &granted) - &open;
        self.open = open;
        grants.retain(|(port, _)| !self.open.contains(port) && !self.closed.contains(port));
        self.services = grants;
    }
}

/// Remembers the sockets of the last scan, because the search for their processes is slow.
#[derive(Default)]
struct Scanner {
    /// By inode. `None` for a socket that has not been looked up.
    is_of_program: BTreeMap<u64, Option<bool>>,
}

impl Scanner {
    fn scan(&mut self, ips: &[IpAddr]) -> BTreeSet<Port> {
        let previous = std::mem::take(&mut self.is_of_program);
        let mut of_cluster = None;
        let mut ports = BTreeSet::new();
        for socket in sockets::listening().into_iter().filter(|socket| socket.listens_at(ips)) {
            // A UDP client looks like a server, so such a socket counts only once it has lasted.
            let may_be_client = socket.protocol == Protocol::Udp && socket.address.port() >= FIRST_EPHEMERAL_PORT;
            let is_of_program = match previous.get(&socket.inode) {
                None if may_be_client => None,
                Some(Some(known)) => Some(*known),
                None | Some(None) => Some(!of_cluster.get_or_insert_with(sockets::of_cluster).contains(&socket.inode)),
            };
            self.is_of_program.insert(socket.inode, is_of_program);
            if is_of_program == Some(true) {
                ports.insert(socket.port());
            }
        }
        ports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SSH: Port = Port::tcp(22);

    /// Each step has `p` if the program listens, and the name of the Service that is granted the port. Returns `p` for
    /// each step after which the port is reported.
    fn reports(is_new: bool, steps: &str) -> String {
        let grants = |step: &str| Grants::from_iter(step.matches(['a', 'b']).map(|name| (SSH, Key::new("", name))));
        let mut holders = Holders::recorded(&Node::default(), &grants(steps.split(' ').next().unwrap_or("")), is_new);
        let report = |step: &str| {
            holders.update(step.contains('p').then_some(SSH).into_iter().collect(), grants(step));
            if holders.open.contains(&SSH) { 'p' } else { '-' }
        };
        steps.split(' ').map(report).collect()
    }

    #[test]
    fn first_user_of_a_port_keeps_it() {
        for (case, is_new, steps, expected) in [
            ("the program is first", false, "p pa", "pp"),
            ("both start between two scans", false, "- pa", "-p"),
            ("the program restarts", false, "p pa a a pa", "pp--p"),
            ("the Service is first", false, "- a pa p", "---p"),
            ("another Service follows", false, "a pa pb", "--p"),
            ("the port is granted, and the Node has no record", false, "pa pa", "--"),
            ("the node joins later", true, "pa", "p"),
        ] {
            assert_eq!(reports(is_new, steps), expected, "{case}");
        }
    }
}
