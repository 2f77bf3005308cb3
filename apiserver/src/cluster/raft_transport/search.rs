//! Looks for members that do not respond at their addresses. It needs no leader.
//!
//! A search probes every address that this server can know, and then those that the responding servers have learned. It
//! only decides where to dial: `admission` checks each server that connects, however it was found.
//!
//! Invariant: only `--join` can lead to a server of a later generation, for which this one gives up its store.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use http::Uri;
use store::MemberInfo;
use utils::{Backoff, lan_discovery};

use super::{
    dial::{identify, probe},
    identity::{PeerIdentity, ProbeAnswer},
};
use crate::{
    app::App,
    cluster::{ClusterState, bootstrap, discovery, peers::REJOIN_ADVICE},
    util::clock::LogThrottle,
};

/// Most connections that end are back by then.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
/// A member that starts later searches too, and need not wait for this.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// This server's own addresses, and then those that the responses name.
const HOPS: usize = 2;
const LOG_INTERVAL: Duration = Duration::from_secs(300);

/// Where an address comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The administrator has given it in `--join`.
    Join,
    /// This server or a peer has learned it from the member.
    Learned,
    /// A stored address, a virtual IP, or an answer on the LAN. Any machine may be there.
    Guess,
}

/// What the server at an address is to this one.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Peer,
    /// A member's store that was restored or recovered in place.
    Successor,
    /// A later generation on another machine, which may be a rehearsal.
    RestoredElsewhere,
    Ignore,
}

