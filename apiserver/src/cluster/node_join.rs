//! Node join: a machine presents the join token, its node secret and a CSR, and gets certificates for its name. Renewal
//! needs only the current certificate, and during a rotation of all credentials the node secret too.
//!
//! Invariant: while a Node exists, only the machine that owns its name gets certificates for that name. There are
//! two exceptions: a server's embedded node may take over the name once that machine is dead, and so may a machine
//! whose token was created after a backup was restored (see `restored_nodes`).

use std::{net::IpAddr, sync::Arc};

use api::{
    cluster_api::{NodeJoinRequest, NodeJoinResponse, NodeNetwork},
    util::hollow,
    validation::names,
};
use axum::body::Body;
use http::{Request, Response, StatusCode};
use kinds::{
    catalog::{built_in, core},
    kind::Kind,
    status::{Reason, Status},
};
use store::{Compare, Op, Revision, Txn};

use crate::{
    app::App,
    authn::{
        bearer,
        node_identity::{self, Credentials, Liveness, NameRejection, NameRequest, NameState, Record},
    },
    authz,
    cluster::{ClusterState, bootstrap, join_tokens, restored_nodes, shared_secrets},
    egress,
    flowcontrol::connection_limits::ClientAddress,
    request::{body, user::Identity},
    response,
    storage::{self, encryption::PlainSnapshot, keys},
    trust::{confirmations, inventory},
    util::clock,
};

/// Concurrent requests for one name settle within a few rounds.
const MAX_ATTEMPTS: usize = 8;
/// Once the store has this many records of who owns a node name (about a megabyte), each join deletes up to
/// `PRUNE_BATCH` of those whose Node does not exist.
const MAX_NAME_RECORDS: usize = 10_000;
const PRUNE_BATCH: usize = 100;

pub async fn join(app: &App, identity: &Identity, request: Request<Body>) -> Result<Response<Body>, Status> {
    let credentials = authenticate(app, identity, bearer(request.headers())).await?;
    let token = bearer(request.headers()).unwrap_or_default();
    let token_revision = join_tokens::creation_revision(&app.storage, &app.pki(), token)?;
    let client_address = request.extensions().get::<ClientAddress>().map(|ClientAddress(address)| *address);
    let bytes = body::read(request.into_body()).await?;
    let join_request: NodeJoinRequest =
        serde_json::from_slice(&bytes).map_err(|e| Status::bad_request(format!("invalid join request: {e}")))?;
    let NodeJoinRequest { node_name, node_ip, csr, secret } = &join_request;
    let credentials = match (credentials, identity.node() == Some(node_name)) {
        (Credentials::Certificate, false) => {
            let message =
                format!("{:?} may renew its own certificate, but not request one for {node_name:?}", identity.user);
            return Err(Status::new(Reason::Forbidden, message));
        }
        (Credentials::Token, true) => Credentials::Both,
        (credentials, _) => credentials,
    };
    validate_node(&app.cluster, node_name, *node_ip)?;
    // Sign first, so that a bad CSR stores nothing.
    let pki = app.pki();
    if pki.state.credential_rotation.in_progress() && credentials != Credentials::Server {
        require_node_secret(app, node_name, secret)?;
    }
    let has_token = matches!(credentials, Credentials::Token | Credentials::Both);
    if has_token && pki.state.removed_nodes.contains_key(&node_identity::digest(secret)) {
        let message = "this machine has been removed from the cluster: to join as a new node, delete agent/identity.json \
                       and agent/secret in its data directory, which keeps its volumes";
        return Err(Status::new(Reason::Forbidden, message));
    }
    let shared_serial = pki.shared_serial(&inventory::list(&app.storage, &pki)?, node_name, clock::seconds());
    let certificates = pki
        .sign_node(csr, node_name, *node_ip, clock::seconds(), shared_serial)
        .map_err(|e| Status::bad_request(format!("the certificate request cannot be signed: {e}")))?;
    claim_name(
        app,
        node_name,
        &NameRequest { credentials, secret, address: *node_ip, source_address: client_address, now: clock::seconds() },
        token_revision,
    )
    .await?;
    inventory::record(&app.storage, pki.describe_client_pem(&certificates.client).as_slice()).await?;
    tracing::info!(node = node_name, address = %node_ip, "signed a node's certificates");
    let body = NodeJoinResponse {
        certificate: certificates.client,
        serving_certificate: certificates.serving,
        ca: pki.ca_pem.clone(),
        trust: confirmations::for_nodes(&pki),
        network: NodeNetwork {
            cluster_cidr: app.cluster.network.pods.to_string(),
            service_cidr: app.cluster.network.ranges.services.to_string(),
            cluster_dns: app.cluster.network.ranges.dns,
            cluster_domain: app.cluster.domain.clone(),
        },
        servers: bootstrap::server_urls(&app.cluster),
    };
    response::message(StatusCode::OK, &body)
}

