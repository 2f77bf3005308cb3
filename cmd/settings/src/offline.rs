//! Reads, repairs and restores the settings of a server that is stopped.

use std::path::Path;

use api::cluster_api::cluster_settings::{Difference, SettingsStatus};

use crate::{
    Error, Result, Values, codec,
    directory::Directory,
    files, keyring,
    local::Local,
    status, table,
    values::{self, Changes},
};

/// Shows what the server would start with, unless its flags have changed. It knows nothing of the other servers.
pub fn status(data_dir: &Path) -> Result<SettingsStatus> {
    let local = open(data_dir)?.read()?;
    let settings = status::show_all(&start_values(&local));
    Ok(SettingsStatus { version: local.settings.stamp.version, settings, ..SettingsStatus::default() })
}

/// Returns the values that [`status`] shows.
pub fn read(data_dir: &Path) -> Result<Values> {
    Ok(start_values(&open(data_dir)?.read()?))
}

/// Returns the content of the server's snapshot passphrase file, and of all passphrase files that it has known. Skips
/// what cannot be read.
pub fn snapshot_passphrases(data_dir: &Path) -> (Option<Vec<u8>>, Vec<Vec<u8>>) {
    let directory = Directory::of(data_dir);
    let values = directory.read().map(|local| start_values(&local)).unwrap_or_default();
    let name = table::SNAPSHOT_PASSPHRASE;
    let current = values.get(name).and_then(|value| files::main_content(name, value));
    let keyring = directory.read_keyring().unwrap_or_default();
    (current, keyring.contents().collect())
}

/// Returns what [`change`] would alter in the server's copy.
pub fn compare(data_dir: &Path, changes: &Changes) -> Result<Vec<Difference>> {
    differences(&open(data_dir)?.read()?, changes)
}

/// Records changes that the server starts with, and then makes for the cluster. That start validates them.
///
/// Those that make no difference to the copy are recorded too: the record may be newer, with a value that keeps this
/// server from starting.
pub fn change(data_dir: &Path, changes: &Changes) -> Result<Vec<Difference>> {
    let directory = open(data_dir)?;
    let _lock = directory.lock()?.ok_or_else(|| Error::Running { data_dir: data_dir.to_owned() })?;
    let mut local = directory.read()?;
    let differences = differences(&local, changes)?;
    local.pending.extend(changes.clone());
    directory.write(&local)?;
    files::write(&directory.files(), &start_values(&local))?;
    Ok(differences)
}

/// What a restore has of the settings.
pub struct Restored<'a> {
    /// The snapshot's record, without the key encryption key's layer.
    pub record: &'a [u8],
    /// That of the snapshot or the repository.
    pub passphrase: Option<&'a [u8]>,
    /// Whether the original cluster still runs.
    pub is_copy: bool,
}

/// Gives a restored server the settings of its snapshot. One that has a copy already keeps it, and only learns the
/// passphrase.
pub fn restore(data_dir: &Path, restored: &Restored<'_>) -> Result<()> {
    let directory = Directory::of(data_dir);
    let passphrase = restored.passphrase.map(|passphrase| {
        let content = files::normalize_passphrase(passphrase.to_vec());
        (table::BACKUP_PASSPHRASE.to_owned(), files::of_content(table::BACKUP_PASSPHRASE, &content))
    });
    // A restore is also the repair of damaged files.
    let mut known = directory.read_keyring().unwrap_or_default();
    let (record, _) =
        codec::decode(restored.record, &mut known, &keyring::passphrases(&Values::from_iter(passphrase)))?;
    directory.write_keyring(&known)?;
    if directory.read().is_ok_and(|local| local.seen.is_some() || !local.pending.is_empty()) {
        return Ok(());
    }
    // Where the servers differed, any one's value is safer than the default.
    let mut own = Values::from_iter(record.reports.into_values().rev().flat_map(|report| report.own));
    own.retain(|name, _| record.settings.is_left_to_servers(name) && !(restored.is_copy && table::is_exclusive(name)));
    let local = Local { settings: record.settings, own, ..Local::default() };
    directory.write(&local)?;
    files::write(&directory.files(), &start_values(&local))
}

fn open(data_dir: &Path) -> Result<Directory> {
    let key = data_dir.join("tls/encryption.key");
    match key.try_exists().map_err(Error::file("read", &key))? {
        true => Ok(Directory::of(data_dir)),
        false => Err(Error::NoServer { data_dir: data_dir.to_owned() }),
    }
}

fn start_values(local: &Local) -> Values {
    local.values(&local.seen.clone().unwrap_or_default())
}

fn differences(local: &Local, changes: &Changes) -> Result<Vec<Difference>> {
    let held = start_values(local);
    let mut wanted = held.clone();
    for (name, value) in changes {
        value.iter().try_for_each(|value| files::check(name, value))?;
    }
    values::apply(&mut wanted, changes);
    Ok(values::differences(&held, &values::changes_between(&held, &wanted)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::{
        keyring::{Keyring, Vault},
        record::{Record, Settings, Stamp},
        values::tests::parse,
    };

    #[test]
    fn restored_server_has_the_settings_and_can_be_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let mut values = parse("encrypt=pods");
        values.insert(table::BACKUP_PASSPHRASE.into(), files::of_content(table::BACKUP_PASSPHRASE, b"correct horse\n"));
        let settings = Settings { stamp: Stamp { generation: 0, version: 3 }, values, ..Settings::default() };
        let record = Record { settings, ..Record::default() };
        let bytes = codec::encode(&record, &Vault::default(), &mut Keyring::default()).unwrap();
        let passphrase = Some(b"correct horse".as_slice());
        restore(dir.path(), &Restored { record: &bytes, passphrase, is_copy: false }).unwrap();
        assert!(matches!(status(dir.path()), Err(Error::NoServer { .. })));
        fs::write(dir.path().join("tls/encryption.key"), "").unwrap();
        assert!(read(dir.path()).unwrap() == record.settings.values);

        let changes = Changes::from([("encrypt".to_owned(), None)]);
        let lock = Directory::of(dir.path()).lock().unwrap();
        assert!(matches!(change(dir.path(), &changes), Err(Error::Running { .. })));
        drop(lock);
        assert_eq!(change(dir.path(), &changes).unwrap().len(), 1);
        assert_eq!(Vec::from_iter(status(dir.path()).unwrap().settings.into_keys()), [table::BACKUP_PASSPHRASE]);
    }
}
