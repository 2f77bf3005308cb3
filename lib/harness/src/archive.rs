//! Layers and image archives in memory, with the content that a test chooses.

use std::fs;

use sha2::{Digest, Sha256};

pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Builds a layer with a minimal busybox root filesystem.
pub fn busybox_layer() -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut add = |path: &str, kind: tar::EntryType, mode: u32, data: &[u8], link: &str| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(data.len() as u64);
        header.set_mtime(1);
        header.set_uid(0);
        header.set_gid(0);
        if !link.is_empty() {
            header.set_link_name(link).unwrap();
        }
        tar.append_data(&mut header, path, data).unwrap();
    };
    for dir in ["bin", "etc", "root"] {
        add(dir, tar::EntryType::Directory, 0o755, b"", "");
    }
    add("tmp", tar::EntryType::Directory, 0o1777, b"", "");
    add("bin/busybox", tar::EntryType::Regular, 0o755, &fs::read("/bin/busybox").unwrap(), "");
    for applet in [
        "sh", "cat", "echo", "sleep", "ls", "id", "grep", "hostname", "ip", "kill", "dd", "true", "false", "mkdir",
        "stty", "head", "ps", "tail", "readlink", "mount", "umount", "env", "touch", "yes", "od", "unshare", "chroot",
        "mknod", "wc", "sed", "chmod", "cp", "pwd",
    ] {
        add(&format!("bin/{applet}"), tar::EntryType::Symlink, 0o777, b"", "busybox");
    }
    add(
        "etc/passwd",
        tar::EntryType::Regular,
        0o644,
        b"root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/tmp:/bin/sh\n",
        "",
    );
    add("etc/group", tar::EntryType::Regular, 0o644, b"root:x:0:\nweb:x:102:\nlogs:x:200:web\n", "");
    tar.into_inner().unwrap()
}

/// Builds a `docker save` archive of an image with these layers.
pub fn docker_archive(tag: &str, layers: &[&[u8]], user: &str) -> Vec<u8> {
    archive(tag, layers, serde_json::json!({"User": user}))
}

/// Like [`docker_archive`], with VOLUME declarations.
pub fn docker_archive_with_volumes(tag: &str, layers: &[&[u8]], volumes: &[&str]) -> Vec<u8> {
    let volumes: serde_json::Map<_, _> = volumes.iter().map(|v| ((*v).to_owned(), serde_json::json!({}))).collect();
    archive(tag, layers, serde_json::json!({"Volumes": volumes}))
}

fn archive(tag: &str, layers: &[&[u8]], extra_config: serde_json::Value) -> Vec<u8> {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let mut config = serde_json::json!({
        "architecture": architecture, "os": "linux",
        "config": {"Cmd": ["/bin/sh"], "Env": ["FROM_IMAGE=1"]},
        "rootfs": {"type": "layers", "diff_ids": layers.iter().map(|l| digest(l)).collect::<Vec<_>>()},
    });
    config["config"].as_object_mut().unwrap().extend(extra_config.as_object().unwrap().clone());
    let config = config.to_string();
    let names: Vec<String> = (0..layers.len()).map(|i| format!("{i}/layer.tar")).collect();
    let manifest = serde_json::json!([{"Config": "config.json", "RepoTags": [tag], "Layers": names}]).to_string();
    let mut tar = tar::Builder::new(Vec::new());
    let mut add = |path: &str, data: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_size(data.len() as u64);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        tar.append_data(&mut header, path, data).unwrap();
    };
    for (name, layer) in names.iter().zip(layers) {
        add(name, layer);
    }
    add("config.json", config.as_bytes());
    add("manifest.json", manifest.as_bytes());
    tar.into_inner().unwrap()
}
