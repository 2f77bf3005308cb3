//! Reserves address ranges among nodes that share a kernel.
//!
//! Each node writes its claim to a well-known directory and holds a lock on the file while its agent runs. Before
//! changing anything, it checks the other claims in its network namespace, and the kernel for unclaimed users. A claim
//! is stale if it is unlocked and its bridge has no pods. Stale claims and their kernel objects are ignored, and
//! removed by the next node to start.
//!
//! Namespace-wide sysctls are shared: the first node saves them and the last one restores them.

use std::{
    fs, io,
    io::{Seek, Write},
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use utils::lock_file::{self, LockedFile};

use crate::{
    error::{Error, Result},
    host::sysctl,
    names::{BRIDGE_PREFIX, Names},
    podnet::{
        cleanup,
        links::Links,
        route_sync::{self, FamilyNetwork},
    },
};

/// The claims directory, independent of each node's run directory.
pub const DIR: &str = "/run/minik8s-claims";

/// The directory-wide lock file.
const LOCK_FILE: &str = "lock";
/// Another starting node holds the lock for only a few milliseconds.
const LOCK_ATTEMPTS: usize = 500;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The addresses that a node reserves in its network namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub id: String,
    pub node_name: String,
    pub data_dir: PathBuf,
    pub cluster_cidr: Dual<Cidr>,
    pub service_cidr: Dual<Cidr>,
    pub cluster_dns: IpAddr,
}

impl Claim {
    /// Returns the node's networks. The node IP is irrelevant for cleanup.
    fn networks(&self) -> Vec<FamilyNetwork> {
        let node_ips = self.cluster_cidr.map(|cidr| cidr.family().unspecified());
        route_sync::family_networks(&Names::new(&self.id), node_ips, self.cluster_cidr, self.service_cidr)
    }
}

/// Whether this node has run in this network namespace before, so that existing objects may be its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorState {
    New,
    Known,
    /// The node is being removed. A conflict does not block that; the other node keeps the addresses.
    Removing,
}

/// What a granted claim covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimScope {
    Everything,
    /// Only objects named with the node's ID; another node now holds the addresses.
    Names,
}

/// A snapshot of the network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KernelState {
    pub addresses: Vec<LinkAddress>,
    /// Destinations of routes created by any minik8s node.
    pub routes: Vec<Cidr>,
    /// Pod bridges and their port counts.
    pub bridges: Vec<(String, usize)>,
}

/// An address that is assigned to an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkAddress {
    pub link: String,
    pub ip: IpAddr,
    pub network: Cidr,
}

/// The contents of a claim file.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ClaimFile {
    /// The inode of the node's network namespace.
    netns: u64,
    #[serde(flatten)]
    claim: Claim,
}

/// Whether the agent of a claim's node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AgentState {
    Running,
    Stopped,
}

/// The other nodes in a network namespace.
struct OtherNodes {
    /// Nodes with a running agent or running pods.
    live: Vec<Claim>,
    /// Nodes with neither, whose claims are stale.
    dead: Vec<Claim>,
    /// The kernel state without the leftovers of dead nodes.
    kernel: KernelState,
}

/// Serializes access to the claims. Readers need it too: they briefly lock each claim, which must not collide with its
/// own agent's lock.
struct DirLock {
    dir: PathBuf,
    /// The inode of this node's network namespace.
    netns: u64,
    _lock: LockedFile,
}

/// A granted claim, held until dropped. `release` removes it permanently.
#[derive(Debug)]
pub struct HeldClaim {
    dir: PathBuf,
    /// The inode of this node's network namespace.
    netns: u64,
    names: Names,
    scope: ClaimScope,
    /// The claim file. Its lock shows other nodes that this agent is running.
    file: LockedFile,
}

