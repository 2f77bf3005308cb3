//! Claims of `local` and `hostPath` PersistentVolumes.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

use super::Backups;

/// A PersistentVolume on the node `a`, and its claim.
pub fn bound_volume(name: &str, mode: &str, mut spec: Value) -> [Value; 2] {
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let term = json!({"matchExpressions": [{"key": "role", "operator": "In", "values": ["db"]}]});
    spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
    spec["accessModes"] = modes.clone();
    spec["capacity"] = size.clone();
    spec["volumeMode"] = mode.into();
    let claim = json!({"accessModes": modes, "resources": {"requests": size}, "storageClassName": "",
        "volumeMode": mode, "volumeName": name});
    [("PersistentVolume", spec), ("PersistentVolumeClaim", claim)]
        .map(|(kind, spec)| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))
}

#[test]
fn claims_of_static_volumes_are_saved_and_replace_no_data() -> Result<()> {
    let cluster = &Cluster::start("backup-external", &["a role=db"])?;
    let backups = Backups::in_directory(cluster)?;
    let [lost, kept] = ["lost", "kept"].map(|name| cluster.path(name));
    for dir in [&lost, &kept] {
        fs::create_dir(dir)?;
        fs::write(dir.join("file"), "saved")?;
    }
    cluster.create(&bound_volume("lost", "Filesystem", json!({"local": {"path": lost}})))?;
    cluster.create(&bound_volume("kept", "Filesystem", json!({"hostPath": {"path": kept}})))?;
    cluster.create(&bound_volume("raw", "Block", json!({"local": {"path": cluster.path("device")}})))?;
    let wait_until_bound = || {
        let is_bound = |claim: &Value| claim["status"]["phase"] == "Bound";
        cluster.wait("bound claims", seconds(60), || Ok(cluster.get("pvc")?.iter().all(is_bound).then_some(())))
    };
    wait_until_bound()?;
    backups.fails(cluster, "create", "it is a block volume")?;
    cluster.kubectl(&["annotate", "pvc/raw", "backup.minik8s.io/exclude=true"])?;
    backups.run(cluster, "create")?;

    cluster.kubectl(&["delete", "pvc/lost", "pvc/kept", "pv/lost"])?;
    fs::remove_file(lost.join("file"))?;
    fs::write(kept.join("file"), "newer")?;
    backups.run(cluster, "restore -n default")?;
    wait_until_bound()?;
    ensure!(fs::read_to_string(lost.join("file"))? == "saved" && fs::read_to_string(kept.join("file"))? == "newer");
    ensure!(cluster.get("pvc lost")?[0]["spec"]["volumeName"] == "lost");
    assert_eq!(fs::read_to_string(super::volume_dir(cluster, "kept")?.join("file"))?, "saved");
    Ok(())
}
