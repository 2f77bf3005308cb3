//! Server membership. A new server joins as a Raft learner and is promoted once it has caught up. The leader makes
//! every change; followers forward requests to it.
//!
//! Invariant: a member ID is never reused, and a removed member never returns.
//! Invariant: each address has at most one member.

use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use api::{
    cluster_api::{
        JoinSettings, MemberResponse, NetworkFlags, ServerJoinRequest, ServerJoinResponse, TokenRole, paths,
    },
    components::Disabled,
    net::{cidr::Cidr, ip_family::Dual},
};
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use kinds::{
    catalog::core,
    status::{Reason, Status},
};
use store::{
    Compare, MEMBERS, MemberChange, MemberInfo, Membership, Op, Operand, Relation, Txn, member_key, prefix_end,
};
use tokio::time::Instant;
use utils::AtomicFile;

use crate::{
    app::App,
    authn::{bearer, node_identity},
    cluster::{
        ClusterState,
        join_tokens::{self, Verdict},
        peers::{MEMBER_HEADER, REJOIN_ADVICE, removed_message},
        raft_transport, shared_secrets,
    },
    config::{self, Config},
    egress,
    error::{Error, store_failure},
    pki::token_files,
    request::{
        body,
        user::{Identity, MASTERS},
    },
    response,
    storage::encryption::{self, EncryptedStore},
    util::{self, clock, data_dir},
};

pub mod etcd;
pub mod fencing;
mod memory;
pub mod partition;
mod predecessor;
pub mod quorum;
pub mod reconcile;

/// Long enough to span an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Between retries, and between checks of a learner.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Attempts to update a member record. Records rarely change, so this many conflicts in a row mean a real problem.
const MAX_CONFLICTS: usize = 8;

/// Builds the request with which a server of this configuration joins.
pub fn server_join_request(config: &Config) -> ServerJoinRequest {
    let address = config::advertise_address(config);
    ServerJoinRequest {
        name: config::name(config),
        url: format!("https://{}", SocketAddr::new(address, config.bind.port())),
        node: None,
        networks: NetworkFlags {
            cluster_cidr: normalize_cidrs(&config.cluster_cidr),
            service_cidr: normalize_cidrs(&config.service_cidr),
            cluster_dns: config.cluster_dns,
            load_balancer_pool: config.load_balancer_pool.clone(),
            cluster_domain: config.cluster_domain.clone(),
            service_node_port_range: config.node_ports.to_string(),
            disabled_components: config.disabled.on_nodes().to_string(),
        },
        datastore: None,
        memory_bytes: None,
        settings: JoinSettings::Inherited,
    }
}

/// Normalizes CIDRs for comparison.
fn normalize_cidrs(ranges: &str) -> String {
    ranges.parse::<Dual<Cidr>>().map_or_else(|_| ranges.to_owned(), |ranges| ranges.to_string())
}

/// Builds a request for the server at `url`, with this cluster's settings.
fn request_for(cluster: &ClusterState, name: String, url: String) -> ServerJoinRequest {
    let networks = cluster.network_flags();
    let (datastore, settings) = (datastore_id(cluster), JoinSettings::Inherited);
    ServerJoinRequest { name, url, node: None, networks, datastore, memory_bytes: None, settings }
}

fn datastore_id(cluster: &ClusterState) -> Option<String> {
    cluster.store.raw().datastore().map(|datastore| datastore.cluster_id)
}

