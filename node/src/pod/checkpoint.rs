//! Checkpoints pods on disk, so that the agent can restore them without an API server.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use utils::AtomicFile;

const FILE: &str = "pod.json";

/// Writes the pod with its local status, atomically by rename.
///
/// Swapping two files would be cheaper, but ext4 flushes promptly only on replace-by-rename.
pub fn save(pod_dir: &Path, pod: &Pod) -> io::Result<()> {
    fs::create_dir_all(pod_dir)?;
    AtomicFile::new(&pod_dir.join(FILE)).without_sync().write(serde_json::to_vec(pod)?)
}

/// Loads every pod directory; `None` where the checkpoint is missing or unreadable.
pub fn load_all(pods_dir: &Path) -> io::Result<Vec<(PathBuf, Option<Pod>)>> {
    let entries = match fs::read_dir(pods_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut out = Vec::new();
    for entry in entries {
        let dir = entry?.path();
        let pod = fs::read(dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice::<Pod>(&bytes).ok());
        // The directory's name is the uid; a file that says otherwise is not this pod's.
        let matches_dir = |pod: &Pod| pod.metadata.uid.as_deref().is_some_and(|uid| dir.ends_with(uid));
        out.push((dir.clone(), pod.filter(matches_dir)));
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_only_valid_checkpoints() {
        let tmp = tempfile::tempdir().expect("a directory");
        assert!(load_all(&tmp.path().join("none")).expect("a missing directory is not an error").is_empty());
        let value = serde_json::json!({"metadata": {"name": "p", "uid": "u1"}, "status": {"phase": "Running"}});
        let pod: Pod = serde_json::from_value(value).expect("a pod");
        save(&tmp.path().join("u1"), &pod).expect("saved");
        save(&tmp.path().join("u2"), &pod).expect("saved under a wrong name");
        fs::create_dir_all(tmp.path().join("u3")).expect("made");
        fs::write(tmp.path().join("u3/pod.json"), "{\"metad").expect("written");
        let mut loaded = load_all(tmp.path()).expect("loaded");
        loaded.sort_by(|a, b| a.0.cmp(&b.0));
        let pods: Vec<_> = loaded.into_iter().map(|(_, pod)| pod).collect();
        assert_eq!(pods, [Some(pod), None, None]);
    }
}
