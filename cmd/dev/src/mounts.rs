//! `--mount`: files of the machine that the volumes of pods find at another path.

use std::{
    path::{Component, Path},
    str::FromStr,
};

use node::dev::HostMount;
use reporting::{Context, Result, ensure};

use crate::worker::split_node;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub paths: HostMount,
    /// `None` for all nodes.
    pub node: Option<u8>,
}

impl FromStr for Mount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Mount, &'static str> {
        let (text, node) = split_node(text)?;
        let is_read_only = text.ends_with(":ro");
        let text = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
        let (host_path, node_path) = text
            .rsplit_once(':')
            .filter(|(host_path, node_path)| !host_path.is_empty() && node_path.starts_with('/'))
            .ok_or("expected a path of this machine and an absolute path on the nodes, such as ./src:/src:ro")?;
        let node_path = Path::new(node_path);
        if node_path.parent().is_none() || node_path.components().any(|part| part == Component::ParentDir) {
            return Err("the path on the nodes must not be / or contain ..");
        }
        if host::paths::is_node_dir(node_path) {
            return Err("/var/lib/kubelet and /var/log belong to the node");
        }
        Ok(Mount { paths: HostMount { host_path: host_path.into(), node_path: node_path.into(), is_read_only }, node })
    }
}

/// Makes the machine's paths absolute. Fails if one does not exist.
pub fn resolve(mounts: &mut [Mount]) -> Result<()> {
    for Mount { paths: HostMount { host_path, node_path, .. }, .. } in mounts {
        let subject = format!("--mount {}:{}", host_path.display(), node_path.display());
        let is_in_run = host_path.starts_with("/run") || host_path.starts_with("/var/run");
        ensure!(
            !is_in_run || !host::isolation::is_isolated() || host_path.exists(),
            "{subject}: a rootless cluster or a clone has a /run of its own, without this path"
        );
        let found = host_path.canonicalize();
        *host_path =
            found.with_context(|| format!("{subject}: cannot find {} on this machine", host_path.display()))?;
        ensure!(host_path.to_str().is_some(), "{subject}: the absolute path is not valid UTF-8");
    }
    Ok(())
}

pub fn of_node(mounts: &[Mount], number: u8) -> Vec<HostMount> {
    mounts.iter().filter(|mount| mount.node.is_none_or(|node| node == number)).map(|it| it.paths.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_paths_mode_and_node() {
        for (text, host, node_path, is_read_only, node) in [
            ("./src:/src", "./src", "/src", false, None),
            ("/a:b@c:/src:ro@2", "/a:b@c", "/src", true, Some(2)),
            ("/a:/b@1:rw", "/a", "/b@1", false, None),
        ] {
            let paths = HostMount { host_path: host.into(), node_path: node_path.into(), is_read_only };
            assert_eq!(text.parse(), Ok(Mount { paths, node }));
        }
        for text in ["/a", "/a:b", ":/b", "/a:/", "/a:/b/../c", "/a:/b:z", "/a:/b@0", "/a:/var/lib/kubelet/x"] {
            assert!(text.parse::<Mount>().is_err(), "{text}");
        }
    }
}
