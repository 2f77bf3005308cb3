//! The kubelet evicted or rejected a pod.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::{Index, RECENT_SECONDS},
    views::{Time, View},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for pod in index.cluster.pods.live().filter(|pod| pod.status.phase == "Failed" && !pod.status.reason.is_empty()) {
        let (status, owner) = (&pod.status, index.owner(pod));
        let ended = status
            .conditions
            .0
            .iter()
            .map(|it| it.last_transition_time)
            .fold(pod.metadata.creation_timestamp, Time::max);
        let is_replaced = !index.is_current(pod);
        let is_obsolete = owner.is_some_and(|owner| owner.spec.replicas == Some(0) || index.is_settled(owner));
        let has_recovered = owner.is_none_or(|owner| owner.status.ready_replicas >= owner.spec.replicas.unwrap_or(1));
        // The replacement of a pod that exceeded its own limit will exceed it too.
        let is_own_fault = status.reason == "Evicted" && status.message.contains("limit");
        let is_history = is_obsolete || index.age(ended) > RECENT_SECONDS || has_recovered && !is_own_fault;
        if is_replaced && is_history || diagnosis.is_explained(pod.id()) {
            continue;
        }
        let cause = match status.reason.as_str() {
            "Evicted" if is_own_fault => "Pods are evicted for exceeding their ephemeral storage limit".to_owned(),
            "Evicted" => format!("Pods were evicted because node {} was low on resources", pod.spec.node_name),
            "DeadlineExceeded" => "Pods ran for longer than their activeDeadlineSeconds".to_owned(),
            reason => format!("The kubelet rejected or stopped pods ({reason})"),
        };
        diagnosis.report(
            Problem::of_pod(index, pod, cause).warning_if(is_replaced && has_recovered).evidence(&status.message),
        );
    }
}
