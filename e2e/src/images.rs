//! A test registry, and images built locally from Debian packages.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::{Context, Result};

use crate::{
    host::{Host, Running, sh},
    wait::{seconds, wait},
};

/// A registry on its own host. It stops when dropped.
pub struct Registry {
    _child: Running,
    host: Host,
}

impl Registry {
    pub fn start(host: Host, dir: &Path) -> Result<Registry> {
        let config = dir.join("registry.yml");
        let store = dir.join("registry");
        fs::write(
            &config,
            format!(
                "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '0.0.0.0:5000'}}\n",
                store.display()
            ),
        )?;
        let log = fs::File::create(dir.join("registry.log"))?;
        let child = host
            .command("docker-registry")
            .arg("serve")
            .arg(&config)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("start docker-registry")?;
        let registry = Registry { _child: Running(child), host };
        wait("registry", seconds(20), || registry.host.curl("http://127.0.0.1:5000/v2/").map(Some))?;
        Ok(registry)
    }

    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The URL to configure as a mirror.
    pub fn url(&self) -> String {
        format!("http://{}:5000", self.host.address)
    }

    /// Pushes one of [`layout`]'s images under a repository name and tag.
    pub fn push(&self, layout: &Path, image: &str, reference: &str) -> Result<()> {
        let line = format!(
            "skopeo --insecure-policy copy -q --dest-tls-verify=false oci:{}:{image} docker://127.0.0.1:5000/{reference}",
            layout.display()
        );
        self.host.sh(&line).map(drop)
    }
}

/// Returns an OCI layout with the images `busybox`, `demo` (port 3000), `nginx` (responds with
/// `POD_NAME saw CLIENT_IP`) and `nginx2` (a different response). It is built once per run, next to the test binary.
pub fn layout() -> Result<&'static Path> {
    static LAYOUT: OnceLock<(PathBuf, fs::File)> = OnceLock::new();
    if LAYOUT.get().is_none() {
        let dir = env::current_exe().context("find this test's own file")?.with_extension("images");
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/images.sh");
        // Each run holds a shared lock, so that a concurrent run reuses the images instead of replacing them.
        let lock = fs::File::create(dir.with_extension("images-lock"))?;
        if lock.try_lock().is_ok() {
            sh(&format!("rm -rf {0} && {script} {0}", dir.display())).context("make images")?;
            lock.unlock()?;
        }
        lock.lock_shared()?;
        let _ = LAYOUT.set((dir.join("oci"), lock));
    }
    LAYOUT.get().map(|(path, _)| path.as_path()).context("the image layout is not initialized")
}
