use k8s_openapi::api::apps::v1::DaemonSetSpec;
use serde_json::{Value, json};

use super::*;
use crate::testing::{TestCluster, at, labels, meta, template};

/// Creates a cluster with one DaemonSet and merges `spec_patch` into its spec.
fn new_cluster(spec_patch: Value) -> TestCluster {
    let mut spec: DaemonSetSpec = serde_json::from_value(json!({"selector": {}, "template": {}})).expect("a spec");
    spec.selector.match_labels = Some(labels(&[("app", "d")]));
    spec.template = template("d", "a");
    let mut cluster = TestCluster::with(&DaemonSet { metadata: meta("d"), spec, status: None });
    cluster.change::<DaemonSet>("d", &json!({ "spec": spec_patch }));
    cluster
}

/// Returns three nodes: `a` is untainted, `b` has a taint that DaemonSet pods tolerate, and `c` has one that they do
/// not.
fn nodes() -> Vec<Arc<Node>> {
    let node = |name: &str, taints: Value| {
        let node = json!({"metadata": {"name": name, "labels": {"on": name}}, "spec": {"taints": taints}});
        Arc::new(serde_json::from_value(node).expect("a node"))
    };
    let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
    vec![
        node("a", json!([])),
        node("b", taint("node.kubernetes.io/unschedulable", "NoSchedule")),
        node("c", taint("untolerated", "NoSchedule")),
    ]
}

fn reconcile(cluster: &TestCluster) -> Plan {
    plan(&Input {
        set: &cluster.one::<DaemonSet>(),
        pods: &cluster.all::<Pod>(),
        nodes: &nodes(),
        revisions: &cluster.all::<ControllerRevision>(),
        failure: None,
        now: at(cluster.now),
    })
}

/// Lists pods as `node:image`. `b:a` is a pod on node `b` with the initial image, `a`.
fn pods(cluster: &TestCluster) -> String {
    let (full, trimmed) = (cluster.all::<WholePod>(), cluster.all::<Pod>());
    let mut entries: Vec<String> = full
        .iter()
        .zip(&trimmed)
        .map(|(full, pod)| {
            let image = full.spec.as_ref().and_then(|spec| spec.containers[0].image.clone()).unwrap_or_default();
            format!("{}:{image}", node_of(pod))
        })
        .collect();
    entries.sort();
    entries.join(" ")
}

fn make_all_ready(cluster: &mut TestCluster) {
    for pod in cluster.all::<Pod>() {
        cluster.set_pod_status(object::name(&*pod), "Running", true);
    }
    cluster.settle(reconcile);
}

fn set_image(cluster: &mut TestCluster, image: &str) {
    let template = json!({"spec": {"containers": [{"name": "c", "image": image}]}});
    cluster.change::<DaemonSet>("d", &json!({"spec": {"template": template}}));
    cluster.settle(reconcile);
}

#[test]
fn runs_one_pod_per_eligible_node() {
    let mut cluster = new_cluster(json!({}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "a:a b:a");
    make_all_ready(&mut cluster);
    let status = cluster.one::<DaemonSet>().status.clone().expect("a status");
    assert_eq!((status.desired_number_scheduled, status.number_ready, status.number_available), (2, 2, Some(2)));
    cluster.change::<DaemonSet>("d", &json!({"spec": {"template": {"spec": {"nodeSelector": {"on": "a"}}}}}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "a:a");
}

#[test]
fn counts_pod_on_noschedule_node_as_misscheduled() {
    let mut cluster = new_cluster(json!({}));
    cluster.settle(reconcile);
    let last = object::name(&**cluster.all::<Pod>().last().expect("a pod")).to_owned();
    // The pod was bound before the node was tainted.
    cluster.change::<Pod>(&last, &json!({"spec": {"nodeName": "c"}}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "a:a b:a c:a");
    let status = cluster.one::<DaemonSet>().status.clone().expect("a status");
    assert_eq!((status.desired_number_scheduled, status.number_misscheduled), (2, 1));
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "a:b b:b", "a rollout removes it");
}

#[test]
fn rolls_out_node_by_node() {
    let mut cluster = new_cluster(json!({}));
    cluster.settle(reconcile);
    make_all_ready(&mut cluster);
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "a:b b:a");
    make_all_ready(&mut cluster);
    assert_eq!(pods(&cluster), "a:b b:b");
}

#[test]
fn surge_creates_new_pod_before_deleting_old() {
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    let mut cluster = new_cluster(json!({"updateStrategy": rolling}));
    cluster.settle(reconcile);
    make_all_ready(&mut cluster);
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "a:a a:b b:a");
    make_all_ready(&mut cluster);
    assert_eq!(pods(&cluster), "a:b b:a b:b");
    make_all_ready(&mut cluster);
    assert_eq!(pods(&cluster), "a:b b:b");
}