impl HeldClaim {
    /// Acquires a claim, or explains the conflict and how to resolve it. The kernel is not touched before it is
    /// granted.
    pub async fn acquire(dir: &Path, claim: &Claim, prior: PriorState) -> Result<HeldClaim> {
        let (dir_lock, links) = (DirLock::acquire(dir).await?, Links::open()?);
        let claim_path = claim_file(dir, &claim.id);
        let file = try_lock_path(&claim_path)?.ok_or_else(|| {
            let data_dir = claim.data_dir.display();
            Error::Conflict(format!(
                "another agent runs as this node, {}, with the data directory {data_dir}",
                claim.node_name
            ))
        })?;
        // `None` if the file is new, or was only partly written by an interrupted attempt.
        let previous = read(&claim_path);
        let is_restart = previous.as_ref().is_some_and(|written| written.netns == dir_lock.netns);
        let prior = if is_restart && prior == PriorState::New { PriorState::Known } else { prior };
        let OtherNodes { live, dead, kernel } =
            dir_lock.other_nodes(&links, &claim.id, claim.cluster_cidr.families()).await?;
        let scope = match conflict(claim, &live, &kernel, prior) {
            None => ClaimScope::Everything,
            Some(_) if prior == PriorState::Removing => ClaimScope::Names,
            Some(message) => {
                if previous.is_none() {
                    let _ = fs::remove_file(&claim_path);
                }
                return Err(Error::Conflict(message));
            }
        };
        for dead in &dead {
            dir_lock.remove_dead_node(&links, dead).await?;
        }
        dir_lock.sweep()?;
        let held = HeldClaim { dir: dir.to_owned(), netns: dir_lock.netns, names: Names::new(&claim.id), scope, file };
        if live.is_empty() && !is_restart {
            // Any saved sysctls belong to an earlier namespace with the same inode.
            let _ = fs::remove_file(held.sysctl_file());
        }
        if scope == ClaimScope::Everything {
            held.write(&claim_path, claim)?;
        }
        Ok(held)
    }

    pub fn scope(&self) -> ClaimScope {
        self.scope
    }

    /// Applies the namespace-wide sysctls.
    pub async fn prepare_host(&self, families: impl Iterator<Item = Family>) -> Result<()> {
        let _dir_lock = DirLock::acquire(&self.dir).await?;
        sysctl::prepare_host(&self.sysctl_file(), families)
    }

    /// Removes the claim, and restores the sysctls if this was the last node in the namespace.
    pub async fn release(&self) -> Result<()> {
        let dir_lock = DirLock::acquire(&self.dir).await?;
        let claim_path = claim_file(&self.dir, &self.names.id);
        match fs::remove_file(&claim_path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(Error::file("remove", &claim_path)(e)),
            _ => {}
        }
        // Pass no IP families, which skips reading the routes: only the list of live nodes is needed.
        let other_nodes = dir_lock.other_nodes(&Links::open()?, &self.names.id, std::iter::empty()).await?;
        if other_nodes.live.is_empty() { sysctl::restore_host(&self.sysctl_file()) } else { Ok(()) }
    }

    fn sysctl_file(&self) -> PathBuf {
        self.dir.join(format!("{}.sysctls", self.netns))
    }

    fn write(&self, path: &Path, claim: &Claim) -> Result<()> {
        let contents = ClaimFile { netns: self.netns, claim: claim.clone() };
        let bytes = serde_json::to_vec(&contents).unwrap_or_default();
        let mut file: &fs::File = self.file.file();
        let written = file.set_len(0).and_then(|()| file.rewind()).and_then(|()| file.write_all(&bytes));
        written.map_err(Error::file("write", path))
    }
}

/// Checks a claim for conflicts without acquiring it.
pub async fn check(dir: &Path, claim: &Claim, prior: PriorState) -> Result<()> {
    let dir_lock = DirLock::acquire(dir).await?;
    let OtherNodes { live, kernel, .. } =
        dir_lock.other_nodes(&Links::open()?, &claim.id, claim.cluster_cidr.families()).await?;
    let is_known = read(&claim_file(dir, &claim.id)).is_some_and(|written| written.netns == dir_lock.netns);
    let prior_state = if is_known { PriorState::Known } else { prior };
    conflict(claim, &live, &kernel, prior_state).map_or(Ok(()), |message| Err(Error::Conflict(message)))
}

