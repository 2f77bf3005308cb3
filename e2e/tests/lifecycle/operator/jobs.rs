//! The commands for a running cluster, and what each means for the ledger. They can overlap and be interrupted.

use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};

use super::{
    ledger::{Files, Ledger, RestorePoint, Source},
    machine::{MAX_ATTEMPTS, RETRY_DELAY},
    process::Process,
    run::Operator,
    volumes::IDLE,
};

const OVERWRITE_WARNING: &str = "trying to replace its data";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Backup,
    Snapshot,
    /// Replaces the idle volume with that of a backup.
    Overwrite,
    RotateCa,
    RotateToken,
    RotateEncryptionKey,
    RotateSigningKey,
}

pub const JOBS: [Job; 7] = [
    Job::Backup,
    Job::Snapshot,
    Job::Overwrite,
    Job::RotateCa,
    Job::RotateToken,
    Job::RotateEncryptionKey,
    Job::RotateSigningKey,
];

pub struct Started {
    pub job: Job,
    pub process: Process,
    server: usize,
    snapshot_file: String,
    /// What an overwrite puts in the idle volume.
    replacement: Option<Files>,
    ledger: Ledger,
    ca_epoch: usize,
}

impl Operator {
    /// Runs a job that must succeed.
    pub fn complete(&mut self, job: Job) -> Result<()> {
        for _ in 0..MAX_ATTEMPTS {
            let started = self.begin(job)?;
            if self.end(started)? {
                return Ok(());
            }
            thread::park_timeout(RETRY_DELAY);
        }
        bail!("{job:?} keeps failing")
    }

    /// Waits for jobs, and then repeats those that have failed.
    pub fn complete_all(&mut self, jobs: Vec<Started>) -> Result<()> {
        let mut failed = Vec::new();
        for started in jobs {
            let job = started.job;
            if !self.end(started)? {
                failed.push(job);
            }
        }
        failed.into_iter().try_for_each(|job| self.complete(job))
    }

    pub fn begin(&mut self, job: Job) -> Result<Started> {
        let server = self.any_server();
        self.begin_on(server, job)
    }

    pub fn begin_on(&mut self, server: usize, job: Job) -> Result<Started> {
        let ledger = self.ledger()?;
        let snapshot_file = format!("{}.snapshot", self.next_number());
        let mut replacement = None;
        let args = match job {
            Job::Backup => "backup create".to_owned(),
            Job::Snapshot => {
                self.keep_server_token(server, &format!("{snapshot_file}.before"))?;
                format!("snapshot save {snapshot_file}")
            }
            Job::Overwrite => {
                let backup = self.any_restore_point(RestorePoint::is_backup)?;
                replacement = backup.ledger.idle_versions.first().cloned();
                self.idle_versions.extend(replacement.clone());
                format!("{} -n default --claim {} --overwrite", backup.restore_command(), IDLE.name)
            }
            Job::RotateCa => {
                self.ca_epoch += 1;
                "certificate rotate-ca".to_owned()
            }
            Job::RotateToken => "token rotate".to_owned(),
            Job::RotateEncryptionKey => "encryption rotate".to_owned(),
            Job::RotateSigningKey => "signing rotate".to_owned(),
        };
        let process = self.machines[server].spawn(&args)?;
        Ok(Started { job, process, server, snapshot_file, replacement, ledger, ca_epoch: self.ca_epoch })
    }

    fn keep_server_token(&self, server: usize, copy: &str) -> Result<()> {
        fs::copy(self.machines[server].data_dir.join("server-token"), self.cluster.path(copy))
            .context("keep the server token")?;
        Ok(())
    }

    /// Waits for a job, and returns whether it reported success.
    pub fn end(&mut self, started: Started) -> Result<bool> {
        let Started { job, process, server, snapshot_file, replacement, mut ledger, ca_epoch } = started;
        let outcome = process.finish()?;
        // Even a command that fails may replace data, but only if it has said so.
        if !outcome.output.contains(OVERWRITE_WARNING)
            && let Some(index) = self.idle_versions.iter().rposition(|files| Some(files) == replacement.as_ref())
        {
            self.idle_versions.remove(index);
        }
        if !outcome.is_success {
            return Ok(false);
        }
        match job {
            Job::Backup => {
                let (_, rest) = outcome.output.split_once("created backup ").context("the backup's ID is missing")?;
                let id = rest.chars().take_while(char::is_ascii_hexdigit).collect();
                // It may have the result of an overwrite that began later.
                ledger.idle_versions.clone_from(&self.idle_versions);
                self.unchecked.push(RestorePoint { source: Source::Backup { id }, ledger, ca_epoch });
            }
            Job::Snapshot => {
                self.keep_server_token(server, &format!("{snapshot_file}.after"))?;
                let source = Source::Snapshot { file: snapshot_file };
                self.unchecked.push(RestorePoint { source, ledger, ca_epoch });
            }
            Job::Overwrite => {
                ensure!(outcome.output.contains(OVERWRITE_WARNING), "the restore did not say what it replaces");
                self.is_idle_overwritten = true;
            }
            Job::RotateCa => self.adopt_new_ca(server)?,
            Job::RotateToken | Job::RotateEncryptionKey | Job::RotateSigningKey => {}
        }
        Ok(true)
    }

    /// Hands out a server's kubeconfig, as the manual says to do after a CA rotation.
    pub fn adopt_new_ca(&mut self, server: usize) -> Result<()> {
        self.ca_epoch += 1;
        let api = self.api_of(&self.machines[server])?;
        self.writer.state().api = api;
        Ok(())
    }
}