/// Fails unless the request has a token or a secret that joins servers, or is an administrator's.
pub async fn authenticate_server(app: &App, identity: &Identity, headers: &HeaderMap) -> Result<(), Status> {
    if identity.in_group(MASTERS) {
        return Ok(());
    }
    let presented = bearer(headers);
    let role = shared_secrets::role(app, presented).await?;
    let problem = match (role, presented) {
        (Some(TokenRole::Server), _) => return Ok(()),
        (Some(TokenRole::Agent), _) => {
            "this --token joins only agents: a server needs the --token of a server that runs with --cluster-init, or"
        }
        (None, Some(presented)) => match join_tokens::check(app, presented).await? {
            Verdict::Valid(TokenRole::Server) => return Ok(()),
            Verdict::Valid(TokenRole::Agent) => "this --token is the agent token: a server needs",
            Verdict::Expired => "this --token has expired: a server needs",
            Verdict::Unknown => "--token is wrong: a server needs",
        },
        (None, None) => "--token is wrong: a server needs",
    };
    let message = format!("{problem} the one in the file server-token of another server's data directory");
    Err(Status::new(Reason::Unauthorized, message))
}

/// Handles a server's request to join.
pub async fn join(app: &App, identity: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    let (head, content) = request.into_parts();
    authenticate_server(app, identity, &head.headers).await?;
    let bytes = body::read(content).await?;
    let join_request = parse_join_request(&bytes)?;
    if join_request.settings == JoinSettings::Own && !app.pki().join_secrets.are_permanent() {
        return Err(Status::bad_request(format!(
            "minik8s {} cannot be a server of this cluster, whose tokens expire: install the release of its servers",
            api::release_0_3_0::VERSION
        )));
    }
    if let Some(forwarded) = forward_to_leader(&app.cluster, Method::POST, paths::SERVERS, bytes).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    check_cluster_flags(&app.cluster, &join_request)?;
    let store = app.cluster.store.raw();
    let smallest_bytes = store.snapshot().smallest_memory_bytes().unwrap_or_else(utils::memory::total_bytes);
    memory::check(join_request.memory_bytes, smallest_bytes, store.quota_usage().size)?;
    if let Some(node) = &join_request.node {
        check_node(app, node).await?;
    }
    // During a CA rotation, the files must be those of its current step.
    crate::trust::settled(&app.trust, &app.storage).await?;
    // Read the files before adding the member. Otherwise a read failure would add another member on every retry of the
    // join.
    let mut files = data_dir::shared_files(&app.cluster.data_dir).map_err(Status::internal)?;
    // A server of 0.3.0 refuses other files: see `api::release_0_3_0`.
    let takes_former_keys = join_request.settings != JoinSettings::Own;
    let id = add_member(&app.cluster, join_request).await?;
    // From now on, the key encryption key is replaced only together with the new member.
    app.cluster.store.update_join_files(&mut files, takes_former_keys)?;
    let joined = ServerJoinResponse { member: format!("{id:016x}"), files };
    response::message(StatusCode::OK, &joined)
}

