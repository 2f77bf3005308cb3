//! The objects that simulated users create and edit.

use api::well_known::LOCAL_PROVISIONER;
use fastrand::Rng;
use serde_json::{Value, json};

use super::{
    api_server::{NAMESPACE, uid},
    check::{MIN_AVAILABLE, NODE_CAPACITY},
};

/// The workloads from which each run picks some: a DaemonSet, a CronJob, a StatefulSet, a PersistentVolumeClaim, a
/// Deployment and a Job, in this order.
pub const WORKLOADS: [&str; 6] = ["agent", "cron", "db", "disk", "web", "work"];

const DRIVER: &str = "driver.example.org";

/// Returns the plural and the object for a name.
pub fn manifest(name: &str) -> (&'static str, Value) {
    let workload = |overrides: Value| {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers(0)}});
        let mut spec = json!({"selector": {"matchLabels": labels}, "template": template});
        crate::testing::merge(&mut spec, &overrides);
        spec
    };
    let job = |ttl: Option<i32>| {
        json!({"completions": 4, "parallelism": 2, "backoffLimit": 100, "ttlSecondsAfterFinished": ttl,
            "template": {"metadata": {}, "spec": {"restartPolicy": "Never", "containers": containers(0)}}})
    };
    let claim = |class: &str| {
        json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class,
            "resources": {"requests": {"storage": "1Gi"}}})
    };
    let (plural, spec) = match name {
        "agent" => ("daemonsets", workload(json!({}))),
        "budget" => (
            "poddisruptionbudgets",
            json!({"minAvailable": MIN_AVAILABLE, "selector": {"matchLabels": {"app": "web"}}}),
        ),
        "cron" => (
            "cronjobs",
            json!({"schedule": "* * * * *", "concurrencyPolicy": "Forbid", "jobTemplate": {"spec": job(None)}}),
        ),
        "db" => {
            let data = json!({"metadata": {"name": "data"}, "spec": claim("local")});
            ("statefulsets", workload(json!({"replicas": 3, "serviceName": "db", "volumeClaimTemplates": [data]})))
        }
        "disk" => ("persistentvolumeclaims", claim("driver")),
        "quota" => ("resourcequotas", json!({"hard": {"pods": "5"}})),
        "web" => ("deployments", workload(json!({"replicas": 4, "revisionHistoryLimit": 2, "strategy": rolling(0)}))),
        "work" => ("jobs", job(Some(90))),
        // Any other name is a StorageClass, `local` or `driver`. It has no spec and no namespace.
        _ => {
            let (provisioner, mode) =
                if name == "local" { (LOCAL_PROVISIONER, "WaitForFirstConsumer") } else { (DRIVER, "Immediate") };
            let class = json!({"metadata": {"name": name}, "provisioner": provisioner, "reclaimPolicy": "Delete",
                "volumeBindingMode": mode});
            return ("storageclasses", class);
        }
    };
    let mut object = json!({"metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec});
    if name == "quota" {
        // A quota admits nothing until its status is set.
        object["status"] = json!({"hard": {"pods": "5"}, "used": {"pods": "0"}});
    }
    (plural, object)
}

fn containers(version: usize) -> Value {
    json!([{"name": "c", "image": format!("v{version}")}])
}

fn rolling(max_unavailable: usize) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": max_unavailable}})
}

/// Returns a random edit. Some restore an earlier state.
pub fn edit(name: &str, version: usize, rng: &mut Rng) -> Option<Value> {
    let spec = match (name, rng.usize(..4)) {
        ("web", 0) => json!({"replicas": rng.usize(1..7)}),
        ("web", 1) if rng.usize(..10) < 3 => json!({"strategy": {"type": "Recreate", "rollingUpdate": null}}),
        ("web", 1) => json!({"strategy": rolling(rng.usize(..3))}),
        ("db", 0 | 1) => json!({"replicas": rng.usize(..4)}),
        ("agent" | "db" | "web", _) => json!({"template": {"spec": {"containers": containers(version % 3)}}}),
        _ => return None,
    };
    Some(json!({"spec": spec}))
}

pub fn node(name: &str) -> (&'static str, Value) {
    let status = json!({"allocatable": {"cpu": "64", "memory": "64Gi", "pods": NODE_CAPACITY.to_string()},
        "conditions": [{"type": "Ready", "status": "True"}]});
    let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
    ("nodes", json!({"metadata": metadata, "spec": {}, "status": status}))
}

/// Returns the volume that a driver provisions for a claim.
pub fn volume(claim: &Value) -> Value {
    let (name, claim_spec) = (format!("pvc-{}", uid(claim)), &claim["spec"]);
    let claim_ref = json!({"kind": "PersistentVolumeClaim", "namespace": NAMESPACE, "name": claim["metadata"]["name"],
        "uid": uid(claim)});
    json!({"metadata": {"name": name}, "spec": {"accessModes": claim_spec["accessModes"], "claimRef": claim_ref,
        "capacity": claim_spec["resources"]["requests"], "csi": {"driver": DRIVER, "volumeHandle": name},
        "persistentVolumeReclaimPolicy": "Delete", "storageClassName": "driver"}})
}
