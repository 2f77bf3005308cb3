//! The pods of a StatefulSet have no DNS names, or wait for each other's.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::{Index, PodContainer, RECENT_SECONDS},
    views::{Time, View, network::Service, pod::Pod, workload::Workload},
};

/// Peers miss each other's names for a moment in any start.
const STARTUP_SECONDS: i64 = 30;
const RECREATE_ADVICE: &str =
    "Delete the StatefulSet with --cascade=orphan, which keeps its claims in any case, and then its pods";

/// A failed lookup of `MEMBER.SUBDOMAIN`.
struct Lookup<'a> {
    client: &'a Pod,
    name: &'a str,
    member: &'a str,
    subdomain: &'a str,
    set: &'a Workload,
    ordinal: i64,
}

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for &client in &index.pods {
        let misses = index.observed(client).into_iter().flat_map(|it| &it.dns_misses);
        let recent = misses.filter(|miss| index.age(Time(miss.seen.last)) < RECENT_SECONDS);
        for lookup in recent.filter_map(|miss| parse(index, client, &miss.name)) {
            if let Some(problem) = explain(index, &lookup).filter(|_| !diagnosis.is_explained(client.id())) {
                let problem = problem.evidence(&format!("Pod {} could not resolve {}", client.name(), lookup.name));
                diagnosis.report(problem.affects([client.id(), lookup.set.id()]).next_edit());
            }
        }
    }
    // Many StatefulSets never use their pods' names.
    for set in index.cluster.stateful_sets.live().filter(|set| !set.spec.service_name.is_empty()) {
        if let Some(problem) = without_service(index, set).filter(|_| !diagnosis.is_explained(set.id())) {
            diagnosis.report(problem.warning().on_request_if(headless_service(index, set).is_none()));
        }
    }
}

fn parse<'a>(index: &Index<'a>, client: &'a Pod, name: &'a str) -> Option<Lookup<'a>> {
    let mut labels = name.split('.');
    let member = labels.next()?;
    let subdomain = labels.next()?;
    let (set, ordinal) = member.rsplit_once('-')?;
    let set = index.cluster.stateful_sets.get(labels.next().unwrap_or(client.namespace()), set)?;
    Some(Lookup { client, name, member, subdomain, set, ordinal: ordinal.parse().ok()? })
}

fn explain<'a>(index: &Index<'a>, lookup: &Lookup<'a>) -> Option<Problem<'a>> {
    let Lookup { client, member, subdomain, set, ordinal, .. } = *lookup;
    if let Some(problem) = without_service(index, set) {
        return Some(problem);
    }
    let service = index.cluster.services.get(set.namespace(), &set.spec.service_name)?;
    if !selects(service, set) {
        return None;
    }
    if subdomain != service.name() {
        let cause = format!(
            "The pods' DNS names are below the serviceName {:?}, but a client uses another subdomain",
            service.name()
        );
        return Some(Problem::new(set.id(), cause).field("spec.serviceName").suspected());
    }
    let peer = index.cluster.pods.get(set.namespace(), member);
    if !waits_for_peers(index, client, set) || ordinal >= set.spec.replicas.unwrap_or(1) {
        return None;
    }
    let is_published = service.spec.publish_not_ready_addresses;
    let problem = match peer {
        None if set.spec.pod_management_policy != "Parallel" => Problem::new(
            set.id(),
            "A pod waits for a peer that podManagementPolicy: OrderedReady creates only once that pod is ready",
        )
        .evidence("Create the StatefulSet again with podManagementPolicy: Parallel")
        .evidence(RECREATE_ADVICE)
        .evidence(if is_published { "" } else { "Its Service also needs publishNotReadyAddresses: true" })
        .field("spec.podManagementPolicy"),
        Some(peer) if !is_published && !peer.status.pod_ip.is_empty() => Problem::new(
            service.id(),
            "Pods need each other's DNS names to become ready, but the Service publishes only ready pods",
        )
        .evidence("Set publishNotReadyAddresses: true")
        .field("spec.publishNotReadyAddresses"),
        _ => return None,
    };
    Some(problem.suspected())
}

/// Whether no member is ready, and this one has no evident defect of its own.
fn waits_for_peers<'a>(index: &Index<'a>, pod: &'a Pod, set: &'a Workload) -> bool {
    let has_wrong_probe = |it: PodContainer<'a>| {
        let failed = it.spec.readiness_probe.as_deref().zip(it.probe_failure(index, "Readiness"));
        failed.is_some_and(|(probe, event)| it.is_misconfigured(probe, event))
    };
    let probes = pod.spec.containers.iter().flat_map(|it| it.startup_probe.iter().chain(&it.readiness_probe));
    let initial_delay = probes.map(|probe| probe.initial_delay_seconds).max().unwrap_or(0);
    pod.controller() == Some(set.id())
        && index.age(pod.metadata.creation_timestamp) >= initial_delay + STARTUP_SECONDS
        && !index.pods_of(set.id()).any(Pod::is_ready)
        && !PodContainer::all(pod).any(has_wrong_probe)
}

fn without_service<'a>(index: &Index<'a>, set: &'a Workload) -> Option<Problem<'a>> {
    let services = &index.cluster.services;
    let name = &set.spec.service_name;
    if !services.is_missing(set.namespace(), name) {
        return None;
    }
    let near = headless_service(index, set).map_or_else(
        || services.near_miss(set.namespace(), name),
        |it| format!("The headless Service that selects them is named {:?}", it.name()),
    );
    let problem =
        Problem::new(set.id(), format!("The serviceName {name:?} names no Service, so the pods have no DNS names"))
            .evidence(&near)
            .evidence(
                "Create a headless Service of that name, or create the StatefulSet again with another serviceName",
            );
    Some(problem.evidence(RECREATE_ADVICE).field("spec.serviceName"))
}

fn headless_service<'a>(index: &Index<'a>, set: &'a Workload) -> Option<&'a Service> {
    index.cluster.services.in_namespace(set.namespace()).find(|service| service.is_headless() && selects(service, set))
}

fn selects(service: &Service, set: &Workload) -> bool {
    service.selects(&set.template().metadata.labels)
}
