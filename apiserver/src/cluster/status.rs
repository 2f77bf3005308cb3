//! The cluster status: this server's store, and the members with their reachability, versions and virtual IPs.

use std::{collections::BTreeSet, time::Duration};

use api::metrics::ComponentHealth;
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Method, Response, StatusCode};
use serde_json::{Value, json};

use crate::{
    app::App,
    cluster::{ClusterState, members::forward_to_leader, peers::is_from_peer},
    metrics::healthz,
    request::{negotiation::Form, paths},
    response,
};

pub mod report;

/// How long a follower waits for the leader's status. Shorter than the timeout of the client that asked the follower.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

fn describe_stalled(component: &ComponentHealth) -> Value {
    let ComponentHealth { name, heartbeat_age, restarts, .. } = component;
    // `part` is the deprecated name of `component`.
    json!({"component": name, "part": name, "seconds": heartbeat_age.as_secs(), "restarts": restarts})
}

/// Reports this server's status and the members. Peer liveness comes from the leader.
pub async fn respond(app: &App, headers: &HeaderMap) -> Response<Body> {
    let active = active_members(&app.cluster, headers).await;
    let reports = report::collect(&app.cluster, headers, active.as_ref()).await;
    let (status, membership) =
        (app.storage.store.raw().status(), app.storage.store.raw().membership().borrow().clone());
    let members = app.storage.store.raw().snapshot().members();
    let addresses = app.cluster.peers.addresses(&members);
    let stalled: Vec<Value> = healthz::stalled_components(&app.metrics).iter().map(describe_stalled).collect();
    let member = |id: u64| {
        let info = members.get(&id);
        let reachable = active.as_ref().map(|active| active.contains(&format!("{id:016x}")));
        json!({
            "id": format!("{id:016x}"),
            "name": info.map(|info| info.name.as_str()),
            "url": addresses.get(&id),
            "voter": membership.voters.contains(&id),
            "version": reports.get(&id).map(|report| &report["version"]),
            "apiVIPs": reports.get(&id).map(|report| &report["apiVIPs"]),
            "reachable": reachable,
            // The deprecated name of `reachable`. Older releases read it, and so does `active_members`.
            "heard": reachable,
        })
    };
    response::value(
        StatusCode::OK,
        Form::JSON,
        &json!({
            "id": format!("{:016x}", status.member_id),
            "leader": format!("{:016x}", status.leader_id),
            "term": status.term,
            "revision": status.revision,
            "appliedIndex": status.applied_index,
            "keys": status.keys,
            "logBytes": status.log_bytes,
            "bytes": status.bytes,
            "quotaBytes": status.quota_bytes,
            "diskFull": status.is_disk_full,
            "datastore": app.storage.store.raw().datastore(),
            "networks": {
                "clusterCIDR": app.cluster.network.pods.to_string(),
                "serviceCIDR": app.cluster.network.ranges.services.to_string(),
                "clusterDNS": app.cluster.network.ranges.dns,
                "loadBalancerPool": app.cluster.load_balancer_pool,
                "clusterDomain": app.cluster.domain,
                "serviceNodePortRange": app.cluster.node_ports.to_string(),
            },
            "alarms": app.storage.store.raw().alarms().iter().map(|id| format!("{id:016x}")).collect::<Vec<_>>(),
            "ready": app.lifecycle.is_ready(),
            "stalled": stalled,
            // The deprecated name of `stalled`.
            "standingStill": stalled,
            "members": membership.ids().map(member).collect::<Vec<_>>(),
        }),
    )
}

/// Returns the IDs of the leader and of the members that it has heard from recently, or `None` if unknown.
async fn active_members(cluster: &ClusterState, headers: &HeaderMap) -> Option<BTreeSet<String>> {
    let membership = cluster.store.raw().membership().borrow().clone();
    if membership.is_leader() {
        let present = membership.active.iter().chain([&membership.member_id]);
        return Some(present.map(|id| format!("{id:016x}")).collect());
    }
    // Never forward twice: two servers may each take the other for the leader.
    if is_from_peer(headers) {
        return None;
    }
    let pending = forward_to_leader(cluster, Method::GET, paths::STATUS, Bytes::new());
    let forwarded = tokio::time::timeout(STATUS_TIMEOUT, pending).await.ok()?.ok()??;
    let status: Value = serde_json::from_slice(&forwarded).ok()?;
    // The response has no liveness if that server has lost leadership.
    let members: Vec<(&str, bool)> = status["members"]
        .as_array()?
        .iter()
        .map(|member| Some((member["id"].as_str()?, member["heard"].as_bool()?)))
        .collect::<Option<_>>()?;
    Some(members.into_iter().filter(|(_, active)| *active).map(|(id, _)| id.to_owned()).collect())
}