/// Updates the address of a member that no peer has reached yet.
pub async fn update_address(
    cluster: &ClusterState,
    member_ref: &str,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let bytes = body::read(request.into_body()).await?;
    let path = paths::server(member_ref);
    if let Some(forwarded) = forward_to_leader(cluster, Method::PUT, &path, bytes.clone()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    let ServerJoinRequest { name, url, .. } = parse_join_request(&bytes)?;
    let id = parse_member_id(member_ref)?;
    let _guard = cluster.membership_lock.lock().await;
    catch_up(&cluster.store).await?;
    check_peer_url(cluster, &url)?;
    let record = cluster.store.raw().snapshot().members().remove(&id).unwrap_or_default();
    for recorded in &record.peer_urls {
        if *recorded != url && raft_transport::probe(cluster, id, recorded).await.is_some_and(|other| other.url != url)
        {
            return Err(Status::bad_request(fencing::duplicate_message(recorded)));
        }
    }
    let with_new_address = |mut members: BTreeMap<u64, MemberInfo>| {
        let info = members.remove(&id).filter(|info| !info.removed).ok_or_else(|| Status::gone(removed_message()))?;
        if let Some(other) = members.values().find(|other| has_peer_url(other, &url)) {
            return Err(Status::bad_request(format!("{url} is the address of another server, {:?}", other.name)));
        }
        Ok(MemberInfo { name: name.clone(), peer_urls: vec![url.clone()], ..info })
    };
    update_record(&cluster.store, id, with_new_address).await??;
    response::message(StatusCode::OK, &MemberResponse { member: member_ref.to_owned() })
}

/// Reports this server's address to its `--join` servers. Returns the last transient error.
pub async fn report_address(cluster: &ClusterState) -> Result<Option<String>, Error> {
    let join_request = request_for(cluster, cluster.member_name.clone(), cluster.url());
    let body = Bytes::from(serde_json::to_vec(&join_request).unwrap_or_default());
    let path = paths::server(&format!("{:016x}", cluster.store.raw().status().member_id));
    let mut last_error = None;
    for server in &cluster.join_urls {
        match raft_transport::call_peer(cluster, server, Method::PUT, &path, body.clone()).await {
            Ok(_) => return Ok(None),
            Err(status) if matches!(status.reason, Reason::Gone | Reason::BadRequest) => {
                return Err(Error::AddressRejected { server: server.clone(), problem: status.message });
            }
            Err(status) => last_error = Some(status.message),
        }
    }
    Ok(last_error)
}

fn parse_join_request(bytes: &[u8]) -> Result<ServerJoinRequest, Status> {
    serde_json::from_slice(bytes).map_err(|e| Status::bad_request(format!("invalid server join request: {e}")))
}

fn parse_member_id(member_ref: &str) -> Result<u64, Status> {
    u64::from_str_radix(member_ref, 16)
        .map_err(|_| Status::bad_request(format!("{member_ref:?} is not a valid member ID")))
}

/// Whether the member has this URL and has not been removed.
fn has_peer_url(info: &MemberInfo, url: &str) -> bool {
    !info.removed && info.peer_urls.iter().any(|peer_url| peer_url == url)
}

/// Rejects a URL that peers evidently cannot reach.
fn check_peer_url(cluster: &ClusterState, url: &str) -> Result<(), Status> {
    if host(url).is_none() {
        return Err(Status::bad_request(format!("{url:?} is not of the form https://HOST:PORT")));
    }
    let (ours, is_local) = (cluster.url(), |url: &str| host(url).is_some_and(is_local_host));
    match (is_local(url), is_local(&ours)) {
        (true, false) => Err(Status::bad_request(format!(
            "other servers cannot reach {url}: give the new server a reachable address with --advertise-address"
        ))),
        (false, true) => Err(Status::bad_request(format!(
            "this cluster's server is at {ours}, which other machines cannot reach: start it again with an --advertise-address that \
             the others reach"
        ))),
        (true, true) | (false, false) => Ok(()),
    }
}

fn is_local_host(host: &str) -> bool {
    host.parse().is_ok_and(|address: IpAddr| address.is_loopback() || address.is_unspecified())
}

fn check_cluster_flags(cluster: &ClusterState, join_request: &ServerJoinRequest) -> Result<(), Status> {
    let datastore = datastore_id(cluster);
    if datastore != join_request.datastore {
        return Err(Status::bad_request(match datastore {
            Some(_) => "this cluster is in an external etcd: use the same --datastore-endpoint and --datastore-prefix",
            None => "this cluster uses the embedded store: remove --datastore-endpoint",
        }));
    }
    match join_request.settings {
        JoinSettings::Own => cluster.settings.check_old_server()?,
        JoinSettings::Inherited => {}
        JoinSettings::Kept => return Ok(()),
    }
    let ours = cluster.network_flags();
    let theirs = &join_request.networks;
    if ours.disabled_components != theirs.disabled_components {
        let [ours, theirs] = [&ours, theirs].map(|flags| Disabled::parse(&flags.disabled_components).flags());
        let [ours, theirs] = [&ours, &theirs].map(|flags| if flags.is_empty() { "none" } else { flags.trim() });
        return Err(Status::bad_request(format!(
            "disabled components: this cluster has {ours}, but the new server has {theirs}; use the same flags"
        )));
    }
    for (flag, ours, theirs) in [
        ("cluster-cidr", ours.cluster_cidr, &theirs.cluster_cidr),
        ("service-cidr", ours.service_cidr, &theirs.service_cidr),
        ("cluster-dns", ours.cluster_dns.to_string(), &theirs.cluster_dns.to_string()),
        ("load-balancer-pool", ours.load_balancer_pool, &theirs.load_balancer_pool),
        ("cluster-domain", ours.cluster_domain, &theirs.cluster_domain),
        ("service-node-port-range", ours.service_node_port_range, &theirs.service_node_port_range),
    ] {
        if ours != *theirs {
            let [ours, theirs] = [&ours, theirs].map(|value| if value.is_empty() { "none" } else { value });
            return Err(Status::bad_request(format!(
                "--{flag}: this cluster has {ours}, not {theirs}; use the same value"
            )));
        }
    }
    Ok(())
}

/// Rejects a joining server's node name if a node of that name responds. The joining server has not started its own
/// node yet, so the responder must be another machine.
pub async fn check_node(app: &App, name: &str) -> Result<(), Status> {
    match app.storage.find(core("nodes"), "", name)? {
        Some(node) if egress::node::is_reachable(&app.egress, name, &node).await => {
            Err(Status::new(Reason::Forbidden, node_identity::name_taken_message(name)))
        }
        Some(_) | None => Ok(()),
    }
}

/// Removes a server by name, address or ID.
pub async fn remove(cluster: &ClusterState, member_ref: &str) -> Result<Response<Body>, Status> {
    let deadline: Instant = clock::instant() + CHANGE_TIMEOUT;
    loop {
        match try_remove(cluster, member_ref).await {
            // A leader that is being removed first transfers leadership; the new leader removes it.
            Err(status) if status.reason == Reason::ServiceUnavailable && clock::instant() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn try_remove(cluster: &ClusterState, member_ref: &str) -> Result<Response<Body>, Status> {
    let path = paths::server(member_ref);
    if let Some(forwarded) = forward_to_leader(cluster, Method::DELETE, &path, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    catch_up(&cluster.store).await?;
    let members = cluster.store.raw().snapshot().members();
    let named = members.iter().filter(|(id, info)| !info.removed && is_named(**id, info, member_ref));
    let matching: Vec<u64> = named.map(|(id, _)| *id).collect();
    let [id] = matching[..] else {
        let present = members.values().filter(|info| !info.removed);
        let names: Vec<String> =
            present.map(|info| format!("{} at {}", info.name, info.peer_urls.join(", "))).collect();
        let problem =
            if matching.is_empty() { "is not a server of this cluster" } else { "is the name of several servers" };
        let message = format!(
            "{member_ref:?} {problem}; its servers are {}. `minik8s status` also lists the nodes",
            names.join(", ")
        );
        return Err(Status::new(Reason::NotFound, message));
    };
    let _guard = cluster.membership_lock.lock().await;
    if cluster.store.raw().membership().borrow().voters[..] == [id] {
        let name = members.get(&id).map_or(member_ref, |info| &info.name);
        let explanation = format!(
            "{name} is the cluster's last voting server, and has its only data: add another server first. To delete \
             the cluster and this machine's volumes, run `minik8s uninstall` on it"
        );
        return Err(Status::bad_request(explanation));
    }
    remove_member(cluster, id).await?;
    response::message(StatusCode::OK, &MemberResponse { member: format!("{id:016x}") })
}

/// Whether `member_ref` is the member's name, address, URL or ID.
pub fn is_named(id: u64, info: &MemberInfo, member_ref: &str) -> bool {
    let matches_url = info.peer_urls.iter().any(|url| url == member_ref || host(url) == Some(member_ref));
    info.name == member_ref || matches_url || format!("{id:016x}") == member_ref
}

/// Whether a request says that it is from a server which is no longer a member.
pub fn is_from_former_member(cluster: &ClusterState, headers: &HeaderMap) -> bool {
    let id = headers.get(MEMBER_HEADER).and_then(|value| parse_member_id(value.to_str().ok()?).ok());
    id.is_some_and(|id| cluster.store.raw().snapshot().members().get(&id).is_none_or(|info| info.removed))
}

/// Promotes a learner by ID.
pub async fn promote(cluster: &ClusterState, member_ref: &str) -> Result<Response<Body>, Status> {
    let path = paths::server(member_ref);
    if let Some(forwarded) = forward_to_leader(cluster, Method::POST, &path, Bytes::new()).await? {
        return Ok(response::bytes(StatusCode::OK, "application/json", forwarded));
    }
    let id = parse_member_id(member_ref)?;
    promote_learner(&cluster.store, id).await?;
    response::message(StatusCode::OK, &MemberResponse { member: member_ref.to_owned() })
}

async fn promote_learner(store: &EncryptedStore, id: u64) -> Result<(), Status> {
    change(store, MemberChange::Promote(id), |membership| membership.voters.contains(&id)).await
}

fn host(url: &str) -> Option<&str> {
    let authority = url.strip_prefix("https://")?;
    Some(authority.rsplit_once(':')?.0.trim_matches(['[', ']']))
}

/// Forwards a request to the leader. Returns `None` if this server leads.
pub async fn forward_to_leader(
    cluster: &ClusterState,
    method: Method,
    path: &str,
    body: Bytes,
) -> Result<Option<Bytes>, Status> {
    let membership = cluster.store.raw().membership().borrow().clone();
    if membership.is_leader() {
        return Ok(None);
    }
    let addresses = cluster.peers.addresses(&cluster.store.raw().snapshot().members());
    let leader = addresses.get(&membership.leader_id).ok_or_else(no_leader)?;
    raft_transport::call_peer(cluster, leader, method, path, body).await.map(Some)
}

pub fn no_leader() -> Status {
    let explanation = "the cluster has no leader, which requires a majority of the voting servers; nothing was changed";
    Status::service_unavailable(explanation).retry_after(1)
}

fn unknown_outcome() -> Status {
    let explanation = "the change was not confirmed by a majority of the servers and may still take effect; check `minik8s status` once quorum is restored";
    Status::new(Reason::Timeout, explanation)
}

/// Adds a member at an address, replacing any previous one there.
async fn add_member(cluster: &ClusterState, join_request: ServerJoinRequest) -> Result<u64, Status> {
    let _guard = cluster.membership_lock.lock().await;
    let ServerJoinRequest { name, url, .. } = join_request;
    check_peer_url(cluster, &url)?;
    // A new leader may not have applied its predecessor's changes yet.
    catch_up(&cluster.store).await?;
    let members = cluster.store.raw().snapshot().members();
    for (&old_id, info) in members.iter().filter(|(_, info)| has_peer_url(info, &url)) {
        if old_id == cluster.store.raw().status().member_id {
            return Err(Status::bad_request(format!(
                "{url} is the address of this server: give the new one its own by --advertise-address or --bind"
            )));
        }
        // Do not replace an active member. The error is retryable, because a server that has just died and returned
        // with an empty disk still counts as active for a moment.
        if cluster.store.raw().membership().borrow().active.contains(&old_id) {
            return Err(Status::service_unavailable(format!(
                "waiting for the server {:?} at {url} to count as stopped, which takes a few seconds after a reset. If \
                 it is another server, which is running, the new one needs its own --advertise-address or --bind",
                info.name
            ))
            .retry_after(1));
        }
        tracing::info!(member = format!("{old_id:016x}"), url, "replacing a member that rejoined with an empty disk");
        // Raft may reject the removal because too few peers are active right now. Report that as a 503, so that the
        // joining server retries.
        let make_retryable = |rejection: Status| match rejection.reason {
            Reason::BadRequest => Status::service_unavailable(rejection.message).retry_after(1),
            _ => rejection,
        };
        remove_member(cluster, old_id).await.map_err(make_retryable)?;
    }
    let id = util::random::number().max(1);
    let info = MemberInfo { name, peer_urls: vec![url.clone()], ..MemberInfo::default() };
    write_record(&cluster.store, id, &info).await?;
    change(&cluster.store, MemberChange::AddLearner(id), |membership| membership.contains(id)).await?;
    tracing::info!(member = format!("{id:016x}"), url, "a server has joined");
    Ok(id)
}

/// Removes a member from Raft. Its record stays, marked as removed, so that it cannot return.
async fn remove_member(cluster: &ClusterState, id: u64) -> Result<(), Status> {
    quorum::check_removal(cluster, id).await?;
    let store = &cluster.store;
    change(store, MemberChange::Remove(id), |membership| !membership.contains(id)).await?;
    let info = store.raw().snapshot().members().remove(&id).unwrap_or_default();
    write_record(store, id, &MemberInfo { removed: true, ..info }).await?;
    tracing::info!(member = format!("{id:016x}"), "a server was removed");
    Ok(())
}

/// Waits until this server has applied all committed changes.
async fn catch_up(store: &EncryptedStore) -> Result<(), Status> {
    store.read_barrier().await.map_err(|error| match classify_failure(error) {
        // A failed read leaves no proposal behind, so both cases are reported as "nothing was changed".
        Ok(AttemptEffect::Nothing | AttemptEffect::Proposal) => no_leader(),
        Err(status) => status,
    })
}

async fn write_record(store: &EncryptedStore, id: u64, info: &MemberInfo) -> Result<(), Status> {
    let put = Op::Put { key: member_key(id), value: info.encode(), lease: None };
    store.raw().txn(Txn { then: vec![put], ..Txn::default() }).await.map(drop).map_err(store_failure)
}

/// Retries a membership change until `done` holds.
async fn change(
    store: &EncryptedStore,
    change: MemberChange,
    done: impl Fn(&Membership) -> bool,
) -> Result<(), Status> {
    let deadline: Instant = clock::instant() + CHANGE_TIMEOUT;
    let mut membership = store.raw().membership();
    let mut effect = AttemptEffect::Nothing;
    loop {
        let rejection = match store.raw().change_members(change).await {
            // The change is applied, but the membership watch may lag.
            Ok(()) => return membership.wait_for(&done).await.map(drop).map_err(|_| no_leader()),
            Err(error) => match classify_failure(error) {
                Ok(attempt_effect) => {
                    effect = effect.max(attempt_effect);
                    None
                }
                Err(status) => Some(status),
            },
        };
        let current = membership.borrow().clone();
        match rejection {
            _ if done(&current) => return Ok(()),
            Some(status) => return Err(status),
            None if !current.is_leader() || clock::instant() > deadline => {
                return Err(match effect {
                    AttemptEffect::Nothing => no_leader(),
                    AttemptEffect::Proposal => unknown_outcome(),
                });
            }
            None => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Updates a member's record with `decide`. Retries if any record changed meanwhile, since the member may have been
/// removed or its address taken. The inner error is that of `decide`; the outer one is a store failure.
pub async fn update_record<E>(
    store: &EncryptedStore,
    id: u64,
    decide: impl Fn(BTreeMap<u64, MemberInfo>) -> Result<MemberInfo, E>,
) -> Result<Result<(), E>, Status> {
    for _ in 0..MAX_CONFLICTS {
        let snapshot = store.raw().snapshot();
        let info = match decide(snapshot.members()) {
            Ok(info) => info,
            Err(reason) => return Ok(Err(reason)),
        };
        // Holds if no member record was written after this snapshot.
        let unchanged = Compare::Keys {
            start: Bytes::from_static(MEMBERS),
            end: Some(prefix_end(MEMBERS)),
            relation: Relation::Less,
            operand: Operand::ModRevision(snapshot.revision() as i64 + 1),
        };
        let put = Op::Put { key: member_key(id), value: info.encode(), lease: None };
        let txn = Txn { compare: vec![unchanged], then: vec![put], ..Txn::default() };
        if store.raw().txn(txn).await.map_err(store_failure)?.succeeded {
            return Ok(Ok(()));
        }
    }
    Err(Status::service_unavailable("the member list is being changed concurrently").retry_after(1))
}

/// What a failed attempt may have left behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AttemptEffect {
    Nothing,
    /// A proposal that may still commit.
    Proposal,
}

/// Classifies a failed membership change. `Err` is not retryable.
fn classify_failure(error: store::Error) -> Result<AttemptEffect, Status> {
    use store::Error;
    match error {
        // An earlier change is in progress, or this server is not the leader.
        Error::Unavailable => Ok(AttemptEffect::Nothing),
        Error::Timeout { .. } | Error::LeaderChanged { .. } => Ok(AttemptEffect::Proposal),
        Error::InvalidChange { reason } => Err(Status::bad_request(reason)),
        Error::Compacted { .. }
        | Error::Future { .. }
        | Error::LeaseNotFound { .. }
        | Error::LeaseExists { .. }
        | Error::KeyNotFound
        | Error::InvalidTxn { .. }
        | Error::TooLarge { .. }
        | Error::TooLargeForEtcd { .. }
        | Error::NoSpace { .. }
        | Error::DiskFull
        | Error::Closed
        | Error::Fatal { .. }
        | Error::Disk { .. }
        | Error::Corrupt { .. }
        | Error::Exists { .. }
        | Error::External { .. }
        | Error::WritesRefused { .. }
        | Error::InUse { .. } => Err(store_failure(error)),
    }
}

/// Updates this server's member record if it is outdated.
pub async fn announce(cluster: &ClusterState) -> Result<(), Status> {
    fencing::check_identity(cluster).await?;
    let id = cluster.store.raw().status().member_id;
    take_over_address(cluster, id).await?;
    // `Err` skips the write, because the record is already current or marks this server as removed.
    let decide = |mut members: BTreeMap<u64, MemberInfo>| {
        let stored = members.remove(&id).unwrap_or_default();
        let info = MemberInfo {
            name: cluster.member_name.clone(),
            peer_urls: vec![cluster.url()],
            client_urls: cluster.etcd_urls.clone(),
            memory_bytes: cluster.store.raw().configured_quota().memory_bytes(),
            discovery_id: cluster.discovery_id().as_ref().map(ToString::to_string),
            ..stored
        };
        if stored.removed || stored == info { Err(()) } else { Ok(info) }
    };
    update_record(&cluster.store, id, decide).await.map(|_| ())
}

/// Removes this server's address from the record of a member that had it before, as when two servers swap theirs. That
/// member has none until it announces its own.
async fn take_over_address(cluster: &ClusterState, id: u64) -> Result<(), Status> {
    let url = cluster.url();
    let members = cluster.store.raw().snapshot().members();
    if members.get(&id).is_some_and(|info| info.removed) {
        return Ok(());
    }
    for (other, info) in members {
        if other == id || !has_peer_url(&info, &url) {
            continue;
        }
        // `Err` skips the write, because that member has announced its new address meanwhile.
        let without_address = |mut members: BTreeMap<u64, MemberInfo>| {
            let stored = members.remove(&other).filter(|stored| has_peer_url(stored, &url));
            stored.map(|stored| MemberInfo { peer_urls: Vec::new(), ..stored }).ok_or(())
        };
        update_record(&cluster.store, other, without_address).await.map(drop)?;
    }
    Ok(())
}

/// Writes the files from a join response. Returns the member ID.
pub fn save_join_response(data_dir: &Path, joined: &ServerJoinResponse) -> Result<u64, String> {
    let id =
        u64::from_str_radix(&joined.member, 16).map_err(|_| "the join response has no valid member ID".to_owned())?;
    let tls = data_dir.join("tls");
    data_dir::create_dir(&tls).map_err(|error| error.to_string())?;
    encryption::accept_join_files(data_dir, &joined.files).map_err(|error| utils::with_causes(&error))?;
    for (name, content) in joined.files.iter().filter(|(name, _)| *name != encryption::FORMER_KEYS) {
        if !data_dir::SHARED_FILES.contains(&name.as_str()) {
            return Err(format!("the join response contains an unexpected file {name:?}"));
        }
        if token_files::role_of_file(name).is_none() {
            write_once(&data_dir.join(name), content)?;
        }
    }
    // The secrets may have been replaced since this server was a member. The other files have proved the cluster.
    for (name, content) in joined.files.iter().filter(|(name, _)| token_files::role_of_file(name).is_some()) {
        token_files::write_shared_file(data_dir, name, content.as_bytes()).map_err(|error| error.to_string())?;
    }
    Ok(id)
}

fn write_once(path: &Path, content: &str) -> Result<(), String> {
    match fs::read_to_string(path) {
        Ok(present) if present == content => Ok(()),
        Ok(_) => {
            Err(format!("{} belongs to another cluster, or is out of date: to join, {REJOIN_ADVICE}", path.display()))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => AtomicFile::new(path)
            .write(content.as_bytes())
            .map_err(|error| format!("write {}: {error}", path.display())),
        Err(error) => Err(format!("read {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_hosts() {
        assert_eq!(host("https://10.0.0.1:6443"), Some("10.0.0.1"));
        assert_eq!(host("https://[fd00::1]:6443"), Some("fd00::1"));
        assert_eq!(host("10.0.0.1"), None);
        for (host, is_local) in
            [("127.0.0.1", true), ("::1", true), ("0.0.0.0", true), ("10.0.0.1", false), ("a.b", false)]
        {
            assert_eq!(is_local_host(host), is_local, "{host}");
        }
    }

    #[test]
    fn does_not_overwrite_another_clusters_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let joined = |ca: &str| ServerJoinResponse {
            member: "00000000000000ff".into(),
            files: [("tls/ca.crt".to_owned(), ca.to_owned())].into(),
        };
        assert_eq!(save_join_response(dir.path(), &joined("a")), Ok(255));
        assert_eq!(save_join_response(dir.path(), &joined("a")), Ok(255), "a second attempt");
        assert!(
            save_join_response(dir.path(), &joined("b")).unwrap_err().contains("tls/ca.crt belongs to another cluster")
        );
        let foreign = ServerJoinResponse { member: "1".into(), files: [("../x".to_owned(), String::new())].into() };
        assert!(save_join_response(dir.path(), &foreign).unwrap_err().contains("\"../x\""));
    }

    #[test]
    fn classifies_failed_changes() {
        use store::Error;
        let (operation, waited) = ("change", Duration::ZERO);
        for (error, effect) in [
            (Error::Unavailable, Ok(AttemptEffect::Nothing)),
            (Error::Timeout { operation, waited }, Ok(AttemptEffect::Proposal)),
            (Error::LeaderChanged { operation }, Ok(AttemptEffect::Proposal)),
            (Error::InvalidChange { reason: "no".into() }, Err((Reason::BadRequest, "no".into()))),
            (Error::Closed, Err((Reason::ServiceUnavailable, Error::Closed.to_string()))),
        ] {
            let description = format!("{error:?}");
            assert_eq!(
                classify_failure(error).map_err(|status| (status.reason, status.message)),
                effect,
                "{description}"
            );
        }
    }
}
