//! Checks that a backup of the cluster can still be made, and that the neighbor's volume can be restored from it.

use std::{collections::BTreeSet, fs, path::PathBuf, process::Output};

use anyhow::{Context, Result, bail, ensure};
use e2e::{Cluster, host::stdout_of};
use reqwest::Method;
use serde_json::Value;

use crate::{
    api::{Api, text},
    neighbor::{CLAIM, NAMESPACE},
};

pub const RESTORED_CLAIM_PREFIX: &str = "restored-";
/// In seconds. A backup that the tenant can delay without bound is as bad as one that fails.
const COMMAND_TIMEOUT: &str = "180";

pub fn check(cluster: &Cluster, admin: &Api, round: usize) -> Result<()> {
    fs::write(cluster.path("passphrase"), "a passphrase for tests\n")?;
    // Tells this round's backup from earlier ones.
    fs::write(volume_dir(cluster, admin, CLAIM)?.join("round"), round.to_string())?;
    let earlier = backup_ids(cluster);
    // The command may fail for the tenant's own volumes.
    let output = run(cluster, "create")?;
    let Some(id) = backup_ids(cluster).into_iter().find(|id| !earlier.contains(id)) else {
        bail!("none was created: {}\n{}", output.status, String::from_utf8_lossy(&output.stderr));
    };
    let copy = format!("{RESTORED_CLAIM_PREFIX}{round}");
    stdout_of(run(cluster, &format!("restore {id} -n {NAMESPACE} --claim {CLAIM} --to-claim {copy}"))?, "restore")?;
    let saved_dir = volume_dir(cluster, admin, CLAIM)?;
    let restored_dir = volume_dir(cluster, admin, &copy)?;
    for name in ["file", "round"] {
        let restored =
            fs::read_to_string(restored_dir.join(name)).with_context(|| format!("read the restored {name}"))?;
        ensure!(restored == fs::read_to_string(saved_dir.join(name))?, "the restored {name} has {restored:?}");
    }
    admin.call(Method::DELETE, &claim_path(&copy), &Value::Null).map(drop)
}

fn run(cluster: &Cluster, args: &str) -> Result<Output> {
    let mut command = cluster.server_host.command("timeout");
    command.arg(COMMAND_TIMEOUT).arg(&cluster.binary).arg("backup").args(args.split(' '));
    command.env("MINIK8S_DATA_DIR", cluster.path("m"));
    command.env("MINIK8S_REPOSITORY", cluster.path("repository"));
    command.env("MINIK8S_PASSPHRASE_FILE", cluster.path("passphrase"));
    command.output().context("run minik8s backup")
}

/// Reads the IDs from the repository's file names. `backup ls` would derive the key once more.
fn backup_ids(cluster: &Cluster) -> BTreeSet<String> {
    let files = fs::read_dir(cluster.path("repository/snapshots")).into_iter().flatten().flatten();
    files.map(|file| file.file_name().to_string_lossy().into_owned()).collect()
}

fn claim_path(name: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/{name}")
}

/// The neighbor's volumes are on the node `a`.
fn volume_dir(cluster: &Cluster, admin: &Api, claim: &str) -> Result<PathBuf> {
    Ok(cluster.path("a/agent/storage").join(text(&admin.get(&claim_path(claim))?["spec"]["volumeName"])))
}
