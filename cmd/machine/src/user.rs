//! The user who has started this process, and the accounts of this machine.

use std::{path::PathBuf, process::Command, sync::LazyLock};

use serde::{Deserialize, Serialize};

/// Whether an ordinary user has started this process. The result does not change when it enters a user namespace.
pub fn is_rootless() -> bool {
    static IS_ROOTLESS: LazyLock<bool> =
        LazyLock::new(|| !node::preflight::is_root() || node::host::isolation::is_rootless());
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

/// A static binary cannot load NSS modules, so accounts from LDAP and the like are looked up with `getent`.
pub fn find_account(name_or_uid: &str) -> Option<Account> {
    let find = |entries: &[u8]| {
        String::from_utf8_lossy(entries).lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
            [user, _, uid, gid, _, home, ..] if user == name_or_uid || uid == name_or_uid => {
                let owner = Owner { uid: uid.parse().ok()?, gid: gid.parse().ok()? };
                Some(Account { name: user.to_owned(), owner, home: home.into() })
            }
            _ => None,
        })
    };
    find(&std::fs::read("/etc/passwd").unwrap_or_default())
        .or_else(|| find(&Command::new("getent").args(["passwd", name_or_uid]).output().ok()?.stdout))
}

/// The user behind `sudo` or `doas`, if this process is root's.
pub fn sudo_user() -> Option<Account> {
    let name = std::env::var("SUDO_USER").or_else(|_| std::env::var("DOAS_USER")).ok().filter(|_| !is_rootless())?;
    find_account(&name)
}
