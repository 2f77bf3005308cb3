//! The user who has started this process, and the accounts of this machine.

use std::{path::PathBuf, process::Command, sync::LazyLock};

use serde::{Deserialize, Serialize};

/// Whether an ordinary user has started this process. The result does not change when it enters a user namespace.
pub fn is_rootless() -> bool {
    static IS_ROOTLESS: LazyLock<bool> =
        LazyLock::new(|| !nix::unistd::geteuid().is_root() || crate::isolation::is_rootless());
    *IS_ROOTLESS
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

pub struct Account {
    pub name: String,
    pub owner: Owner,
    pub home: PathBuf,
}

pub fn find_account(name_or_uid: &str) -> Option<Account> {
    find_entry("passwd", name_or_uid, |fields| match *fields {
        [user, _, uid, gid, _, home, ..] if user == name_or_uid || uid == name_or_uid => {
            let owner = Owner { uid: uid.parse().ok()?, gid: gid.parse().ok()? };
            Some(Account { name: user.to_owned(), owner, home: home.into() })
        }
        _ => None,
    })
}

pub fn find_group_id(name: &str) -> Option<u32> {
    find_entry("group", name, |fields| match *fields {
        [group, _, gid, ..] if group == name => gid.parse().ok(),
        _ => None,
    })
}

/// Searches the file in `/etc`. The binary loads no NSS modules, so it asks `getent` for entries of LDAP and the like.
fn find_entry<T>(database: &str, key: &str, read: impl Fn(&[&str]) -> Option<T>) -> Option<T> {
    let find = |entries: &[u8]| {
        String::from_utf8_lossy(entries).lines().find_map(|line| read(&line.split(':').collect::<Vec<_>>()))
    };
    find(&std::fs::read(format!("/etc/{database}")).unwrap_or_default())
        .or_else(|| find(&Command::new("getent").args([database, key]).output().ok()?.stdout))
}

/// The user behind `sudo` or `doas`, if this process is root's.
pub fn sudo_user() -> Option<Account> {
    let name = std::env::var("SUDO_USER").or_else(|_| std::env::var("DOAS_USER")).ok().filter(|_| !is_rootless())?;
    find_account(&name)
}