/// Determines which valid credentials the requester presented.
async fn authenticate(app: &App, identity: &Identity, token: Option<&str>) -> Result<Credentials, Status> {
    if token.is_some_and(|presented| app.cluster.local_node.is_own_token(presented)) {
        return Ok(Credentials::Server);
    }
    if shared_secrets::role(app, token).await?.is_some() {
        return Ok(Credentials::Token);
    }
    let rejection = match token {
        Some(presented) => match join_tokens::authenticate_agent(app, presented).await {
            Ok(()) => return Ok(Credentials::Token),
            Err(rejection) => rejection,
        },
        None => join_tokens::invalid_token(),
    };
    if identity.node().is_some() { Ok(Credentials::Certificate) } else { Err(rejection) }
}

/// For a rotation of all credentials, in which a certificate or a token may be forged.
fn require_node_secret(app: &App, name: &str, secret: &str) -> Result<(), Status> {
    let snapshot = app.storage.store.snapshot();
    let record = snapshot.get(&keys::node_claim(name))?.and_then(|kv| serde_json::from_slice::<Record>(&kv.value).ok());
    if record.is_some_and(|record| record.secret == node_identity::digest(secret)) {
        return Ok(());
    }
    Err(Status::service_unavailable(format!(
        "while the cluster's credentials are being replaced, only a machine with the node secret of {name:?} gets its \
         certificate: finish `minik8s rotate-credentials`, with --skip-node {name} if that Node exists, and join with \
         a new token"
    )))
}

/// Rejects invalid node names and addresses.
fn validate_node(cluster: &ClusterState, name: &str, address: IpAddr) -> Result<(), Status> {
    // The name is also a label value, which has a shorter limit.
    if let Some(problem) = names::dns1123_subdomain(name).into_iter().chain(names::label_value(name)).next() {
        return Err(Status::bad_request(format!("{name:?} cannot be a node's name: {problem}; use --node-name")));
    }
    if node_identity::is_reserved(name, &cluster.domain) {
        let message = "it is reserved for the API server or services";
        return Err(Status::bad_request(format!("{name:?} cannot be a node's name: {message}; use --node-name")));
    }
    if hollow::parse_name(name).is_some_and(|(number, _)| number > 0) {
        let message = "all hollow nodes share the first one's certificate";
        return Err(Status::bad_request(format!("{name:?} cannot join by itself: {message}; use --node-name")));
    }
    if let Some(problem) = cluster.network.node_address_error(address) {
        return Err(Status::bad_request(format!("no node can be at {address}, which {problem}; use --node-ip")));
    }
    Ok(())
}

/// Records the machine as the owner of the name.
async fn claim_name(
    app: &App,
    name: &str,
    request: &NameRequest<'_>,
    token_revision: Option<Revision>,
) -> Result<(), Status> {
    let nodes = core("nodes");
    let (claim_key, node_key) = (keys::node_claim(name), keys::object(nodes, "", name));
    let lease_key = keys::object(leases(), authz::node::NODE_LEASE_NAMESPACE, name);
    let mut is_unreachable = false;
    for _ in 0..MAX_ATTEMPTS {
        // See names granted by other servers.
        app.storage.read_barrier().await?;
        let snapshot = app.storage.store.snapshot();
        let (claim, node) = (snapshot.get(&claim_key)?, snapshot.get(&node_key)?);
        let mut txn = Txn::default();
        let equals = claim.as_ref().map_or(0, |kv| kv.mod_revision);
        txn.compare.push(Compare::ModRevision { key: claim_key.clone(), equals });
        if node.is_none() {
            // Require the Node to be still absent at commit. An existing Node gets no such condition, because it
            // changes constantly.
            txn.compare.push(Compare::ModRevision { key: node_key.clone(), equals: 0 });
        }
        let lease_revision = snapshot.get(&lease_key)?.map_or(0, |kv| kv.mod_revision);
        let restored = restored_nodes::open_since(&app.cluster.data_dir, equals.max(lease_revision), request.now);
        let takes_over = restored
            .is_some_and(|restored| restored_nodes::may_take_over(request.credentials, token_revision, restored));
        let (claim, node) = if takes_over { (None, None) } else { (claim, node) };
        let liveness = match request.credentials {
            Credentials::Server => app.cluster.local_node.observe(name, lease_revision, clock::instant()),
            Credentials::Token | Credentials::Certificate | Credentials::Both => Liveness::default(),
        };
        let record = claim.as_ref().map(|kv| serde_json::from_slice::<Record>(&kv.value));
        let name_state = NameState {
            record: record.transpose().map_err(Status::internal)?,
            node: node
                .map(|kv| storage::codec::decode(&kv.value, kv.mod_revision))
                .transpose()
                .map_err(Status::internal)?,
            unreachable: is_unreachable,
            liveness,
        };
        if let Some(other) = live_node_at(app, nodes, name, request.address).await? {
            let message = format!(
                "node {other} is alive at {}, where only one node can be: stop it, or give another --node-ip",
                request.address
            );
            return Err(Status::service_unavailable(message));
        }
        let decision = match (node_identity::decide(&name_state, request), &name_state.node) {
            (Err(NameRejection::Alive { .. }), Some(node))
                if !egress::node::is_reachable(&app.egress, name, node).await =>
            {
                is_unreachable = true;
                continue;
            }
            (Err(NameRejection::Taken), _) if restored.is_some() => {
                return Err(Status::new(Reason::Forbidden, restored_nodes::new_token_required_message(name)));
            }
            (decision, _) => decision.map_err(|rejection| rejection_status(&app.cluster, nodes, name, rejection))?,
        };
        let Some(record) = decision else { return Ok(()) };
        let value = serde_json::to_vec(&record).map_err(Status::internal)?;
        txn.then = prune_records(&snapshot, nodes, &claim_key)?;
        txn.then.push(Op::Put { key: claim_key.clone(), value: value.into(), lease: None });
        if app.storage.store.txn(txn).await.map_err(|error| app.storage.failure(error))?.succeeded {
            return Ok(());
        }
    }
    Err(Status::too_many_requests(format!("too many concurrent requests for the name {name:?}, please try again"), 1))
}

