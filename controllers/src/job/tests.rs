use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use super::*;
use crate::{
    framework::pod_util,
    testing::{TestCluster, at, created, labels, large_template, meta, template, within_deadline},
};

/// A Job with the selector and labels that the API server would set.
fn new_cluster(spec: Value) -> TestCluster {
    let mut job_spec: JobSpec = serde_json::from_value(spec).expect("a spec");
    job_spec.selector = Some(LabelSelector { match_labels: Some(labels(&[("app", "j")])), match_expressions: None });
    job_spec.template = template("j", "a");
    job_spec.backoff_limit.get_or_insert(6);
    TestCluster::with(&Job { metadata: meta("j"), spec: Some(job_spec), status: None })
}

fn reconcile(cluster: &TestCluster) -> Plan {
    reconcile_with_backoff(cluster, PodBackoff::default())
}

/// Reconciles with earlier backoff state.
fn reconcile_with_backoff(cluster: &TestCluster, mut backoff: PodBackoff) -> Plan {
    let (job, pods) = (cluster.one::<Job>(), cluster.all::<Pod>());
    pods.iter().for_each(|pod| backoff.observe(pod));
    plan(Plan::nothing(), &Input { job: &job, pods: &pods, backoff: &backoff, failure: None, now: at(cluster.now) })
}

/// Returns the names of the active pods.
fn running(cluster: &TestCluster) -> Vec<String> {
    let pods = cluster.all::<Pod>();
    pods.iter().filter(|pod| pod_util::is_active(pod)).map(|pod| object::name(&**pod).to_owned()).collect()
}

/// Returns the active, succeeded and failed counts, and the types of the true conditions.
fn status(cluster: &TestCluster) -> (i32, i32, i32, Vec<String>) {
    let status = cluster.one::<Job>().status.clone().expect("a status");
    let conditions =
        status.conditions.into_iter().flatten().filter(|item| item.status == "True").map(|item| item.type_);
    let count = |count: Option<i32>| count.unwrap_or(0);
    (count(status.active), count(status.succeeded), count(status.failed), conditions.collect())
}

fn types(kinds: &[&str]) -> Vec<String> {
    kinds.iter().map(|kind| (*kind).to_owned()).collect()
}

/// Terminates the pod at `position` in [`running`] with an exit code.
fn exit_pod(cluster: &mut TestCluster, position: usize, exit_code: i32) {
    let pod = running(cluster).swap_remove(position);
    let terminated = json!({"exitCode": exit_code, "finishedAt": crate::testing::time(cluster.now)});
    let containers = json!([{"name": "c", "state": {"terminated": terminated}}]);
    let phase = if exit_code == 0 { "Succeeded" } else { "Failed" };
    cluster.change::<Pod>(&pod, &json!({"status": {"phase": phase, "containerStatuses": containers}}));
}

#[test]
fn each_pod_is_counted_once() {
    let mut cluster = new_cluster(json!({"completions": 3, "parallelism": 2}));
    cluster.settle(reconcile);
    assert_eq!((running(&cluster).len(), status(&cluster)), (2, (2, 0, 0, vec![])));
    for completed in 1..=3 {
        exit_pod(&mut cluster, 0, 0);
        let events = cluster.settle(reconcile);
        assert_eq!(status(&cluster).1, completed);
        assert_eq!(events.contains(&"Completed"), completed == 3);
    }
    assert_eq!(status(&cluster).3, types(&["SuccessCriteriaMet", "Complete"]));
    assert!(cluster.all::<Pod>().iter().all(|pod| !is_tracked(pod)));
}

#[test]
fn retries_with_backoff_up_to_limit() {
    let mut cluster = new_cluster(json!({"completions": 1, "parallelism": 1, "backoffLimit": 1}));
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 3);
    cluster.settle(reconcile);
    assert_eq!((running(&cluster).len(), reconcile(&cluster).after), (0, Some(Duration::from_secs(10))));
    cluster.now += 10;
    cluster.settle(reconcile);
    assert_eq!(status(&cluster), (1, 0, 1, vec![]));
    exit_pod(&mut cluster, 0, 3);
    assert!(cluster.settle(reconcile).contains(&"BackoffLimitExceeded"));
    assert_eq!(status(&cluster), (0, 0, 2, types(&["FailureTarget", "Failed"])));
}

