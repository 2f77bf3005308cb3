//! Tests of the main loop's bookkeeping.

use client::{Transport, transport::ResponseFuture};
use http_body_util::{BodyExt, Full};
use serde_json::json;
use shared::resources::Resources;

use super::*;
use crate::{dra, pod_constraints::PodConstraints, selected_node};

/// A server that returns an empty list of disruption budgets and never responds otherwise.
struct HangingServer;

impl Transport for HangingServer {
    fn send(&self, request: http::Request<bytes::Bytes>) -> ResponseFuture {
        let uri = request.uri().to_string();
        if !uri.contains("poddisruptionbudgets") || uri.contains("watch") {
            return Box::pin(std::future::pending());
        }
        let empty_list =
            Full::from(r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#).map_err(|never| match never {});
        Box::pin(std::future::ready(Ok(http::Response::new(empty_list.boxed_unsync()))))
    }
}

fn scheduler() -> Scheduler {
    let client = Client::new(HangingServer);
    let caches = Caches::of(&client);
    Scheduler::new(client, caches, Reporter::default(), Profiles::default())
}

fn pod(name: &str) -> PodInfo {
    PodInfo { key: Key::new("d", name), uid: name.to_owned(), ..PodInfo::default() }
}

#[tokio::test]
async fn concurrent_bindings_are_bounded() {
    let mut scheduler = scheduler();
    scheduler.snapshot.set_node(NodeFacts { name: "n".to_owned(), allocatable_pods: 1000, ..NodeFacts::default() });
    (0..3 * MAX_CONCURRENT_BINDINGS).for_each(|index| scheduler.queue.upsert(pod(&index.to_string())));
    for _ in 0..10 {
        scheduler.schedule_batch();
        tokio::task::yield_now().await;
    }
    assert_eq!(scheduler.bindings.len(), MAX_CONCURRENT_BINDINGS);
}

#[tokio::test]
async fn host_port_waits_for_a_node_without_a_program_on_it() {
    let mut scheduler = scheduler();
    let facts = |ports: &str| {
        let metadata = json!({"name": "n", "annotations": {shared::agent_ports::PROGRAM_PORTS_ANNOTATION: ports}});
        let node = json!({"metadata": metadata, "status": {"allocatable": {"pods": "9"}}});
        NodeFacts::new(&serde_json::from_value(node).expect("a node"))
    };
    let container = json!({"name": "c", "ports": [{"containerPort": 22, "hostPort": 22}]});
    let pod = json!({"metadata": {"namespace": "d", "name": "p"}, "spec": {"containers": [container]}});
    scheduler.observe(&Arc::new(serde_json::from_value(pod).expect("a pod")));
    for (ports, is_bound) in [("TCP/22", false), ("TCP/25", true)] {
        assert_eq!(scheduler.snapshot.set_node(facts(ports)), SchedulingImpact::Relevant, "{ports}");
        scheduler.queue.wake();
        scheduler.schedule_batch();
        assert_eq!(scheduler.assumed.contains_key(&Key::new("d", "p")), is_bound, "{ports}");
    }
}

#[tokio::test]
async fn pod_uses_its_named_profile() {
    let mut scheduler = scheduler();
    let file = json!({"apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "profiles": [
        {},
        {"schedulerName": "packed", "pluginConfig": [{"name": "NodeResourcesFit", "args": {"scoringStrategy": {"type": "MostAllocated"}}}]},
    ]});
    scheduler.profiles = crate::config::read(&file).expect("profiles");
    for name in ["a", "b"] {
        let node =
            json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2", "memory": "4Gi", "pods": "9"}}});
        scheduler.snapshot.set_node(NodeFacts::new(&serde_json::from_value(node).expect("a node")));
    }
    let names = ["packed", "packed", "packed", "default-scheduler", "default-scheduler", "other-scheduler"];
    let place = |(index, name): (usize, &str)| {
        let spec = json!({"schedulerName": name, "containers": [{"name": "c"}]});
        let pod = json!({"metadata": {"namespace": "d", "name": index.to_string()}, "spec": spec});
        scheduler.observe(&Arc::new(serde_json::from_value(pod).expect("a pod")));
        scheduler.schedule_batch();
        scheduler.assumed.get(&Key::new("d", index.to_string())).and_then(|pod| pod.node.clone()).unwrap_or_default()
    };
    assert_eq!(names.into_iter().enumerate().map(place).collect::<Vec<_>>(), ["a", "a", "a", "b", "b", ""]);
}

