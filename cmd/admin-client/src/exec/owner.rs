//! Keeps root from running a program that another user has chosen.
//!
//! Invariant: if another user can change a kubeconfig or the path to it, its plugin never runs as root.

use std::{collections::BTreeSet, env, os::unix::fs::MetadataExt, path::Path};

use nix::{
    libc::{S_ISVTX, S_IWGRP, S_IWOTH},
    unistd::setsid,
};
use reporting::{Context, Result, bail, ensure};
use tokio::process::Command;
use utils::user;

/// The limit of Linux for one path.
const MAX_SYMLINKS: usize = 40;

#[derive(PartialEq, Eq)]
pub enum Terminal {
    Shared,
    Withheld,
}

/// Returns the user to run a kubeconfig's plugin as, unless that is this process's own. Call it as the file is read.
pub fn find(kubeconfig: &Path) -> Result<Option<u32>> {
    if user::is_rootless() {
        return Ok(None);
    }
    let owners = other_owners(kubeconfig)?;
    ensure!(owners.len() <= 1, "the file and its directories belong to several users: run this without root");
    Ok(owners.first().copied())
}

pub fn drop_privileges(command: &mut Command, uid: u32) -> Result<Terminal> {
    let account = user::find_account(&uid.to_string());
    let account =
        account.with_context(|| format!("the file or its directory belongs to UID {uid}, which has no account"))?;
    let is_caller = user::sudo_user().is_some_and(|caller| caller.owner.uid == uid);
    if !is_caller {
        // Root's variables may hold secrets, and a process can type into its controlling terminal.
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.stderr(std::process::Stdio::piped());
        // SAFETY: setsid is async-signal-safe.
        unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
    }
    // This also drops root's supplementary groups.
    command.uid(uid).gid(account.owner.gid);
    command.env("HOME", &account.home).env("USER", &account.name).env("LOGNAME", &account.name);
    Ok(if is_caller { Terminal::Shared } else { Terminal::Withheld })
}

/// Returns the users besides root who own the file, or a directory or a symlink on the way to it.
fn other_owners(file: &Path) -> Result<BTreeSet<u32>> {
    let mut owners = BTreeSet::new();
    let mut pending = vec![file.to_owned()];
    for _ in 0..=MAX_SYMLINKS {
        let Some(next) = pending.pop() else {
            owners.remove(&0);
            return Ok(owners);
        };
        for path in next.ancestors() {
            let entry =
                path.symlink_metadata().with_context(|| format!("cannot find the owner of {}", path.display()))?;
            owners.insert(entry.uid());
            if entry.is_symlink() {
                pending.push(path.with_file_name(path.read_link()?));
                continue;
            }
            // Many systems give each user a group of their own, which may write to their files. On root's files, that
            // bit may stand for an ACL.
            let writers = if entry.uid() == 0 { S_IWOTH | S_IWGRP } else { S_IWOTH };
            let is_sticky = entry.is_dir() && entry.mode() & S_ISVTX != 0;
            ensure!(
                is_sticky || entry.mode() & writers == 0,
                "other users can change {}: run `chmod go-w` on it, or run this without root",
                path.display()
            );
        }
    }
    bail!("its path has too many symlinks")
}