#[test]
fn backoff_survives_pod_deletion() {
    let mut cluster = new_cluster(json!({"completions": 1, "parallelism": 1}));
    cluster.settle(reconcile);
    let mut backoff = PodBackoff::default();
    for (failures, wait) in [(1, 10), (2, 20), (3, 40)] {
        exit_pod(&mut cluster, 0, 3);
        cluster.settle(reconcile);
        let pod = cluster.one::<Pod>();
        backoff.observe(&pod);
        cluster
            .change::<Pod>(object::name(&*pod), &json!({"metadata": {"deletionTimestamp": crate::testing::time(1)}}));
        assert_eq!(cluster.all::<Pod>().len(), 0, "a counted pod has no finalizer and is deleted");
        cluster.settle(|cluster| reconcile_with_backoff(cluster, backoff.clone()));
        let delay = reconcile_with_backoff(&cluster, backoff.clone()).after;
        assert_eq!((running(&cluster).len(), delay), (0, Some(Duration::from_secs(wait))), "{failures}");
        cluster.now += i64::try_from(wait).expect("a short delay");
        cluster.settle(|cluster| reconcile_with_backoff(cluster, backoff.clone()));
    }
}

#[test]
fn fails_after_active_deadline() {
    let mut cluster = new_cluster(json!({"completions": 1, "parallelism": 1, "activeDeadlineSeconds": 5}));
    cluster.settle(reconcile);
    assert_eq!(reconcile(&cluster).after, Some(Duration::from_secs(5)));
    cluster.now = 5;
    cluster.settle(reconcile);
    assert_eq!(status(&cluster), (0, 0, 1, types(&["FailureTarget", "Failed"])));
}

#[test]
fn suspend_deletes_pods_without_counting_failures() {
    let mut cluster = new_cluster(json!({"completions": 3, "parallelism": 2}));
    cluster.settle(reconcile);
    cluster.change::<Job>("j", &json!({"spec": {"suspend": true}}));
    assert!(cluster.settle(reconcile).contains(&"Suspended"));
    assert_eq!((cluster.all::<Pod>().len(), status(&cluster)), (0, (0, 0, 0, types(&["Suspended"]))));
    assert_eq!(cluster.one::<Job>().status.as_ref().and_then(|status| status.start_time.clone()), None);
    cluster.change::<Job>("j", &json!({"spec": {"suspend": false}}));
    assert!(cluster.settle(reconcile).contains(&"Resumed"));
    assert_eq!(status(&cluster), (2, 0, 0, vec![]));
}

#[test]
fn each_index_succeeds_once() {
    let mut cluster = new_cluster(json!({"completions": 3, "parallelism": 2, "completionMode": "Indexed"}));
    cluster.settle(reconcile);
    let index_of = |cluster: &TestCluster| -> Vec<i64> {
        let pods = cluster.all::<Pod>();
        pods.iter().filter(|pod| pod_util::is_active(pod)).filter_map(|pod| completion_index(pod)).collect()
    };
    assert_eq!(index_of(&cluster), [0, 1]);
    exit_pod(&mut cluster, 1, 0);
    cluster.settle(reconcile);
    assert_eq!(index_of(&cluster), [0, 2]);
    assert_eq!(
        cluster.one::<Job>().status.as_ref().and_then(|item| item.completed_indexes.clone()).as_deref(),
        Some("1")
    );
    for _ in 0..2 {
        exit_pod(&mut cluster, 0, 0);
        cluster.settle(reconcile);
    }
    assert_eq!(status(&cluster), (0, 3, 0, types(&["SuccessCriteriaMet", "Complete"])));
}

