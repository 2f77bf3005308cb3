//! The data directory of a development cluster that runs in namespaces of its own.

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::unistd::geteuid;
use reporting::{Result, bail};
use utils::user::is_rootless;

use super::{
    process,
    state::{self, State},
    workers,
};
use crate::{data_dir::is_dev_cluster, paths::shell_word, rollback::Rollback};

/// Returns the data directory of the isolated cluster that has `data_dir` as its own, or as that of a worker.
pub fn isolated_cluster(data_dir: &Path) -> Option<PathBuf> {
    let dir = data_dir.canonicalize().ok()?;
    let above_worker = dir.parent().filter(|parent| parent.ends_with("nodes")).and_then(Path::parent);
    let cluster = [dir.as_path()].into_iter().chain(above_worker).find(|dir| is_dev_cluster(dir))?;
    let is_isolated = match State::load(cluster) {
        Ok(Some(state)) => state.is_isolated,
        // A user's cluster with a lost or corrupt state must be removable too.
        _ if is_rootless() => owner(cluster) == Some(geteuid().as_raw()),
        Err(_) => owner(cluster) != Some(0),
        Ok(None) => false,
    };
    is_isolated.then(|| cluster.to_owned())
}

/// Root is refused too: it would create files that the owner cannot use, and act on records that the owner can edit.
pub fn ensure_owner(data_dir: &Path) -> Result<()> {
    let path = shell_word(data_dir);
    match owner(data_dir).filter(|owner| *owner != geteuid().as_raw()) {
        None => Ok(()),
        Some(0) => bail!("{path} belongs to root: run this with sudo, or choose another --data-dir"),
        Some(uid) if is_rootless() => bail!("{path} belongs to the user with UID {uid}: choose another --data-dir"),
        Some(uid) => bail!("{path} holds a rootless cluster of the user with UID {uid}: run this as that user"),
    }
}

/// The state file decides if it is visible, since a user may have created the directory for root's cluster.
fn owner(data_dir: &Path) -> Option<u32> {
    Some(data_dir.join(state::FILE).ancestors().find_map(|path| path.symlink_metadata().ok())?.uid())
}

/// Removes what a killed isolated cluster has left in the kernel, and keeps it from starting until this process exits.
/// Its pods, network and run directory have gone with its namespaces: the host's of the same names are not its own.
pub fn clean_up_isolated(dir: &Path) -> Result<()> {
    let mut rollback = Rollback::default();
    process::lock(dir, &mut rollback)?;
    rollback.commit();
    // systemd removes the delegated cgroup of a rootless cluster.
    if is_rootless() {
        return Ok(());
    }
    for node_dir in [dir.to_owned()].into_iter().chain(workers::dirs(dir)?) {
        node::uninstall::remove_cgroups(&node_dir)?;
    }
    Ok(())
}
