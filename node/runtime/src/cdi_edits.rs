//! Applies Container Device Interface (CDI) edits to an OCI config.
//! <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The maximum number of device nodes taken from one directory.
const MAX_NODES: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Edits {
    pub env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    pub mounts: Vec<CdiMount>,
    pub hooks: Vec<Hook>,
    #[serde(rename = "additionalGids")]
    pub gids: Vec<u32>,
    /// Annotations for hooks.
    pub annotations: BTreeMap<String, String>,
    /// Network devices and Intel RDT are not supported. They are read only so that [`Edits::apply`] can reject them.
    pub net_devices: Value,
    pub intel_rdt: Value,
}

/// A device node, or a directory of such.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeviceNode {
    pub path: PathBuf,
    /// The host path, if it differs.
    pub host_path: Option<PathBuf>,
    #[serde(rename = "type")]
    pub kind: Option<char>,
    pub major: Option<u64>,
    pub minor: Option<u64>,
    pub file_mode: Option<u32>,
    /// A subset of `rwm`; all by default.
    pub permissions: Option<String>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CdiMount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    pub options: Vec<String>,
    #[serde(rename = "type")]
    pub kind: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hook {
    pub hook_name: String,
    pub path: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub timeout: Option<i64>,
}

/// A fully resolved device node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedDevice {
    pub path: PathBuf,
    /// `c` for a character device, `b` for a block device.
    pub kind: char,
    pub major: u64,
    pub minor: u64,
    pub mode: u32,
    /// UID and GID.
    pub owner: (u32, u32),
    /// A subset of `rwm`: read, write and mknod.
    pub access: String,
}

impl Edits {
    pub fn extend(&mut self, other: Edits) {
        self.env.extend(other.env);
        self.device_nodes.extend(other.device_nodes);
        self.mounts.extend(other.mounts);
        self.hooks.extend(other.hooks);
        self.gids.extend(other.gids);
        self.annotations.extend(other.annotations);
        for (current, other) in [(&mut self.net_devices, other.net_devices), (&mut self.intel_rdt, other.intel_rdt)] {
            if !other.is_null() {
                *current = other;
            }
        }
    }

    /// Resolves the device nodes on this host, one per path.
    pub fn nodes(&self) -> Result<Vec<ResolvedDevice>, String> {
        let mut nodes: Vec<ResolvedDevice> = Vec::new();
        for device_node in &self.device_nodes {
            let host_path = device_node.host_path.as_ref().unwrap_or(&device_node.path);
            let found =
                device_node.resolve(host_path).map_err(|error| format!("device {}: {error}", host_path.display()))?;
            for mut node in found {
                node.path = super::oci::normalize_path(&node.path);
                if node.path.parent().is_none() || node.path.starts_with("/proc") {
                    return Err(format!("a device cannot be created at {}", node.path.display()));
                }
                nodes.retain(|other| other.path != node.path);
                nodes.push(node);
            }
        }
        Ok(nodes)
    }

    /// The last value of a variable counts. `HOME` stays at the end, where runc adds it after these edits.
    fn apply_env(&self, env: &mut Vec<Value>) {
        let has_name =
            |entry: &Value, name: &str| entry.as_str().and_then(|entry| entry.split('=').next()) == Some(name);
        for entry in &self.env {
            let name = entry.split('=').next().unwrap_or_default();
            env.retain(|old| !has_name(old, name));
            let ends_with_home = env.last().is_some_and(|last| has_name(last, "HOME"));
            env.insert(env.len() - usize::from(ends_with_home), json!(entry));
        }
    }

