//! What was acknowledged, and so must not be lost. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};

use super::settings::Expected;

/// The IDs of writes. No write replaces another, so a later one cannot hide a loss.
pub type Writes = BTreeSet<String>;
/// The content of a volume, by file name.
pub type Files = BTreeMap<String, String>;

#[derive(Clone)]
pub struct Ledger {
    pub store: Writes,
    /// By claim.
    pub journals: BTreeMap<&'static str, Writes>,
    /// The idle volume has exactly one of these. There are several while the outcome of an overwrite is unknown.
    pub idle_versions: Vec<Files>,
    pub settings: Expected,
}

/// A backup or snapshot whose command reported success.
#[derive(Clone)]
pub struct RestorePoint {
    pub source: Source,
    /// What was acknowledged before the command started.
    pub ledger: Ledger,
    /// The value of `Operator::ca_epoch` at that time.
    pub ca_epoch: usize,
}

#[derive(Clone)]
pub enum Source {
    Backup { id: String },
    Snapshot { file: String },
}

impl RestorePoint {
    pub fn is_backup(&self) -> bool {
        matches!(self.source, Source::Backup { .. })
    }

    pub fn restore_command(&self) -> String {
        match &self.source {
            Source::Backup { id } => format!("backup restore {id}"),
            // A CA rotation may have replaced the token while the snapshot was saved. Both flags take one.
            Source::Snapshot { file } => {
                format!("snapshot restore {file} --token-file {file}.before --passphrase-file {file}.after")
            }
        }
    }
}

/// A write whose request failed may be present too.
pub fn check_writes(subject: &str, acknowledged: &Writes, found: &Writes) -> Result<()> {
    let lost: Vec<_> = acknowledged.difference(found).collect();
    if let Some(first) = lost.first() {
        bail!("{subject} lacks {} of {} acknowledged writes, such as {first}", lost.len(), acknowledged.len());
    }
    Ok(())
}

pub fn check_files(subject: &str, versions: &[Files], found: &Files) -> Result<()> {
    ensure!(versions.contains(found), "{subject} has the files {found:?}; expected one of {versions:?}");
    Ok(())
}
