//! Records a release: a small data directory, its snapshots, every object in it, and the command line.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use e2e::{
    Cluster,
    compat::{COMMAND_LINE, DATA_DIR_ARCHIVE, ENCRYPTED_SNAPSHOT, OBJECTS, PASSPHRASE_FILE, SNAPSHOT, cli, objects},
    host::sh,
    wait::seconds,
};
use serde_json::Value;

use crate::serves;

const MANIFESTS: &str = include_str!("objects.yaml");

/// Starts with a byte order mark on purpose: the first releases treated one as part of the passphrase, and their
/// snapshots must still open.
const PASSPHRASE: &str = "\u{feff}correct horse battery\n";

pub fn run(binary: &Path, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let directory = directory.canonicalize()?;
    let entries = cli::describe(binary, "")?;
    let lines = entries.iter().map(|entry| Ok(serde_json::to_string(entry)? + "\n"));
    fs::write(directory.join(COMMAND_LINE), lines.collect::<Result<String>>()?)?;

    let mut cluster = Cluster::start_binary("record", &[], binary.to_owned())?;
    populate(&mut cluster)?;
    // Controllers have finished when two lists in a row are equal.
    let mut previous = objects::Objects::new();
    let stored = cluster.wait("stable set of objects", seconds(300), || {
        let mut current = objects::list_all(&cluster)?;
        // Leave Leases out of the comparison, because servers renew them all the time.
        let leases = current.remove_entry("/apis/coordination.k8s.io/v1/leases");
        let is_stable = std::mem::replace(&mut previous, current.clone()) == current;
        current.extend(leases);
        Ok(is_stable.then_some(current))
    })?;
    fs::write(cluster.path("objects.json"), serde_json::to_vec(&stored)?)?;
    fs::write(directory.join(PASSPHRASE_FILE), PASSPHRASE)?;

    let (scratch, output_dir) = (cluster.dir.path().display().to_string(), directory.display());
    // `m` is the server's data directory.
    let save = format!("{} snapshot save --data-dir {scratch}/m", binary.display());
    cluster.server_host.sh(&format!(
        "set -e; cd {output_dir}; rm -f {ENCRYPTED_SNAPSHOT}
         {save} {scratch}/snapshot; gzip -9n <{scratch}/snapshot >{SNAPSHOT}
         {save} --passphrase-file {PASSPHRASE_FILE} {ENCRYPTED_SNAPSHOT}
         gzip -9n <{scratch}/objects.json >{OBJECTS}"
    ))?;
    // Kill the server instead of stopping it, so that the last writes are only in the store's write-ahead log.
    cluster.kill_server()?;
    sh(&format!("tar --sparse --numeric-owner -C {scratch}/m -czf {output_dir}/{DATA_DIR_ARCHIVE} ."))?;
    println!("recorded {} objects and {} commands and flags", stored.values().flatten().count(), entries.len());
    Ok(())
}

/// Creates each object whose kind the release serves. Then adds a restart, a key rotation, an update and deletions, so
/// that the recorded store covers those too.
fn populate(cluster: &mut Cluster) -> Result<()> {
    for object in serde_saphyr::from_multiple::<Value>(MANIFESTS)? {
        let kind = object["kind"].as_str().context("an object without a kind")?;
        if !serves(cluster, kind)? {
            println!("this release has no {kind}");
            continue;
        }
        cluster.wait(&format!("created {kind}"), seconds(30), || cluster.apply(&object.to_string()).map(Some))?;
        if kind == "CustomResourceDefinition" {
            cluster.kubectl(&["wait", "--for=condition=Established", "--all", "customresourcedefinitions"])?;
        }
    }
    cluster.stop_server()?;
    cluster.start_server()?;
    let data_dir = cluster.path("m");
    cluster.server_host.sh(&format!(
        "{} encryption rotate --data-dir {}",
        cluster.binary.display(),
        data_dir.display()
    ))?;
    cluster.kubectl(&["-n", "shop", "create", "secret", "generic", "after-rotation", "--from-literal=key=value"])?;
    cluster.kubectl(&["-n", "shop", "label", "configmap", "settings", "updated=true"])?;
    cluster.kubectl(&["-n", "shop", "delete", "configmap", "deleted"])?;
    cluster.kubectl(&["-n", "shop", "delete", "configmap", "terminating", "--wait=false"])?;
    Ok(())
}