#[tokio::test]
async fn device_failure_resets_last_message() {
    let (mut scheduler, pod) = (scheduler(), pod("a"));
    scheduler.unschedulable(pod.clone(), "no room".to_owned(), RequeueOn::NodeOrPodChange);
    assert!(scheduler.last_messages.contains_key(&pod.key));
    let failure = dra::BindingFailure { message: "device is offline".to_owned(), devices: Vec::new() };
    let result = Err(BindError::DevicesNotReady(failure));
    scheduler.finish_binding(Ok(Binding { pod: pod.clone(), result }));
    assert!(!scheduler.last_messages.contains_key(&pod.key));
}

fn pod_with_cpu(name: &str, cpu: i64, node: Option<&str>) -> PodInfo {
    let requests = Resources { milli_cpu: cpu, ..Resources::default() };
    PodInfo { requests, node: node.map(str::to_owned), ..pod(name) }
}

/// Nodes with one CPU each, filled by two pods named after them.
fn scheduler_with_full_nodes(nodes: &[&str]) -> Scheduler {
    let mut scheduler = scheduler();
    for name in nodes {
        let allocatable = Resources { milli_cpu: 1000, ..Resources::default() };
        let node = NodeFacts { name: (*name).to_owned(), allocatable, allocatable_pods: 9, ..NodeFacts::default() };
        scheduler.snapshot.set_node(node);
        (0..2).for_each(|index| scheduler.place(pod_with_cpu(&format!("{name}{index}"), 500, Some(name))));
    }
    scheduler
}

#[tokio::test]
async fn recreated_pod_frees_the_old_pods_resources() {
    let mut scheduler = scheduler_with_full_nodes(&["a"]);
    let pod = json!({"metadata": {"namespace": "d", "name": "a0", "uid": "new"},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]}});
    scheduler.observe(&Arc::new(serde_json::from_value(pod).expect("a pod")));
    scheduler.schedule_batch();
    assert_eq!(scheduler.assumed[&Key::new("d", "a0")].node.as_deref(), Some("a"));
}

#[tokio::test]
async fn removed_pod_wakes_pods_it_may_help() {
    let mut scheduler = scheduler_with_full_nodes(&["a", "b", "c"]);
    scheduler.place(PodInfo { terminating: true, priority: -1, ..pod_with_cpu("a0", 500, Some("a")) });
    scheduler.nominated.nominate(&mut scheduler.snapshot, pod_with_cpu("nominated", 1000, Some("a")));
    for (name, cpu) in [("nominated", 1000), ("plain", 1000), ("huge", 2000)] {
        scheduler.queue.upsert(pod_with_cpu(name, cpu, None));
    }
    scheduler.schedule_batch();
    // `huge` fits on no node, so no removal wakes it. `nominated` wakes only for a removal on its own node, `a`, or
    // once another node has room for it.
    for (removed_pod, expected) in
        [("b0", "plain"), ("a1", "nominated plain"), ("c0", "plain"), ("c1", "nominated plain")]
    {
        scheduler.remove_pod(&Key::new("d", removed_pod));
        let woken: Vec<Key> = std::iter::from_fn(|| scheduler.queue.pop()).map(|pod| pod.key).collect();
        woken.iter().for_each(|key| scheduler.queue.park(key, RequeueOn::NodeOrPodChange));
        assert_eq!(woken.iter().map(|key| &*key.name).collect::<Vec<_>>().join(" "), expected, "{removed_pod}");
    }
}

