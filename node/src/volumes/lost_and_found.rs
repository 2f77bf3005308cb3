//! Keeps the files that lie under a pod's mount points. `mv` puts them there if it takes the data directory to another
//! disk while a volume is mounted, and empties that volume. They may be the only copy.

use std::{fs, io, path::Path};

use host::{
    paths::{self, Paths},
    util::fs_tree::children,
};
use k8s_openapi::api::core::v1::Pod;
use shared::storage::claim_of;

use super::volume_dir;

/// Moves such files out of the directory of a pod whose volumes are unmounted. An orphan has no `pod`. Blocks.
pub fn rescue(paths: &Paths, pod_dir: &Path, pod: Option<&Pod>) -> io::Result<()> {
    let mut mount_points = children(&pod_dir.join("subpaths"));
    if let Some(pod) = pod {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let mounted = volumes.filter(|volume| volume.nfs.is_some() || claim_of(pod, volume).is_some());
        mount_points.extend(mounted.flat_map(|volume| volume_dir(pod_dir, &volume.name)));
    } else {
        // Only the volumes that the agent has written are known to be no mount points.
        mount_points
            .extend(children(&pod_dir.join("volumes")).into_iter().filter(|dir| !dir.join("..data").is_symlink()));
    }
    for point in mount_points.iter().filter(|point| has_files(point)) {
        let root = paths.agent_dir().join("lost+found");
        paths::create_private_dir(&root)?;
        let kept = root.join(point.strip_prefix(paths.pods()).map_err(io::Error::other)?);
        fs::create_dir_all(kept.parent().unwrap_or(&root))?;
        fs::rename(point, &kept)?;
        tracing::warn!(path = %kept.display(), "kept the files that lay under a mount point; their volume may lack them");
    }
    Ok(())
}

/// The agent's own mount points and markers are empty files, and at most two levels of empty directories.
fn has_files(point: &Path) -> bool {
    match fs::symlink_metadata(point) {
        Ok(meta) if meta.is_dir() => children(point).iter().any(|child| !child.is_dir() || !children(child).is_empty()),
        Ok(meta) => meta.len() > 0,
        Err(_) => false,
    }
}
