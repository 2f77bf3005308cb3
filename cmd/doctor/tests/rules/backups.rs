//! Claims that are in no backup.

use doctor::{Report, Scope};
use serde_json::{Value, json};

use crate::{
    fixtures::{NOW, cluster},
    summaries,
};

#[test]
fn all_claims_without_a_backup_are_one_finding() {
    let objects = [bound("a", json!({})), bound("b", json!({}))].concat();
    let found = summaries(&diagnose(&objects, &[], json!({"time": NOW})));
    let [finding] = found.as_slice() else { panic!("{found:?}") };
    assert!(finding.starts_with("Warning no-backup Server: 2 claims are in no complete backup: shop/a, shop/b"));
    assert!(finding.contains("minik8s install --backup-repository"), "{finding}");
}

#[test]
fn only_a_backup_on_another_file_system_ends_the_finding() {
    let schedule = json!({"lastSuccess": NOW, "failures": 0});
    let same_disk = json!({"time": NOW, "repository": "/r", "sameFileSystemAs": "node a", "protectedUntil": 0});
    let earlier = json!({"time": NOW - 600, "protectedUntil": NOW - 600});
    for (status, expected) in [
        (json!({"lastBackup": {"time": NOW, "protectedUntil": NOW}}), ""),
        (json!({"lastBackup": earlier}), "The last complete backup is from 10m ago"),
        (json!({"lastBackup": earlier, "backupSchedule": schedule}), ""),
        (json!({"lastBackup": earlier, "backupSchedule": {"failures": 1}}), "; sudo minik8s backup create"),
        (json!({"lastBackup": same_disk}), "/r is on the same file system as the data of node a"),
        (json!({"lastBackup": same_disk, "backupSchedule": schedule}), "/r is on the same file system"),
        // A backup without external volumes has left out a claim of this kind.
        (json!({"lastBackup": {"time": NOW}}), "1 claim is in no complete backup"),
        (json!({"development": true}), ""),
    ] {
        let mut status = status;
        status["time"] = NOW.into();
        let found = summaries(&diagnose(&bound("a", json!({})), &[], status.clone())).concat();
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{status}: {found}");
    }
}

#[test]
fn excluded_ephemeral_muted_or_unreadable_is_no_finding() {
    let excluded = json!({"annotations": {"backup.minik8s.io/exclude": "true"}});
    let of_pod = json!({"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "web", "controller": true}]});
    let mut excluded_volume = bound("a", json!({}));
    excluded_volume[1]["PersistentVolume"]["metadata"]["annotations"] = excluded["annotations"].clone();
    let mute = json!({"name": "kube-system", "namespace": "", "annotations": {"minik8s.io/doctor-mute": "no-backup"}});
    let muted = [bound("a", json!({})), vec![json!({"Namespace": {"metadata": mute}})]].concat();
    for objects in [bound("a", excluded), bound("a", of_pod), excluded_volume, muted] {
        assert_eq!(summaries(&diagnose(&objects, &[], json!({"time": NOW}))), [""; 0]);
    }
    let plain = bound("a", json!({}));
    assert!(diagnose(&plain, &["PersistentVolume".to_owned()], json!({"time": NOW})).findings.is_empty());
    assert!(diagnose(&plain, &[], json!({})).findings.is_empty(), "the status is forbidden");
}

#[test]
fn status_says_that_the_backup_is_on_the_data_disk() {
    let status = json!({"time": NOW, "lastBackup": {"time": NOW, "sameFileSystemAs": "server a"}});
    let summary =
        doctor::diagnose_status(&serde_json::from_value(status).expect("a status"), &Default::default()).summary;
    assert!(summary[1].contains("same file system as the data of server a"), "{summary:?}");
}

/// A claim and its volume, both a minute old.
fn bound(name: &str, mut metadata: Value) -> Vec<Value> {
    metadata["name"] = name.into();
    metadata["creationTimestamp"] = "60s ago".into();
    let claim = json!({"metadata": metadata, "spec": {"volumeName": name}, "status": {"phase": "Bound"}});
    let volume = json!({"metadata": {"name": name, "namespace": "", "creationTimestamp": "60s ago"}});
    vec![json!({"PersistentVolumeClaim": claim}), json!({"PersistentVolume": volume})]
}

fn diagnose(objects: &[Value], forbidden: &[String], status: Value) -> Report {
    let mut cluster = cluster(objects, forbidden);
    cluster.servers.status = serde_json::from_value(status).expect("a status");
    doctor::diagnose(&cluster, &Scope::Cluster)
}
