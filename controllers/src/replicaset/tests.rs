use k8s_openapi::{
    api::{apps::v1::ReplicaSetSpec, core::v1::ReplicationControllerSpec},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use serde_json::json;

use super::*;
use crate::{
    framework::plan::{Action, Batching},
    testing::{TestCluster, at, created, labels, large_template, meta, owned, pod, running, template, time},
};

fn set(replicas: i32) -> ReplicaSet {
    ReplicaSet {
        metadata: meta("web"),
        spec: ReplicaSetSpec {
            replicas: Some(replicas),
            selector: LabelSelector { match_labels: Some(labels(&[("app", "web")])), match_expressions: None },
            template: Some(template("web", "nginx")),
            min_ready_seconds: None,
        },
        status: None,
    }
}

fn owned_pod(set: &impl Object, mut pod: Pod) -> Arc<Pod> {
    pod.metadata.labels = Some(labels(&[("app", "web")]));
    Arc::new(owned(pod, object::controller_reference(set)))
}

fn run<S: ReplicatedSet>(set: &S, pods: &[Arc<Pod>], failure: Option<&str>) -> Plan {
    plan(&Input { set, pods, pods_per_node: &PodsPerNode::new(), failure, now: at(1000) })
}

fn deleted(plan: &Plan) -> Vec<String> {
    let names = plan.writes().filter_map(|w| match &w.action {
        Action::Delete { target, .. } => Some(target.name.clone()),
        _ => None,
    });
    names.collect()
}

/// Returns the object name and patch of each merge write.
fn merged(plan: &Plan) -> Vec<(&str, &serde_json::Value)> {
    let patches = plan.writes().filter_map(|w| match &w.action {
        Action::Merge { target, patch, .. } => Some((target.name.as_str(), patch)),
        _ => None,
    });
    patches.collect()
}

#[test]
fn backs_off_when_pods_fail_immediately() {
    let set = set(2);
    let failed = |created_at: &[i64]| -> Vec<Arc<Pod>> {
        let failed_pod = |(i, created_at): (usize, &i64)| {
            let mut pod = pod(&format!("p{i}"));
            pod.metadata.creation_timestamp = Some(time(*created_at));
            pod.status = Some(shared::views::pod::PodStatus { phase: Some("Failed".into()), ..Default::default() });
            owned_pod(&set, pod)
        };
        created_at.iter().enumerate().map(failed_pod).collect()
    };
    // Plans run at second 1000. Every two failed pods are one round, and each round doubles the backoff.
    for (created_at, creates, requeue_secs) in [
        (&[1000][..], 2, None),
        (&[1000, 1000], 0, Some(1)),
        (&[998, 998], 2, None),
        (&[990, 990, 997, 997, 999, 999], 0, Some(3)),
        (&[900; 40], 0, Some(200)),
        (&[300; 40], 2, None),
    ] {
        let plan = run(&set, &failed(created_at), None);
        let created = plan.writes().filter(|w| matches!(w.action, Action::Create { .. })).count();
        assert_eq!((created, plan.after), (creates, requeue_secs.map(Duration::from_secs)), "{created_at:?}");
    }
}

#[test]
fn creates_missing_pods() {
    let set = set(3);
    let plan = run(&set, &[owned_pod(&set, running("a", "n", Some(1)))], None);
    let [create, status] = plan.steps.as_slice() else { panic!("two steps: {plan:?}") };
    assert_eq!((create.batching, create.writes.len()), (Batching::SlowStart, 2));
    let Action::Create { object, .. } = &create.writes[0].action else { panic!("a create: {create:?}") };
    assert_eq!(object["metadata"]["generateName"], "web-");
    assert_eq!(object["metadata"]["namespace"], "default");
    assert_eq!(object["metadata"]["ownerReferences"][0]["uid"], "web-uid");
    assert_eq!(object["metadata"]["ownerReferences"][0]["controller"], true);
    assert_eq!(object["spec"]["containers"][0]["image"], "nginx");
    assert_eq!(status.writes.len(), 1);
    let status = merged(&plan)[0].1;
    assert_eq!(
        status["status"],
        json!({"replicas": 1, "readyReplicas": 1, "availableReplicas": 1, "fullyLabeledReplicas": 1,
                   "observedGeneration": 1, "terminatingReplicas": 0})
    );
    assert_eq!(status["metadata"]["resourceVersion"], "1");
}

#[test]
fn deletes_surplus_pods_and_converges() {
    let mut set = set(1);
    let pods = [
        owned_pod(&set, running("a", "n", Some(1))),
        owned_pod(&set, running("b", "n", None)),
        owned_pod(&set, pod("c")),
    ];
    assert_eq!(deleted(&run(&set, &pods, None)), ["c", "b"]);
    set.status = Some(ReplicaSetStatus {
        replicas: 1,
        fully_labeled_replicas: Some(1),
        ready_replicas: Some(1),
        available_replicas: Some(1),
        terminating_replicas: Some(0),
        observed_generation: Some(1),
        conditions: None,
    });
    assert_eq!(run(&set, &pods[..1], None), Plan::nothing());
}

#[test]
fn ignores_finished_and_terminating_pods() {
    let set = set(1);
    let mut finished = pod("finished");
    finished.status.as_mut().expect("a status").phase = Some("Failed".into());
    let mut terminating = running("terminating", "n", Some(1));
    terminating.metadata.deletion_timestamp = Some(time(999));
    let plan = run(&set, &[owned_pod(&set, finished), owned_pod(&set, terminating)], None);
    assert_eq!(plan.steps[0].writes.len(), 1);
    assert_eq!(merged(&plan)[0].1["status"]["terminatingReplicas"], 1);
    assert_eq!(merged(&plan)[0].1["status"]["replicas"], 0);
}

#[test]
fn adopts_and_releases_pods() {
    let set = set(1);
    let mut orphan = running("orphan", "n", Some(1));
    orphan.metadata.labels = Some(labels(&[("app", "web")]));
    let stray = owned(running("stray", "n", Some(1)), object::controller_reference(&set));
    let plan = run(&set, &[Arc::new(orphan), Arc::new(stray)], None);
    let adopt_and_release = &plan.steps[0];
    assert_eq!(adopt_and_release.writes.len(), 2);
    assert_eq!(merged(&plan)[0].0, "orphan");
    assert_eq!(merged(&plan)[0].1["metadata"]["ownerReferences"][0]["uid"], "web-uid");
    assert_eq!(merged(&plan)[1].1["metadata"]["ownerReferences"], json!([]));
    assert_eq!(adopt_and_release.writes[0].guard.as_ref().map(|g| g.uid.as_str()), Some("web-uid"));
    assert!(!plan.writes().any(|w| matches!(w.action, Action::Create { .. } | Action::Delete { .. })));
}

#[test]
fn terminating_set_creates_no_pods() {
    let mut set = set(3);
    set.metadata.deletion_timestamp = Some(time(999));
    assert!(run(&set, &[], None).writes().all(|w| matches!(w.action, Action::Merge { .. })));
}

#[test]
fn requeues_for_min_ready_seconds() {
    let mut set = set(2);
    set.spec.min_ready_seconds = Some(30);
    let pods = [owned_pod(&set, running("a", "n", Some(990))), owned_pod(&set, running("b", "n", Some(900)))];
    let plan = run(&set, &pods, None);
    assert_eq!(plan.after, Some(Duration::from_secs(20)));
    assert_eq!(merged(&plan)[0].1["status"]["availableReplicas"], 1);
    assert_eq!(merged(&plan)[0].1["status"]["readyReplicas"], 2);
}

#[test]
fn sets_and_clears_replica_failure() {
    let mut set = set(1);
    let plan = run(&set, &[], Some("quota exceeded"));
    let condition = &merged(&plan)[0].1["status"]["conditions"][0];
    assert_eq!((&condition["type"], &condition["reason"]), (&json!("ReplicaFailure"), &json!("FailedCreate")));
    assert!(matches!(plan.steps[0].writes[0].action, Action::Merge { .. }), "the status goes first");
    let (mut failed, _) = status(
        &Input { set: &set, pods: &[], pods_per_node: &PodsPerNode::new(), failure: Some("x"), now: at(1) },
        &[],
        &[],
    );
    failed.replicas = 0;
    set.status = Some(failed);
    assert!(merged(&run(&set, &[], Some("another text"))).is_empty());
    let pods = [owned_pod(&set, running("a", "n", Some(1)))];
    assert_eq!(merged(&run(&set, &pods, None))[0].1["status"]["conditions"], serde_json::Value::Null);
}

#[test]
fn replication_controllers_share_the_plan() {
    let rc = ReplicationController {
        metadata: meta("web"),
        spec: Some(ReplicationControllerSpec {
            replicas: Some(2),
            selector: Some(labels(&[("app", "web")])),
            template: Some(template("web", "nginx")),
            min_ready_seconds: None,
        }),
        status: None,
    };
    let plan = run(&rc, &[owned_pod(&rc, running("a", "n", Some(1)))], None);
    let Action::Create { object, .. } = &plan.steps[0].writes[0].action else { panic!("a create: {plan:?}") };
    assert_eq!(object["metadata"]["ownerReferences"][0]["kind"], "ReplicationController");
    assert_eq!(object["metadata"]["ownerReferences"][0]["apiVersion"], "v1");
    assert_eq!(merged(&plan)[0].1["status"].get("terminatingReplicas"), None);
}

#[test]
fn limits_creates_to_burst_replicas() {
    assert_eq!(run(&set(2000), &[], None).steps[0].writes.len(), BURST_REPLICAS);
}

#[test]
fn large_template_shrinks_the_batch() {
    let mut cluster = TestCluster::with(&set(20));
    cluster.change::<ReplicaSet>("web", &large_template());
    // A template of just over 1 MiB fits three times into a batch of 4 MiB.
    assert_eq!(created(&run(&*cluster.one::<ReplicaSet>(), &[], None), "Pod"), 3);
}
