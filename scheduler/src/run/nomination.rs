//! Runs preemption, manages nominations, and wakes pods when capacity is freed.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Client, DeleteOptions, Key, Patch, events::EventNote, object};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::json;
use shared::views::pod::Pod;

use super::Scheduler;
use crate::{
    events::{self, ConditionUpdate, Reporter},
    filter::{self, RequeueOn},
    pod_info::PodInfo,
    preemption::{DisruptionBudget, PreemptionCandidate, find_candidate},
    selected_node::RETRY_DELAY,
};

impl Scheduler {
    /// Preempts lower-priority pods if that makes a pod fit. Returns whether it searched for victims.
    pub(super) fn preempt(&mut self, pod: &PodInfo, requeue_on: RequeueOn) -> bool {
        let nominated_slot = self.nominated.node(&self.snapshot, &pod.key).and_then(|node| self.snapshot.slot_of(node));
        let is_terminating = |other: &Arc<PodInfo>| other.terminating && other.priority < pod.priority;
        // Do not preempt again while earlier victims on the nominated node are still terminating.
        if requeue_on == RequeueOn::NodeOrPodChange
            && nominated_slot.is_some_and(|slot| self.snapshot.pods_on(slot).iter().any(is_terminating))
        {
            return false;
        }
        self.clear_nomination(&pod.key, None);
        let preempts = requeue_on == RequeueOn::NodeOrPodChange && pod.preempts && pod.profile().preempts;
        if !preempts || !self.snapshot.has_lower_priority(pod) {
            return false;
        }
        // The pod is retried when the cache has synced.
        let Ok(budgets) = self.caches.budgets.read() else { return false };
        let budgets: Vec<DisruptionBudget> =
            budgets.list().iter().filter_map(|object| to_disruption_budget(object)).collect();
        let cursor = &mut self.cursor;
        let candidate = self
            .nominated
            .with_view_for(&mut self.snapshot, pod, |snapshot| find_candidate(snapshot, pod, &budgets, cursor));
        let Some(PreemptionCandidate { node, victims }) = candidate else { return true };
        tracing::info!(pod = %pod.key, %node, victims = victims.len(), "preempting lower-priority pods");
        self.nominated.nominate(&mut self.snapshot, PodInfo { node: Some(node.clone()), ..pod.clone() });
        for victim in &victims {
            self.snapshot.set_pod(PodInfo { terminating: true, ..PodInfo::clone(victim) });
        }
        self.evictions.spawn(evict(self.client.clone(), self.reporter.clone(), pod.clone(), node, victims));
        true
    }

    /// Clears a pod's nomination. Unless it is now scheduled to that node, wakes the pods that could use the capacity.
    pub(super) fn clear_nomination(&mut self, key: &Key, scheduled_node: Option<&str>) {
        let is_same_node = self.nominated.node(&self.snapshot, key) == scheduled_node;
        match self.nominated.forget(key) {
            true if is_same_node => drop(self.snapshot.remove_pod(key)),
            true => self.remove_from_snapshot(key),
            false => {}
        }
    }

    /// Removes a pod from the snapshot and wakes the pods that may benefit.
    pub(super) fn remove_from_snapshot(&mut self, key: &Key) {
        let Some(removed) = self.snapshot.remove_pod(key) else { return };
        let Scheduler { snapshot, nominated, queue, .. } = self;
        let node = removed.node.as_deref().and_then(|node| snapshot.slot_of(node)).map(|slot| &snapshot.slots()[slot]);
        // Of the pods parked with `RequeueOn::NodeOrPodChange`, wake every one that is not nominated. A nominated pod
        // already has its victims, so wake it only if this removal may help: constraints or claims are involved, a
        // lower-priority nomination could be displaced, the node now has room for it, or it is nominated to that node.
        queue.wake_on_pod_removed(|pod| {
            let has_constraints = |pod: &PodInfo| pod.constraints.is_some() || pod.has_claims();
            has_constraints(pod)
                || has_constraints(&removed)
                || nominated.has_lower_priority(pod)
                || node.is_some_and(|node| filter::has_capacity_for(pod, node))
                || nominated
                    .node(snapshot, &pod.key)
                    .is_none_or(|nominated_node| removed.node.as_deref() == Some(nominated_node))
        });
    }
}

fn to_disruption_budget(budget: &PodDisruptionBudget) -> Option<DisruptionBudget> {
    Some(DisruptionBudget {
        namespace: object::namespace(budget).to_owned(),
        pod_selector: Selector::from_typed(budget.spec.as_ref()?.selector.as_ref()?),
        disruptions_allowed: budget.status.as_ref().and_then(|status| status.disruptions_allowed).unwrap_or(0),
    })
}

/// Records the nomination, then marks and deletes the victims. Returns whether all writes succeeded.
async fn evict(client: Client, reporter: Reporter, pod: PodInfo, node: String, victims: Vec<Arc<PodInfo>>) -> bool {
    let nominated = Patch::Merge(json!({"metadata": {"uid": pod.uid}, "status": {"nominatedNodeName": node}}));
    let nominated = client.patch_status::<Pod>(&pod.key.namespace, &pod.key.name, &nominated).await;
    let mut succeeded = nominated.is_ok();
    for victim in victims {
        let Key { namespace, name } = &victim.key;
        // The condition is best effort; the deletion is required.
        let message = format!("{}: preempting to accommodate a higher priority pod", pod.profile().name);
        let update = ConditionUpdate {
            type_: "DisruptionTarget",
            status: "True",
            reason: "PreemptionByScheduler",
            message: &message,
        };
        events::set_condition(&client, &victim, &update).await;
        let deleted = client.delete::<Pod>(namespace, name, &DeleteOptions::uid(&victim.uid)).await;
        match deleted {
            Ok(()) => {
                let event_message = format!("Preempted by pod {} on node {node}", pod.uid);
                reporter.record(Arc::unwrap_or_clone(victim), EventNote::normal("Preempted", event_message));
            }
            Err(error) => succeeded &= error.is_not_found(),
        }
    }
    if !succeeded {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    succeeded
}
