//! Finds the kubeconfigs to merge into, including that of the user behind `sudo`.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use nix::unistd::{setfsgid, setfsuid};
use serde::{Deserialize, Serialize};
use utils::user::{Account, Owner, find_account, is_rootless, sudo_user};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Destination {
    pub file: PathBuf,
    /// The user behind `sudo`, if the file is in their home directory.
    pub owner: Option<Owner>,
}

impl Destination {
    pub fn of_user() -> Vec<Destination> {
        let is_root = !is_rootless();
        let root_home = is_root.then(|| find_account("root")).flatten().map(|root| root.home);
        // HOME is not set under cloud-init.
        let home = env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from).or(root_home.clone());
        let sudo_user = sudo_user().filter(|user| {
            // Any other HOME was set to select a kubeconfig.
            user.owner.uid != 0 && user.home.is_dir() && (home == root_home || home.as_ref() == Some(&user.home))
        });
        select(env::var_os("KUBECONFIG"), home, sudo_user)
    }

    /// Runs `work` with the owner's file permissions, so that new files are theirs and their links lead nowhere else.
    pub fn as_owner<T>(&self, work: impl FnOnce(&Path) -> T) -> T {
        let Some(Owner { uid, gid }) = self.owner else { return work(&self.file) };
        // These calls affect only this thread.
        let (own_gid, own_uid) = (setfsgid(gid.into()), setfsuid(uid.into()));
        let result = work(&self.file);
        setfsuid(own_uid);
        setfsgid(own_gid);
        result
    }
}

/// Returns the files that kubectl would write to: the first existing file in KUBECONFIG, else its first entry, else
/// ~/.kube/config, with and without `sudo`.
fn select(kubeconfig: Option<OsString>, home: Option<PathBuf>, sudo_user: Option<Account>) -> Vec<Destination> {
    let paths: Vec<PathBuf> = kubeconfig.iter().flat_map(env::split_paths).filter(|p| *p != Path::new("")).collect();
    let homes = home.iter().chain(sudo_user.as_ref().map(|user| &user.home));
    let mut files = match paths.iter().find(|path| path.exists()).or(paths.first()) {
        Some(path) => vec![std::path::absolute(path).unwrap_or_else(|_| path.clone())],
        None => homes.map(|home| home.join(".kube/config")).collect(),
    };
    files.dedup();
    let owner = |file: &Path| sudo_user.as_ref().filter(|user| file.starts_with(&user.home)).map(|user| user.owner);
    files.into_iter().map(|file| Destination { owner: owner(&file), file }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_the_files_that_kubectl_uses() {
        let (root, user) = (("/root/.kube/config", false), ("/home/u/.kube/config", true));
        for (kubeconfig, home, is_sudo, expected) in [
            ("", Some("/root"), false, &[root][..]),
            ("", Some("/root"), true, &[root, user]),
            ("", Some("/home/u"), true, &[user]),
            ("/none/a:/etc/passwd", Some("/root"), true, &[("/etc/passwd", false)]),
            (":/home/u/a:/none/b", None, true, &[("/home/u/a", true)]),
            ("", None, false, &[]),
        ] {
            let sudo_user = is_sudo.then(|| Account {
                name: "ann".to_owned(),
                owner: Owner { uid: 1, gid: 1 },
                home: "/home/u".into(),
            });
            let found = select(Some(kubeconfig.into()), home.map(PathBuf::from), sudo_user);
            let found: Vec<_> = found.iter().map(|to| (to.file.to_str().expect("UTF-8"), to.owner.is_some())).collect();
            assert_eq!(found, expected);
        }
    }
}
