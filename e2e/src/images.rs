//! Images built locally from Debian packages, and a cluster's registry with them.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::{Context, Result};

use crate::{
    Cluster,
    host::{Host, sh},
    registry::{Registry, STORAGE_DIR},
};

/// The images of [`layout`], and their names in the registry.
const PUSHED_IMAGES: [(&str, &str); 4] = [
    ("busybox", "library/busybox:latest"),
    ("nginx", "library/nginx:latest"),
    ("nginx2", "library/nginx:2"),
    ("demo", "thecraftman/docker-demo:latest"),
];

/// Starts a registry that has the images. Only the first test pushes them; the others copy its storage.
pub fn start_registry(host: Host, dir: &Path) -> Result<Registry> {
    let layout = layout()?;
    let prepared = layout.with_file_name("pushed");
    create_once(&prepared, |new| {
        let registry = Registry::start(host.clone(), new)?;
        PUSHED_IMAGES.iter().try_for_each(|(image, reference)| registry.push(layout, image, reference))
    })?;
    sh(&format!("cp -r {} {}", prepared.join(STORAGE_DIR).display(), dir.display()))?;
    Registry::start(host, dir)
}

/// Pushes an image that `images.sh` builds only on request.
pub fn push_optional(cluster: &Cluster, name: &str) -> Result<()> {
    sh(&format!("{}/images.sh {} {name}", env!("CARGO_MANIFEST_DIR"), cluster.path("images").display()))?;
    cluster.registry.push(&cluster.path("images/oci"), name, &format!("library/{name}:latest"))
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
    PUSHED_IMAGES.hash(&mut inputs);
    for program in ["/bin/busybox", "/usr/bin/curl", "/usr/sbin/nginx"] {
        fs::metadata(program)
            .with_context(|| format!("read {program}: run `make tools`"))?
            .modified()?
            .hash(&mut inputs);
    }
    let test_binary = env::current_exe().context("find this test's own file")?;
    let dir = test_binary.with_file_name(format!("images-{:016x}", inputs.finish()));
    create_once(&dir, |new| sh(&format!("{script} {}", new.display())))?;
    Ok(LAYOUT.get_or_init(|| dir.join("oci")))
}

/// Creates a directory whole or not at all. One test fills it while the others wait.
fn create_once(dir: &Path, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let lock = fs::File::create(dir.with_extension("lock"))?;
    lock.lock()?;
    if dir.exists() {
        return Ok(());
    }
    let new = dir.with_extension("new");
    sh(&format!("rm -rf {0} && mkdir {0}", new.display()))?;
    fill(&new).with_context(|| format!("create {}", dir.display()))?;
    Ok(fs::rename(new, dir)?)
}
