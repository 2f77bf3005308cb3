use k8s_openapi::api::apps::v1::StatefulSetSpec;
use serde_json::{Value, json};

use super::*;
use crate::testing::{TestCluster, at, created, labels, large_template, meta, template};

fn cluster_with_set(replicas: i32, overrides: Value) -> TestCluster {
    let mut spec: StatefulSetSpec = serde_json::from_value(json!({"selector": {}, "template": {}})).expect("a spec");
    spec.selector.match_labels = Some(labels(&[("app", "w")]));
    spec.template = template("w", "a");
    spec.replicas = Some(replicas);
    let mut cluster = TestCluster::with(&StatefulSet { metadata: meta("w"), spec, status: None });
    cluster.change::<StatefulSet>("w", &json!({ "spec": overrides }));
    cluster
}

fn reconcile(cluster: &TestCluster) -> Plan {
    plan(&Input {
        set: &cluster.one::<StatefulSet>(),
        pods: &cluster.all::<Pod>(),
        revisions: &cluster.all::<ControllerRevision>(),
        claims: &cluster.all::<PersistentVolumeClaim>(),
        failure: None,
        now: at(cluster.now),
    })
}

/// Lists pods by ordinal and image: `0a 1b` is `w-0` with image `a` and `w-1` with image `b`.
fn pods(cluster: &TestCluster) -> String {
    let pods = cluster.all::<WholePod>();
    let summaries = pods.iter().map(|pod| {
        let image = pod.spec.as_ref().and_then(|spec| spec.containers[0].image.clone()).unwrap_or_default();
        format!("{}{image}", object::name(&**pod).trim_start_matches("w-"))
    });
    summaries.collect::<Vec<_>>().join(" ")
}

fn make_ready(cluster: &mut TestCluster, names: &[&str]) {
    for name in names {
        cluster.set_pod_status(name, "Running", true);
        cluster.settle(reconcile);
    }
}

fn set_image(cluster: &mut TestCluster, image: &str) {
    let template = json!({"spec": {"containers": [{"name": "c", "image": image}]}});
    cluster.change::<StatefulSet>("w", &json!({"spec": {"template": template}}));
    cluster.settle(reconcile);
}

#[test]
fn creates_and_deletes_in_order() {
    let mut cluster = cluster_with_set(2, json!({}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "0a");
    make_ready(&mut cluster, &["w-0", "w-1"]);
    assert_eq!(pods(&cluster), "0a 1a");
    assert!(cluster.all::<WholePod>().iter().all(|pod| pod.metadata.generate_name.as_deref() == Some("w-")));
    cluster.change::<StatefulSet>("w", &json!({"spec": {"replicas": 0}}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "");
    let status = cluster.one::<StatefulSet>().status.clone().expect("a status");
    assert_eq!((status.replicas, status.available_replicas, status.ready_replicas), (0, Some(0), None));
}

#[test]
fn parallel_policy_creates_all_pods() {
    let mut cluster = cluster_with_set(3, json!({"podManagementPolicy": "Parallel", "ordinals": {"start": 5}}));
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "5a 6a 7a");
}

#[test]
fn rolls_out_from_highest_ordinal() {
    let mut cluster = cluster_with_set(2, json!({}));
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0", "w-1"]);
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "0a 1b");
    let status = cluster.one::<StatefulSet>().status.clone().expect("a status");
    assert!(status.current_revision != status.update_revision && status.updated_replicas == Some(1));
    make_ready(&mut cluster, &["w-1"]);
    assert_eq!(pods(&cluster), "0b 1b");
    make_ready(&mut cluster, &["w-0"]);
    let status = cluster.one::<StatefulSet>().status.clone().expect("a status");
    assert_eq!((status.current_revision, status.current_replicas), (status.update_revision, Some(2)));
    assert_eq!(cluster.all::<ControllerRevision>().len(), 2);
}

#[test]
fn replaces_pod_that_never_started() {
    let mut cluster = cluster_with_set(2, json!({}));
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0", "w-1"]);
    set_image(&mut cluster, "wrong");
    assert_eq!(pods(&cluster), "0a 1wrong");
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "0a 1b");
}