fn leases() -> &'static Arc<Kind> {
    built_in().by_plural("coordination.k8s.io", "v1", "leases").expect("the kind of leases is built in")
}

/// Finds another live node at an address. Probes it, because a node that has left stays Ready for a while.
async fn live_node_at(app: &App, nodes: &Arc<Kind>, name: &str, address: IpAddr) -> Result<Option<String>, Status> {
    let (snapshot, range) = (app.storage.store.snapshot(), keys::collection(nodes, ""));
    let mut ready = Vec::new();
    for kv in snapshot.range(&range.start, &range.end) {
        let kv = kv?;
        let (_, other) = keys::names(nodes, &kv.key);
        let node = app.storage.parse_cache.of(&kv);
        if other != name && node_identity::address(&node) == Some(address) && node_identity::is_ready(&node) {
            ready.push((other.to_owned(), node));
        }
    }
    for (other, node) in ready {
        if egress::node::is_reachable(&app.egress, &other, &node).await {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

fn rejection_status(cluster: &ClusterState, nodes: &Arc<Kind>, name: &str, rejection: NameRejection) -> Status {
    match rejection {
        NameRejection::NoSecret => {
            Status::bad_request("the agent sent no valid node secret: run the server's version of minik8s")
        }
        NameRejection::Taken => Status::new(Reason::Forbidden, node_identity::name_taken_message(name)),
        NameRejection::Observing => Status::service_unavailable(format!(
            "another machine was the node {name:?}: this one takes over the name once that node has not renewed its lease for {} s",
            cluster.local_node.grace.as_secs()
        )),
        NameRejection::Reserved { seconds } => Status::service_unavailable(format!(
            "another machine has just joined as {name:?}, and has not created its Node yet: the name is released in {seconds} s unless it does"
        )),
        NameRejection::Alive { address: node_address } => {
            let message = format!(
                "a node of this name is alive at {node_address}: choose another with --node-name, or stop that one"
            );
            Status::conflict_because(nodes, name, &message)
        }
        NameRejection::AddressMismatch => Status::new(
            Reason::Forbidden,
            format!(
                "node {name:?} can only get a certificate for the address it joined with or connects from: join again with --token"
            ),
        ),
    }
}

/// Returns deletes for name records without a Node, once there are too many.
fn prune_records(snapshot: &PlainSnapshot<'_>, nodes: &Arc<Kind>, except: &[u8]) -> Result<Vec<Op>, Status> {
    let range = keys::Range::prefix(keys::NODE_RECORDS.to_owned());
    if snapshot.count(&range.start, &range.end) < MAX_NAME_RECORDS {
        return Ok(Vec::new());
    }
    let mut ops = Vec::new();
    for kv in snapshot.range(&range.start, &range.end) {
        let kv = kv?;
        let name = String::from_utf8_lossy(&kv.key[range.start.len()..]);
        if kv.key != except && !snapshot.contains(&keys::object(nodes, "", &name)) {
            ops.push(Op::Delete { start: kv.key.clone(), end: None });
        }
        if ops.len() == PRUNE_BATCH {
            break;
        }
    }
    Ok(ops)
}