#[test]
fn indexes_may_fail_on_their_own() {
    let spec = json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 0, "backoffLimit": 99});
    let mut cluster = new_cluster(spec);
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 1);
    cluster.settle(reconcile);
    assert_eq!(cluster.one::<Job>().status.as_ref().and_then(|item| item.failed_indexes.clone()).as_deref(), Some("0"));
    exit_pod(&mut cluster, 0, 0);
    cluster.settle(reconcile);
    assert_eq!(status(&cluster), (0, 1, 1, types(&["FailureTarget", "Failed"])));
}

#[test]
fn pods_deleted_with_job_do_not_fail_their_index() {
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "backoffLimitPerIndex": 0,
        "maxFailedIndexes": 0, "backoffLimit": 99});
    let mut cluster = new_cluster(spec);
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 1, 1);
    cluster.settle(reconcile);
    assert_eq!(cluster.one::<Job>().status.as_ref().and_then(|item| item.failed_indexes.clone()).as_deref(), Some("1"));
    assert_eq!(status(&cluster), (0, 0, 3, types(&["FailureTarget", "Failed"])));
}

#[test]
fn applies_failure_and_success_policies() {
    let rule = |action: &str| json!({"action": action, "onExitCodes": {"operator": "In", "values": [42]}});
    for (action, failed, conditions) in
        [("FailJob", 1, types(&["FailureTarget", "Failed"])), ("Ignore", 0, vec![]), ("Count", 1, vec![])]
    {
        let mut cluster =
            new_cluster(json!({"completions": 1, "parallelism": 1, "podFailurePolicy": {"rules": [rule(action)]}}));
        cluster.settle(reconcile);
        exit_pod(&mut cluster, 0, 42);
        cluster.settle(reconcile);
        assert_eq!(status(&cluster), (0, 0, failed, conditions), "{action}");
    }
    let policy = json!({"rules": [{"succeededIndexes": "1-2", "succeededCount": 1}]});
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "successPolicy": policy});
    let mut cluster = new_cluster(spec);
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 0);
    cluster.settle(reconcile);
    assert_eq!(status(&cluster).3, Vec::<String>::new());
    exit_pod(&mut cluster, 0, 0);
    cluster.settle(reconcile);
    assert_eq!((status(&cluster), running(&cluster).len()), ((0, 2, 0, types(&["SuccessCriteriaMet", "Complete"])), 0));
}

#[test]
fn failure_takes_precedence_over_success_policy() {
    let policy = json!({"rules": [{"succeededCount": 1}]});
    let mut cluster =
        new_cluster(json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "backoffLimit": 0,
        "successPolicy": policy}));
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 0);
    exit_pod(&mut cluster, 0, 1);
    cluster.settle(reconcile);
    assert_eq!(status(&cluster).3, types(&["FailureTarget", "Failed"]));
}

#[test]
fn deletes_job_after_ttl() {
    let mut cluster = new_cluster(json!({"completions": 1, "parallelism": 1, "ttlSecondsAfterFinished": 9}));
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 0);
    cluster.settle(reconcile);
    assert_eq!(reconcile(&cluster).after, Some(Duration::from_secs(9)));
    cluster.now = 9;
    assert!(matches!(
        reconcile(&cluster).writes().next().expect("a write").action,
        crate::framework::plan::Action::Delete { .. }
    ));
}

/// Otherwise a terminating namespace could never be deleted.
#[test]
fn removes_finalizers_when_creates_fail() {
    let mut cluster = new_cluster(json!({"completions": 2, "parallelism": 1}));
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 0);
    let (job, pods) = (cluster.one::<Job>(), cluster.all::<Pod>());
    let backoff = PodBackoff::default();
    let after_failure = Input {
        job: &job,
        pods: &pods,
        backoff: &backoff,
        failure: Some("the namespace is being terminated"),
        now: at(cluster.now),
    };
    let plan = plan(Plan::nothing(), &after_failure);
    let first_create =
        plan.writes().position(|write| matches!(write.action, crate::framework::plan::Action::Create { .. }));
    assert_eq!(first_create, Some(2), "creates follow the status write and the finalizer removal: {plan:?}");
}

