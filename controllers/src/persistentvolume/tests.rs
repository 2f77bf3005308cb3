//! Tests of binding, provisioning, expanding and reclaiming volumes.

use serde_json::{Value, from_value};

use super::*;
use crate::{
    framework::plan::Action,
    testing::{TestCluster, at, time},
};

fn new_cluster(waits_for_consumer: bool) -> TestCluster {
    let claim: PersistentVolumeClaim = from_value(json!({
        "metadata": {"name": "c", "namespace": "default", "uid": "u", "resourceVersion": "1", "finalizers": [PVC_PROTECTION]},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local", "resources": {"requests": {"storage": "1Gi"}}},
    }))
    .expect("a claim");
    let mut cluster = TestCluster::with(&claim);
    let mode = if waits_for_consumer { "WaitForFirstConsumer" } else { "Immediate" };
    let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL_PROVISIONER, "volumeBindingMode": mode, "reclaimPolicy": "Delete"});
    cluster.add(&from_value::<StorageClass>(class).expect("a class"));
    cluster
        .add(&from_value::<Node>(json!({"metadata": {"name": "a", "labels": {HOSTNAME_LABEL: "a"}}})).expect("a node"));
    cluster
}

fn reconcile(cluster: &TestCluster) -> Plan {
    let (volumes, nodes) = (cluster.all::<PersistentVolume>(), cluster.all::<Node>());
    let claims = cluster.all::<PersistentVolumeClaim>();
    let mut plan = Plan::nothing();
    for claim in &claims {
        let (pods, class) = (cluster.all::<Pod>(), cluster.one::<StorageClass>());
        let input = ClaimInput {
            claim,
            volumes: &volumes,
            class: Some(&class),
            default_class: None,
            nodes: &nodes,
            pods: &pods,
            now: at(cluster.now),
        };
        plan = plan_claim(&input).steps.into_iter().fold(plan, Plan::then);
    }
    if plan.steps.is_empty() {
        for volume in &volumes {
            let claim = claims.iter().find(|claim| matches_claim_ref(volume, claim)).map(|claim| &**claim);
            let class = cluster.one::<StorageClass>();
            let input = VolumeInput { volume, claim, class: Some(&class), nodes: &nodes, now: at(cluster.now) };
            plan = plan_volume(&input).steps.into_iter().fold(plan, Plan::then);
        }
    }
    plan
}

/// Does the scheduler's part for the claim, and lets the controller settle.
fn select_node(cluster: &mut TestCluster) {
    let annotations = json!({SELECTED_NODE_ANNOTATION: "a"});
    cluster.change::<PersistentVolumeClaim>("c", &json!({"metadata": {"annotations": annotations}}));
    cluster.settle(reconcile);
}

/// Returns the phases of the claim and the volume.
fn phases(cluster: &TestCluster) -> (Value, Value) {
    let phase = |object: Option<Value>| object.map_or(Value::Null, |object| object["status"]["phase"].clone());
    let claim = cluster.all::<PersistentVolumeClaim>().first().map(|item| value(&**item));
    (phase(claim), phase(cluster.all::<PersistentVolume>().first().map(|item| value(&**item))))
}

#[test]
fn binds_prebound_volume_on_another_node() {
    let mut cluster = new_cluster(true);
    let volume = json!({"metadata": {"name": "pvc-u"}, "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local",
        "capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "default", "name": "c", "uid": "u"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": ["b"]}]}]}}}});
    cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
    select_node(&mut cluster);
    assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
}

#[test]
fn warns_about_multi_node_access_to_local_volume() {
    for (mode, driver, is_reported) in [
        ("ReadWriteMany", LOCAL_PROVISIONER, true),
        ("ReadOnlyMany", LOCAL_PROVISIONER, true),
        ("ReadWriteOnce", LOCAL_PROVISIONER, false),
        ("ReadWriteMany", "nfs.csi.k8s.io", false),
    ] {
        let claim: PersistentVolumeClaim = from_value(json!({"spec": {"accessModes": [mode]}})).expect("a claim");
        let volume: PersistentVolumeSpec =
            from_value(json!({"csi": {"driver": driver, "volumeHandle": "h"}})).expect("a volume");
        assert_eq!(single_node_warning(&claim, &volume).is_some(), is_reported, "{mode} {driver}");
    }
}