    /// Applies the edits to an OCI config.
    pub fn apply(&self, nodes: &[ResolvedDevice], config: &mut Value) -> Result<(), String> {
        if !self.net_devices.is_null() || !self.intel_rdt.is_null() {
            return Err("a device requires netDevices or intelRdt, which are not supported".to_owned());
        }
        let push = |list: &mut Value, additions: Vec<Value>| match list {
            Value::Array(items) => items.extend(additions),
            other => *other = Value::Array(additions),
        };
        if !nodes.is_empty() {
            let linux = &mut config["linux"];
            if let Some(others) = linux["devices"].as_array_mut() {
                others.retain(|other| !nodes.iter().any(|node| other["path"] == json!(node.path)));
            }
            push(
                &mut linux["devices"],
                nodes.iter().filter(|node| node.is_in_dev()).map(ResolvedDevice::oci_json).collect(),
            );
            if linux["resources"]["devices"].is_array() {
                push(&mut linux["resources"]["devices"], nodes.iter().map(ResolvedDevice::cgroup_rule).collect());
            }
        }
        let process = &mut config["process"];
        if let Some(env) = process["env"].as_array_mut() {
            self.apply_env(env);
        }
        if !self.gids.is_empty() {
            push(&mut process["user"]["additionalGids"], self.gids.iter().map(|gid| json!(gid)).collect());
        }
        if let Some(mounts) = config["mounts"].as_array_mut() {
            mounts.retain(|old| !self.mounts.iter().any(|new| old["destination"] == json!(new.container_path)));
            mounts.extend(self.mounts.iter().map(CdiMount::oci_json));
            let depth =
                |mount: &Value| Path::new(mount["destination"].as_str().unwrap_or_default()).components().count();
            mounts.sort_by_key(depth);
        }
        for hook in &self.hooks {
            push(&mut config["hooks"][&hook.hook_name], vec![hook.oci_json()]);
        }
        for (name, value) in &self.annotations {
            config["annotations"][name] = json!(value);
        }
        Ok(())
    }
}

impl DeviceNode {
    fn resolve(&self, host_path: &Path) -> io::Result<Vec<ResolvedDevice>> {
        let access = self.permissions.clone().filter(|it| !it.is_empty()).unwrap_or_else(|| "rwm".to_owned());
        if let (Some(kind), Some(major), Some(minor)) = (self.kind, self.major, self.minor) {
            let (mode, owner) = (self.file_mode.unwrap_or(0o666), (self.uid.unwrap_or(0), self.gid.unwrap_or(0)));
            return Ok(vec![ResolvedDevice { path: self.path.clone(), kind, major, minor, mode, owner, access }]);
        }
        let (mut nodes, mut pending) = (Vec::new(), vec![(host_path.to_owned(), self.path.clone())]);
        while let Some((host_path, path)) = pending.pop() {
            // Follows a symlink in the given path.
            let meta = fs::metadata(&host_path)?;
            let kind = match meta.file_type() {
                it if it.is_char_device() => 'c',
                it if it.is_block_device() => 'b',
                it if it.is_dir() && nodes.len() + pending.len() < MAX_NODES => {
                    for entry in fs::read_dir(&host_path)? {
                        let entry = entry?;
                        let kind = entry.file_type()?;
                        if kind.is_dir() || kind.is_char_device() || kind.is_block_device() {
                            pending.push((entry.path(), path.join(entry.file_name())));
                        }
                    }
                    continue;
                }
                _ => return Err(io::Error::other("not a device node")),
            };
            nodes.push(ResolvedDevice {
                path,
                kind,
                major: nix::sys::stat::major(meta.rdev()),
                minor: nix::sys::stat::minor(meta.rdev()),
                mode: self.file_mode.unwrap_or(meta.mode() & 0o777),
                owner: (self.uid.unwrap_or(meta.uid()), self.gid.unwrap_or(meta.gid())),
                access: access.clone(),
            });
        }
        Ok(nodes)
    }
}

impl ResolvedDevice {
    /// Whether the OCI runtime creates the node. `device_mounts` provides the others.
    pub fn is_in_dev(&self) -> bool {
        self.path.starts_with("/dev")
    }

    fn oci_json(&self) -> Value {
        json!({"path": self.path, "type": self.kind.to_string(), "major": self.major, "minor": self.minor,
            "fileMode": self.mode, "uid": self.owner.0, "gid": self.owner.1})
    }

    fn cgroup_rule(&self) -> Value {
        json!({"allow": true, "type": self.kind.to_string(), "major": self.major, "minor": self.minor,
            "access": self.access})
    }
}

impl CdiMount {
    fn oci_json(&self) -> Value {
        let mut options = self.options.clone();
        let is_bind_option = |option: &String| option == "bind" || option == "rbind";
        let kind = self.kind.as_deref().filter(|kind| !matches!(*kind, "" | "none")).unwrap_or("bind");
        if kind == "bind" && !options.iter().any(is_bind_option) {
            options.push("rbind".to_owned());
        }
        let is_propagation =
            |option: &String| matches!(option.trim_start_matches('r'), "private" | "slave" | "shared" | "unbindable");
        // Beside a Bidirectional mount, a bind mount would otherwise stay shared with the host.
        if kind == "bind" && !options.iter().any(is_propagation) {
            options.push("rprivate".to_owned());
        }
        json!({"destination": self.container_path, "type": kind, "source": self.host_path, "options": options})
    }
}