#[test]
fn partition_and_on_delete_keep_old_revision() {
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    let mut cluster = cluster_with_set(2, json!({"updateStrategy": rolling}));
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0", "w-1"]);
    set_image(&mut cluster, "b");
    make_ready(&mut cluster, &["w-1"]);
    assert_eq!(pods(&cluster), "0a 1b");
    // Also when it is re-created.
    cluster.set_pod_status("w-0", "Failed", false);
    cluster.settle(reconcile);
    assert_eq!(pods(&cluster), "0a 1b");
    cluster
        .change::<StatefulSet>("w", &json!({"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}));
    make_ready(&mut cluster, &["w-0"]);
    assert_eq!(pods(&cluster), "0a 1b");
    cluster.set_pod_status("w-0", "Failed", false);
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0"]);
    let status = cluster.one::<StatefulSet>().status.clone().expect("a status");
    assert_eq!((&*pods(&cluster), status.current_revision), ("0b 1b", status.update_revision));
}

#[test]
fn replaces_unavailable_pods_first() {
    let rolling = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "50%"}});
    let mut cluster = cluster_with_set(3, json!({"podManagementPolicy": "Parallel", "updateStrategy": rolling}));
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0", "w-1", "w-2"]);
    cluster.set_pod_status("w-0", "Running", false);
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "0b 1a 2a");
    make_ready(&mut cluster, &["w-0"]);
    assert_eq!(pods(&cluster), "0b 1a 2b");
}

#[test]
fn leaves_claim_with_another_controller() {
    let mut cluster = cluster_with_set(
        1,
        json!({"volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": {}}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Retain", "whenDeleted": "Delete"}}),
    );
    cluster.settle(reconcile);
    let owners = |cluster: &TestCluster| -> Vec<String> {
        let claim = cluster.one::<PersistentVolumeClaim>();
        claim.metadata.owner_references.iter().flatten().map(|owner| owner.name.clone()).collect()
    };
    assert_eq!(owners(&cluster), ["w"]);
    let other = json!({"apiVersion": "v1", "kind": "Other", "name": "o", "uid": "o", "controller": true});
    cluster.change::<PersistentVolumeClaim>("d-w-0", &json!({"metadata": {"ownerReferences": [other]}}));
    cluster.settle(reconcile);
    assert_eq!(owners(&cluster), ["o"]);
}

#[test]
fn applies_claim_retention_policy() {
    let templates = json!([{"metadata": {"name": "d"}, "spec": {}}]);
    for (policy, owners) in [("Retain", Value::Null), ("Delete", json!(["w-1"]))] {
        let overrides = json!({"volumeClaimTemplates": templates, "podManagementPolicy": "Parallel",
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy, "whenDeleted": "Retain"}});
        let mut cluster = cluster_with_set(2, overrides);
        cluster.settle(reconcile);
        let names: Vec<String> =
            cluster.all::<PersistentVolumeClaim>().iter().map(|claim| object::name(&**claim).to_owned()).collect();
        assert_eq!(names, ["d-w-0", "d-w-1"]);
        cluster.change::<StatefulSet>("w", &json!({"spec": {"replicas": 1}}));
        cluster.settle(reconcile);
        let claims = cluster.all::<PersistentVolumeClaim>();
        let owners_of = |claim: &PersistentVolumeClaim| {
            claim.metadata.owner_references.as_ref().map(|all| all.iter().map(|it| it.name.clone()).collect::<Vec<_>>())
        };
        assert_eq!(owners_of(&claims[0]), None);
        assert_eq!(json!(owners_of(&claims[1])), owners, "{policy}");
        // A new pod must not use a claim that is deleted with its predecessor.
        cluster.change::<StatefulSet>("w", &json!({"spec": {"replicas": 2}}));
        cluster.settle(reconcile);
        assert_eq!(pods(&cluster), if policy == "Retain" { "0a 1a" } else { "0a" });
    }
}

