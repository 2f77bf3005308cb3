//! The claims: a journal on each node, to which a pod appends, one that moves, and an idle one that no pod uses.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use e2e::{
    api::{NAMESPACE, items, text},
    wait,
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    DEADLINE,
    ledger::{Files, Writes},
    run::Operator,
};
use crate::volume_move::fixture::{claim_on, node_of, records, volume_dir, writer_set};

#[derive(Clone, Copy)]
pub struct Claim {
    pub name: &'static str,
    /// Where the volume is created.
    pub node: &'static str,
}

pub const JOURNALS: [Claim; 3] =
    [Claim { name: "journal-a", node: "a" }, Claim { name: "journal-b", node: "b" }, MOVABLE];
pub const MOVABLE: Claim = Claim { name: "journal-movable", node: "a" };
pub const IDLE: Claim = Claim { name: "idle", node: "a" };
/// The name of a claim that is restored beside its original.
pub const COPY: &str = "copy";
const IDLE_FILES: usize = 6;

impl Operator {
    pub fn create_volumes(&self) -> Result<()> {
        let writer = e2e::host::example("record-writer")?;
        let mut objects = vec![claim_on(IDLE.name, IDLE.node)];
        for claim in JOURNALS {
            let acknowledged = self.cluster.path(claim.name);
            fs::create_dir(&acknowledged)?;
            fs::write(acknowledged.join("journal"), "")?;
            fs::copy(&writer, acknowledged.join("writer"))
                .context("copy the example record-writer: run `make test-build`")?;
            objects.extend([
                claim_on(claim.name, claim.node),
                writer_set(claim.name, "exec /acknowledged/writer", &acknowledged),
            ]);
        }
        self.cluster.create(&objects)?;
        let dir = self.volume_dir(IDLE)?;
        wait("directory of the idle volume", DEADLINE, || Ok(dir.exists().then_some(())))
    }

    pub fn volume_dir(&self, claim: Claim) -> Result<PathBuf> {
        let volume = self.volume(claim)?;
        Ok(volume_dir(&self.cluster, &volume, node_of(&volume)))
    }

    /// The claim's PersistentVolume.
    pub fn volume(&self, claim: Claim) -> Result<Value> {
        let get = |path: String| self.api().get(&self.machines[0].url(), &path);
        wait(&format!("volume of the claim {}", claim.name), DEADLINE, || {
            let object = get(format!("{NAMESPACE}/persistentvolumeclaims/{}", claim.name))?;
            let name = object["spec"]["volumeName"].as_str();
            name.map(|name| get(format!("/api/v1/persistentvolumes/{name}"))).transpose()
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

pub fn read_journal(dir: &Path) -> Result<Writes> {
    let mut writes = records(&dir.join("journal"))?;
    for page in fs::read_dir(dir.join("pages")).into_iter().flatten() {
        writes.insert(fs::read_to_string(page?.path())?.trim_end_matches('\0').to_owned());
    }
    Ok(writes)
}

pub fn read_files(dir: &Path) -> Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))? {
        let entry = entry?;
        files.insert(entry.file_name().to_string_lossy().into_owned(), fs::read_to_string(entry.path())?);
    }
    Ok(files)
}