/// Picks IPv4 ranges for a new cluster that overlap neither other nodes nor `taken`.
pub async fn free_ranges(dir: &Path, taken: &[Cidr]) -> Result<Ranges> {
    let dir_lock = DirLock::acquire(dir).await?;
    // The new cluster has no node yet, so the empty ID excludes no claim.
    let OtherNodes { live, mut kernel, .. } =
        dir_lock.other_nodes(&Links::open()?, "", [Family::V4].into_iter()).await?;
    kernel.routes.extend(taken);
    choose_free_ranges(&live, &kernel).ok_or_else(|| {
        Error::Conflict(
            "no addresses are left for another cluster on this machine: set --cluster-cidr, --service-cidr \
            and --cluster-dns"
                .to_owned(),
        )
    })
}

/// The addresses of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ranges {
    /// The cluster CIDR.
    pub pod_cidr: Cidr,
    /// The service CIDR.
    pub service_cidr: Cidr,
    pub dns: IpAddr,
}

/// Describes a claim's conflict, if any, and how to resolve it. Pure.
fn conflict(ours: &Claim, others: &[Claim], kernel: &KernelState, prior: PriorState) -> Option<String> {
    let mut reason = others.iter().find_map(|other| claim_conflict(ours, other));
    // A node that has run here before may own the addresses and routes in the kernel.
    if prior == PriorState::New {
        reason = reason.or_else(|| kernel_conflict(ours, kernel));
    }
    reason.map(|reason| {
        let free = choose_free_ranges(others, kernel).map_or_else(String::new, |free| {
            let Ranges { pod_cidr, service_cidr, dns } = free;
            format!(", such as --cluster-cidr {pod_cidr} --service-cidr {service_cidr} --cluster-dns {dns}")
        });
        format!(
            "{reason}. The CIDRs must not overlap: start this cluster's servers with a different --cluster-cidr, \
             --service-cidr and --cluster-dns{free}; `minik8s dev --name NAME` makes a new cluster with free ones"
        )
    })
}

fn claim_conflict(ours: &Claim, other: &Claim) -> Option<String> {
    let owner = || format!("node {} (data directory {})", other.node_name, other.data_dir.display());
    if other.cluster_cidr == ours.cluster_cidr && other.service_cidr == ours.service_cidr {
        let (pod_cidrs, service_cidr) = (ours.cluster_cidr, ours.service_cidr);
        return Some(format!("pod CIDR {pod_cidrs} and service CIDR {service_cidr} are in use by {}", owner()));
    }
    for (range_kind, range) in [("pod", ours.cluster_cidr), ("service", ours.service_cidr)] {
        for (other_kind, theirs) in [("pod", other.cluster_cidr), ("service", other.service_cidr)] {
            let pairs = range.iter().flat_map(|range| theirs.iter().map(move |theirs| (range, theirs)));
            if let Some((range, theirs)) = pairs.into_iter().find(|(range, theirs)| range.overlaps(*theirs)) {
                return Some(format!("{range_kind} CIDR {range} overlaps {other_kind} CIDR {theirs} of {}", owner()));
            }
        }
    }
    (ours.cluster_dns == other.cluster_dns)
        .then(|| format!("cluster DNS IP {} is in use by {}", ours.cluster_dns, owner()))
}

fn kernel_conflict(ours: &Claim, kernel: &KernelState) -> Option<String> {
    let names = Names::new(&ours.id);
    let pod_cidrs = ours.cluster_cidr.iter().map(|range| ("pod", range));
    for (range_kind, range) in pod_cidrs.chain(ours.service_cidr.iter().map(|range| ("service", range))) {
        let overlapping_address = kernel
            .addresses
            .iter()
            .find(|LinkAddress { link, ip, .. }| !names.is_own_interface(link) && range.contains(*ip));
        if let Some(LinkAddress { link, ip, .. }) = overlapping_address {
            return Some(format!("{range_kind} CIDR {range} contains {ip}, which is assigned to interface {link}"));
        }
        if let Some(route) = kernel.routes.iter().find(|route| route.overlaps(range)) {
            return Some(format!("{range_kind} CIDR {range} overlaps another cluster's route to {route}"));
        }
    }
    None
}