#[test]
fn pending_pod_is_replaced_only_if_no_container_has_started() {
    let waiting = json!({"name": "c", "state": {"waiting": {"reason": "ErrImagePull"}}});
    let running = json!({"name": "i", "state": {"running": {}}});
    let finished = json!({"name": "i", "state": {"terminated": {"exitCode": 0}}});
    let crashed = json!({"name": "i", "state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 1}}});
    for (node, status, expected) in [
        ("", json!({}), "b"),
        ("n", json!({"containerStatuses": [waiting]}), "b"),
        ("n", json!({"initContainerStatuses": [running], "containerStatuses": [waiting]}), "a"),
        ("n", json!({"initContainerStatuses": [finished], "containerStatuses": [waiting]}), "a"),
        ("n", json!({"initContainerStatuses": [crashed], "containerStatuses": [waiting]}), "a"),
        ("n", json!({"containerStatuses": [running, waiting]}), "a"),
        // The node has not reported yet, so containers may be running.
        ("n", json!({}), "a"),
    ] {
        let mut cluster = cluster_with_set(1, json!({}));
        cluster.settle(reconcile);
        cluster.change::<Pod>("w-0", &json!({"spec": {"nodeName": node}, "status": status}));
        let template = json!({"spec": {"containers": [{"name": "c", "image": "b"}]}});
        cluster.change::<StatefulSet>("w", &json!({"spec": {"template": template}}));
        cluster.settle(reconcile);
        let image = cluster.one::<Pod>().spec.as_ref().and_then(|spec| spec.containers[0].image.clone());
        assert_eq!(image.as_deref(), Some(expected), "{node:?} {status}");
    }
}

#[test]
fn parallel_creation_is_bounded() {
    for replicas in [2000, i32::MAX] {
        let mut cluster = cluster_with_set(replicas, json!({"podManagementPolicy": "Parallel"}));
        assert_eq!(created(&reconcile(&cluster), "Pod"), 500);
        cluster.change::<StatefulSet>("w", &large_template());
        // A template of just over 1 MiB fits three times into a batch of 4 MiB.
        assert_eq!(created(&reconcile(&cluster), "Pod"), 3);
    }
}

#[test]
fn revision_number_saturates() {
    let mut cluster = cluster_with_set(1, json!({}));
    cluster.settle(reconcile);
    let name = object::name(&*cluster.one::<ControllerRevision>()).to_owned();
    cluster.change::<ControllerRevision>(&name, &json!({"revision": i64::MAX}));
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "0b");
}

#[test]
fn scales_down_past_unready_condemned_pods() {
    for (unready, replicas, expected) in [
        (&["w-0"][..], 0, ""),
        (&["w-1"], 1, "0a"),
        (&["w-2"], 1, "0a"),
        (&["w-0"], 1, "0a 1a 2a"),
        (&["w-0", "w-1"], 0, "0a 1a"),
    ] {
        let mut cluster = cluster_with_set(3, json!({}));
        cluster.settle(reconcile);
        make_ready(&mut cluster, &["w-0", "w-1", "w-2"]);
        for name in unready {
            cluster.set_pod_status(name, "Running", false);
        }
        cluster.change::<StatefulSet>("w", &json!({"spec": {"replicas": replicas}}));
        cluster.settle(reconcile);
        assert_eq!(pods(&cluster), expected, "{unready:?} {replicas}");
    }
}

#[test]
fn parallel_rollout_does_not_wait_for_condemned_pods() {
    let mut cluster = cluster_with_set(2, json!({"podManagementPolicy": "Parallel"}));
    cluster.settle(reconcile);
    make_ready(&mut cluster, &["w-0", "w-1"]);
    cluster.change::<Pod>("w-1", &json!({"metadata": {"deletionTimestamp": at(0).to_string(), "finalizers": ["a/b"]}}));
    cluster.change::<StatefulSet>("w", &json!({"spec": {"replicas": 1}}));
    set_image(&mut cluster, "b");
    assert_eq!(pods(&cluster), "0b 1a");
}

#[test]
fn restores_pod_name_label() {
    let mut cluster = cluster_with_set(1, json!({}));
    cluster.settle(reconcile);
    cluster.change::<Pod>("w-0", &json!({"metadata": {"labels": {POD_NAME_LABEL: null}}}));
    cluster.settle(reconcile);
    assert_eq!(object::label(&*cluster.one::<Pod>(), POD_NAME_LABEL), Some("w-0"));
}
