//! Reads the failures that kubelets and controllers report, and drops those that no longer apply.

use super::Index;
use crate::{
    graph::Id,
    text,
    views::{Port, View, event::Event, extension::Endpoint, pod::Pod, workload::Workload},
};

impl<'a> Index<'a> {
    /// The workloads that lack pods or Jobs because the API server rejected them, each with the error.
    pub fn creation_failures(&self) -> impl Iterator<Item = (&'a Workload, &'a str)> {
        let workloads = self.cluster.workloads().filter(|workload| !workload.is_deleting() && !workload.spec.paused);
        workloads.filter_map(|workload| Some((workload, self.creation_failure(workload)?)))
    }

    fn creation_failure(&self, workload: &'a Workload) -> Option<&'a str> {
        let (status, kind) = (&workload.status, workload.metadata.kind.as_str());
        if let Some(condition) = status.conditions.if_true("ReplicaFailure") {
            // A Deployment repeats the condition of its ReplicaSet.
            let is_copy = kind == "Deployment" && self.cluster.replica_sets.covers(workload.namespace());
            return (condition.reason == "FailedCreate" && !is_copy).then_some(&condition.message);
        }
        let event = self.last_warning(workload, &["FailedCreate"])?;
        let is_short = match kind {
            "StatefulSet" => status.replicas < workload.spec.replicas.unwrap_or(1),
            "DaemonSet" => status.replicas < status.desired_number_scheduled,
            "Job" => !self.is_settled(workload) && self.active_pods_of(workload.id()).next().is_none(),
            "CronJob" => event.last_seen() > status.last_schedule_time.max(status.last_successful_time),
            _ => false,
        };
        let has_succeeded_since =
            self.pods_of(workload.id()).any(|pod| pod.metadata.creation_timestamp > event.last_seen());
        (is_short && !has_succeeded_since).then_some(&event.message)
    }

    /// Describes the default resources of a namespace's containers, as evidence.
    pub fn limit_range_defaults(&self, namespace: &str) -> Option<String> {
        self.cluster.limit_ranges.in_namespace(namespace).find_map(|range| {
            let item = range.spec.limits.iter().flatten().find(|it| !it.default_request.is_empty())?;
            let [requests, limits] = [&item.default_request, &item.default].map(text::labels);
            Some(format!(
                "LimitRange {:?} sets the default requests {{{requests}}} and limits {{{limits}}}",
                range.name()
            ))
        })
    }

    /// The built-in ingress's event about a Secret that it cannot load, unless the Secret has been written since.
    pub fn secret_failure(&self, ingress: &'a dyn View, reason: &str, name: &str) -> Option<&'a Event> {
        let secret = self.cluster.secrets.get(ingress.namespace(), name)?;
        let subject = format!("{}/{name}", ingress.namespace());
        let events = self
            .warnings(ingress)
            .filter(|it| it.reason == reason && it.message.split([' ', ':']).any(|word| word == subject));
        let event = events.filter(|it| !it.message.contains("not found")).max_by_key(|it| it.last_seen())?;
        let mut later = self.cluster.history.iter().filter(|it| it.time > event.last_seen().0).map(|it| &it.object);
        let is_rewritten = later.any(|it| Id::core(&it.kind, &it.namespace, &it.name) == secret.id());
        (!is_rewritten && secret.metadata.creation_timestamp <= event.last_seen()).then_some(event)
    }

    /// The event that says why a pod still has no volumes or sandbox.
    pub fn setup_failure(&self, pod: &'a Pod) -> Option<&'a Event> {
        self.last_warning(
            pod,
            &["FailedMount", "FailedAttachVolume", "FailedPrepareDynamicResources", "FailedCreatePodSandBox"],
        )
        .filter(|_| pod.is_creating())
    }

    /// The kubelet's errors about a pod's environment and volumes.
    pub fn config_errors(&self, pod: &'a Pod) -> impl Iterator<Item = &'a str> {
        let waiting = pod.statuses().filter_map(|status| status.state.waiting.as_ref());
        let errors =
            waiting.filter(|state| state.reason == "CreateContainerConfigError").map(|state| state.message.as_str());
        errors.chain(self.setup_failure(pod).map(|event| event.message.as_str()))
    }

    /// Whether an error is about a ConfigMap or Secret that exists by now, so that the next attempt will succeed.
    pub fn is_outdated(&self, pod: &Pod, message: &str) -> bool {
        let tables = [("configmap \"", &self.cluster.config_maps), ("secret \"", &self.cluster.secrets)];
        let mut existing = tables
            .iter()
            .filter_map(|(prefix, table)| table.get(pod.namespace(), text::between(message, prefix, '"')?));
        message.ends_with("not found") && existing.next().is_some()
    }

    /// Why the Service of a webhook or aggregated API cannot answer.
    pub fn endpoint_defect(&self, endpoint: &Endpoint) -> Option<String> {
        let (id, port) = (endpoint.service_id()?, Port::Number(endpoint.service.as_ref()?.port.unwrap_or(443)));
        let defect = match self.cluster.services.get(id.namespace, id.name) {
            None if self.cluster.services.covers(id.namespace) => "does not exist".to_owned(),
            Some(service) if !service.selects_pods() => return None,
            Some(service) if service.port(&port).is_none() => format!("has no port {port}"),
            Some(service) if self.cluster.pods.covers(id.namespace) && self.ready_backend(service).is_none() => {
                "has no ready pods".to_owned()
            }
            _ => return None,
        };
        Some(format!("its {} {defect}", id.to_ref()))
    }
}