/// Picks free ranges, leaving the defaults for a cluster started without flags.
fn choose_free_ranges(others: &[Claim], kernel: &KernelState) -> Option<Ranges> {
    let claimed = |range: Cidr| {
        let mut entries = others.iter().flat_map(|other| other.cluster_cidr.iter().chain(other.service_cidr.iter()));
        entries.any(|other| range.overlaps(other))
    };
    // A /8 or larger network, such as 10.0.0.0/8, is not a conflict: ours is just a more specific route.
    let local = |range: Cidr| {
        kernel.addresses.iter().any(|LinkAddress { ip, network, .. }| {
            range.contains(*ip) || network.prefix() > 8 && range.overlaps(*network)
        })
    };
    let free = |numbers: std::ops::Range<u8>| {
        let mut ranges = numbers.filter_map(|n| Cidr::containing(Ipv4Addr::new(10, n, 0, 0), 16));
        ranges.find(|range| !claimed(*range) && !local(*range) && !kernel.routes.iter().any(|r| r.overlaps(*range)))
    };
    /// Offset of the cluster DNS address in the service CIDR.
    const DNS_OFFSET: u32 = 10;
    // The numbers are the second octet of 10.N.0.0/16. The defaults are 244 for pods and 96 for Services.
    let (pod_cidr, service_cidr) = (free(245..255).or_else(|| free(128..244))?, free(97..128)?);
    Some(Ranges { pod_cidr, service_cidr, dns: service_cidr.nth(DNS_OFFSET)? })
}

impl KernelState {
    pub async fn read(links: &Links, families: impl Iterator<Item = Family>) -> Result<KernelState> {
        let entries = links.list().await?;
        let name =
            |index| entries.iter().find(|link| link.index == index).map_or_else(String::new, |link| link.name.clone());
        let addresses = links.addresses().await?.into_iter().filter_map(|address| {
            let network = Cidr::containing(address.ip, address.prefix)?;
            Some(LinkAddress { link: name(address.index), ip: address.ip, network })
        });
        let bridges = entries.iter().filter(|link| link.name.starts_with(BRIDGE_PREFIX)).map(|bridge| {
            (bridge.name.clone(), entries.iter().filter(|link| link.controller == Some(bridge.index)).count())
        });
        let mut routes = Vec::new();
        for family in families {
            routes.extend(route_sync::marked_routes(links, family).await?.into_iter().map(|(_, to)| to));
        }
        Ok(KernelState { addresses: addresses.collect(), routes, bridges: bridges.collect() })
    }

    /// Removes the objects of `nodes` from the snapshot.
    fn without(mut self, nodes: &[Claim]) -> KernelState {
        for node in nodes {
            let (names, networks) = (Names::new(&node.id), node.networks());
            let belongs_to_node =
                |link: &str, ip| names.is_own_interface(link) || link == "lo" && ip == node.cluster_dns;
            self.addresses.retain(|address| !belongs_to_node(&address.link, address.ip));
            self.routes.retain(|to| !networks.iter().any(|network| network.owns(*to)));
        }
        self
    }
}

impl DirLock {
    async fn acquire(dir: &Path) -> Result<DirLock> {
        fs::create_dir_all(dir).map_err(Error::file("create", dir))?;
        let path = dir.join(LOCK_FILE);
        for _ in 0..LOCK_ATTEMPTS {
            if let Some(locked) = try_lock_path(&path)? {
                return Ok(DirLock { dir: dir.to_owned(), netns: netns_inode()?, _lock: locked });
            }
            sleep(LOCK_RETRY_INTERVAL).await;
        }
        Err(Error::file("lock", &path)(io::ErrorKind::TimedOut.into()))
    }

