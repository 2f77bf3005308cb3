//! A pod that writes to a volume, and the checks that follow a move.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

pub const DEADLINE: Duration = seconds(180);
pub const MOVE_ANNOTATION: &str = "minik8s.io/move";
pub const NODE_LABEL: &str = "minik8s.io/node";

/// A record counts as acknowledged once it is also in a directory outside the cluster. The writer goes on for a moment
/// after SIGTERM, so a copy that does not wait for its exit loses records. On a full disk, it may write part of a line.
const WRITER: &str = r#"left=-1; trap left=10 TERM
    while [ $((left -= 1)) != 0 ]; do
      read id </proc/sys/kernel/random/uuid
      printf '\n%s\n' $id >>/data/journal && echo $id >>/acknowledged/journal
      sleep 0.05
    done"#;

/// A claim and a StatefulSet of the same name, whose pod keeps appending records. The pod may run on any node.
pub struct Journal {
    name: String,
    acknowledged: PathBuf,
}

impl Journal {
    /// Returns once the pod writes on `node`.
    pub fn create(cluster: &Cluster, name: &str, node: &str) -> Result<Journal> {
        let dir = cluster.path(&format!("{name}-acknowledged"));
        let journal = Journal { name: name.to_owned(), acknowledged: dir.join("journal") };
        fs::create_dir(&dir)?;
        fs::write(&journal.acknowledged, "")?;
        cluster.create(&[claim_on(name, node), writer_set(name, WRITER, &dir)])?;
        journal.check(cluster, node)?;
        Ok(journal)
    }

    /// Checks that the pod writes on `node`, and that the volume there has every acknowledged record.
    pub fn check(&self, cluster: &Cluster, node: &str) -> Result<()> {
        cluster.wait(&format!("pod {}-0 on node {node}", self.name), DEADLINE, || {
            let pod = &cluster.get(&format!("pod {}-0", self.name))?[0];
            let is_running = pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null();
            Ok((is_running && pod["spec"]["nodeName"] == node).then_some(()))
        })?;
        let before = records(&self.acknowledged)?.len();
        cluster.wait("new record", DEADLINE, || Ok((records(&self.acknowledged)?.len() > before).then_some(())))?;
        self.check_records(cluster).map(drop)
    }

    /// Checks that the directory that the PersistentVolume names has every acknowledged record, and returns it.
    pub fn check_records(&self, cluster: &Cluster) -> Result<PathBuf> {
        let acknowledged = records(&self.acknowledged)?;
        let volume = self.volume(cluster)?;
        let dir = volume_dir(cluster, &volume, node_of(&volume));
        let lost = acknowledged.difference(&records(&dir.join("journal"))?).count();
        ensure!(lost == 0, "{} lacks {lost} of {} acknowledged records", dir.display(), acknowledged.len());
        Ok(dir)
    }

    /// Where the volume is, or would be, on a node.
    pub fn dir(&self, cluster: &Cluster, node: &str) -> Result<PathBuf> {
        Ok(volume_dir(cluster, &self.volume(cluster)?, node))
    }

    /// The claim's PersistentVolume.
    pub fn volume(&self, cluster: &Cluster) -> Result<Value> {
        cluster.wait(&format!("volume of {}", self.name), DEADLINE, || {
            let claim = &cluster.get(&format!("pvc {}", self.name))?[0];
            let name = claim["spec"]["volumeName"].as_str().context("the claim is not bound")?;
            Ok(cluster.get(&format!("pv {name}"))?.pop())
        })
    }
}

/// A command of the admin, on the client's host.
pub fn minik8s(cluster: &Cluster, args: &str) -> Command {
    let mut command = cluster.client_host.command(&cluster.binary.to_string_lossy());
    // Unlike KUBECONFIG, this takes precedence over a server that is installed on the machine.
    command.env("MINIK8S_DATA_DIR", cluster.path("m"));
    command.args(args.split(' ')).env_remove("KUBECONFIG").env("HOME", cluster.dir.path());
    command
}