impl Hook {
    fn oci_json(&self) -> Value {
        let mut hook = json!({"path": self.path});
        if !self.args.is_empty() {
            hook["args"] = json!(self.args);
        }
        if !self.env.is_empty() {
            hook["env"] = json!(self.env);
        }
        if let Some(timeout) = self.timeout {
            hook["timeout"] = json!(timeout);
        }
        hook
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_edits_to_oci_config() {
        let mut config = json!({
            "process": {"env": ["PATH=/bin", "GPU=none"], "user": {"uid": 0, "additionalGids": [7]}},
            "mounts": [{"destination": "/proc"}, {"destination": "/lib/gpu.so"}],
            "linux": {"resources": {"devices": [{"allow": false, "access": "rwm"}]}},
        });
        let edits: Edits = serde_json::from_value(json!({
            "env": ["GPU=0"], "additionalGids": [44],
            "deviceNodes": [{"path": "/dev/gpu0", "hostPath": "/dev/null", "permissions": "rw"},
                {"path": "/dev/gpu0", "type": "c", "major": 195, "minor": 3, "fileMode": 0o640, "gid": 44}],
            "mounts": [{"hostPath": "/usr/lib/gpu.so", "containerPath": "/lib/gpu.so", "options": ["ro"]}],
            "hooks": [{"hookName": "createContainer", "path": "/bin/links", "args": ["links", "-v"]}],
        }))
        .expect("edits");
        edits.apply(&edits.nodes().expect("nodes"), &mut config).expect("applied");
        let expected = json!({
            "process": {"env": ["PATH=/bin", "GPU=0"], "user": {"uid": 0, "additionalGids": [7, 44]}},
            "mounts": [{"destination": "/proc"},
                {"destination": "/lib/gpu.so", "type": "bind", "source": "/usr/lib/gpu.so",
                    "options": ["ro", "rbind", "rprivate"]}],
            "linux": {
                "devices": [{"path": "/dev/gpu0", "type": "c", "major": 195, "minor": 3, "fileMode": 0o640, "uid": 0, "gid": 44}],
                "resources": {"devices": [{"allow": false, "access": "rwm"},
                    {"allow": true, "type": "c", "major": 195, "minor": 3, "access": "rwm"}]},
            },
            "hooks": {"createContainer": [{"path": "/bin/links", "args": ["links", "-v"]}]},
        });
        assert_eq!(config, expected);
    }

    #[test]
    fn resolves_host_device_nodes() {
        let node = |host: &str, path: &str| DeviceNode {
            path: path.into(),
            host_path: Some(host.into()),
            permissions: Some("r".to_owned()),
            ..DeviceNode::default()
        };
        let resolve = |host, path| Edits { device_nodes: vec![node(host, path)], ..Edits::default() }.nodes();
        let null = resolve("/dev/null", "/dev/x").expect("a node");
        let summary =
            |node: &ResolvedDevice| (node.path.clone(), node.kind, node.major, node.minor, node.access.clone());
        assert_eq!(null.iter().map(summary).collect::<Vec<_>>(), [("/dev/x".into(), 'c', 1, 3, "r".to_owned())]);
        assert_eq!(resolve("/dev/null", "/dev/../proc/x"), Err("a device cannot be created at /proc/x".to_owned()));
        assert_eq!(resolve("/etc/passwd", "/dev/x"), Err("device /etc/passwd: not a device node".to_owned()));
        assert!(
            resolve("/dev/nowhere", "/dev/x").expect_err("nothing").starts_with("device /dev/nowhere: No such file")
        );
    }

    #[test]
    fn variables_are_set_once_and_before_home() {
        let mut env = vec![json!("A=0"), json!("HOME=/")];
        Edits { env: ["A=1", "B=1", "A=2"].map(str::to_owned).into(), ..Edits::default() }.apply_env(&mut env);
        assert_eq!(env, ["B=1", "A=2", "HOME=/"]);
    }
}
