//! What a handle in a request stands for. Pure.
//!
//! No local volume's handle begins with a dot. So a node that knows only local volumes refuses the other handles, and
//! takes none of them for a local volume.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use host::paths::Paths;

const EXTERNAL_PREFIX: &str = ".external-";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handle<'a> {
    /// A volume of the local provisioner.
    Local(&'a str),
    /// Any other PersistentVolume, by its name.
    External(&'a str),
    NodeDir(NodeDir),
}

/// A directory of a node whose files have no other source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeDir {
    /// The archives of `minik8s image import`.
    ImportedImages,
    PreloadedImages,
    Manifests,
    StaticPods,
}

impl<'a> Handle<'a> {
    pub fn parse(handle: &'a str) -> Handle<'a> {
        if let Some(dir) = NodeDir::ALL.into_iter().find(|dir| dir.handle() == handle) {
            return Handle::NodeDir(dir);
        }
        handle.strip_prefix(EXTERNAL_PREFIX).map_or(Handle::Local(handle), Handle::External)
    }
}

impl fmt::Display for Handle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Handle::Local(handle) => f.write_str(handle),
            Handle::External(name) => write!(f, "{EXTERNAL_PREFIX}{name}"),
            Handle::NodeDir(dir) => f.write_str(dir.handle()),
        }
    }
}

impl NodeDir {
    /// In the order of their handles.
    pub const ALL: [NodeDir; 4] =
        [NodeDir::ImportedImages, NodeDir::Manifests, NodeDir::PreloadedImages, NodeDir::StaticPods];

    pub fn handle(self) -> &'static str {
        match self {
            NodeDir::ImportedImages => ".imported-images",
            NodeDir::PreloadedImages => ".preloaded-images",
            NodeDir::Manifests => ".manifests",
            NodeDir::StaticPods => ".static-pods",
        }
    }

    pub fn description(self) -> &'static str {
        match self {
            NodeDir::ImportedImages => "imported images",
            NodeDir::PreloadedImages => "preloaded images",
            NodeDir::Manifests => "manifests",
            NodeDir::StaticPods => "static pods",
        }
    }

    /// Returns where a restore writes it. `pod_manifests` is `--pod-manifest-path`.
    pub fn target(self, paths: &Paths, pod_manifests: Option<&Path>) -> PathBuf {
        match self {
            NodeDir::ImportedImages => paths.restored_archives(),
            NodeDir::PreloadedImages => paths.archives(),
            NodeDir::Manifests => paths.data_dir().join("manifests"),
            NodeDir::StaticPods => pod_manifests.map_or_else(|| paths.pod_manifests(), Path::to_owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_handle_is_a_valid_directory_name() {
        for handle in NodeDir::ALL.map(Handle::NodeDir).into_iter().chain([Handle::External("a"), Handle::Local("a")]) {
            let text = handle.to_string();
            assert_eq!(Handle::parse(&text), handle);
            assert_eq!(host::paths::component(&text).is_ok(), matches!(handle, Handle::Local(_)), "{text}");
        }
        assert!(NodeDir::ALL.is_sorted_by_key(|dir| dir.handle()));
    }
}
