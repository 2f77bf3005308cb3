//! `GET /observations?namespace=..`: what this node has recently seen of its pods and its ingress, for the doctor.
//!
//! The API server decides who may see what. Without a namespace, the response covers all.

pub mod containers;
mod disks;

use std::{collections::HashMap, sync::Arc, time::Duration};

use api::cluster_api::observations::{ListeningSocket, Observations, PodObservations};
use client::object;
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use netdata::{Netdata, host::listeners::listening_sockets};
use runtime::Runtime;
use shared::ingress_proxy;
use tokio::time::timeout;
use utils::{spawn_blocking, with_causes};

use crate::{history::Selector, server::KubeletState};

/// On a busy node, the remaining pods keep their last periodic sample.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn collect(kubelet: &KubeletState, namespaces: &[&str]) -> Observations {
    let is_requested = |namespace: &str| namespaces.is_empty() || namespaces.contains(&namespace);
    let mut pods = kubelet.pods.list();
    pods.retain(|pod| is_requested(object::namespace(&**pod)));
    // The examinations take turns, and may run out of time.
    pods.sort_by_key(|pod| !containers::has_failing(pod));
    let sampling = async {
        let (history, all) = (kubelet.pod_history.as_ref()?, Selector::default());
        timeout(SAMPLING_TIMEOUT, history.sample_running(pods.clone(), &*kubelet.runtime, &all)).await.ok()
    };
    let runtime = &kubelet.local_volumes.runtime;
    let examinations: Vec<_> = pods.iter().map(|pod| containers::observe(runtime, pod)).collect();
    let (containers, mut listeners, failures, traffic, disks, _) = tokio::join!(
        join_all(examinations),
        listeners(runtime, &pods),
        ingress_proxy::control::failures(&kubelet.run_dir),
        ingress_proxy::control::traffic(&kubelet.run_dir),
        disks::observe(kubelet),
        sampling
    );

    let mut observations = Observations::default();
    match disks {
        Some(disks) => observations.disks = disks,
        None => observations.warnings.push("the usage of its disks is unknown, because one is slow".to_owned()),
    }
    for (pod, containers) in pods.iter().map(Arc::as_ref).zip(containers) {
        observations.pods.push(PodObservations {
            namespace: object::namespace(pod).to_owned(),
            name: object::name(pod).to_owned(),
            uid: object::uid(pod).to_owned(),
            listeners: listeners.remove(object::uid(pod)),
            containers,
            counters: kubelet.pod_history.as_ref().map(|it| it.counters(object::uid(pod))).unwrap_or_default(),
            ..PodObservations::default()
        });
    }
    if failures.is_none() || traffic.is_none() {
        observations.warnings.push("the ingress proxy does not report its requests".to_owned());
    }
    observations.ingress_failures.extend(failures.into_iter().flatten().filter(|it| is_requested(&it.namespace)));
    observations.traffic.extend(traffic.into_iter().flatten().filter(|it| is_requested(&it.namespace)));
    if kubelet.pod_history.is_none() && !pods.is_empty() {
        let warning = "OOM kills, throttling and failed connections are unknown, because the pod history is off";
        observations.warnings.push(warning.to_owned());
    }
    match kubelet.network.current() {
        _ if pods.is_empty() => {}
        Some(network) => add_lookups_and_drops(&network, &mut observations).await,
        None => observations.warnings.push("the pod network is not up".to_owned()),
    }
    observations
}

async fn add_lookups_and_drops(network: &Netdata, Observations { pods, warnings, .. }: &mut Observations) {
    match network.policy_drops().await {
        Ok(mut drops) => pods.iter_mut().for_each(|pod| pod.policy_drops = drops.remove(&pod.uid).unwrap_or_default()),
        Err(error) => warnings.push(format!("NetworkPolicy drops are unknown: {}", with_causes(&error))),
    }
    for pod in pods {
        let Some(misses) = network.dns_misses(&pod.uid) else {
            warnings.push("DNS misses are unknown, because the built-in cluster DNS does not run".to_owned());
            break;
        };
        pod.dns_misses = misses;
    }
}

/// Returns the listening sockets by pod UID, where they are known.
async fn listeners(runtime: &Runtime, pods: &[Arc<Pod>]) -> HashMap<String, Vec<ListeningSocket>> {
    // Another runtime's sandbox may have a network stack of its own.
    let is_visible = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.runtime_class_name.is_none());
    let uids = pods.iter().filter(|pod| is_visible(pod)).map(|pod| object::uid(&**pod));
    // The file exists only for a running pod with its own network.
    let paths: Vec<_> = uids.map(|uid| (uid.to_owned(), runtime.netns_path(uid))).collect();
    let read = move || paths.into_iter().filter_map(|(uid, netns)| Some((uid, listening_sockets(&netns)?))).collect();
    spawn_blocking(read).await.unwrap_or_default()
}
