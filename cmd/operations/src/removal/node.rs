//! Removes a node for good. Its credentials end before its Node is deleted, or its agent would register it again.

use admin_client::AdminClient;
use api::{
    cluster_api::{ClusterStatus, Machine},
    conditions,
    json::{items, str_field},
    meta,
    pod::{is_terminal_phase, phase},
    validation::names,
    well_known::{CONTROL_PLANE_LABEL, MIRROR_POD_ANNOTATION},
};
use reporting::{Cause, Error, Reporter, Result, bail, ensure};
use reqwest::{Method, StatusCode};
use serde_json::Value;
use utils::text::count;

use super::{has_address_of, revoke};
use crate::local_volume::{is_reclaimed, node_of};

/// Keeps a refusal readable.
const MAX_NAMED_CLAIMS: usize = 10;

pub struct Removal<'a> {
    pub admin: &'a AdminClient,
    pub status: &'a ClusterStatus,
    pub nodes: &'a [Value],
    /// Also removes a node that has claims' volumes or running pods.
    pub force: bool,
    pub reporter: &'a Reporter,
}

impl Removal<'_> {
    /// Returns false if the cluster has neither a Node nor a credential of that name.
    pub async fn remove(&self, name: &str) -> Result<bool> {
        let (admin, reporter) = (self.admin, self.reporter);
        if !names::dns1123_subdomain(name).is_empty() {
            return Ok(false);
        }
        let node = self.nodes.iter().find(|node| meta::name(node) == name);
        if let Some(node) = node.filter(|node| meta::label(node, CONTROL_PLANE_LABEL).is_some())
            && let Some(server) = self.status.members.iter().find(|member| has_address_of(node, member))
        {
            bail!("node {name} runs in a server: remove that first, with `minik8s remove {}`", server.id);
        }
        let volumes: Value = admin.request_json(Method::GET, "/api/v1/persistentvolumes", "list volumes").await?;
        let volumes = Vec::from_iter(items(&volumes, "items").iter().filter(|volume| is_on_node(volume, name)));
        let pods = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}");
        let pods: Value = admin.request_json(Method::GET, &pods, "list the node's pods").await?;
        let is_ready = node.is_some_and(conditions::is_ready);
        if let Some(obstacle) = obstacle(name, is_ready, &volumes, items(&pods, "items")) {
            ensure!(self.force, "nothing was changed: {obstacle}. To remove it as it is, add --force");
        }

        let machine = Machine::Node(name.to_owned());
        let Some(revoked) = revoke(admin, &machine, reporter).await? else {
            ensure!(node.is_none(), "nothing was changed: upgrade all servers before you remove node {name}");
            return Ok(false);
        };
        if node.is_none() && !revoked.changed {
            return Ok(false);
        }
        reporter.record_change();
        // This waits until the server has applied the first request, and ends a certificate that was renewed meanwhile.
        revoke(admin, &machine, reporter).await?;
        match admin.fetch(Method::DELETE, &format!("/api/v1/nodes/{name}"), &format!("delete node {name}")).await {
            Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => return Err(error),
            _ => {}
        }
        reporter.info(format!("removed node {name} from the cluster, and revoked its credentials"));
        for volume in volumes {
            reporter.info(format!("pv/{} stays, and its data is on that machine", meta::name(volume)));
        }
        reporter.info("if the machine still runs, so do its containers: run `minik8s uninstall` on it");
        Ok(true)
    }
}

pub fn not_found(admin: &AdminClient, name: &str) -> Error {
    let message = format!("node {name:?} not found");
    Cause::Status { server: admin.server().to_owned(), code: StatusCode::NOT_FOUND, message }.into()
}

/// Whether a volume's data is on this node, and is still wanted.
fn is_on_node(volume: &Value, node: &str) -> bool {
    let terms = items(&volume["spec"]["nodeAffinity"]["required"], "nodeSelectorTerms");
    let pins = |term: &Value| {
        let mut requirements = items(term, "matchExpressions").iter().chain(items(term, "matchFields"));
        requirements.any(|it| it["operator"] == "In" && matches!(items(it, "values"), [only] if only == node))
    };
    (node_of(volume) == node || matches!(terms, [term] if pins(term))) && !is_reclaimed(volume)
}

/// Says what the removal would cut off, and how to save it.
fn obstacle(node: &str, is_ready: bool, volumes: &[&Value], pods: &[Value]) -> Option<String> {
    let drain = format!("`minik8s drain {node}`");
    let bound = volumes.iter().filter(|volume| volume["status"]["phase"] == "Bound");
    let claim = |claim: &Value| format!("{}/{}", str_field(claim, "namespace"), str_field(claim, "name"));
    let claims = Vec::from_iter(bound.map(|volume| claim(&volume["spec"]["claimRef"])));
    if !claims.is_empty() {
        return Some(format!(
            "node {node} has the data of {} ({}). If it can still run, move them with {drain}. If it is lost, restore \
             them with `minik8s backup recover-node {node}`",
            count(claims.len(), "claim"),
            claims[..claims.len().min(MAX_NAMED_CLAIMS)].join(", ")
        ));
    }
    // Their containers would go on beside their replacements.
    let running = pods.iter().filter(|pod| is_ready && needs_eviction(pod)).count();
    (running > 0).then(|| format!("node {node} runs {}. Stop them with {drain}", count(running, "pod")))
}

fn needs_eviction(pod: &Value) -> bool {
    !is_terminal_phase(phase(pod))
        && meta::annotation(pod, MIRROR_POD_ANNOTATION).is_none()
        && meta::controller(pod).is_none_or(|owner| owner["kind"] != "DaemonSet")
}

#[cfg(test)]
mod tests {
    use api::well_known::VOLUME_NODE_LABEL;
    use serde_json::json;

    use super::*;

    #[test]
    fn claims_and_running_pods_prevent_a_removal() {
        let local = |node: &str, phase: &str| {
            let spec = json!({"claimRef": {"namespace": "shop", "name": "db"}});
            json!({"metadata": {"labels": {VOLUME_NODE_LABEL: node}}, "spec": spec, "status": {"phase": phase}})
        };
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
        let pinned = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}, "status": {"phase": "Bound"}});
        let pod = |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}, "status": {"phase": "Running"}});
        for (is_ready, volume, owner, expected) in [
            (false, local("a", "Bound"), "DaemonSet", Some("(shop/db)")),
            (false, pinned, "DaemonSet", Some("`minik8s backup recover-node a`")),
            (true, local("b", "Bound"), "StatefulSet", Some("runs 1 pod")),
            (true, local("a", "Released"), "DaemonSet", None),
            (false, local("b", "Bound"), "StatefulSet", None),
        ] {
            let volumes = Vec::from_iter(Some(&volume).filter(|volume| is_on_node(volume, "a")));
            let found = obstacle("a", is_ready, &volumes, &[pod(owner)]);
            assert_eq!(found.is_some(), expected.is_some(), "{volume} {owner}: {found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()), "{volume} {owner}");
        }
    }
}