/// Searches whenever a member is lost, until shutdown.
pub async fn run(app: Arc<App>) {
    let peers = &app.cluster.peers;
    let mut log_throttle = LogThrottle::default();
    loop {
        peers.member_lost.notified().await;
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            backoff.sleep().await;
            let missing = missing_members(&app.cluster).await;
            if missing.is_empty() {
                break;
            }
            search(&app, &missing, &mut log_throttle).await;
            peers.has_searched.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the other members that do not respond at their addresses, or have none.
async fn missing_members(cluster: &ClusterState) -> BTreeSet<u64> {
    let local = PeerIdentity::local(cluster);
    let records = cluster.store.raw().snapshot().members();
    let mut addresses = cluster.peers.addresses(&records);
    let mut missing = BTreeSet::new();
    let mut probes = Vec::new();
    for (id, info) in records {
        if id == local.member || info.removed {
            continue;
        }
        missing.insert(id);
        if let Some(url) = addresses.remove(&id).filter(|url| may_probe(cluster, url)) {
            probes.push(async move { probe(cluster, id, &url).await });
        }
    }
    for peer in join_all(probes).await.into_iter().flatten() {
        if peer.generation == local.generation {
            missing.remove(&peer.member);
        }
    }
    missing
}

async fn search(app: &App, missing: &BTreeSet<u64>, log_throttle: &mut LogThrottle) {
    let cluster = &app.cluster;
    let local = PeerIdentity::local(cluster);
    let records = cluster.store.raw().snapshot().members();
    // Without a leader, this server may have missed the join of the only members that it can reach.
    let has_leader = cluster.store.raw().membership().borrow().leader_id != 0;
    let is_wanted = |id: u64| missing.contains(&id) || (!has_leader && !records.contains_key(&id));
    let mut pending = known_addresses(app, &records);
    let on_lan = locate_on_lan(cluster, &records, missing).await;
    pending.extend(on_lan.into_iter().map(|url| (url, Source::Guess)));
    let mut probed = BTreeSet::new();
    for _ in 0..HOPS {
        let mut probes = Vec::new();
        for (url, source) in std::mem::take(&mut pending) {
            if url != local.url && may_probe(cluster, &url) && probed.insert((url.clone(), source)) {
                probes.push(async move {
                    let answer = identify(cluster, &url).await;
                    answer.map(|answer| (url, source, answer))
                });
            }
        }
        for (url, source, answer) in join_all(probes).await.into_iter().flatten() {
            let verdict = judge(&local, &records, source, &answer);
            let ProbeAnswer { identity: peer, peer_urls, .. } = answer;
            match verdict {
                Verdict::Peer => {
                    if url != peer.url {
                        // A name or a virtual IP may lead to another server next time.
                        pending.insert((peer.url, Source::Learned));
                    } else if is_wanted(peer.member) {
                        tracing::info!(member = format!("{:016x}", peer.member), url, "found another server");
                        cluster.peers.set_found(peer.member, &url);
                    }
                    pending.extend(peer_urls.into_iter().map(|url| (url, Source::Learned)));
                }
                Verdict::Successor => {
                    tracing::warn!(url, "the cluster was restored or recovered without this server");
                    cluster.superseded_by.send_replace(Some(peer.url));
                    return;
                }
                Verdict::RestoredElsewhere if log_throttle.is_due(LOG_INTERVAL) => tracing::warn!(
                    url,
                    "--join names a restored or recovered copy of this cluster. If that one has replaced this cluster, \
                     {REJOIN_ADVICE}"
                ),
                Verdict::RestoredElsewhere | Verdict::Ignore => {}
            }
        }
    }
}

fn known_addresses(app: &App, records: &BTreeMap<u64, MemberInfo>) -> BTreeSet<(String, Source)> {
    let mut addresses = BTreeSet::new();
    // With this server's own, which another member may have now.
    for info in records.values().filter(|info| !info.removed) {
        addresses.extend(info.peer_urls.iter().map(|url| (url.clone(), Source::Guess)));
    }
    addresses.extend(bootstrap::vip_urls(app).into_iter().map(|url| (url, Source::Guess)));
    addresses.extend(app.cluster.peers.addresses_to_pass_on().into_iter().map(|url| (url, Source::Learned)));
    addresses.extend(app.cluster.join_urls.iter().filter_map(|url| with_port(url)).map(|url| (url, Source::Join)));
    addresses
}

/// Sends no query from a machine that is not this member's: a clone must not find the peers of its original.
async fn locate_on_lan(
    cluster: &ClusterState,
    records: &BTreeMap<u64, MemberInfo>,
    missing: &BTreeSet<u64>,
) -> Vec<String> {
    let Some(own) = cluster.discovery_id() else { return Vec::new() };
    let recorded = records.get(&cluster.store.raw().status().member_id).and_then(discovery::id_of);
    if recorded.is_some_and(|recorded| recorded.machine != own.machine) {
        return Vec::new();
    }
    let ids = Vec::from_iter(missing.iter().filter_map(|id| discovery::id_of(records.get(id)?)));
    lan_discovery::locate(&ids).await
}

fn judge(local: &PeerIdentity, records: &BTreeMap<u64, MemberInfo>, source: Source, answer: &ProbeAnswer) -> Verdict {
    let peer = &answer.identity;
    let machine = answer.discovery_id.map(|id| id.machine);
    if source == Source::Join && peer.generation > local.generation {
        // `--join` stays in a config file, and its address may have passed to another machine.
        let is_of_member = records.values().filter_map(discovery::id_of).any(|id| Some(id.machine) == machine);
        return if is_of_member { Verdict::Successor } else { Verdict::RestoredElsewhere };
    }
    let record = records.get(&peer.member);
    if peer.generation != local.generation || peer.member == local.member || record.is_some_and(|info| info.removed) {
        return Verdict::Ignore;
    }
    let may_be_own_machine =
        record.is_some_and(|info| discovery::id_of(info).is_none_or(|id| Some(id.machine) == machine));
    if source == Source::Guess && !may_be_own_machine { Verdict::Ignore } else { Verdict::Peer }
}

fn may_probe(cluster: &ClusterState, url: &str) -> bool {
    let address = url.strip_prefix("https://").and_then(|address| address.parse::<SocketAddr>().ok());
    !cluster.discovery.is_loopback || address.is_some_and(|address| address.ip().is_loopback())
}

/// Converts a `--join` URL to the form `https://HOST:PORT`.
fn with_port(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(format!("https://{}:{}", uri.host()?, uri.port_u16().unwrap_or(443)))
}

#[cfg(test)]
mod tests {
    use utils::lan_discovery::DiscoveryId;

    use super::{Source::*, Verdict::*, *};

    const GENERATION: u64 = 5;
    const OTHER_MACHINE: u64 = 99;

    fn identity(member: u64, generation: u64) -> PeerIdentity {
        let url = "https://192.0.2.1:6443".to_owned();
        PeerIdentity { member, url, generation: Some(generation), instance: 1, epoch: 1 }
    }

    #[test]
    fn copies_are_not_taken_for_members() {
        // This server is member 1. Each member's machine has its number; 3 is removed, and 4 has announced none.
        let record = |machine: u64| MemberInfo {
            discovery_id: (machine != 4).then(|| DiscoveryId { machine, generation: GENERATION, port: 1 }.to_string()),
            removed: machine == 3,
            ..MemberInfo::default()
        };
        let records: BTreeMap<u64, MemberInfo> = (1..=4).map(|id| (id, record(id))).collect();
        for (case, source, member, machine, generation, expected) in [
            ("moved member", Guess, 2, 2, GENERATION, Peer),
            ("member without a discovery ID", Guess, 4, 4, GENERATION, Peer),
            ("clone of a member", Guess, 2, OTHER_MACHINE, GENERATION, Ignore),
            ("member on new hardware", Join, 2, OTHER_MACHINE, GENERATION, Peer),
            ("the same, admitted by a peer", Learned, 2, OTHER_MACHINE, GENERATION, Peer),
            ("clone of this server", Join, 1, OTHER_MACHINE, GENERATION, Ignore),
            ("removed member", Join, 3, 3, GENERATION, Ignore),
            ("unknown member", Guess, 7, 7, GENERATION, Ignore),
            ("unknown member by name", Join, 7, 7, GENERATION, Peer),
            ("earlier generation", Join, 2, 2, GENERATION - 1, Ignore),
            ("recovered member", Guess, 2, 2, GENERATION + 1, Ignore),
            ("recovered member from a peer", Learned, 2, 2, GENERATION + 1, Ignore),
            ("recovered member by name", Join, 2, 2, GENERATION + 1, Successor),
            ("restore on a member's machine", Join, 1, 2, GENERATION + 1, Successor),
            ("restore on a spare", Join, 2, OTHER_MACHINE, GENERATION + 1, RestoredElsewhere),
            ("restore on a removed member", Join, 3, 3, GENERATION + 1, RestoredElsewhere),
        ] {
            let answer = ProbeAnswer {
                identity: identity(member, generation),
                discovery_id: Some(DiscoveryId { machine, generation, port: 1 }),
                peer_urls: Vec::new(),
            };
            assert_eq!(judge(&identity(1, GENERATION), &records, source, &answer), expected, "{case}");
        }
    }

    #[test]
    fn join_urls_get_a_port() {
        for (url, expected) in [
            ("https://192.0.2.1:6443/", "https://192.0.2.1:6443"),
            ("https://[fd00::1]:6443", "https://[fd00::1]:6443"),
            ("https://k8s.example.org", "https://k8s.example.org:443"),
        ] {
            assert_eq!(with_port(url).as_deref(), Some(expected));
        }
    }
}
