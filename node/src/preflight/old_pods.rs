//! Refuses to take over pods that this release would run wrongly: no upgrade restarts a pod, so a node may still have
//! shims that predate the oldest supported release. See `api::release_0_3_0`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use api::release_0_3_0::{KEYRING_MARKER_FILE, VERSION};
use client::object;
use host::{
    paths::{self, Paths},
    util::fs_tree::children,
};
use runtime::live_shim;

use crate::{Error, pod::checkpoint};

/// A shim writes its marker right after its PID. This allows for a busy machine between the two.
const MARKER_DELAY: Duration = Duration::from_secs(2);
/// The updater reports the first 500 characters of a refusal.
const MAX_NAMED_PODS: usize = 3;

/// Fails while a shim without the marker runs. Changes nothing, and works beside a running agent. Blocks.
pub fn check_old_pods(data_dir: &Path, run_dir: &Path) -> Result<(), Error> {
    // A shim's command line has the canonical path. A missing directory has no pods.
    let (Ok(data_dir), Ok(run_dir)) = (paths::canonical(data_dir), paths::canonical(run_dir)) else { return Ok(()) };
    let paths = Paths::new(&data_dir);
    let mut sandboxes = children(&run_dir.join("pods"));
    sandboxes.retain(|sandbox| live_shim(sandbox).is_some());

    let is_unmarked = |sandbox: &&PathBuf| !sandbox.join(KEYRING_MARKER_FILE).exists();
    let mut old: Vec<&PathBuf> = sandboxes.iter().filter(is_unmarked).collect();
    if !old.is_empty() {
        thread::sleep(MARKER_DELAY);
        // In this order, since a sandbox that is removed loses its shim before its marker.
        old.retain(|sandbox| is_unmarked(sandbox) && live_shim(sandbox).is_some());
    }
    if old.is_empty() {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "pods that a minik8s older than {VERSION} has started still run. Run `minik8s stop` on this machine, or reboot \
         it, and try again: the pods then resume (pods: {})",
        list_pods(&old, &paths)
    )))
}

/// Names a pod by its UID if it has no checkpoint.
fn list_pods(sandboxes: &[&PathBuf], paths: &Paths) -> String {
    let checkpoints = checkpoint::load_all(&paths.pods()).unwrap_or_default();
    let mut names = BTreeSet::new();
    for uid in sandboxes.iter().filter_map(|sandbox| sandbox.file_name()) {
        names.insert(match checkpoints.iter().find(|(dir, _)| dir.ends_with(uid)) {
            Some((_, Some(pod))) => format!("{}/{}", object::namespace(pod), object::name(pod)),
            _ => uid.to_string_lossy().into_owned(),
        });
    }
    let named = Vec::from_iter(names.iter().take(MAX_NAMED_PODS).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_NAMED_PODS) {
        0 => named,
        others => format!("{named} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::Read,
        process::{Child, Command, Stdio},
    };

    use runtime::protocol::PID_FILE;
    use serde_json::{from_value, json};

    use super::*;

    /// A node with the pod `n/p`, whose shim has no marker. The shim exits when its input closes.
    struct Node {
        root: PathBuf,
        sandbox: PathBuf,
        shim: Child,
        _tmp: tempfile::TempDir,
    }

    impl Node {
        fn new() -> Node {
            let tmp = tempfile::tempdir().expect("a directory");
            let root = tmp.path().canonicalize().expect("canonical path");
            let pod = from_value(json!({"metadata": {"namespace": "n", "name": "p", "uid": "u"}})).expect("a pod");
            checkpoint::save(&root.join("agent/pods/u"), &pod).expect("saved");
            let sandbox = root.join("run/pods/u");
            fs::create_dir_all(&sandbox).expect("made");
            let mut command = Command::new("sh");
            command.args(["-c", "echo; read -r line", "shim", "--dir"]).arg(&sandbox);
            let mut shim = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
            shim.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("it runs");
            fs::write(sandbox.join(PID_FILE), shim.id().to_string()).expect("written");
            Node { root, sandbox, shim, _tmp: tmp }
        }

        fn refusal(&self) -> Option<String> {
            check_old_pods(&self.root, &self.root.join("run")).err().map(|error| error.to_string())
        }

        fn end_shim(&mut self) {
            // Closes its input first.
            self.shim.wait().expect("ended");
        }
    }

    #[test]
    fn refuses_only_a_live_shim_without_the_marker() {
        let mut node = Node::new();
        let refusal = node.refusal().expect("refused");
        assert!(refusal.contains("`minik8s stop`") && refusal.ends_with("(pods: n/p)"), "{refusal}");
        let marker = node.sandbox.join(KEYRING_MARKER_FILE);
        fs::write(&marker, "").expect("written");
        assert_eq!(node.refusal(), None);
        fs::remove_file(&marker).expect("removed");
        node.end_shim();
        assert_eq!(node.refusal(), None);
    }
}
