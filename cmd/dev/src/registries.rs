//! A `registries.yaml` that is part of another file, and that the nodes get as a file of its own.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use machine::{dev::workers::NODES_DIR, rollback::Rollback};
use reporting::{Context, Result};
use serde_json::Value;
use utils::KeyFile;

/// As an endpoint, stands for the cluster's registry, whose port is chosen at the start.
pub const OWN_REGISTRY: &str = "http://registry.minik8s.invalid";

#[derive(Default)]
pub struct InlineRegistries(pub Value);

impl InlineRegistries {
    pub fn is_empty(&self) -> bool {
        self.0.is_null()
    }

    /// Returns the file's path. The caller must hold the lock of `data_dir`.
    pub fn write(&self, data_dir: &Path, registry_port: Option<u16>, rollback: &mut Rollback) -> Result<PathBuf> {
        let dir = data_dir.join(NODES_DIR);
        let key_file = KeyFile::new(data_dir, &format!("{NODES_DIR}/registries.yaml"));
        let file = key_file.path();
        let mut text = self.0.to_string();
        if let Some(port) = registry_port {
            text = text.replace(OWN_REGISTRY, &format!("http://localhost:{port}"));
        }
        // A cluster must start on a full disk.
        if std::fs::read_to_string(&file).is_ok_and(|saved| saved == text) {
            if let Err(error) = key_file.adopt() {
                tracing::warn!(%error, "failed to move {} into the key directory", file.display());
            }
            return Ok(file);
        }
        let key_dir = data_dir.join(KeyFile::DIR);
        for dir in [&key_dir, &key_dir.join(NODES_DIR), &dir] {
            rollback.track_tree(dir);
        }
        rollback.track_file(&key_file.stored_path());
        rollback.track_file(&file);
        key_file.write(text).with_context(|| format!("write {}", file.display()))?;
        Ok(file)
    }
}

/// Hides the passwords.
impl fmt::Debug for InlineRegistries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InlineRegistries(..)")
    }
}