    /// Returns the other nodes in this network namespace.
    async fn other_nodes(
        &self,
        links: &Links,
        own_id: &str,
        families: impl Iterator<Item = Family>,
    ) -> Result<OtherNodes> {
        let kernel = KernelState::read(links, families).await?;
        let has_pods = |claim: &Claim| {
            let bridge = Names::new(&claim.id).bridge;
            kernel.bridges.iter().any(|(name, ports)| *name == bridge && *ports > 0)
        };
        let (mut live, mut dead) = (Vec::new(), Vec::new());
        for (ClaimFile { netns, claim }, agent) in self.claims()? {
            if netns != self.netns || claim.id == own_id {
                continue;
            }
            let is_live = agent == AgentState::Running || has_pods(&claim);
            if is_live { &mut live } else { &mut dead }.push(claim);
        }
        let kernel = kernel.without(&dead);
        Ok(OtherNodes { live, dead, kernel })
    }

    /// Reads the claims of all network namespaces.
    fn claims(&self) -> Result<Vec<(ClaimFile, AgentState)>> {
        let mut found = Vec::new();
        for path in self.files("json")? {
            // A partial file is from a node that died before claiming anything.
            let Some(written) = read(&path) else { continue };
            let agent = if try_lock_path(&path)?.is_some() { AgentState::Stopped } else { AgentState::Running };
            found.push((written, agent));
        }
        Ok(found)
    }

