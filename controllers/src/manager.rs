//! Creates the shared caches and starts the enabled controllers.

use std::sync::Arc;

use client::{Client, events::Recorder};
use kinds::catalog::Catalog;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use crate::{
    Config, acme, admissionpolicy, attachdetach, clusterroleaggregation, crd, cronjob, daemonset, deployment,
    devicetaint, disruption, endpoints, flowschema, foreign,
    framework::{builder::ControllerBuilder, caches::Caches, executor::Executor, runner::Enqueue},
    garbagecollector::{self, graph::Graph},
    gateway, helm, hpa, ingress, job, loadbalancer, namespace, networkpolicy, node, persistentvolume, replicaset,
    resourceclaim, resourcequota,
    selection::ControllerId as Id,
    serviceaccount::{self, token_controller},
    servicecidr, statefulset, storagemigration, vacprotection,
};

type Start = fn(&mut ControllerBuilder<'_>, &Config);

/// Each module's controllers, in start order. Users wait for the first two to make new namespaces and nodes usable.
const MODULES: &[(&[Id], Start)] = &[
    (&[Id::ServiceAccount], serviceaccount::controller::start),
    (&[Id::NodeIpam, Id::NodeLifecycle, Id::TaintEviction, Id::PodGc], node::controller::start),
    (&[Id::ReplicaSet, Id::ReplicationController], |builder, _| replicaset::controller::start(builder)),
    (&[Id::Deployment], |builder, _| deployment::controller::start(builder)),
    (&[Id::StatefulSet], |builder, _| statefulset::controller::start(builder)),
    (&[Id::DaemonSet], |builder, _| daemonset::controller::start(builder)),
    (&[Id::Job], |builder, _| job::controller::start(builder)),
    (&[Id::CronJob], |builder, _| cronjob::controller::start(builder)),
    (&[Id::EphemeralVolume, Id::PersistentVolume], |builder, _| persistentvolume::controller::start(builder)),
    (&[Id::VacProtection], |builder, _| vacprotection::controller::start(builder)),
    (&[Id::AttachDetach], |builder, _| attachdetach::controller::start(builder)),
    (&[Id::ResourceClaim], |builder, _| resourceclaim::controller::start(builder)),
    (&[Id::DeviceTaint], |builder, _| devicetaint::controller::start(builder)),
    (&[Id::Hpa], |builder, _| hpa::controller::start(builder)),
    (&[Id::Endpoints, Id::EndpointSlice, Id::EndpointSliceMirroring], |builder, _| {
        endpoints::controller::start(builder)
    }),
    (&[Id::NetworkPolicy], networkpolicy::controller::start),
    (&[Id::Ingress], |builder, _| ingress::controller::start(builder)),
    // It also grants `externalIPs`, which nodes would otherwise not serve.
    (&[Id::LoadBalancer, Id::EndpointSlice], loadbalancer::controller::start),
    (&[Id::ServiceCidr], |builder, _| servicecidr::controller::start(builder)),
    (&[Id::Gateway], gateway::controller::start),
    (&[Id::Disruption], |builder, _| disruption::controller::start(builder)),
    (&[Id::ClusterRoleAggregation], |builder, _| clusterroleaggregation::controller::start(builder)),
    (&[Id::FlowSchema], |builder, _| flowschema::controller::start(builder)),
    (&[Id::AdmissionPolicy], |builder, _| admissionpolicy::controller::start(builder)),
    (&[Id::StorageMigration], |builder, _| storagemigration::controller::start(builder)),
    (&[Id::Helm], helm::controller::start),
];

/// The controllers that depend on the watch of every kind's metadata.
const METADATA_CONSUMERS: &[Id] = &[
    Id::GarbageCollector,
    Id::EventLimit,
    Id::Namespace,
    Id::ResourceQuota,
    Id::ServiceAccountToken,
    Id::ForeignSettings,
];

/// Starts the enabled controllers. Dropping the set stops them.
pub async fn start(client: Client, catalog: watch::Receiver<Arc<Catalog>>, config: Config) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (recorder, record) = Recorder::new(client.clone(), None);
    tasks.spawn(record);
    let caches = Caches::new(&client, catalog);
    let executor = Executor { client: client.clone(), caches: caches.clone(), recorder };
    let mut builder = ControllerBuilder { tasks: &mut tasks, executor: &executor, enabled: &config.controllers };
    let is_any_enabled = |ids: &[Id]| ids.iter().any(|id| config.controllers.contains(*id));
    for (_, start) in MODULES.iter().filter(|(ids, _)| is_any_enabled(ids)) {
        start(&mut builder, &config);
    }
    acme::controller::start(&mut builder, config.acme.as_ref());
    let graph =
        is_any_enabled(METADATA_CONSUMERS).then(|| Arc::new(Mutex::new(Graph::new(caches.catalog().borrow().clone()))));
    // In Kubernetes the CRD controllers belong to the API server, so they cannot be disabled.
    let crds = crd::controller::start(&mut builder, graph.clone());
    if let Some(graph) = graph {
        let mut subscriber = |id, start: fn(&mut ControllerBuilder<'_>) -> mpsc::Sender<Enqueue>| {
            if config.controllers.contains(id) { start(&mut builder) } else { mpsc::channel(1).0 }
        };
        let subscribers = garbagecollector::controller::Subscribers {
            namespaces: subscriber(Id::Namespace, namespace::controller::start),
            quotas: subscriber(Id::ResourceQuota, resourcequota::controller::start),
            accounts: subscriber(Id::ServiceAccountToken, token_controller::start),
            foreign_settings: subscriber(Id::ForeignSettings, foreign::controller::start),
            crds,
        };
        garbagecollector::controller::start(&mut builder, graph, subscribers);
    }
    tasks
}
