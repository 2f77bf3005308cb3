//! Keeps a restarted agent on the kubelet directory that its running pods have.
//!
//! Pods get the stored directory while something is mounted in it, and that mount may be gone by now. If the agent
//! moved to the run directory then, it would not see what a running driver mounts, and give pods an empty directory.

use std::path::Path;

use host::{paths::Paths, util::fs_tree::children};
use runtime::live_shim;

use crate::pod::inputs::Inputs;

/// Call it before any volume is set up. `paths` and `run_dir` must be canonical. Blocks.
pub fn keep_stored_dir_if_used(paths: &Paths, run_dir: &Path) {
    let sandboxes = children(&run_dir.join("pods"));
    if sandboxes.iter().any(|sandbox| uses_stored_dir(paths, sandbox) && live_shim(sandbox).is_some()) {
        paths.kubelet().keep_stored_dir();
    }
}

fn uses_stored_dir(paths: &Paths, sandbox: &Path) -> bool {
    let stored_dir = paths.agent_dir().join("kubelet");
    // A static pod's inputs are in the data directory.
    let pod_dir = paths.pods().join(sandbox.file_name().unwrap_or_default());
    let inputs = Inputs::load(sandbox).or_else(|| Inputs::load(&pod_dir));
    inputs.is_some_and(|inputs| inputs.volumes().values().any(|volume| volume.path.starts_with(&stored_dir)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[test]
    fn finds_a_volume_in_the_stored_directory() {
        let tmp = tempfile::tempdir().expect("a directory");
        let sandbox = tmp.path().join("run/pods/u");
        fs::create_dir_all(&sandbox).expect("made");
        for (dir, expected) in [("run/agent/kubelet/plugins", false), ("agent/kubelet/plugins", true)] {
            let volumes = json!({"v": {"path": tmp.path().join(dir), "access": "Write"}});
            let inputs = json!({"volumes": volumes, "configMaps": {}, "secrets": {}, "services": []});
            fs::write(sandbox.join("inputs.json"), inputs.to_string()).expect("written");
            assert_eq!(uses_stored_dir(&Paths::new(tmp.path()), &sandbox), expected, "{dir}");
        }
    }
}