#[test]
fn ephemeral_volumes_and_those_of_an_annotated_class_skip_the_trash() {
    for (name, annotation, expected) in
        [("data-web", "true", None), ("data-web", "false", Some("false")), ("web-data", "true", Some("false"))]
    {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "p", "controller": true});
        let claim = from_value(json!({"metadata": {"name": name, "ownerReferences": [owner]}})).expect("a claim");
        let metadata = json!({"annotations": {OPT_OUT_ANNOTATION: annotation}});
        let class = from_value(json!({"metadata": metadata, "provisioner": LOCAL_PROVISIONER})).expect("a class");
        let mut cluster = TestCluster::with(&claim);
        cluster.settle(|cluster| match cluster.all::<PersistentVolume>().is_empty() {
            true => provision_local(&claim, &class, &Node::default())
                .steps
                .into_iter()
                .take(1)
                .fold(Plan::nothing(), Plan::then),
            false => Plan::nothing(),
        });
        let volume = cluster.one::<PersistentVolume>();
        assert_eq!(object::annotation(&*volume, OPT_OUT_ANNOTATION), expected, "{name} {annotation}");
    }
}

#[test]
fn opt_out_ends_with_its_class() {
    let annotations = BTreeMap::from(trash_opt_out::INHERITED);
    let volume = from_value(json!({"metadata": {"name": "v", "annotations": annotations}})).expect("a volume");
    let mut cluster = TestCluster::with::<PersistentVolume>(&volume);
    cluster.settle(|cluster| {
        let write = trash_opt_out::sync(&cluster.one::<PersistentVolume>(), None);
        Plan::nothing().then(Step::parallel(write.into_iter().collect()))
    });
    assert_eq!(object::annotation(&*cluster.one::<PersistentVolume>(), OPT_OUT_ANNOTATION), None);
}

#[test]
fn existing_volume_follows_the_opt_out_of_its_class_unless_it_has_its_own() {
    let mut cluster = new_cluster(true);
    select_node(&mut cluster);
    // (what is annotated, with which value, the volume's resulting value)
    for (step, (target, setting, expected)) in [
        ("class", Some("false"), Some("false")),
        ("class", None, None),
        ("class", Some("false"), Some("false")),
        ("volume", Some("true"), Some("true")),
        ("volume", Some("false"), Some("false")),
        ("class", None, Some("false")),
    ]
    .into_iter()
    .enumerate()
    {
        let patch = json!({"metadata": {"annotations": {OPT_OUT_ANNOTATION: setting}}});
        if target == "class" {
            cluster.change::<StorageClass>("local", &patch);
        } else {
            cluster.change::<PersistentVolume>("pvc-u", &patch);
        }
        cluster.settle(reconcile);
        let volume = cluster.one::<PersistentVolume>();
        assert_eq!(object::annotation(&*volume, OPT_OUT_ANNOTATION), expected, "step {step}");
    }
}

