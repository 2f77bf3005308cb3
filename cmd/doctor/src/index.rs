//! Lookups that the rules share, built once so that no rule scans a table for each object.

mod acme;
mod clients;
mod components;
mod containers;
mod episodes;
mod failures;
mod gateway_graph;
mod ingress_calls;
mod logs;
mod observations;
mod pod_groups;
mod routes;
mod traffic;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, HashMap},
};

use api::{
    cluster_api::observations::{IngressFailure, PodObservations},
    meta::time::human_duration,
};

pub use self::{
    containers::PodContainer,
    episodes::{Episode, MIN_FAILURES},
    gateway_graph::RouteHost,
    ingress_calls::{IngressCall, Resolved},
    observations::RETRY_SECONDS,
    pod_groups::{PodGroup, PodGroups},
    routes::RouteBackend,
    traffic::Traffic,
};
use crate::{
    Cluster,
    graph::Id,
    views::{Time, View, event::Event, pod::Pod, workload::Workload},
};

/// A failure that has not repeated for this many seconds is history. The kubelet resets its back-off after as long.
pub const RECENT_SECONDS: i64 = 600;

pub struct Index<'a> {
    pub cluster: &'a Cluster,
    /// The pods that should run or should have succeeded.
    pub pods: Vec<&'a Pod>,
    pub groups: PodGroups<'a>,
    /// By the namespace and name of the Service.
    pub route_backends: BTreeMap<(&'a str, &'a str), Vec<RouteBackend<'a>>>,
    /// By Service.
    clients: HashMap<Id<'a>, Vec<clients::Client>>,
    workloads: HashMap<Id<'a>, &'a Workload>,
    /// By controller, node and claim.
    related_pods: HashMap<Id<'a>, Vec<&'a Pod>>,
    /// By kind, namespace and name.
    warnings: HashMap<[&'a str; 3], Vec<&'a Event>>,
    observed: HashMap<Id<'a>, &'a PodObservations>,
    /// By route and Service.
    ingress_failures: HashMap<(Id<'a>, &'a str), Vec<&'a IngressFailure>>,
    ingress_environment: OnceCell<ingress_config::Environment>,
}

impl<'a> Index<'a> {
    pub fn new(cluster: &'a Cluster) -> Index<'a> {
        let mut index = Index {
            cluster,
            pods: Vec::new(),
            groups: PodGroups::default(),
            route_backends: routes::backends(cluster),
            workloads: cluster.workloads().map(|workload| (workload.id(), workload)).collect(),
            clients: HashMap::new(),
            related_pods: HashMap::new(),
            warnings: HashMap::new(),
            ingress_failures: traffic::failures_by_backend(cluster),
            ingress_environment: OnceCell::new(),
            observed: cluster
                .observations
                .pods
                .iter()
                .map(|it| (Id::core("Pod", &it.namespace, &it.name), it))
                .collect(),
        };
        for event in cluster.warnings.iter().filter(|event| event.is_trusted()) {
            let object = &event.involved_object;
            let key = [&object.kind, object.namespace.as_deref().unwrap_or_default(), &object.name];
            index.warnings.entry(key).or_default().push(event);
        }
        for pod in cluster.pods.iter() {
            let node = Id::core("Node", "", &pod.spec.node_name);
            for id in claims(cluster, pod).chain(pod.controller()).chain([node]) {
                index.related_pods.entry(id).or_default().push(pod);
            }
        }
        index.pods = cluster.pods.live().filter(|pod| index.is_current(pod)).collect();
        index.groups = PodGroups::new(&index);
        index.clients = clients::by_service(&index);
        index
    }

    /// Seconds since `time`.
    pub fn age(&self, time: Time) -> i64 {
        self.cluster.now - time.0
    }

    /// The time since `time`, such as `3m20s`.
    pub fn elapsed(&self, time: Time) -> String {
        human_duration(self.age(time).max(0))
    }

    pub fn cluster_domain(&self) -> &'a str {
        self.cluster.servers.status.networks.as_ref().map_or("cluster.local", |it| &it.cluster_domain)
    }

    /// What its node has seen of a pod, and not of an earlier pod of its name.
    pub fn observed(&self, pod: &Pod) -> Option<&'a PodObservations> {
        self.observed.get(&pod.id()).copied().filter(|observed| observed.uid == pod.metadata.uid)
    }

    pub fn workload(&self, id: Id<'a>) -> Option<&'a Workload> {
        self.workloads.get(&id).copied()
    }

    pub fn owner(&self, object: &'a dyn View) -> Option<&'a Workload> {
        self.workload(object.controller()?)
    }

    /// The object that a user edits to change this one: for a pod its Deployment, for example.
    pub fn top_owner(&self, object: &'a dyn View) -> Id<'a> {
        self.owner(object).map_or(object.id(), |owner| self.owner(owner).unwrap_or(owner).id())
    }

    /// The pods of a controller, on a node or with a claim, including finished ones.
    pub fn pods_of(&self, id: Id<'a>) -> impl Iterator<Item = &'a Pod> {
        self.related_pods.get(&id).into_iter().flatten().copied()
    }

    pub fn active_pods_of(&self, id: Id<'a>) -> impl Iterator<Item = Id<'a>> {
        self.pods_of(id).filter(|pod| !pod.is_finished()).map(View::id)
    }

    /// The Warning events of an object, without those of an earlier object of its name.
    pub fn warnings(&self, object: &'a dyn View) -> impl Iterator<Item = &'a Event> {
        let Id { kind, namespace, name, .. } = object.id();
        // Kubelets use the node's name as its UID.
        let uids = ["", name, &object.meta().uid];
        let events = self.warnings.get(&[kind, namespace, name]).into_iter().flatten().copied();
        events.filter(move |event| uids.contains(&event.involved_object.uid.as_str()))
    }

    pub fn last_warning(&self, object: &'a dyn View, reasons: &[&str]) -> Option<&'a Event> {
        self.warnings(object)
            .filter(|event| reasons.contains(&event.reason.as_str()))
            .max_by_key(|event| event.last_seen())
    }

    /// Whether a Job's failures no longer matter, because it or a later run of its CronJob succeeded.
    pub fn is_settled(&self, job: &'a Workload) -> bool {
        let is_superseded = |cron: &Workload| cron.status.last_successful_time > job.metadata.creation_timestamp;
        ["Complete", "SuccessCriteriaMet"].iter().any(|kind| job.status.conditions.if_true(kind).is_some())
            || self.owner(job).is_some_and(is_superseded)
    }

    /// Whether a pod should run or should have succeeded.
    pub fn is_current(&self, pod: &'a Pod) -> bool {
        match (pod.status.phase.as_str(), self.owner(pod)) {
            ("Succeeded", _) => false,
            ("Failed", Some(job)) if job.metadata.kind == "Job" => {
                !self.is_settled(job) && job.status.ready_replicas == 0
            }
            // Other controllers replace a failed pod.
            ("Failed", _) => pod.controller().is_none(),
            _ => true,
        }
    }
}

fn claims<'a>(cluster: &'a Cluster, pod: &'a Pod) -> impl Iterator<Item = Id<'a>> {
    pod.spec.volumes.iter().filter_map(|volume| {
        let name = match &volume.persistent_volume_claim {
            Some(claim) => claim.name.clone(),
            None => volume.ephemeral.map(|_| format!("{}-{}", pod.name(), volume.name))?,
        };
        cluster.claims.get(pod.namespace(), &name).map(View::id)
    })
}
