//! The kubelet names a static pod's directory by its config hash, and Velero's node agent exits unless that is a real
//! directory. Here it holds one symlink, to the `volumes` in the directory that is named by the pod's UID.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use host::{
    paths::{KubeletDirs, PODS_DIR},
    util::fs_tree::children,
};

pub fn is_alias(dir: &Path) -> bool {
    dir.join("volumes").is_symlink()
}

/// Removes the aliases of deleted pods, and creates missing ones. Of two pods with one hash, the holder keeps it.
pub fn sync_aliases(kubelet: &KubeletDirs) -> io::Result<()> {
    let layout = kubelet.layout.lock();
    let pods_dir = kubelet.resolve(Path::new(PODS_DIR));
    for dir in children(&pods_dir) {
        let is_pod = dir.file_name().and_then(|name| name.to_str()).is_some_and(|uid| layout.pods.contains_key(uid));
        if !is_pod && is_alias(&dir) && !dir.join("volumes").exists() {
            fs::remove_file(dir.join("volumes"))?;
            let _ = fs::remove_dir(dir);
        }
    }
    for (uid, hash) in &layout.config_hashes {
        let dir = pods_dir.join(hash);
        if !is_alias(&dir) {
            fs::create_dir_all(&dir)?;
            symlink(format!("../{uid}/volumes"), dir.join("volumes"))?;
        }
    }
    Ok(())
}