#[test]
fn provisions_volume_on_selected_node() {
    let mut cluster = new_cluster(true);
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, Value::Null));
    select_node(&mut cluster);
    assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
    let volume = cluster.one::<PersistentVolume>();
    assert_eq!((object::name(&*volume), object::label(&*volume, VOLUME_NODE_LABEL)), ("pvc-u", Some("a")));
    // A claim in use is not deleted.
    let pod = json!({"metadata": {"name": "p", "namespace": "default"},
        "spec": {"nodeName": "a", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
    let usage = |cluster: &TestCluster| {
        let conditions = value(&*cluster.one::<PersistentVolumeClaim>())["status"]["conditions"].clone();
        (conditions[0]["reason"].as_str().map(str::to_owned), conditions.as_array().map(Vec::len))
    };
    assert_eq!(usage(&cluster), (Some("NoPodsUsingPVC".to_owned()), Some(1)));
    cluster.add(&from_value::<Pod>(pod).expect("a pod"));
    cluster.settle(reconcile);
    assert_eq!(usage(&cluster), (Some("PodUsingPVC".to_owned()), Some(1)));
    cluster.change::<PersistentVolumeClaim>("c", &json!({"metadata": {"deletionTimestamp": time(1)}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
    cluster.set_pod_status("p", "Succeeded", false);
    cluster.change::<Pod>("p", &json!({"metadata": {"deletionTimestamp": time(1)}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, json!("Released")));
    cluster.change::<Node>("a", &json!({"metadata": {"labels": {HOLLOW_AGENT_LABEL: "t"}}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, Value::Null), "a hollow node does not block deletion");
}

#[test]
fn unsupported_claim_gets_no_empty_directory() {
    let data_source_ref =
        |group: &str, kind: &str| json!({"dataSourceRef": {"apiGroup": group, "kind": kind, "name": "x"}});
    for (spec, expected) in [
        (data_source_ref("", "PersistentVolumeClaim"), "ProvisioningFailed"),
        (data_source_ref("snapshot.storage.k8s.io", "VolumeSnapshot"), "ProvisioningFailed"),
        (json!({"selector": {"matchLabels": {"a": "b"}}}), "ProvisioningFailed"),
        (json!({"volumeMode": "Block"}), "ProvisioningFailed"),
        (data_source_ref("example.com", "Hello"), "Provisioning"),
    ] {
        let mut cluster = new_cluster(true);
        let change = json!({"metadata": {"annotations": {SELECTED_NODE_ANNOTATION: "a"}}, "spec": spec});
        cluster.change::<PersistentVolumeClaim>("c", &change);
        let (claim, class) = (&cluster.one::<PersistentVolumeClaim>(), cluster.one::<StorageClass>());
        let (class, nodes) = (Some(&*class), &cluster.all::<Node>());
        let plan =
            plan_claim(&ClaimInput { claim, volumes: &[], class, default_class: None, nodes, pods: &[], now: at(0) });
        let events: Vec<_> = plan.events.iter().filter_map(|events| Some(events.on_success.as_ref()?.reason)).collect();
        assert_eq!((plan.writes().count(), events), (0, vec![expected]), "{spec}");
    }
}

#[test]
fn populator_rebinds_its_volume() {
    let mut cluster = new_cluster(true);
    let mut populated = value(&*cluster.one::<PersistentVolumeClaim>());
    select_node(&mut cluster);
    let source = json!({"apiGroup": "example.com", "kind": "Hello", "name": "x"});
    let new_metadata = json!({"name": "d", "uid": "w", "annotations": {SELECTED_NODE_ANNOTATION: "a"}});
    crate::testing::merge(&mut populated, &json!({"metadata": new_metadata, "spec": {"dataSourceRef": source}}));
    cluster.add(&from_value::<PersistentVolumeClaim>(populated).expect("a claim"));
    cluster.change::<PersistentVolume>("pvc-u", &json!({"spec": {"claimRef": {"name": "d", "uid": "w"}}}));
    cluster.settle(reconcile);
    let claims = cluster.all::<PersistentVolumeClaim>();
    let bindings = claims.iter().map(|claim| (volume_name(claim), value(&**claim)["status"]["phase"].clone()));
    assert_eq!(bindings.collect::<Vec<_>>(), [(Some("pvc-u"), json!("Lost")), (Some("pvc-u"), json!("Bound"))]);
    assert_eq!(phases(&cluster).1, "Bound");
}

#[test]
fn bound_volume_is_protected_and_expands() {
    let mut cluster = new_cluster(true);
    select_node(&mut cluster);
    let size = |cluster: &TestCluster| {
        value(&*cluster.one::<PersistentVolumeClaim>())["status"]["capacity"]["storage"].clone()
    };
    assert_eq!(size(&cluster), "1Gi");
    cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"resources": {"requests": {"storage": "3Gi"}}}}));
    cluster.settle(reconcile);
    assert_eq!(size(&cluster), "3Gi");
    assert_eq!(value(&*cluster.one::<PersistentVolumeClaim>())["status"]["allocatedResources"]["storage"], "3Gi");
    let deleted = json!({"metadata": {"finalizers": [PV_PROTECTION_FINALIZER], "deletionTimestamp": time(1)}});
    cluster.change::<PersistentVolume>("pvc-u", &deleted);
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
    // While the node exists, it must remove the directory first.
    cluster.change::<PersistentVolumeClaim>("c", &json!({"metadata": {"deletionTimestamp": time(1)}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, json!("Released")));
    cluster.change::<PersistentVolume>("pvc-u", &json!({"metadata": {"labels": {VOLUME_NODE_LABEL: "gone"}}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, Value::Null));
}

#[test]
fn does_not_bind_too_small_volume() {
    let mut cluster = new_cluster(false);
    let volume = json!({"metadata": {"name": "v", "resourceVersion": "1"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Mi"}, "storageClassName": "local", "hostPath": {"path": "/x"}}});
    cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"volumeName": "v"}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (Value::Null, Value::Null), "it waits for the volume");
    cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
    assert_eq!(cluster.settle(reconcile), [""; 0]);
    assert_eq!(phases(&cluster), (Value::Null, json!("Available")));
    cluster.change::<PersistentVolume>("v", &json!({"spec": {"capacity": {"storage": "1Gi"}}}));
    cluster.settle(reconcile);
    assert_eq!(phases(&cluster), (json!("Bound"), json!("Bound")));
    assert_eq!(object::annotation(&*cluster.one::<PersistentVolumeClaim>(), BIND_COMPLETED_ANNOTATION), Some("yes"));
}

#[test]
fn assigns_default_storage_class() {
    let mut claim = (*new_cluster(true).one::<PersistentVolumeClaim>()).clone();
    let mut reconcile = |named: Option<&str>| {
        claim.spec.get_or_insert_default().storage_class_name = named.map(str::to_owned);
        let default_class = Some("local");
        plan_claim(&ClaimInput {
            claim: &claim,
            volumes: &[],
            class: None,
            default_class,
            nodes: &[],
            pods: &[],
            now: at(0),
        })
    };
    let (unnamed, empty_class) = (reconcile(None), reconcile(Some("")));
    let Some(Action::Merge { patch, .. }) = unnamed.writes().next().map(|write| &write.action) else {
        panic!("expected a patch: {unnamed:?}")
    };
    assert_eq!(patch["spec"], json!({"storageClassName": "local"}));
    assert_eq!(
        empty_class.events[0].on_success.as_ref().map(|note| note.reason),
        Some("FailedBinding"),
        "an empty class is not defaulted"
    );
    let class = |name: &str, created: i64, is_default: &str| -> Arc<StorageClass> {
        let metadata = json!({"name": name, "creationTimestamp": time(created), "annotations": {DEFAULT_STORAGE_CLASS_ANNOTATION: is_default}});
        Arc::new(from_value(json!({"metadata": metadata, "provisioner": "p"})).expect("a class"))
    };
    let classes = [class("old", 0, "true"), class("b", 1, "true"), class("a", 1, "true"), class("c", 2, "false")];
    assert_eq!(default_class_name(&classes), Some("a"));
}

#[test]
fn warns_about_lost_or_taken_volume() {
    let mut cluster = new_cluster(true);
    cluster.change::<PersistentVolumeClaim>("c", &json!({"spec": {"volumeName": "v"}}));
    let events = |cluster: &TestCluster, bound_claim_uid: Option<&str>| {
        let volume = |uid: &str| {
            let claim_reference = json!({"name": "c", "uid": uid});
            Arc::new(
                from_value(json!({"metadata": {"name": "v"}, "spec": {"claimRef": claim_reference}}))
                    .expect("a volume"),
            )
        };
        let volumes: Vec<Arc<PersistentVolume>> = bound_claim_uid.into_iter().map(volume).collect();
        let claim = &cluster.one::<PersistentVolumeClaim>();
        let input = ClaimInput {
            claim,
            volumes: &volumes,
            class: None,
            default_class: None,
            nodes: &[],
            pods: &[],
            now: at(0),
        };
        let plan = plan_claim(&input);
        plan.events.into_iter().filter_map(|events| Some(events.on_success?.reason)).collect::<Vec<_>>().join(" ")
    };
    assert_eq!((events(&cluster, None), events(&cluster, Some("former"))), (String::new(), "FailedBinding".to_owned()));
    cluster.change::<PersistentVolumeClaim>("c", &json!({"status": {"phase": "Bound"}}));
    assert_eq!((events(&cluster, None), events(&cluster, Some("u"))), ("ClaimLost".to_owned(), String::new()));
}

#[test]
fn unreclaimable_volume_fails() {
    let csi = json!({"driver": "d", "volumeHandle": "h"});
    for (policy, source, expected) in [
        ("Retain", json!({"hostPath": {"path": "/x"}}), "Released"),
        ("Delete", json!({"hostPath": {"path": "/x"}}), "Failed"),
        ("Recycle", json!({"hostPath": {"path": "/x"}}), "Failed"),
        ("Delete", json!({ "csi": csi }), "Released"),
    ] {
        let mut spec = json!({"persistentVolumeReclaimPolicy": policy, "claimRef": {"name": "c", "uid": "gone"}});
        crate::testing::merge(&mut spec, &source);
        let volume = from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume");
        let plan = plan_volume(&VolumeInput { volume: &volume, claim: None, class: None, nodes: &[], now: at(0) });
        let Some(Action::Merge { patch, .. }) = plan.writes().next().map(|write| &write.action) else {
            panic!("a patch: {plan:?}")
        };
        assert_eq!(patch["status"]["phase"], expected, "{policy} {source}");
    }
}

#[test]
fn claim_ref_matches_by_uid() {
    let claim = new_cluster(false).one::<PersistentVolumeClaim>();
    for (claim_reference, expected) in [
        (json!(null), true),
        (json!({"name": "c"}), true),
        (json!({"name": "c", "uid": ""}), true),
        (json!({"name": "c", "uid": "u"}), true),
        (json!({"name": "c", "uid": "later"}), false),
    ] {
        let volume = json!({"metadata": {"name": "v"}, "spec": {"claimRef": claim_reference}});
        assert_eq!(matches_claim_ref(&from_value(volume).expect("a volume"), &claim), expected, "{claim_reference}");
    }
}

#[test]
fn prefers_smallest_existing_volume() {
    let mut cluster = new_cluster(false);
    for (name, size) in [("large", "9Gi"), ("small", "2Gi"), ("tiny", "1Mi")] {
        let volume = json!({"metadata": {"name": name, "resourceVersion": "1"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": size}, "storageClassName": "local", "hostPath": {"path": "/x"}}});
        cluster.add(&from_value::<PersistentVolume>(volume).expect("a volume"));
    }
    cluster.settle(reconcile);
    assert_eq!(volume_name(&cluster.one::<PersistentVolumeClaim>()), Some("small"));
}

#[test]
fn scheduled_pod_protects_its_claim() {
    let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
    let ephemeral = json!({"name": "v", "ephemeral": {}});
    for (volume, node, phase, grace, owner, is_protected) in [
        (&named, "a", "Running", None, "", true),
        (&named, "a", "Succeeded", None, "", true),
        (&named, "a", "Failed", Some(0), "", true),
        (&named, "", "Pending", None, "", false),
        (&ephemeral, "a", "Succeeded", None, "uid", true),
        (&ephemeral, "a", "Running", Some(30), "uid", true),
        // In a foreground deletion the pod waits for its claim.
        (&ephemeral, "a", "Running", Some(0), "uid", false),
        (&ephemeral, "a", "Running", None, "former", false),
    ] {
        let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": owner, "controller": true}]);
        let metadata = json!({"name": "p-v", "deletionTimestamp": time(1), "finalizers": [PVC_PROTECTION], "ownerReferences": owners});
        let claim = from_value(json!({ "metadata": metadata })).expect("a claim");
        let metadata = json!({"name": "p", "uid": "uid", "deletionGracePeriodSeconds": grace,
            "deletionTimestamp": grace.map(time)});
        let pod =
            json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": [volume]}, "status": {"phase": phase}});
        let pods = [Arc::new(from_value(pod.clone()).expect("a pod"))];
        let input = ClaimInput {
            claim: &claim,
            volumes: &[],
            class: None,
            default_class: None,
            nodes: &[],
            pods: &pods,
            now: at(2),
        };
        assert_eq!(plan_claim(&input).steps.is_empty(), is_protected, "{pod} {owner}");
    }
}

#[test]
fn rebound_volume_reports_its_size_before_an_unfinished_expansion() {
    let mut cluster = new_cluster(true);
    select_node(&mut cluster);
    let metadata = json!({"annotations": {PRE_RESIZE_CAPACITY_ANNOTATION: "5Mi"}});
    cluster.change::<PersistentVolume>("pvc-u", &json!({"metadata": metadata, "spec": {"csi": {"driver": "d"}}}));
    cluster.change::<PersistentVolumeClaim>("c", &json!({"status": {"phase": "Pending"}}));
    cluster.settle(reconcile);
    assert_eq!(value(&*cluster.one::<PersistentVolumeClaim>())["status"]["capacity"]["storage"], "5Mi");
}

#[test]
fn enlarged_static_volume_is_not_charged_to_its_claim() {
    let mut cluster = new_cluster(true);
    select_node(&mut cluster);
    let spec = json!({"csi": null, "nfs": {"server": "nas", "path": "/"}, "capacity": {"storage": "200Gi"}});
    cluster.change::<PersistentVolume>("pvc-u", &json!({"spec": spec}));
    cluster.settle(reconcile);
    let status = value(&*cluster.one::<PersistentVolumeClaim>())["status"].clone();
    assert_eq!(status["capacity"]["storage"], "200Gi");
    assert_eq!(status["allocatedResources"], Value::Null);
}

#[test]
fn local_class_with_parameters_provisions_nothing() {
    let claim = from_value(json!({"spec": {}})).expect("a claim");
    for (parameters, is_refused) in [(json!({}), false), (json!({"encrypted": "true"}), true)] {
        let class = from_value(json!({"provisioner": LOCAL_PROVISIONER, "parameters": parameters})).expect("a class");
        assert_eq!(local_unsupported_reason(&claim, &class).is_some(), is_refused);
    }
}