    fn files(&self, extension: &str) -> Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.dir).map_err(Error::file("read", &self.dir))?;
        let paths = entries.flatten().map(|entry| entry.path());
        Ok(paths.filter(|path| path.extension().is_some_and(|e| e == extension)).collect())
    }

    /// Removes claims from other namespaces whose data directory is gone, since those nodes never return, and the saved
    /// sysctls of namespaces without a claim. Claims in this namespace are left to `remove_dead_node`.
    fn sweep(&self) -> Result<()> {
        let mut in_use = Vec::new();
        for (ClaimFile { netns, claim }, agent) in self.claims()? {
            if netns != self.netns && agent == AgentState::Stopped && !claim.data_dir.exists() {
                let _ = fs::remove_file(claim_file(&self.dir, &claim.id));
            } else {
                in_use.push(netns.to_string());
            }
        }
        for path in self.files("sysctls")? {
            if path.file_stem().is_some_and(|netns| in_use.iter().all(|other| netns != other.as_str())) {
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }

    /// Removes a dead node's kernel objects and claim.
    async fn remove_dead_node(&self, links: &Links, dead: &Claim) -> Result<()> {
        cleanup::remove_named_objects(links, &Names::new(&dead.id), dead.cluster_cidr.families()).await?;
        cleanup::remove_routes_and_dns_address(links, &dead.networks(), dead.cluster_dns).await?;
        let path = claim_file(&self.dir, &dead.id);
        fs::remove_file(&path).map_err(Error::file("remove", &path))
    }
}

fn claim_file(dir: &Path, id: &str) -> PathBuf {
    dir.join(format!("{id}.json"))
}

fn read(path: &Path) -> Option<ClaimFile> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Returns `None` if another process holds the lock.
fn try_lock_path(path: &Path) -> Result<Option<LockedFile>> {
    lock_file::try_lock(path).map_err(Error::file("lock", path))
}

/// Returns the inode of this thread's network namespace.
fn netns_inode() -> Result<u64> {
    let path = Path::new("/proc/thread-self/ns/net");
    Ok(fs::metadata(path).map_err(Error::file("stat", path))?.ino())
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    fn claim(id: &str, pod_cidr: &str, service_cidr: &str) -> Claim {
        let service_cidr: Dual<Cidr> = service_cidr.parse().unwrap();
        Claim {
            id: id.to_owned(),
            node_name: id.to_owned(),
            data_dir: "/d".into(),
            cluster_cidr: pod_cidr.parse().unwrap(),
            service_cidr,
            cluster_dns: service_cidr.first().nth(10).unwrap(),
        }
    }

    #[test]
    fn conflict_message_suggests_flags() {
        let ours = claim("00000001", "10.244.0.0/16", "10.96.0.0/16");
        for (pod_cidr, service_cidr, expected) in [
            ("10.245.0.0/16", "10.97.0.0/16", None),
            ("10.244.0.0/16", "10.96.0.0/16", Some("pod CIDR 10.244.0.0/16 and service CIDR")),
            ("10.244.7.0/24", "10.97.0.0/16", Some("pod CIDR 10.244.0.0/16 overlaps pod CIDR 10.244.7.0/24")),
            ("10.0.0.0/9", "10.244.3.0/24", Some("pod CIDR 10.244.0.0/16 overlaps service CIDR")),
            ("10.245.0.0/16", "10.0.0.0/9", Some("service CIDR 10.96.0.0/16 overlaps service CIDR")),
            ("fd00:2::/56,10.244.7.0/24", "fd00:3::/112,10.97.0.0/16", Some("overlaps pod CIDR 10.244.7.0/24")),
            ("fd00:2::/56", "fd00:3::/112", None),
        ] {
            let other = claim("00000002", pod_cidr, service_cidr);
            let actual = conflict(&ours, &[other], &KernelState::default(), PriorState::New);
            match (actual, expected) {
                (None, None) => {}
                (Some(actual), Some(part)) => {
                    assert!(actual.contains(part) && actual.contains("--cluster-cidr"), "{actual}")
                }
                other => panic!("{pod_cidr} {service_cidr}: {other:?}"),
            }
        }
    }

    #[test]
    fn detects_unclaimed_addresses_in_kernel() {
        let ours = claim("00000001", "10.244.0.0/16", "10.96.0.0/16");
        let link_address = |link: &str, ip: [u8; 4], prefix| LinkAddress {
            link: link.to_owned(),
            ip: ip.into(),
            network: Cidr::containing(ip, prefix).unwrap(),
        };
        let kernel_with = |address| KernelState { addresses: vec![address], ..KernelState::default() };
        let route = |to: &str| KernelState { routes: vec![to.parse().unwrap()], ..KernelState::default() };
        for (kernel, conflicts) in [
            (kernel_with(link_address("eth0", [10, 1, 2, 3], 8)), false),
            (kernel_with(link_address("mk8s0", [10, 244, 0, 1], 24)), true),
            (kernel_with(link_address("mk8sb-00000001", [10, 244, 0, 1], 24)), false),
            (kernel_with(link_address("lo", [10, 96, 0, 10], 32)), true),
            (kernel_with(link_address("eth0", [10, 244, 9, 9], 32)), true),
            (route("10.244.3.0/24"), true),
            (route("10.245.3.0/24"), false),
        ] {
            assert_eq!(conflict(&ours, &[], &kernel, PriorState::New).is_some(), conflicts, "{kernel:?}");
            assert_eq!(
                conflict(&ours, &[], &kernel, PriorState::Known),
                None,
                "existing objects may be the node's own"
            );
        }
    }

    #[test]
    fn leftovers_of_dead_nodes_do_not_conflict() {
        let ours = claim("00000001", "10.244.0.0/16", "10.96.0.0/16");
        let dead = claim("00000002", "10.244.0.0/16", "10.96.0.0/16");
        let link_address = |link: &str, ip: &str| LinkAddress {
            link: link.to_owned(),
            ip: ip.parse().unwrap(),
            network: format!("{ip}/32").parse().unwrap(),
        };
        let entries = [
            link_address("mk8sb-00000002", "10.244.1.1"),
            link_address("mk8sv-00000002", "10.244.1.1"),
            link_address("lo", "10.96.0.10"),
            link_address("eth0", "192.168.1.2"),
        ];
        let routes = ["10.96.0.0/16", "10.244.2.0/24", "10.245.2.0/24"].map(|to| to.parse().unwrap());
        let kernel = KernelState { addresses: entries.into(), routes: routes.into(), bridges: Vec::new() };
        assert!(conflict(&ours, &[], &kernel, PriorState::New).is_some());
        let filtered = kernel.without(&[dead]);
        assert_eq!(conflict(&ours, &[], &filtered, PriorState::New), None);
        assert_eq!((filtered.addresses.len(), filtered.routes.len()), (1, 1), "{filtered:?}");
    }

    #[tokio::test]
    async fn sweep_removes_orphaned_claims() {
        let claims_dir = temp_dir("swept");
        let data = claims_dir.join("data");
        fs::create_dir_all(&data).unwrap();
        let dir_lock = DirLock::acquire(&claims_dir).await.unwrap();
        let write = |id: &str, netns: u64, data_dir: &Path| {
            let claim = Claim { data_dir: data_dir.to_owned(), ..claim(id, "10.244.0.0/16", "10.96.0.0/16") };
            fs::write(claim_file(&claims_dir, id), serde_json::to_vec(&ClaimFile { netns, claim }).unwrap()).unwrap();
            fs::write(claims_dir.join(format!("{netns}.sysctls")), "{}").unwrap();
        };
        write("00000001", 1, &data);
        write("00000002", 2, &claims_dir.join("gone"));
        // Kept: its kernel objects in this namespace must be removed first.
        write("00000003", dir_lock.netns, &claims_dir.join("gone"));
        dir_lock.sweep().unwrap();
        let mut entries: Vec<String> =
            fs::read_dir(&claims_dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        entries.sort();
        let sysctl_file = format!("{}.sysctls", dir_lock.netns);
        assert_eq!(entries, ["00000001.json", "00000003.json", "1.sysctls", &sysctl_file, "data", "lock"]);
        fs::remove_dir_all(claims_dir).unwrap();
    }

    #[tokio::test]
    async fn read_only_checks_take_the_lock() {
        /// Far longer than the calls take when they do not wait for the lock.
        const BLOCKED_TIMEOUT: Duration = Duration::from_millis(300);
        let claims_dir = temp_dir("locked");
        let ours = claim("00000001", "10.244.0.0/16", "10.96.0.0/16");
        let dir_lock = DirLock::acquire(&claims_dir).await.unwrap();
        assert!(timeout(BLOCKED_TIMEOUT, check(&claims_dir, &ours, PriorState::Known)).await.is_err());
        assert!(timeout(BLOCKED_TIMEOUT, free_ranges(&claims_dir, &[])).await.is_err());
        drop(dir_lock);
        check(&claims_dir, &ours, PriorState::Known).await.unwrap();
        let files: Vec<_> = fs::read_dir(&claims_dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(files, [LOCK_FILE], "a check leaves no claim");
        fs::remove_dir_all(claims_dir).unwrap();
    }

    fn temp_dir(test_name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("minik8s-claims-{}-{test_name}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn new_cluster_gets_free_ranges() {
        let (first, second) =
            (claim("1", "10.244.0.0/16", "10.96.0.0/16"), claim("2", "10.245.0.0/16", "10.98.0.0/16"));
        let lan = LinkAddress {
            link: "eth0".to_owned(),
            ip: [10, 97, 0, 4].into(),
            network: "10.97.0.0/24".parse().unwrap(),
        };
        let wide =
            LinkAddress { link: "eth1".to_owned(), ip: [10, 1, 0, 4].into(), network: "10.0.0.0/8".parse().unwrap() };
        let kernel = KernelState {
            addresses: vec![lan, wide],
            routes: vec!["10.246.1.0/24".parse().unwrap()],
            bridges: Vec::new(),
        };
        let ranges = |pod_cidr: &str, service_cidr: &str| {
            let service_cidr: Cidr = service_cidr.parse().unwrap();
            Some(Ranges { pod_cidr: pod_cidr.parse().unwrap(), service_cidr, dns: service_cidr.nth(10).unwrap() })
        };
        assert_eq!(choose_free_ranges(&[], &KernelState::default()), ranges("10.245.0.0/16", "10.97.0.0/16"));
        assert_eq!(choose_free_ranges(&[first, second], &kernel), ranges("10.247.0.0/16", "10.99.0.0/16"));
    }
}
