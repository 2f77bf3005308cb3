//! The directory for `KUBEBUILDER_ASSETS`: links to this binary, and the settings that they start with.

use std::{
    env, fs,
    io::ErrorKind,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{ETCD, KUBE_APISERVER};
use crate::cli::{
    flags::{Controllers, Envtest},
    output::{errln, outln},
};

const SETTINGS_FILE: &str = "minik8s-envtest.json";
const CONTROLLERS_VARIABLE: &str = "MINIK8S_ENVTEST_CONTROLLERS";
const KUBECTL: &str = "kubectl";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Settings {
    /// The target of the links, by which they are recognized after minik8s has moved.
    binary: PathBuf,
    controllers: Vec<String>,
}

pub fn prepare(flags: Envtest) -> Result<()> {
    let controllers = validated(flags.controllers, "--controllers")?.controllers;
    let dir = std::path::absolute(&flags.dir).context("find the absolute path of DIR")?;
    let binary = env::current_exe().context("find the minik8s binary")?;
    // A damaged file is replaced.
    let previous = read_settings(&dir).unwrap_or_default();
    for path in [ETCD, KUBE_APISERVER].map(|name| dir.join(name)) {
        let is_own_link = || fs::read_link(&path).is_ok_and(|target| target == binary || target == previous.binary);
        ensure!(
            flags.force || path.symlink_metadata().is_err() || is_own_link(),
            "{} exists and is not a link to minik8s: choose another directory, or replace it with --force",
            path.display()
        );
    }
    install(&dir, &Settings { binary, controllers }).with_context(|| format!("cannot write to {}", dir.display()))?;
    if !dir.join(KUBECTL).exists() {
        errln!("kubectl is not on the PATH: if the tests run it, copy it to {}", dir.display());
    }
    outln!("{}", dir.display());
    Ok(())
}

/// Returns the controllers that a server started from `dir` runs.
pub(super) fn controllers(dir: &Path) -> Result<Controllers> {
    match env::var_os(CONTROLLERS_VARIABLE) {
        Some(list) => validated(list.to_string_lossy().split(',').map(str::to_owned).collect(), CONTROLLERS_VARIABLE),
        None => validated(read_settings(dir)?.controllers, SETTINGS_FILE),
    }
}

fn validated(controllers: Vec<String>, source: &'static str) -> Result<Controllers> {
    let controllers = Controllers { controllers, ..Controllers::default() };
    controllers.validate().map_err(anyhow::Error::msg).context(source)?;
    Ok(controllers)
}

fn read_settings(dir: &Path) -> Result<Settings> {
    let path = dir.join(SETTINGS_FILE);
    let failed = || format!("cannot read {}; run `minik8s envtest` again", path.display());
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Settings::default()),
        bytes => serde_json::from_slice(&bytes.with_context(failed)?).with_context(failed),
    }
}

/// Replaces each file atomically, because another test run may be using the directory.
fn install(dir: &Path, settings: &Settings) -> Result<()> {
    fs::create_dir_all(dir)?;
    let staging = tempfile::tempdir_in(dir)?;
    let publish = |name: &str| fs::rename(staging.path().join(name), dir.join(name));
    let kubectl = find_on_path(KUBECTL).filter(|_| !dir.join(KUBECTL).exists());
    let links = [(ETCD, &settings.binary), (KUBE_APISERVER, &settings.binary)];
    for (name, target) in links.into_iter().chain(kubectl.as_ref().map(|path| (KUBECTL, path))) {
        symlink(target, staging.path().join(name))?;
        publish(name)?;
    }
    fs::write(staging.path().join(SETTINGS_FILE), serde_json::to_string_pretty(settings)? + "\n")?;
    Ok(publish(SETTINGS_FILE)?)
}

fn find_on_path(program: &str) -> Option<PathBuf> {
    let is_executable = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o111 != 0;
    env::split_paths(&env::var_os("PATH")?)
        .map(|dir| dir.join(program))
        .find(|path| path.is_absolute() && path.metadata().is_ok_and(is_executable))
}
