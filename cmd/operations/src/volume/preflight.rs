//! The checks before a move. They change nothing.

use admin_client::AdminClient;
use api::{
    conditions,
    json::{non_empty_str, str_field},
    meta,
    volume_move::{MoveRecord, Phase},
};
use host::disk_health::DISK_FAILED;
use reporting::{Context, Result, bail, ensure, one_line};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    mover::Options,
    plan,
    requests::{self, volume_path},
    state::{ClusterState, Group},
    transfer::{self, Usage},
};
use crate::{
    eviction::describe_pod,
    local_volume::{capacity_bytes, local_handle},
};

/// Returns the target: that of an unfinished move, or `to`, or the best node with room for the pods and the data.
pub async fn check(
    admin: &AdminClient,
    state: &ClusterState,
    group: &Group,
    to: Option<&str>,
    options: &Options,
) -> Result<String> {
    let source = &group.node;
    if let Some(record) = group.record().filter(|record| record.phase != Phase::Aborting) {
        let target = record.to;
        ensure!(
            target != *source && to.is_none_or(|to| to == target),
            "the move of {group} to node {target} is unfinished: first run `{}` with --to {target} or --abort",
            group.command()
        );
        return Ok(target);
    }
    ensure!(
        state.node(source).is_some_and(can_send),
        "{group} is on node {source}, which is not Ready: start it, or see `minik8s backup recover-node --help`"
    );
    check_pods(admin, state, group, options).await?;
    let candidates = state.fitting_nodes(group, to)?;
    let mut usages = Vec::new();
    for volume in &group.volumes {
        usages.push(transfer::usage(admin, source, local_handle(volume).unwrap_or_default()).await?);
    }
    let mut reasons = Vec::new();
    for node in candidates {
        match check_space(admin, group, &usages, &node).await {
            Ok(()) => return check_switch(admin, state, group, &node).await.map(|()| node),
            Err(error) if to.is_some() => return Err(error),
            Err(error) => reasons.push(format!("{error:#}")),
        }
    }
    bail!("no node can take {group}: {}", reasons.join("; "))
}

/// Fails unless the pods can leave their node. Returns the budget to wait for, if any.
pub async fn check_pods(
    admin: &AdminClient,
    state: &ClusterState,
    group: &Group,
    options: &Options,
) -> Result<Option<String>> {
    plan::check_group(state, group, options.force)?;
    for pod in &group.pods {
        check_not_pinned(state, pod)?;
    }
    if options.eviction.bypass_budgets {
        return Ok(None);
    }
    let violation = match plan::budget_violation(state, group) {
        None => refused_eviction(admin, group).await?,
        violation => violation,
    };
    match violation {
        Some(violation) if !options.waits_for_budget => bail!("{violation}: try later, or add --disable-eviction"),
        violation => Ok(violation),
    }
}

/// A failed disk may still be readable, and that is when its volumes most need to leave.
fn can_send(node: &Value) -> bool {
    conditions::is_ready(node) || conditions::of(node).iter().any(|condition| condition["reason"] == DISK_FAILED)
}

/// Evicts each running pod as a dry run. A budget may also protect a pod that is not Ready, and so may a webhook.
async fn refused_eviction(admin: &AdminClient, group: &Group) -> Result<Option<String>> {
    for pod in group.pods.iter().filter(|pod| api::pod::phase(pod) == "Running") {
        let name = meta::name(pod);
        let path = format!("/api/v1/namespaces/{}/pods/{name}/eviction?dryRun=All", group.namespace);
        let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        let action = format!("evict {}", describe_pod(pod));
        let request = admin.request(Method::POST, &path).json(&body).without_retries();
        let Err(error) = request.fetch(&action).await else { continue };
        match error.status() {
            Some(StatusCode::NOT_FOUND) => {}
            Some(StatusCode::TOO_MANY_REQUESTS) => return Ok(Some(one_line(&error).trim_end_matches('.').to_owned())),
            _ => return Err(error),
        }
    }
    Ok(None)
}

/// A pod does not show whether its `nodeName` comes from the scheduler or from its template.
fn check_not_pinned(state: &ClusterState, pod: &Value) -> Result<()> {
    let Some(owner) = meta::controller(pod) else { return Ok(()) };
    let kind = str_field(owner, "kind");
    let workload = state.workloads.iter().find(|workload| owner["uid"] == meta::uid(workload));
    match workload.and_then(|workload| non_empty_str(&workload["spec"]["template"]["spec"], "nodeName")) {
        Some(node) => bail!("the {kind} of {} sets nodeName to {node}: remove that first", describe_pod(pod)),
        None => Ok(()),
    }
}

async fn check_space(admin: &AdminClient, group: &Group, usages: &[Usage], node: &str) -> Result<()> {
    let mut space = transfer::space(admin, node).await?;
    for (volume, usage) in group.volumes.iter().zip(usages) {
        space.take(*usage, capacity_bytes(volume)).with_context(|| format!("{group} does not fit on node {node}"))?;
    }
    Ok(())
}

/// Tries the switch as a dry run, which an admission policy may refuse.
async fn check_switch(admin: &AdminClient, state: &ClusterState, group: &Group, to: &str) -> Result<()> {
    let record = MoveRecord { from: group.node.clone(), to: to.to_owned(), ..MoveRecord::default() };
    let patch = plan::switch_patch(record, state.node(to).with_context(|| format!("there is no node {to}"))?);
    for volume in &group.volumes {
        match requests::merge_patch(admin, &format!("{}?dryRun=All", volume_path(volume)), &patch).await {
            Err(error) if error.status() == Some(StatusCode::UNPROCESSABLE_ENTITY) => {
                return Err(error.context("the server would refuse the move"));
            }
            result => result?,
        }
    }
    Ok(())
}
