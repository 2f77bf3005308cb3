//! The node's files that hold keys. They are stored in `tls/node`, behind links. Everything here blocks.

use std::{fs, path::Path};

use host::paths::Paths;
use netdata::podnet::wireguard;
use shared::ingress_proxy;
use utils::KeyFile;

use crate::{
    Error,
    registration::bootstrap::{IDENTITY_FILE, NAME_FILE, SECRET_FILE, stored_identity},
};

/// The file `name` of `dir`, which is a direct subdirectory of the data directory.
pub fn in_dir(dir: &Path, name: &str) -> KeyFile {
    let subdirectory = dir.file_name().unwrap_or_default().to_string_lossy();
    KeyFile::of_node(dir.parent().unwrap_or(dir), &format!("{subdirectory}/{name}"))
}

/// Skips unchanged content, so that the agent can start on a full disk.
pub fn write(file: &KeyFile, text: &str) -> Result<(), Error> {
    let path = file.path();
    if fs::read(&path).is_ok_and(|current| current == text.as_bytes()) {
        return Ok(());
    }
    file.write(text).map_err(Error::io("write", &path))
}

/// Moves the regular files at the links' paths into the key directory. One that cannot be moved stays in use, and is
/// moved at a later start.
pub fn adopt_all(data_dir: &Path) {
    let mut files =
        Vec::from([wireguard::KEY_FILE, ingress_proxy::STATE_FILE].map(|it| KeyFile::of_node(data_dir, it)));
    let agent_dir = Paths::new(data_dir).agent_dir();
    for dir in [&agent_dir, &Paths::hollow(data_dir)] {
        files.extend([IDENTITY_FILE, SECRET_FILE].map(|name| in_dir(dir, name)));
    }
    for file in files {
        if let Err(error) = file.adopt() {
            tracing::warn!(%error, "failed to move {} to {}", file.path().display(), file.stored_path().display());
        }
    }
    if let Err(error) = relink_secret(&agent_dir) {
        tracing::warn!(error = utils::with_causes(&error), "failed to restore the link to the node's secret");
    }
}

/// Sets `tls/node` aside if its identity has another name than this node. It has then come along with the keys of
/// another server, and this machine would run as that server's node. To be called before the node's name is read.
pub fn set_aside_foreign_keys(data_dir: &Path) -> Result<(), Error> {
    let agent_dir = Paths::new(data_dir).agent_dir();
    let Ok(own_name) = fs::read_to_string(agent_dir.join(NAME_FILE)) else { return Ok(()) };
    let Ok(Some((_, name))) = stored_identity(&agent_dir) else { return Ok(()) };
    let own_name = own_name.trim();
    if name == own_name || own_name.is_empty() || !in_dir(&agent_dir, IDENTITY_FILE).is_linked() {
        return Ok(());
    }
    let dir = data_dir.join(KeyFile::NODE_DIR);
    let kept = dir.with_extension(format!("before-{}", jiff::Timestamp::now().as_millisecond()));
    fs::rename(&dir, &kept).map_err(Error::io("set aside", &dir))?;
    tracing::warn!("moved the keys of node {name} to {}, because this machine is node {own_name}", kept.display());
    Ok(())
}

/// A node that has kept its name needs the secret that proves it, and a new one would overwrite that. A directory
/// without the name is a new node, which must not share its secret with the machine that it was copied from.
fn relink_secret(agent_dir: &Path) -> Result<(), Error> {
    let file = in_dir(agent_dir, SECRET_FILE);
    if file.path().exists() || !agent_dir.join(NAME_FILE).exists() {
        return Ok(());
    }
    fs::read_to_string(file.stored_path()).map_or(Ok(()), |secret| write(&file, &secret))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registration::bootstrap::{record_name, secret};

    #[test]
    fn moves_each_key_of_a_node_into_the_key_directory() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let names = ["agent/identity.json", "agent/secret", "agent/last-known-ingress", "network/wireguard.key"];
        for path in names.map(|name| data_dir.path().join(name)) {
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, "key").expect("written");
        }
        adopt_all(data_dir.path());
        for name in names {
            let path = data_dir.path().join(name);
            assert_eq!(fs::read_link(&path).expect(name), Path::new("../tls/node").join(name));
            assert_eq!(fs::read_to_string(&path).expect(name), "key");
        }
    }

    #[test]
    fn secret_lasts_as_long_as_the_nodes_name() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let dir = Paths::new(data_dir.path()).agent_dir();
        let first = secret(&dir).expect("a secret");
        record_name(&dir, "a").expect("written");
        fs::remove_file(dir.join(SECRET_FILE)).expect("removed");
        adopt_all(data_dir.path());
        assert_eq!(secret(&dir).expect("a secret"), first);
        fs::remove_dir_all(&dir).expect("removed");
        adopt_all(data_dir.path());
        assert_ne!(secret(&dir).expect("a secret"), first);
    }
}
