//! Tells the doctor whether an unreachable server is a stopped development cluster of this machine.

use std::{fs, io::ErrorKind, path::Path};

use doctor::DevCluster;

use super::{instance, instructions::shell_word, process, state::State};
use crate::{
    cli::flags::{DEFAULT_DEV_DIR, named_cluster_dir},
    commands::install::record::Installation,
    util::admin_client::AdminClient,
};

/// Looks in `data_dir` and in the named clusters beside it. A cluster's own process must not call this, because it
/// would release its lock.
pub fn find(admin: &AdminClient, data_dir: &Path) -> Option<DevCluster> {
    let prefix = named_cluster_dir(data_dir, "").display().to_string();
    let named = instance::sibling_dirs(data_dir).filter(|dir| dir.to_string_lossy().starts_with(&prefix));
    let mut dirs: Vec<_> = [data_dir.to_owned()].into_iter().chain(named).collect();
    dirs.retain(|dir| matches!(Installation::using(dir), Ok(None)));
    let Some(dir) = dirs.iter().find(|dir| admin.is_cluster_of(dir)) else {
        let mut errors = dirs.iter().filter_map(|dir| fs::File::open(dir.join(super::state::FILE)).err());
        return errors.any(|error| error.kind() == ErrorKind::PermissionDenied).then_some(DevCluster::Unreadable);
    };
    let state = State::load(dir).ok()??;
    if !state.is_disposable || process::find(dir).ok()?.is_some() {
        return None;
    }
    let mut start_command = "sudo minik8s dev --detach".to_owned();
    let mut default_dir = Path::new(DEFAULT_DEV_DIR).to_owned();
    if let Some(name) = &state.name {
        start_command += &format!(" --name {name}");
        default_dir = named_cluster_dir(&default_dir, name);
    }
    if *dir != default_dir {
        start_command += &format!(" --data-dir {}", shell_word(dir));
    }
    Some(DevCluster::Stopped { start_command })
}
