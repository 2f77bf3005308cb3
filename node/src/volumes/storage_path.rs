//! `--default-local-storage-path`: validates and prepares the directory for new local volumes.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Component, Path},
};

use host::paths::{self, Paths};

use crate::{Config, Error};

/// The permission bits of users other than the owner and the group.
const OTHERS: u32 = 0o007;

/// Fails if the configured directory cannot hold volumes. Writes nothing.
pub fn validate(config: &Config) -> Result<(), Error> {
    let Some(dir) = &config.local_storage_path else { return Ok(()) };
    problem(dir, config).map_or(Ok(()), |problem| {
        Err(Error::Refused(format!("--default-local-storage-path {}: {problem}", dir.display())))
    })
}

/// Creates the configured directory, and closes it to the host's users: pods may write setuid binaries to a volume.
pub fn prepare(config: &Config) -> Result<(), Error> {
    validate(config)?;
    match &config.local_storage_path {
        Some(dir) if !is_private(dir) => paths::create_private_dir(dir).map_err(Error::io("create", dir)),
        _ => Ok(()),
    }
}

fn problem(dir: &Path, config: &Config) -> Option<String> {
    if !dir.is_absolute() || dir.components().any(|part| part == Component::ParentDir) {
        return Some("expected an absolute path without \"..\"".to_owned());
    }
    let paths = Paths::new(&config.data_dir);
    let is_in = |parent: &Path| std::path::absolute(parent).is_ok_and(|parent| dir.starts_with(parent));
    if is_in(&config.run_dir) || is_in(&paths.agent_dir()) && dir != paths.storage().default_dir {
        return Some("the node manages this directory itself; choose one outside --run-dir and --data-dir".to_owned());
    }
    let mut entries = match fs::read_dir(dir) {
        Err(error) => return (error.kind() != io::ErrorKind::NotFound).then(|| error.to_string()),
        Ok(entries) => entries.flatten(),
    };
    // Closing a directory that has other uses, such as /srv, would lock their users out.
    (!is_private(dir) && entries.any(|entry| entry.file_name() != "lost+found")).then(|| {
        "the directory is not empty, and every user of this machine could read the volumes in it: choose a new \
         subdirectory, or run `chmod o-rwx` on it"
            .to_owned()
    })
}

fn is_private(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|meta| meta.permissions().mode() & OTHERS == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_or_empty_directories_are_made_private() {
        let tmp = tempfile::tempdir().expect("a directory");
        let path = |name: &str| tmp.path().join(name);
        for (dir, entry, mode) in [("disk", "lost+found", 0o755), ("srv", "www", 0o755), ("backed-up", "pvc-1", 0o750)]
        {
            fs::create_dir_all(path(dir).join(entry)).expect("created");
            fs::set_permissions(path(dir), fs::Permissions::from_mode(mode)).expect("set");
        }
        fs::write(path("file"), "").expect("written");
        for (dir, expected) in [
            (path("new/volumes"), Ok(0o700)),
            (path("disk"), Ok(0o700)),
            (path("backed-up"), Ok(0o750)),
            (path("data/agent/storage"), Ok(0o700)),
            (path("srv"), Err("chmod o-rwx")),
            (path("file"), Err("Not a directory")),
            (path("run/volumes"), Err("--run-dir")),
            (path("data/agent/pods"), Err("--data-dir")),
            ("volumes".into(), Err("absolute")),
        ] {
            let (data_dir, run_dir, local_storage_path) = (path("data"), path("run"), Some(dir.clone()));
            match (prepare(&Config { data_dir, run_dir, local_storage_path, ..Config::default() }), expected) {
                (Ok(()), Ok(mode)) => assert_eq!(dir.metadata().expect("found").permissions().mode() & 0o777, mode),
                (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
                (result, _) => panic!("{dir:?}: {result:?}"),
            }
        }
        assert!(!is_private(&path("srv")));
    }
}
