//! The decisions of a move: whether it may stop the pods, its next step, and its writes. Pure.

use api::{
    conditions,
    json::{int, items, str_field},
    meta,
    meta::selector::Selector,
    volume_move::{MOVE_ANNOTATION, MoveRecord, Phase},
    well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOSTNAME_LABEL, VOLUME_NODE_LABEL},
};
use reporting::{Result, bail, ensure};
use serde_json::{Value, json};

use super::state::{ClusterState, Group};
use crate::eviction::describe_pod;

/// Takes a tenth of a second on a gigabit link.
const SMALL_PASS_BYTES: u64 = 12 << 20;
const MAX_LIVE_PASSES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Copy,
    StopPods,
    FinalCopy,
    Switch,
    DeleteSource,
    RollBack,
}

/// `phases` has `None` for a deleted volume. `last` is the step that this command has just completed: a copy that an
/// earlier command verified is not trusted, since pods may have run since.
pub fn next_step(phases: &[Option<Phase>], last: Option<Step>) -> Step {
    let has = |phase| phases.contains(&Some(phase));
    if !has(Phase::Switched) && (has(Phase::Aborting) || phases.contains(&None)) {
        return Step::RollBack;
    }
    if has(Phase::Copying) {
        return if last == Some(Step::Copy) { Step::StopPods } else { Step::Copy };
    }
    match last {
        _ if !has(Phase::Held) => Step::DeleteSource,
        Some(Step::StopPods) => Step::FinalCopy,
        Some(Step::FinalCopy) => Step::Switch,
        _ => Step::StopPods,
    }
}

/// Whether another live pass is likely to shorten the final one, given the bytes that each has sent.
pub fn needs_another_pass(sent: &[u64]) -> bool {
    match *sent {
        [.., last] if last <= SMALL_PASS_BYTES => false,
        [.., previous, last] => last < previous / 4 * 3 && sent.len() < MAX_LIVE_PASSES,
        _ => true,
    }
}

/// Fails unless the group's claims are there to stay, and its pods would come back on another node.
pub fn check_group(state: &ClusterState, group: &Group, force: bool) -> Result<()> {
    if group.is_unclaimed {
        return Ok(());
    }
    for volume in &group.volumes {
        let is_live = |object: &Value| meta::deletion_timestamp(object).is_none();
        ensure!(
            is_live(volume) && state.bound_claim(volume).is_some_and(is_live),
            "volume {} or its claim is being deleted",
            meta::name(volume)
        );
    }
    group.pods.iter().try_for_each(|pod| check_pod(pod, force))
}

pub fn check_pod(pod: &Value, force: bool) -> Result<()> {
    if str_field(&pod["spec"], "nodeName").is_empty() || meta::deletion_timestamp(pod).is_some() {
        return Ok(());
    }
    let name = describe_pod(pod);
    match meta::controller(pod).map(|owner| str_field(owner, "kind")) {
        Some("Node") => bail!("{name} is a static pod, which cannot leave its node: remove its manifest first"),
        Some("DaemonSet") => bail!("{name} belongs to a DaemonSet, so it cannot leave its node"),
        None if !force => bail!(
            "{name} has no controller, so nothing would create it again: save its manifest, then delete it or add \
             --force"
        ),
        _ => {}
    }
    ensure!(
        force
            || items(&pod["spec"], "resourceClaims").is_empty()
                && pod["status"]["extendedResourceClaimStatus"].is_null(),
        "{name} has ResourceClaims: check that the target has such devices, and add --force"
    );
    Ok(())
}

/// Describes a budget that does not let all of the group's pods stop. None can be replaced before the last has stopped.
pub fn budget_violation(state: &ClusterState, group: &Group) -> Option<String> {
    state.budgets.iter().filter(|budget| meta::namespace(budget) == group.namespace).find_map(|budget| {
        let selector = Selector::from_json(budget["spec"].get("selector")?).ok()?;
        let healthy =
            group.pods.iter().filter(|pod| conditions::is_ready(pod) && meta::deletion_timestamp(pod).is_none());
        let needed = healthy.filter(|pod| selector.matches_object(pod)).count() as i64;
        let allowed = int(&budget["status"], "disruptionsAllowed").unwrap_or_default();
        let name = meta::name(budget);
        (needed > allowed)
            .then(|| format!("PodDisruptionBudget {name} allows {allowed} disruptions, and the move needs {needed}"))
    })
}

/// A merge patch that sets or removes the record.
pub fn record_patch(record: Option<&MoveRecord>) -> Value {
    json!({"metadata": {"annotations": {MOVE_ANNOTATION: record.map(MoveRecord::encode)}}})
}

/// The write that holds a volume. A held volume is not released, so no node reclaims it during the switch.
pub fn hold_patch(volume: &Value, record: MoveRecord) -> Result<Value> {
    if record.phase != Phase::Copying {
        return Ok(record_patch(Some(&record)));
    }
    let is_reclaimed =
        volume["status"]["phase"] == "Released" && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete";
    ensure!(!is_reclaimed, "the claim of volume {} was deleted", meta::name(volume));
    Ok(record_patch(Some(&MoveRecord { phase: Phase::Held, ..record })))
}

/// The one write that gives a volume to the target, and ends the hold.
pub fn switch_patch(record: MoveRecord, target: &Value) -> Value {
    let mut patch = record_patch(Some(&MoveRecord { phase: Phase::Switched, ..record }));
    meta::set_label(&mut patch, VOLUME_NODE_LABEL, meta::name(target));
    meta::set_annotation(&mut patch, DIRECTORY_ANNOTATION, DIRECTORY_CREATED);
    let host = meta::label(target, HOSTNAME_LABEL).unwrap_or(meta::name(target));
    let term = json!({"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": [host]}]});
    patch["spec"] = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    patch
}
