//! The default paths, and the data directory that `--data-dir` and `--name` select.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{
    dev::{dirs, state::DEFAULT_NAME},
    install::record::Installation,
};

/// The data directory of the default (unnamed) cluster.
pub const DATA_DIR: &str = "/var/lib/minik8s";

pub fn select_data_dir(data_dir: Option<&Path>, name: Option<&str>) -> PathBuf {
    // `dev ls` calls the cluster without a name so, unless a cluster has that very name.
    let name = name.filter(|name| *name != DEFAULT_NAME || named_cluster_dir(&default_dev_dir(), name).exists());
    let of_machine = machine_data_dir(data_dir, name);
    let Some(base) = dirs::user_data_dir().filter(|_| data_dir.is_none()) else { return of_machine };
    let of_user = name.map_or_else(|| base.clone(), |name| named_cluster_dir(&base, name));
    // A command that lacks its `sudo`, such as a restore, must fail rather than create the user's directory.
    if of_user.exists() || name.is_some() && !of_machine.exists() { of_user } else { of_machine }
}

fn machine_data_dir(data_dir: Option<&Path>, name: Option<&str>) -> PathBuf {
    match (data_dir, name) {
        (_, Some(name)) => named_cluster_dir(data_dir.unwrap_or(Path::new(DATA_DIR)), name),
        (Some(data_dir), None) => data_dir.to_owned(),
        (None, None) => Installation::load().ok().flatten().map_or_else(|| DATA_DIR.into(), |service| service.data_dir),
    }
}

/// Derives the data or run directory of a named cluster from that of the default cluster.
pub fn named_cluster_dir(default_dir: &Path, name: &str) -> PathBuf {
    let parts = [default_dir.as_os_str().to_owned(), "-".into(), name.into()];
    parts.into_iter().collect::<std::ffi::OsString>().into()
}

/// The config file that `server` and `agent` read if `--config` is not set.
pub const DEFAULT_CONFIG: &str = "/etc/minik8s/config.yaml";

/// Where the kubeconfig is copied if only its mode or group is given.
pub const DEFAULT_KUBECONFIG_COPY: &str = "/etc/minik8s/kubeconfig.yaml";

/// The data directory of the cluster without a name.
pub fn default_dev_dir() -> PathBuf {
    dirs::user_data_dir().unwrap_or_else(|| DATA_DIR.into())
}

pub fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Lists the other entries of the directory that contains `data_dir`.
pub fn sibling_dirs(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = data_dir.parent().and_then(|parent| fs::read_dir(parent).ok());
    entries.into_iter().flatten().flatten().map(|entry| entry.path()).filter(move |dir| dir != data_dir)
}

/// Resolves an input file argument, where `-` means standard input.
pub fn input(file: &Path) -> &Path {
    if file == Path::new("-") { Path::new("/dev/stdin") } else { file }
}

/// Lists the named clusters beside the default one, with their directories, by name.
pub fn named_cluster_dirs(default_dir: &Path) -> Vec<(String, PathBuf)> {
    let prefix = named_cluster_dir(default_dir, "").display().to_string();
    let with_name = |dir: PathBuf| Some((dir.to_str()?.strip_prefix(&prefix)?.to_owned(), dir));
    let mut dirs = Vec::from_iter(sibling_dirs(default_dir).filter_map(with_name));
    dirs.sort();
    dirs
}

/// The default run directory. It is cleared at boot.
pub const RUN_DIR: &str = host::paths::host_layout::DEFAULT_RUN_DIR;
