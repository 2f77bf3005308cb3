//! The claims: a journal on each node, to which a pod appends, and an idle one that no pod uses.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use e2e::wait;
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    DEADLINE,
    api::{NAMESPACE, items, text},
    ledger::{Files, Writes},
    run::Operator,
};

#[derive(Clone, Copy)]
pub struct Claim {
    pub name: &'static str,
    pub node: &'static str,
}

pub const JOURNALS: [Claim; 2] = [Claim { name: "journal-a", node: "a" }, Claim { name: "journal-b", node: "b" }];
pub const IDLE: Claim = Claim { name: "idle", node: "a" };
/// The name of a claim that is restored beside its original.
pub const COPY: &str = "copy";
const IDLE_FILES: usize = 6;

/// A write counts as acknowledged once its ID is also in a directory outside the cluster.
const APPEND_SCRIPT: &str = "while sleep 1; do read id </proc/sys/kernel/random/uuid; \
                             echo $id >>/data/journal && echo $id >>/acknowledged/journal; done";

impl Operator {
    pub fn create_volumes(&self) -> Result<()> {
        let mut objects = vec![claim_object(IDLE)];
        for claim in JOURNALS {
            let acknowledged = self.cluster.path(claim.name);
            fs::create_dir(&acknowledged)?;
            fs::write(acknowledged.join("journal"), "")?;
            objects.extend([claim_object(claim), stateful_set(claim, &acknowledged)]);
        }
        self.cluster.create(&objects)?;
        let dir = self.volume_dir(IDLE)?;
        wait("directory of the idle volume", DEADLINE, || Ok(dir.exists().then_some(())))
    }

    pub fn volume_dir(&self, claim: Claim) -> Result<PathBuf> {
        let path = format!("{NAMESPACE}/persistentvolumeclaims/{}", claim.name);
        let storage = self.cluster.path(claim.node).join("agent/storage");
        wait(&format!("volume of the claim {}", claim.name), DEADLINE, || {
            let object = self.api().get(&self.machines[0].url(), &path)?;
            Ok(object["spec"]["volumeName"].as_str().map(|name| storage.join(name)))
        })
    }

    /// Gives the idle volume a content that no backup has. Call it only after that volume was checked.
    pub fn change_idle_volume(&mut self) -> Result<()> {
        let dir = self.volume_dir(IDLE)?;
        let version = self.next_number();
        for index in [0, 1 + version % (IDLE_FILES - 1)] {
            fs::write(dir.join(format!("file-{index}")), version.to_string())?;
        }
        self.idle_versions = vec![read_files(&dir)?];
        self.is_idle_overwritten = false;
        Ok(())
    }

    /// Deletes the claim [`COPY`], and waits until its volume is gone.
    pub fn delete_copy(&self) -> Result<()> {
        let server = self.machines[0].url();
        let path = format!("{NAMESPACE}/persistentvolumeclaims");
        wait("deletion of the restored claim", DEADLINE, || {
            if items(&self.api().get(&server, &path)?["items"]).iter().any(|it| it["metadata"]["name"] == COPY) {
                self.api().write(Method::DELETE, &server, &format!("{path}/{COPY}"), &json!({}))?;
                return Ok(None);
            }
            for volume in items(&self.api().get(&server, "/api/v1/persistentvolumes")?["items"]) {
                ensure!(text(&volume["spec"]["claimRef"]["name"]) != COPY, "{volume}");
            }
            Ok(Some(()))
        })
    }
}

/// Ignores a last line that is still being written.
pub fn read_journal(dir: &Path) -> Result<Writes> {
    let file = dir.join("journal");
    let content = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    Ok(content.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect())
}

pub fn read_files(dir: &Path) -> Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))? {
        let entry = entry?;
        files.insert(entry.file_name().to_string_lossy().into_owned(), fs::read_to_string(entry.path())?);
    }
    Ok(files)
}

fn claim_object(claim: Claim) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": claim.name, "annotations": {"volume.kubernetes.io/selected-node": claim.node}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

fn stateful_set(claim: Claim, acknowledged: &Path) -> Value {
    let mounts = ["data", "acknowledged"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let pod = json!({
        "terminationGracePeriodSeconds": 1,
        "nodeSelector": {"kubernetes.io/hostname": claim.node},
        "containers": [
            {"name": "c", "image": "busybox", "command": ["sh", "-c", APPEND_SCRIPT], "volumeMounts": mounts},
        ],
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": claim.name}},
            {"name": "acknowledged", "hostPath": {"path": acknowledged}},
        ],
    });
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": claim.name}, "spec": {
        "selector": {"matchLabels": {"app": claim.name}},
        "template": {"metadata": {"labels": {"app": claim.name}}, "spec": pod},
    }})
}