#[tokio::test]
async fn nomination_yields_only_to_higher_priority() {
    for (priority, nomination_cleared, is_placed) in [(0, false, false), (1, false, true), (0, true, true)] {
        let mut scheduler = scheduler_with_full_nodes(&["a"]);
        scheduler.remove_pod(&Key::new("d", "a0"));
        scheduler.nominated.nominate(&mut scheduler.snapshot, pod_with_cpu("nominated", 500, Some("a")));
        scheduler.queue.upsert(PodInfo { priority, ..pod_with_cpu("new", 500, None) });
        scheduler.schedule_batch();
        if nomination_cleared {
            scheduler.clear_nomination(&Key::new("d", "nominated"), Some("b"));
            scheduler.schedule_batch();
        }
        assert_eq!(scheduler.assumed.contains_key(&Key::new("d", "new")), is_placed, "{priority} {nomination_cleared}");
        assert_eq!(scheduler.snapshot.pod(&Key::new("d", "nominated")).is_none(), nomination_cleared);
    }
}

/// Two full nodes, with a preemption in progress on the first for the pod `urgent`, which has these constraints.
async fn preempting(rules: Option<Arc<PodConstraints>>) -> (Scheduler, PodInfo) {
    let mut scheduler = scheduler_with_full_nodes(&["a", "b"]);
    scheduler.caches.budgets.synced().await;
    scheduler.queue.upsert(PodInfo {
        priority: 1,
        preempts: true,
        constraints: rules,
        ..pod_with_cpu("urgent", 500, None)
    });
    scheduler.schedule_batch();
    assert_eq!(scheduler.nominated.node(&scheduler.snapshot, &Key::new("d", "urgent")), Some("a"));
    let victim = scheduler.snapshot.pods().find(|pod| pod.terminating).expect("a victim").clone();
    (scheduler, victim)
}

#[tokio::test]
async fn victim_update_does_not_trigger_more_preemption() {
    let (mut scheduler, victim) = preempting(Some(Arc::default())).await;
    scheduler.place(PodInfo { terminating: false, ..victim.clone() });
    scheduler.queue.wake();
    scheduler.schedule_batch();
    assert_eq!(scheduler.evictions.len(), 1);
    scheduler.remove_pod(&victim.key);
    scheduler.schedule_batch();
    assert_eq!(scheduler.assumed[&Key::new("d", "urgent")].node.as_deref(), Some("a"));
}

#[tokio::test]
async fn nomination_is_cleared_when_node_becomes_infeasible() {
    let (mut scheduler, _) = preempting(None).await;
    for name in ["a", "b"] {
        scheduler.snapshot.set_node(NodeFacts { name: name.to_owned(), unschedulable: true, ..NodeFacts::default() });
    }
    scheduler.queue.wake();
    scheduler.schedule_batch();
    assert_eq!(scheduler.snapshot.pod(&Key::new("d", "urgent")), None);
}

#[tokio::test]
async fn constrained_pod_wakes_on_changes_to_any_node() {
    for (rules, is_woken) in [(None, false), (Some(Arc::default()), true)] {
        let (mut scheduler, _) = preempting(rules).await;
        scheduler.place(pod_with_cpu("small", 0, Some("b")));
        scheduler.remove_pod(&Key::new("d", "small"));
        assert_eq!(scheduler.queue.has_ready(), is_woken);
    }
}

/// A server that records requests and never responds.
struct RecordingServer(std::sync::mpsc::Sender<http::Request<bytes::Bytes>>);

impl Transport for RecordingServer {
    fn send(&self, request: http::Request<bytes::Bytes>) -> ResponseFuture {
        self.0.send(request).expect("the receiver is alive");
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn selected_node_is_written_in_order_with_precondition() {
    let (sender, sent) = std::sync::mpsc::channel();
    let claims = [("b", "8"), ("a", "7")].map(|(name, version)| (Key::new("d", name), Some(version.to_owned())));
    assert_eq!(
        selected_node::select(Client::new(RecordingServer(sender)), claims.into(), "n".to_owned()).now_or_never(),
        None
    );
    let read = |request: http::Request<bytes::Bytes>| {
        (request.uri().path().to_owned(), serde_json::from_slice(request.body()).expect("a patch"))
    };
    let patch = json!({"metadata": {"resourceVersion": "7", "annotations": {storage::SELECTED_NODE_ANNOTATION: "n"}}});
    let expected = ("/api/v1/namespaces/d/persistentvolumeclaims/a".to_owned(), patch);
    assert_eq!(sent.try_iter().map(read).collect::<Vec<(String, serde_json::Value)>>(), [expected]);
}
