//! Removes a server or a node from the cluster, and ends its credentials.
//!
//! Invariant: a server's node stays, so that the machine can join again with its volumes. No repetition of the server's
//! removal removes a node of the same name.

mod node;

use std::time::Duration;

use admin_client::{AdminClient, retry};
use api::{
    cluster_api::{ClusterStatus, Machine, MachineRevocation, Member, MemberResponse, paths},
    json::items,
    meta,
};
use reporting::{Context, Error, Reporter, Result, bail};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use utils::text::count;

use crate::status::{endpoint, fetch_status};

/// Spans an election.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(20);

/// `target` is a server's name, address or ID, a node's name, or `node/NAME`. Returns the removed node, or the nodes at
/// the server's address. Fails with a 404 if there is nothing to remove.
pub async fn remove(admin: &AdminClient, target: &str, force: bool, reporter: &Reporter) -> Result<Vec<String>> {
    // Fetch both before the removal: it drops the member's address, and may remove the server that we query.
    let status: ClusterStatus = fetch_status(admin).await?;
    let nodes: Value = admin.request_json(Method::GET, "/api/v1/nodes", "list nodes").await?;
    let nodes = items(&nodes, "items");
    let removal = node::Removal { admin, status: &status, nodes, force, reporter };
    if let Some(name) = target.strip_prefix("node/") {
        if !removal.remove(name).await? {
            return Err(node::not_found(admin, name));
        }
        return Ok(vec![name.to_owned()]);
    }
    if status.members.iter().all(|member| !is_target(member, target)) {
        // An earlier run may have ended before the revocation, and `etcdctl member remove` revokes nothing.
        let former = revoke(admin, &Machine::Server(target.to_owned()), reporter).await?;
        if let Some(former) = former.as_ref().filter(|former| former.changed) {
            report_revocation(former, target, reporter);
            return Ok(Vec::new());
        }
        // A server of 0.3.0 does not tell whether this repeats a server's removal.
        if former.is_some_and(|former| !former.found) && removal.remove(target).await? {
            return Ok(vec![target.to_owned()]);
        }
        if nodes.iter().any(|node| meta::name(node) == target) {
            reporter.warning(format!("to remove the node of that name too, run:  minik8s remove node/{target}"));
        }
    }
    remove_server(admin, &status, target, reporter).await?;
    let member = status.members.iter().find(|member| is_target(member, target));
    let at_address = nodes.iter().filter(|node| member.is_some_and(|member| has_address_of(node, member)));
    let names = Vec::from_iter(at_address.map(|node| meta::name(node).to_owned()));
    for node in &names {
        reporter.info(format!(
            "node {node} has the same address, and stays. To remove it too, run:  minik8s remove node/{node}"
        ));
        reporter.info("if its machine is to rejoin, do not: `minik8s server reset` there keeps its node and volumes");
    }
    Ok(names)
}

async fn remove_server(admin: &AdminClient, status: &ClusterStatus, target: &str, reporter: &Reporter) -> Result<()> {
    let is_member = status.members.iter().any(|member| is_target(member, target));
    let removed = admin.request_json(Method::DELETE, &paths::server(target), &format!("remove {target}")).await;
    let MemberResponse { member: id } = match removed {
        // A name that several servers have is a 404 too, but must not be ignored as one.
        Err(error) if is_member && error.status() == Some(StatusCode::NOT_FOUND) => return Err(Error::message(error)),
        removed => removed?,
    };
    reporter.record_change();
    reporter.info(format!("removed server {target} from the cluster"));

    let is_remaining = |member: &&Member| member.id != id && member.reachable != Some(false);
    let remaining = match status.members.iter().find(is_remaining).and_then(|member| member.url.as_deref()) {
        Some(url) if status.id == id => admin.with_server(url),
        _ => admin.clone(),
    };
    let revoked = revoke(&remaining, &Machine::Server(id.clone()), reporter).await;
    match revoked.with_context(|| format!("run `minik8s remove {id}` on a remaining server to finish the removal"))? {
        Some(revoked) => report_revocation(&revoked, target, reporter),
        None => reporter.warning(format!(
            "its admin kubeconfig still works: run `minik8s remove {id}` again once all servers are upgraded"
        )),
    }
    reporter.info("its disk holds the cluster's keys: if that is lost or not erased, run `minik8s rotate-credentials`");
    Ok(())
}

/// Returns `None` if the server cannot do that: see `api::release_0_3_0`.
async fn revoke(admin: &AdminClient, machine: &Machine, reporter: &Reporter) -> Result<Option<MachineRevocation>> {
    let body = serde_json::to_value(machine)?;
    let send = || {
        let request = admin.request(Method::POST, paths::REVOKE_MACHINE).json(&body).timeout(REVOCATION_TIMEOUT);
        request.fetch_json::<MachineRevocation>("revoke the machine's credentials")
    };
    let error = match retry(REVOCATION_TIMEOUT, reporter, send).await {
        Ok(revoked) => return Ok(Some(revoked)),
        Err(error) => error,
    };
    match error.status() {
        Some(StatusCode::NOT_FOUND) => Ok(None),
        // The revocation has closed the connection of the first attempt.
        Some(StatusCode::UNAUTHORIZED) if matches!(machine, Machine::Server(_)) => {
            Ok(Some(MachineRevocation { found: true, changed: true, certificates: Vec::new(), includes_caller: true }))
        }
        _ => bail!("{error:#}"),
    }
}

fn report_revocation(revoked: &MachineRevocation, server: &str, reporter: &Reporter) {
    if revoked.changed {
        reporter.record_change();
    }
    if !revoked.certificates.is_empty() {
        let certificates = count(revoked.certificates.len(), "certificate");
        reporter.info(format!("revoked {certificates} of server {server}, which ends its admin kubeconfig"));
    }
    if revoked.certificates.iter().any(|it| it.members.is_empty()) {
        reporter.info("some predate the upgrade, and may be other servers': `minik8s kubeconfig` prints a valid one");
    }
    if revoked.includes_caller {
        reporter.warning("the kubeconfig in use is revoked too: run `minik8s kubeconfig` on a remaining server");
    }
}

fn is_target(member: &Member, target: &str) -> bool {
    member.name.as_deref() == Some(target)
        || member.id == target
        || member.url.as_deref() == Some(target)
        || host(member).as_deref() == Some(target)
}

fn host(member: &Member) -> Option<String> {
    endpoint(member).map(|endpoint| endpoint.ip().to_string())
}

fn has_address_of(node: &Value, member: &Member) -> bool {
    let Some(address) = host(member) else { return false };
    items(&node["status"], "addresses").iter().any(|it| it["type"] == "InternalIP" && it["address"] == *address)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_a_server_and_its_node_by_address() {
        let member = json!({"id": "02", "name": "b", "url": "https://10.0.0.2:6443"});
        let member: Member = serde_json::from_value(member).expect("a member");
        for target in ["b", "02", "10.0.0.2", "https://10.0.0.2:6443"] {
            assert!(is_target(&member, target), "{target}");
        }
        assert!(!is_target(&member, "c"));
        let node = |ip: &str| json!({"status": {"addresses": [{"type": "InternalIP", "address": ip}]}});
        assert!(has_address_of(&node("10.0.0.2"), &member) && !has_address_of(&node("10.0.0.1"), &member));
    }
}