#[test]
fn replaces_failed_pod_after_min_age() {
    let mut cluster = new_cluster(json!({"updateStrategy": {"type": "OnDelete"}}));
    cluster.settle(reconcile);
    let first = object::name(&*cluster.all::<Pod>()[0]).to_owned();
    cluster.set_pod_status(&first, "Failed", false);
    cluster.settle(reconcile);
    assert_eq!(reconcile(&cluster).after, Some(FAILED_POD_MIN_AGE));
    cluster.now = 10;
    let reasons: Vec<&str> =
        reconcile(&cluster).events.iter().filter_map(|event| Some(event.on_success.as_ref()?.reason)).collect();
    assert_eq!(reasons, ["FailedDaemonPod"]);
    assert_eq!(cluster.settle(reconcile), ["SuccessfulDelete", "SuccessfulCreate"]);
    assert_eq!(pods(&cluster), "a:a b:a");
}

#[test]
fn only_unbound_pods_of_a_missing_node_are_deleted() {
    let mut cluster = new_cluster(json!({}));
    cluster.settle(reconcile);
    let bound = cluster.all::<Pod>().into_iter().find(|pod| node_of(pod) == "a").expect("a pod");
    cluster.change::<Pod>(object::name(&*bound), &json!({"spec": {"nodeName": "a"}}));
    cluster.settle(|cluster: &TestCluster| {
        let (pods, revisions) = (cluster.all::<Pod>(), cluster.all::<ControllerRevision>());
        let set = cluster.one::<DaemonSet>();
        plan(&Input { set: &set, pods: &pods, nodes: &[], revisions: &revisions, failure: None, now: at(cluster.now) })
    });
    assert_eq!(pods(&cluster), "a:a");
}

#[test]
fn large_template_shrinks_the_batch() {
    let mut cluster = new_cluster(json!({}));
    cluster.change::<DaemonSet>("d", &crate::testing::large_template());
    let node = |number| Arc::new(Node { metadata: meta(&format!("n{number}")), ..Node::default() });
    let (set, nodes) = (cluster.one::<DaemonSet>(), (0..20).map(node).collect::<Vec<_>>());
    let input = Input { set: &set, pods: &[], nodes: &nodes, revisions: &[], failure: None, now: at(0) };
    // Three pods of just over 1 MiB fit in `MAX_BATCH_BYTES`.
    assert_eq!(crate::testing::created(&plan(&input), "Pod"), 3);
}

/// Returns a cluster whose rollout waits for the surge pod on node `a`, and the name of that node's old pod.
fn stalled_surge() -> (TestCluster, String) {
    let mut cluster = new_cluster(json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}}));
    cluster.settle(reconcile);
    make_all_ready(&mut cluster);
    let old = cluster.all::<Pod>().into_iter().find(|pod| node_of(pod) == "a").expect("a pod");
    cluster.now += 1;
    set_image(&mut cluster, "b");
    (cluster, object::name(&*old).to_owned())
}

#[test]
fn deletes_surge_pod_when_surge_is_switched_off() {
    for (strategy, expected) in [
        (json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}), "a:b b:a"),
        (json!({"type": "OnDelete"}), "a:a b:a"),
    ] {
        let (mut cluster, _) = stalled_surge();
        cluster.change::<DaemonSet>("d", &json!({"spec": {"updateStrategy": strategy}}));
        cluster.settle(reconcile);
        assert_eq!(pods(&cluster), expected, "{strategy}");
    }
}

#[test]
fn unready_old_pod_does_not_wait_for_surge_pod() {
    let (mut cluster, old) = stalled_surge();
    cluster.set_pod_status(&old, "Running", false);
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "a:b b:a b:b");
}

#[test]
fn failed_surge_pod_is_replaced_after_a_delay() {
    let (mut cluster, old) = stalled_surge();
    let surge = cluster.all::<Pod>().into_iter().find(|pod| node_of(pod) == "a" && object::name(&**pod) != old);
    cluster.set_pod_status(object::name(&*surge.expect("a surge pod")), "Failed", false);
    for (seconds, failed) in [(0, 1), (60, 0)] {
        cluster.now += seconds;
        cluster.settle(reconcile);
        assert_eq!(pods(&cluster), "a:a a:b b:a");
        assert_eq!(cluster.all::<Pod>().iter().filter(|pod| pod_util::is_finished(pod)).count(), failed);
    }
}
