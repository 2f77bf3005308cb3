//! The paths of `minik8s dev --mount`. Pure.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Makes the volumes of pods find a file or directory of the machine at another path. Nothing is mounted for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostMount {
    pub host_path: PathBuf,
    pub node_path: PathBuf,
    pub is_read_only: bool,
}

/// Returns the innermost mount that contains a path of the node, and the machine's path.
pub fn find_mount<'a>(mounts: &'a [HostMount], path: &Path) -> Option<(&'a HostMount, PathBuf)> {
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.node_path));
    let mount = containing.max_by_key(|mount| mount.node_path.components().count())?;
    // Unlike `join`, this adds no final slash to the path of a file.
    let rest = path.components().skip(mount.node_path.components().count());
    Some((mount, mount.host_path.components().chain(rest).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_wins() {
        let mounts = [("/h/file", "/src/conf"), ("/h/src", "/src/")].map(|(host, node)| HostMount {
            host_path: host.into(),
            node_path: node.into(),
            is_read_only: false,
        });
        for (path, expected) in [
            ("/src", Some("/h/src")),
            ("/src/a/b", Some("/h/src/a/b")),
            ("/src/conf", Some("/h/file")),
            ("/srcs", None),
        ] {
            let found = find_mount(&mounts, Path::new(path)).map(|(_, path)| path.display().to_string());
            assert_eq!(found.as_deref(), expected);
        }
    }
}
