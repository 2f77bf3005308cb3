//! Records a backup repository.

use std::fs;

use anyhow::Result;
use e2e::{
    Cluster,
    compat::{BACKUP_ARCHIVE, PASSPHRASE_FILE, shell, volume},
};
use serde_json::json;

use super::{Release, stable_objects};

/// One file of each sort that a backup keeps. `numbers` spans several chunks of the repository.
const WRITE_FILES: &str = "cd /data
    mkdir -p nested/empty
    seq 10000 >numbers
    echo first >changed
    echo first >removed
    echo private >'nested/grüß dich'
    chown 1234:5678 'nested/grüß dich'
    chmod 640 'nested/grüß dich'
    touch empty
    chmod 4755 empty
    truncate -s 1M sparse
    ln numbers nested/hard-link
    ln -s ../numbers nested/symbolic-link
    touch -t 200102030405 numbers";
/// What sets the second backup apart. It shares all other data with the first.
const CHANGE_FILES: &str = "cd /data; echo second >>changed; rm removed";

/// Adds a node and a volume to the recorded cluster, and backs it up twice.
pub fn record(release: &Release, cluster: &mut Cluster) -> Result<()> {
    volume::join_node(cluster)?;
    cluster.create(&[json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"namespace": "shop", "name": volume::CLAIM},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}},
    })])?;
    fs::create_dir(cluster.path("backup"))?;
    let repository = format!("--repository backup/repository --passphrase-file {}", release.file(PASSPHRASE_FILE));
    let create = format!("$MINIK8S backup create {repository}");

    volume::run(cluster, WRITE_FILES)?;
    shell::run(cluster, &create)?;

    volume::run(cluster, CHANGE_FILES)?;
    fs::write(cluster.path("backup/files.txt"), volume::list_files(cluster)?)?;
    fs::write(cluster.path("backup/objects.json"), serde_json::to_vec(&stable_objects(cluster)?)?)?;
    shell::run(cluster, &create)?;

    shell::run(cluster, &format!("$MINIK8S backup ls -o json {repository} >backup/ls.json"))?;
    release.pack(cluster, BACKUP_ARCHIVE, "backup")?;
    println!("recorded a backup repository");
    Ok(())
}