#[test]
fn adopted_surplus_pod_is_not_a_failure() {
    let mut cluster = new_cluster(json!({"completions": 1, "parallelism": 1}));
    for name in ["a", "b"] {
        let mut pod = crate::testing::running(name, "n", Some(1));
        pod.metadata.labels = Some(labels(&[("app", "j")]));
        cluster.add(&pod);
    }
    cluster.settle(reconcile);
    assert_eq!((running(&cluster).len(), status(&cluster)), (1, (1, 0, 0, vec![])));
}

#[test]
fn finds_job_name_of_pod() {
    let owner = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "u", "controller": true}]);
    let (finalizers, job_labels) = (json!([JOB_TRACKING_FINALIZER]), json!({JOB_NAME_LABEL: "n"}));
    for (metadata, expected) in [
        (json!({"ownerReferences": owner}), Some("j")),
        (json!({"labels": job_labels, "finalizers": finalizers}), Some("n")),
        (json!({"labels": job_labels}), None),
        (json!({"finalizers": finalizers}), Some("")),
    ] {
        let pod: Pod = serde_json::from_value(json!({ "metadata": metadata })).expect("a pod");
        assert_eq!(name_of(&pod), expected, "{metadata}");
    }
}

#[test]
fn large_template_shrinks_the_batch() {
    let mut cluster = new_cluster(json!({"parallelism": 20}));
    cluster.change::<Job>("j", &large_template());
    // A template of just over 1 MiB fits three times into a batch of 4 MiB.
    assert_eq!(created(&reconcile(&cluster), "Pod"), 3);
}

#[test]
fn completed_indexes_are_skipped_as_ranges() {
    let mut cluster = new_cluster(json!({"completions": i32::MAX, "parallelism": 5, "completionMode": "Indexed"}));
    cluster.change::<Job>("j", &json!({"status": {"completedIndexes": format!("0-{}", i32::MAX - 3)}}));
    assert_eq!(within_deadline(move || created(&reconcile(&cluster), "Pod")), 2);
}

#[test]
fn counters_saturate() {
    let mut cluster = new_cluster(json!({"parallelism": 2, "backoffLimit": i32::MAX}));
    cluster.settle(reconcile);
    cluster.change::<Job>("j", &json!({"status": {"failed": i32::MAX}}));
    for pod in running(&cluster) {
        let containers = json!([{"name": "c", "restartCount": i32::MAX}]);
        cluster.change::<Pod>(&pod, &json!({"status": {"containerStatuses": containers}}));
    }
    cluster.settle(reconcile);
    exit_pod(&mut cluster, 0, 1);
    cluster.settle(reconcile);
    assert_eq!(status(&cluster).2, i32::MAX);
}

#[test]
fn negative_index_is_not_counted() {
    let mut cluster = new_cluster(json!({"completions": 1, "completionMode": "Indexed"}));
    cluster.settle(reconcile);
    let pod = running(&cluster).remove(0);
    let annotations = json!({"batch.kubernetes.io/job-completion-index": "-1"});
    cluster.change::<Pod>(&pod, &json!({"metadata": {"annotations": annotations}, "status": {"phase": "Succeeded"}}));
    cluster.settle(reconcile);
    assert_eq!(status(&cluster), (1, 0, 0, vec![]));
}

#[test]
fn scale_down_forgets_higher_indexes() {
    let spec = json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 0});
    let mut cluster = new_cluster(spec);
    cluster.change::<Job>("j", &json!({"status": {"completedIndexes": "1-3", "failedIndexes": "4"}}));
    cluster.settle(reconcile);
    assert_eq!(status(&cluster), (1, 1, 0, vec![]));
    assert_eq!(value(&cluster.one::<Job>().status)["completedIndexes"], "1");
}
