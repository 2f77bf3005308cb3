//! What must hold after every step.
//!
//! - The store and the volumes accept writes, and have every write in the ledger. The ledger goes back only when the
//!   operator restores a cluster that has no quorum, or replaces the idle volume.
//! - Every server accepts the original credentials. Only a CA rotation ends the admin's certificate.
//! - Once a change has ended, all servers enforce the same settings: those of the last change that was applied.
//! - While a majority of the servers and a node are healthy, a new Deployment becomes Ready there.
//! - A backup or snapshot that reported success restores, with all that was acknowledged before it started.

use std::{fs, mem, path::PathBuf};

use anyhow::{Context, Result, ensure};
use e2e::wait;
use serde_json::json;

use super::{
    DEADLINE,
    ledger::{RestorePoint, Source, check_files, check_writes},
    machine::remove,
    run::{Operator, SERVERS},
    volumes::{COPY, Claim, IDLE, JOURNALS, read_files, read_journal},
    writer,
};

/// Of each kind. Bounds the disk use.
const MAX_RESTORE_POINTS: usize = 4;

impl Operator {
    pub fn check_cluster(&self) -> Result<()> {
        self.wait_for_writes()?;
        let ledger = self.ledger()?;
        for server in &self.machines[SERVERS] {
            // Reads are linearizable, so the first response counts.
            let found = wait("list of Secrets", DEADLINE, || writer::read(&self.api(), &server.url()).map(Some))?;
            check_writes(&format!("the store of server {}", server.name), &ledger.store, &found)?;
            wait("acceptance of the original ServiceAccount token", DEADLINE, || {
                self.api().get_with_token(&server.url(), "/api", &self.token).map(Some)
            })?;
        }
        for claim in JOURNALS {
            check_writes(claim.name, &ledger.journals[claim.name], &read_journal(&self.volume_dir(claim)?)?)?;
        }
        let versions = &ledger.idle_versions[usize::from(self.is_idle_overwritten)..];
        check_files("the idle volume", versions, &read_files(&self.volume_dir(IDLE)?)?)
    }

    pub fn check_new_deployment(&mut self, node: &str) -> Result<()> {
        let name = format!("probe-{}", self.next_number());
        let labels = json!({"app": name});
        let pod = json!({"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": "busybox", "args": ["sleep", "9999"]}]});
        self.apply(&json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}}))?;
        self.kubectl(&format!("rollout status deployment/{name} --timeout=20s"))
            .context("a new Deployment is not Ready")?;
        self.kubectl(&format!("delete deployment/{name} --ignore-not-found")).map(drop)
    }

    pub fn check_new_restore_points(&mut self) -> Result<()> {
        for mut point in mem::take(&mut self.unchecked) {
            self.check_restore_point(&mut point)?;
            self.keep(point)?;
        }
        Ok(())
    }

    /// Like [`Self::check_new_restore_points`], but no later step restores them.
    pub fn check_and_forget_new_restore_points(&mut self) -> Result<()> {
        for mut point in mem::take(&mut self.unchecked) {
            self.check_restore_point(&mut point)?;
            self.forget(point)?;
        }
        Ok(())
    }

    /// Checks that no later step has deleted or damaged a backup.
    pub fn check_repository(&self) -> Result<()> {
        let listing = self.spare.run("backup ls")?;
        for id in &self.backup_ids {
            ensure!(listing.contains(id), "backup {id} is gone:\n{listing}");
        }
        self.spare.run("backup verify").map(drop)
    }

    /// Restores and starts a copy of the cluster on the spare host, and checks its store and its settings.
    pub fn restore_on_spare(&mut self, point: &RestorePoint, is_offline: bool) -> Result<()> {
        if is_offline || !self.spare.attempt(&point.restore_command())?.is_success {
            self.spare.note("unplug the network for the restore");
            self.cluster.network.set_link(self.spare.name, "down")?;
            self.spare.run(&point.restore_command())?;
            self.cluster.network.set_link(self.spare.name, "up")?;
        }
        self.spare.start()?;
        let found = wait("Secrets of the copy", DEADLINE, || {
            writer::read(&self.api_of(&self.spare)?, &self.spare.url()).map(Some)
        })?;
        check_writes("the restored store", &point.ledger.store, &found)?;
        point.ledger.settings.check(&self.api_of(&self.spare)?, &self.spare.url()).map(drop)
    }

    pub fn wipe_spare(&mut self) -> Result<()> {
        self.spare.stop()?;
        remove(&self.spare.data_dir)
    }

    /// Runs a restore of a claim beside its original, and returns the new directory.
    pub fn restore_copy(&self, command: &str, claim: Claim) -> Result<PathBuf> {
        self.machines[0].run(&format!("{command} -n default --claim {} --to-claim {COPY}", claim.name))?;
        self.volume_dir(Claim { name: COPY, ..claim })
    }

    fn check_restore_point(&mut self, point: &mut RestorePoint) -> Result<()> {
        if let Source::Backup { id } = &point.source {
            self.backup_ids.push(id.clone());
            self.spare.run(&format!("backup verify {id} --restore"))?;
            return self.check_volumes_of(point);
        }
        self.restore_on_spare(point, false)?;
        self.wipe_spare()
    }

    /// Also records which version of the idle volume the backup has.
    fn check_volumes_of(&self, backup: &mut RestorePoint) -> Result<()> {
        let command = backup.restore_command();
        let files = read_files(&self.restore_copy(&command, IDLE)?)?;
        check_files("the restored idle volume", &backup.ledger.idle_versions, &files)?;
        backup.ledger.idle_versions = vec![files];
        self.delete_copy()?;
        for claim in JOURNALS {
            let found = read_journal(&self.restore_copy(&command, claim)?)?;
            check_writes(&format!("the restored {}", claim.name), &backup.ledger.journals[claim.name], &found)?;
            self.delete_copy()?;
        }
        Ok(())
    }

    fn keep(&mut self, point: RestorePoint) -> Result<()> {
        let is_same_kind = |other: &RestorePoint| other.is_backup() == point.is_backup();
        if self.restore_points.iter().filter(|other| is_same_kind(other)).count() == MAX_RESTORE_POINTS
            && let Some(oldest) = self.restore_points.iter().position(is_same_kind)
        {
            let oldest = self.restore_points.remove(oldest);
            self.forget(oldest)?;
        }
        self.restore_points.push(point);
        Ok(())
    }

    fn forget(&self, point: RestorePoint) -> Result<()> {
        if let Source::Snapshot { file } = point.source {
            fs::remove_file(self.cluster.path(&file))?;
        }
        Ok(())
    }

    fn wait_for_writes(&self) -> Result<()> {
        let before = self.ledger()?;
        wait("new write to the store", DEADLINE, || {
            Ok((self.writer.state().acknowledged.len() > before.store.len()).then_some(()))
        })?;
        for (claim, writes) in &before.journals {
            wait(&format!("new write to {claim}"), DEADLINE, || {
                Ok((read_journal(&self.cluster.path(claim))?.len() > writes.len()).then_some(()))
            })?;
        }
        Ok(())
    }
}
