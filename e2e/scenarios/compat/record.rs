//! Records a release: a small data directory, its snapshots, every object in it, and the command line. The child
//! modules record the rest.

mod backup;
mod history;
mod installation;
mod messages;
mod rotated_ca;
mod trial;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use e2e::{
    Cluster,
    compat::{
        COMMAND_LINE, COMMIT, DATA_DIR_ARCHIVE, ENCRYPTED_SNAPSHOT, OBJECTS, PASSPHRASE_FILE, SNAPSHOT,
        cli::{self, Entry},
        objects::{self, Objects},
        shell,
    },
    host::stdout_of,
    wait::seconds,
};
use serde_json::Value;

const MANIFESTS: &str = include_str!("objects.yaml");

/// Starts with a byte order mark on purpose: the first releases treated one as part of the passphrase, and their
/// snapshots must still open.
const PASSPHRASE: &str = "\u{feff}correct horse battery\n";

/// The release that is being recorded.
pub struct Release {
    binary: PathBuf,
    /// Where its recording goes.
    directory: PathBuf,
    command_line: Vec<Entry>,
}

impl Release {
    pub fn new(binary: &Path, directory: &Path) -> Result<Release> {
        let binary = binary.canonicalize().with_context(|| format!("find {}", binary.display()))?;
        let command_line = cli::describe(&binary, "")?;
        fs::create_dir_all(directory)?;
        Ok(Release { binary, directory: directory.canonicalize()?, command_line })
    }

    fn is_named_by_commit(&self) -> bool {
        self.directory.file_name().is_some_and(|name| is_commit(&name.to_string_lossy()))
    }

    fn has_command(&self, command: &str) -> bool {
        self.command_line.iter().any(|entry| entry.command == command)
    }

    fn start_cluster(&self, name: &str) -> Result<Cluster> {
        Cluster::start_binary(name, &[], self.binary.clone(), &[])
    }

    /// The path of a file of the recording.
    fn file(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Packs files of the cluster's directory, named by arguments of tar, into an archive of the recording.
    fn pack(&self, cluster: &Cluster, archive: &str, members: &str) -> Result<()> {
        shell::run(cluster, &format!("tar --sparse --numeric-owner -czf {} {members}", self.file(archive))).map(drop)
    }
}

/// Records each kind of stored data that the release has.
pub fn data(release: &Release) -> Result<()> {
    if !release.is_named_by_commit() {
        record_commit(release)?;
    }
    let mut cluster = release.start_cluster("record")?;
    record_store(release, &mut cluster)?;
    if release.has_command("backup create") {
        cluster.start_server()?;
        backup::record(release, &mut cluster)?;
    }
    drop(cluster);
    if release.has_command("certificate rotate-ca") {
        rotated_ca::record(release)?;
    }
    if release.has_command("install") {
        installation::record(release)?;
    }
    if release.has_command("history") {
        history::record(release)?;
    }
    if release.has_command("upgrade") {
        trial::record(release)?;
    }
    Ok(())
}

/// Records the command line and the messages.
pub fn interfaces(release: &Release) -> Result<()> {
    let lines = release.command_line.iter().map(|entry| Ok(serde_json::to_string(entry)? + "\n"));
    fs::write(release.file(COMMAND_LINE), lines.collect::<Result<String>>()?)?;
    println!("recorded {} commands and flags", release.command_line.len());
    messages::record(release)
}

fn record_commit(release: &Release) -> Result<()> {
    let version = stdout_of(Command::new(&release.binary).arg("version").output()?, "minik8s version")?;
    let commit = version.lines().find_map(|line| line.strip_prefix("commit ")).filter(|commit| is_commit(commit));
    let commit = commit
        .with_context(|| format!("{} names no commit: build it with MINIK8S_COMMIT", release.binary.display()))?;
    fs::write(release.file(COMMIT), format!("{commit}\n"))?;
    println!("recorded the commit {commit}");
    Ok(())
}

fn is_commit(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Records the objects, the snapshots and the data directory. Leaves the server stopped.
fn record_store(release: &Release, cluster: &mut Cluster) -> Result<()> {
    populate(cluster)?;
    let stored = stable_objects(cluster)?;
    fs::write(cluster.path("objects.json"), serde_json::to_vec(&stored)?)?;
    fs::write(release.file(PASSPHRASE_FILE), PASSPHRASE)?;
    shell::run(
        cluster,
        &format!(
            "rm -f {encrypted}
             kubectl --kubeconfig m/kubeconfig.yaml get --raw /minik8s/v1/snapshot >snapshot
             gzip -9n <snapshot >{plain}
             $MINIK8S snapshot save --data-dir m --passphrase-file {passphrase} {encrypted}
             gzip -9n <objects.json >{objects}",
            plain = release.file(SNAPSHOT),
            encrypted = release.file(ENCRYPTED_SNAPSHOT),
            passphrase = release.file(PASSPHRASE_FILE),
            objects = release.file(OBJECTS),
        ),
    )?;
    // Kill the server instead of stopping it, so that the last writes are only in the store's write-ahead log.
    cluster.kill_server()?;
    release.pack(cluster, DATA_DIR_ARCHIVE, "-C m .")?;
    println!("recorded {} objects", stored.values().flatten().count());
    Ok(())
}

/// Lists all objects once the controllers have finished, which is when two lists in a row are equal.
fn stable_objects(cluster: &Cluster) -> Result<Objects> {
    let mut previous = Objects::new();
    cluster.wait("stable set of objects", seconds(300), || {
        let mut current = objects::list_all(cluster)?;
        // Leave Leases out of the comparison, because servers renew them all the time.
        let leases = current.remove_entry("/apis/coordination.k8s.io/v1/leases");
        let is_stable = std::mem::replace(&mut previous, current.clone()) == current;
        current.extend(leases);
        Ok(is_stable.then_some(current))
    })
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

/// Whether the cluster's release has this kind.
fn serves(cluster: &Cluster, kind: &str) -> Result<bool> {
    Ok(cluster.kubectl(&["api-resources", "--no-headers"])?.split_whitespace().any(|column| column == kind))
}
