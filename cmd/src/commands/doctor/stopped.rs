//! Tells the doctor whether an unreachable server is a stopped development cluster of this machine.

use std::{fs, io::ErrorKind, path::Path};

use admin_client::AdminClient;
use doctor::DevCluster;
use machine::{
    dev::{process, state::State},
    install::record::Installation,
    paths::{default_dev_dir, named_cluster_dir, named_cluster_dirs, shell_word},
};
use utils::user::is_rootless;

/// Looks in `data_dir`, in the user's default directory, and in the named clusters beside them. A cluster's own process
/// must not call this, because it would release its lock.
pub fn find(admin: &AdminClient, data_dir: &Path) -> Option<DevCluster> {
    let mut dirs = Vec::new();
    for base in [data_dir.to_owned()].into_iter().chain(machine::dev::dirs::user_data_dir()) {
        dirs.push(base.clone());
        dirs.extend(named_cluster_dirs(&base).into_iter().map(|(_, dir)| dir));
    }
    dirs.retain(|dir| matches!(Installation::using(dir), Ok(None)));
    let Some(dir) = dirs.iter().find(|dir| admin.is_cluster_of(dir)) else {
        let mut errors = dirs.iter().filter_map(|dir| fs::File::open(dir.join(machine::dev::state::FILE)).err());
        return errors.any(|error| error.kind() == ErrorKind::PermissionDenied).then_some(DevCluster::Unreadable);
    };
    let state = State::load(dir).ok()??;
    if !state.is_disposable || process::find(dir).ok()?.is_some() {
        return None;
    }
    let sudo = if is_rootless() { "" } else { "sudo " };
    let mut start_command = format!("{sudo}minik8s dev --detach");
    let mut default_dir = default_dev_dir();
    if let Some(name) = &state.name {
        start_command += &format!(" --name {name}");
        default_dir = named_cluster_dir(&default_dir, name);
    }
    if *dir != default_dir {
        start_command += &format!(" --data-dir {}", shell_word(dir));
    }
    Some(DevCluster::Stopped { start_command })
}
