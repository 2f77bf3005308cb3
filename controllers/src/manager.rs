//! Creates the shared caches and starts all controllers.

use std::sync::{Arc, Mutex};

use client::{Client, events::Recorder};
use tokio::task::JoinSet;

use crate::{
    Config, admissionpolicy, attachdetach, clusterroleaggregation, crd, cronjob, daemonset, deployment, devicetaint,
    disruption, endpoints, flowschema,
    framework::{builder::ControllerBuilder, caches::Caches, executor::Executor},
    garbagecollector::{self, graph::Graph},
    gateway, hpa, ingress, job, loadbalancer, namespace, networkpolicy, node, persistentvolume, replicaset,
    resourceclaim, resourcequota,
    serviceaccount::{self, token_controller},
    servicecidr, statefulset, storagemigration, vacprotection,
};

/// Starts every controller. Dropping the set stops them.
pub async fn start(client: Client, config: Config) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (recorder, record) = Recorder::new(client.clone(), None);
    tasks.spawn(record);
    let caches = Caches::new(&client);
    let executor = Executor { client: client.clone(), caches: caches.clone(), recorder };
    let mut builder = ControllerBuilder { tasks: &mut tasks, executor: &executor };
    // Start these first: users wait for new namespaces and nodes to become usable.
    serviceaccount::controller::start(&mut builder, &config);
    let namespaces = namespace::controller::start(&mut builder);
    node::controller::start(&mut builder, &config);
    replicaset::controller::start(&mut builder);
    deployment::controller::start(&mut builder);
    statefulset::controller::start(&mut builder);
    daemonset::controller::start(&mut builder);
    job::controller::start(&mut builder);
    cronjob::controller::start(&mut builder);
    persistentvolume::controller::start(&mut builder);
    vacprotection::controller::start(&mut builder);
    attachdetach::controller::start(&mut builder);
    resourceclaim::controller::start(&mut builder);
    devicetaint::controller::start(&mut builder);
    hpa::controller::start(&mut builder);
    endpoints::controller::start(&mut builder);
    networkpolicy::controller::start(&mut builder, &config);
    ingress::controller::start(&mut builder);
    loadbalancer::controller::start(&mut builder, &config);
    servicecidr::controller::start(&mut builder);
    gateway::controller::start(&mut builder, &config);
    disruption::controller::start(&mut builder);
    clusterroleaggregation::controller::start(&mut builder);
    flowschema::controller::start(&mut builder);
    admissionpolicy::controller::start(&mut builder);
    let quotas = resourcequota::controller::start(&mut builder);
    let graph = Arc::new(Mutex::new(Graph::new(client.catalog().borrow().clone())));
    let crds = crd::controller::start(&mut builder, Arc::clone(&graph));
    let accounts = token_controller::start(&mut builder);
    storagemigration::controller::start(&mut builder);
    // The garbage collector watches every kind, and notifies these controllers of the changes that concern them.
    garbagecollector::controller::start(
        &mut builder,
        graph,
        garbagecollector::controller::Subscribers { namespaces, crds, quotas, accounts },
    );
    tasks
}
