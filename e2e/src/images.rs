//! A test registry, and images built locally from Debian packages.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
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
/// `POD_NAME saw CLIENT_IP`) and `nginx2` (a different response). It is built next to the test binaries, and again
/// only when its script or the installed packages have changed.
pub fn layout() -> Result<&'static Path> {
    static LAYOUT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(layout) = LAYOUT.get() {
        return Ok(layout);
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/images.sh");
    let mut inputs = DefaultHasher::new();
    fs::read(script)?.hash(&mut inputs);
    for program in ["/bin/busybox", "/usr/bin/curl", "/usr/sbin/nginx"] {
        fs::metadata(program)
            .with_context(|| format!("read {program}: run `make tools`"))?
            .modified()?
            .hash(&mut inputs);
    }
    let test_binary = env::current_exe().context("find this test's own file")?;
    let dir = test_binary.with_file_name(format!("images-{:016x}", inputs.finish()));
    // One test builds the images while the others wait.
    let lock = fs::File::create(dir.with_extension("lock"))?;
    lock.lock()?;
    if !dir.exists() {
        let line = format!("rm -rf {0}.new && {script} {0}.new && mv {0}.new {0}", dir.display());
        sh(&line).context("make images")?;
    }
    Ok(LAYOUT.get_or_init(|| dir.join("oci")))
}
