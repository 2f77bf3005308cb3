//! A Service has no endpoints although no pod fails: it has no selector, or its workloads want no pods.

use std::collections::HashSet;

use api::well_known::{SERVICE_NAME_LABEL, SERVICE_PROXY_NAME_LABEL};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, network::Service, workload::Workload},
};

/// A new DaemonSet wants no pods until its controller has written the status.
const STATUS_SECONDS: i64 = 3;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let slices = &index.cluster.endpoint_slices;
    let with_endpoints: HashSet<_> = slices
        .iter()
        .filter(|slice| slice.endpoints.as_ref().is_some_and(|endpoints| !endpoints.is_empty()))
        .filter_map(|slice| Some((slice.namespace(), slice.metadata.labels.get(SERVICE_NAME_LABEL)?.as_str())))
        .collect();
    for service in index.cluster.services.live().filter(|service| service.spec.r#type != "ExternalName") {
        if with_endpoints.contains(&(service.namespace(), service.name())) {
            continue;
        }
        // A route to a port that the Service lacks sends it no traffic, and `backend-missing` reports that.
        let routes = index.routes_to(service).iter().filter(|backend| backend.service_port(service).is_some());
        let is_routed = routes.clone().next().is_some();
        let targets: Vec<_> = routes.map(|backend| backend.route).chain([service.id()]).collect();
        // A Service that another proxy implements, such as kube-dns, needs endpoints only for the ingress.
        let needs_endpoints = is_routed || !service.metadata.labels.contains_key(SERVICE_PROXY_NAME_LABEL);
        if needs_endpoints && !service.selects_pods() && slices.covers(service.namespace()) {
            let hint = format!("Add a selector, or an EndpointSlice labeled {SERVICE_NAME_LABEL}={}", service.name());
            let problem = Problem::new(service.id(), "The Service has no selector and no endpoints");
            let problem = problem.evidence(&hint).next_edit();
            diagnosis.report(if is_routed { problem } else { problem.only_for(&targets) });
        }
        for workload in idle_workloads(index, service).unwrap_or_default() {
            if workload.metadata.kind == "DaemonSet" {
                let problem = matches_no_node(workload);
                diagnosis.report(if is_routed { problem } else { problem.only_for(&targets) });
            } else {
                diagnosis.report(scaled_to_zero(workload).only_for(&targets));
            }
        }
    }
}

/// The workloads behind a Service. `None` if any of them has or wants a pod, or may be unknown.
fn idle_workloads<'a>(index: &Index<'a>, service: &Service) -> Option<Vec<&'a Workload>> {
    if !index.knows_groups(service.namespace()) {
        return None;
    }
    let mut workloads = Vec::new();
    for group in index.backends(service) {
        if group.pods.iter().any(|pod| !pod.is_deleting()) {
            return None;
        }
        // A Job, such as a migration, often shares the labels of the pods that serve.
        if !group.pods.is_empty() || matches!(group.id.kind, "Job" | "CronJob") {
            continue;
        }
        let workload = index.workload(group.id)?;
        let is_idle = if group.id.kind == "DaemonSet" {
            workload.status.desired_number_scheduled == 0
                && index.age(workload.metadata.creation_timestamp) >= STATUS_SECONDS
        } else {
            workload.spec.replicas == Some(0)
        };
        workloads.push(is_idle.then_some(workload)?);
    }
    Some(workloads)
}

fn matches_no_node(daemon_set: &Workload) -> Problem<'_> {
    let mut problem = Problem::new(daemon_set.id(), "The DaemonSet matches no node, so its Service has no endpoints");
    let selector = &daemon_set.template().spec.node_selector;
    if !selector.is_empty() {
        problem = problem.evidence(&format!("Its nodeSelector is {}", text::labels(selector)));
    }
    problem.evidence("Compare its nodeSelector, affinity and tolerations with the nodes' labels and taints").next_edit()
}

fn scaled_to_zero(workload: &Workload) -> Problem<'_> {
    let id = workload.id();
    Problem::new(id, format!("The {} is scaled to zero, so its Service has no endpoints", id.kind))
        .evidence("spec.replicas is 0")
        .next(format!("{} --replicas=1", text::kubectl("scale", id)))
}
