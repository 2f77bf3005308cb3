//! The backup repositories of earlier releases.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    compat::{BACKUP_ARCHIVE, PASSPHRASE_FILE, objects::Objects, shell, volume},
};
use serde_json::{Value, json};

use crate::{check_cluster, directory, releases_since};

const FIRST_RELEASE: &str = "00840f52";

#[test]
fn backups_are_listed_and_verified() -> Result<()> {
    let cluster = Cluster::start("compat-verify", &[])?;
    for release in releases_since(FIRST_RELEASE) {
        let backup = Backup::unpack(&cluster, release)?;
        let recorded: Value = serde_json::from_slice(&fs::read(cluster.path("backup/ls.json"))?)?;
        let recorded = recorded["backups"].as_array().context("the recorded listing has no backups")?;
        let listed: Value = serde_json::from_str(&backup.run(&cluster, "ls -o json")?)?;
        let verified = backup.run(&cluster, "verify")?;
        ensure!(recorded.len() == 2, "the record of {release} is incomplete");
        for (index, expected) in recorded.iter().enumerate() {
            for (field, value) in expected.as_object().context("a backup is not an object")? {
                ensure!(listed["backups"][index][field] == *value, "{release}: {field} was {value} in {listed}");
            }
            // The table abbreviates IDs.
            let id = expected["id"].as_str().and_then(|id| id.get(..8)).context("a backup without an ID")?;
            ensure!(verified.lines().any(|row| row.starts_with(id) && row.ends_with(" ok")), "{release}: {verified}");
        }
    }
    Ok(())
}

#[test]
fn cluster_is_restored_with_its_volume() -> Result<()> {
    for release in releases_since(FIRST_RELEASE) {
        let mut cluster = Cluster::start("compat-restore", &[])?;
        let backup = Backup::unpack(&cluster, release)?;
        cluster.stop_server()?;
        fs::remove_dir_all(cluster.path("m"))?;
        backup.run(&cluster, "restore")?;
        cluster.start_server()?;
        check_cluster(&cluster, release, &backup.objects, &["tls/ca.crt"])
            .with_context(|| format!("the backup of {release}"))?;

        // Only a new token may take an old node's name. Agents are started with the one in this file.
        fs::write(cluster.path("m/token"), shell::run(&cluster, "$MINIK8S token create")?)?;
        volume::join_node(&mut cluster)?;
        backup.restore_saved_claims(&cluster, "--volumes")?;
        assert_eq!(volume::list_files(&cluster)?, backup.files, "{release}");
    }
    Ok(())
}

/// Unlike the restore of a cluster, this reads the backup's list of objects instead of its snapshot.
#[test]
fn namespace_is_restored_into_another_cluster() -> Result<()> {
    for release in releases_since(FIRST_RELEASE) {
        let mut cluster = Cluster::start("compat-namespace", &[])?;
        let backup = Backup::unpack(&cluster, release)?;
        volume::join_node(&mut cluster)?;
        let definition =
            backup.object("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "shoppers.example.com")?;
        cluster.create(&[json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": definition["metadata"]["name"]}, "spec": definition["spec"],
        })])?;
        cluster.kubectl(&["wait", "--for=condition=Established", "--all", "customresourcedefinitions"])?;

        backup.restore_saved_claims(&cluster, "-n shop")?;
        for (root, resource, name, field) in [
            ("/api/v1", "configmaps", "settings", "/data"),
            ("/api/v1", "configmaps", "settings", "/binaryData"),
            ("/api/v1", "secrets", "password", "/data"),
            ("/apis/apps/v1", "deployments", "web", "/spec/replicas"),
            ("/apis/rbac.authorization.k8s.io/v1", "roles", "reader", "/rules"),
            ("/apis/example.com/v1", "shoppers", "first", "/spec"),
        ] {
            let recorded = backup.object(&format!("{root}/{resource}"), name)?.pointer(field);
            let restored = cluster.get(&format!("-n shop {resource} {name}"))?;
            ensure!(recorded.is_some(), "the record of {release} is incomplete");
            assert_eq!(restored[0].pointer(field), recorded, "{release}: {resource} {name} {field}");
        }
        assert_eq!(volume::list_files(&cluster)?, backup.files, "{release}");
    }
    Ok(())
}

/// A release's repository in the cluster's directory, and what its latest backup holds.
struct Backup {
    flags: String,
    objects: Objects,
    files: String,
}

impl Backup {
    fn unpack(cluster: &Cluster, release: &str) -> Result<Backup> {
        let recording = directory(release).display().to_string();
        shell::run(cluster, &format!("rm -rf backup; tar -xzf {recording}/{BACKUP_ARCHIVE}"))?;
        let objects: Objects = serde_json::from_slice(&fs::read(cluster.path("backup/objects.json"))?)?;
        let files = fs::read_to_string(cluster.path("backup/files.txt"))?;
        let is_complete = objects.contains_key("/api/v1/secrets") && files.contains("./numbers");
        ensure!(is_complete, "the record of {release} is incomplete");
        let flags = format!("--repository backup/repository --passphrase-file {recording}/{PASSPHRASE_FILE}");
        Ok(Backup { flags, objects, files })
    }

    /// Runs a subcommand of `minik8s backup` on the repository.
    fn run(&self, cluster: &Cluster, args: &str) -> Result<String> {
        shell::run(cluster, &format!("$MINIK8S backup {args} {}", self.flags))
    }

    /// The recorded cluster also has a claim on a `hostPath`, whose data these releases did not save. The restore fails
    /// for that claim alone.
    fn restore_saved_claims(&self, cluster: &Cluster, args: &str) -> Result<()> {
        let error = self.run(cluster, &format!("restore {args}")).err().context("a restore without data succeeded")?;
        let message = format!("{error:#}");
        let expected = ["claim shop/data: no backup has its data", ": 1 of the volumes could not be restored"];
        ensure!(expected.iter().all(|part| message.contains(part)), "{message}");
        Ok(())
    }

    fn object(&self, path: &str, name: &str) -> Result<&Value> {
        let found = self.objects.get(path).into_iter().flatten().find(|object| object["metadata"]["name"] == name);
        found.with_context(|| format!("the record has no {name} in {path}"))
    }
}