/// Runs a command that must succeed, and returns its standard output and error.
pub fn run(cluster: &Cluster, args: &str) -> Result<String> {
    let (is_success, output) = attempt(cluster, args)?;
    ensure!(is_success, "`minik8s {args}` failed:\n{output}");
    Ok(output)
}

pub fn fails(cluster: &Cluster, args: &str, expected: &str) -> Result<()> {
    let (is_success, output) = attempt(cluster, args)?;
    ensure!(!is_success && output.contains(expected), "`minik8s {args}` did not fail with {expected:?}:\n{output}");
    Ok(())
}

/// Waits until the nodes have exactly the directories of their bound volumes, and no move has left anything else.
pub fn wait_for_cleanup(cluster: &Cluster) -> Result<()> {
    cluster.wait("cleanup", seconds(60), || {
        let mut expected = BTreeSet::new();
        for volume in cluster.get("pv")? {
            let is_moving = !volume["metadata"]["annotations"][MOVE_ANNOTATION].is_null();
            ensure!(!is_moving && volume["status"]["phase"] == "Bound", "{volume}");
            expected.insert(volume_dir(cluster, &volume, node_of(&volume)));
        }
        let found = storage_entries(cluster);
        ensure!(found == expected, "found {found:?}, expected {expected:?}");
        let pods = cluster.kubectl(&["get", "pods", "-o", "name"])?;
        ensure!(!pods.contains("volume-move"), "{pods}");
        Ok(Some(()))
    })
}

/// Lists the directories in the storage of all nodes, and the files of unfinished moves.
pub fn storage_entries(cluster: &Cluster) -> BTreeSet<PathBuf> {
    let is_listed = |entry: &fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        let has_ended = ["+aborted", "+confirmed", "+deleted"].iter().any(|phase| name.ends_with(phase));
        let is_dir = entry.path().is_dir() && !name.contains(".trash+");
        is_dir || name.starts_with(".moving+") || (name.starts_with(".move+") && !has_ended)
    };
    let dirs = cluster.workers.iter().flat_map(|worker| fs::read_dir(storage_dir(cluster, &worker.name)));
    dirs.flatten().flatten().filter(is_listed).map(|entry| entry.path()).collect()
}

pub fn storage_dir(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.path(node).join("agent/storage")
}

pub fn volume_dir(cluster: &Cluster, volume: &Value, node: &str) -> PathBuf {
    storage_dir(cluster, node).join(volume["spec"]["csi"]["volumeHandle"].as_str().unwrap_or_default())
}

pub fn node_of(volume: &Value) -> &str {
    volume["metadata"]["labels"][NODE_LABEL].as_str().unwrap_or_default()
}

/// In a cluster with the nodes `a` and `b`.
pub fn other_node(node: &str) -> &'static str {
    if node == "a" { "b" } else { "a" }
}

/// Fills a file with random bytes, and returns them.
pub fn write_random(file: &Path, bytes: usize) -> Result<Vec<u8>> {
    let mut content = vec![0; bytes];
    fastrand::Rng::new().fill(&mut content);
    fs::write(file, &content).with_context(|| format!("write {}", file.display()))?;
    Ok(content)
}

/// A claim that is provisioned on `node`, without waiting for a pod.
pub fn claim_on(name: &str, node: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": node}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

/// A StatefulSet that runs a script, with the claim of its name at `/data`, and a host's directory at `/acknowledged`.
pub fn writer_set(name: &str, script: &str, acknowledged: &Path) -> Value {
    let mounts = ["data", "acknowledged"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let pod = json!({
        "terminationGracePeriodSeconds": 2,
        "containers": [{"name": "c", "image": "busybox", "command": ["sh", "-c", script], "volumeMounts": mounts}],
        "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": name}},
            {"name": "acknowledged", "hostPath": {"path": acknowledged}},
        ],
    });
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
    }})
}

/// Ignores a last line that is still being written.
pub fn records(file: &Path) -> Result<BTreeSet<String>> {
    let content = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    Ok(content.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect())
}

fn attempt(cluster: &Cluster, args: &str) -> Result<(bool, String)> {
    let output = minik8s(cluster, args).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    eprint!("{text}");
    Ok((output.status.success(), text))
}
