//! The record as the store has it, below the key encryption key: with sealed passphrases, and each file only once.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Error, Result,
    keyring::{Keyring, Vault},
    record::Record,
    values,
};

/// In base64 it stays below the 1.5 MiB that etcd accepts, and a joining server reads at most 1 MiB.
pub const MAX_RECORD_BYTES: usize = 900 << 10;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    /// Its values have digests in place of their files.
    record: Record,
    files: BTreeMap<String, String>,
    vault: Vault,
}

/// `vault` is that of the record which this one replaces.
pub fn encode(record: &Record, vault: &Vault, keyring: &mut Keyring) -> Result<Vec<u8>> {
    let mut record = record.clone();
    let mut files = BTreeMap::new();
    let mut vault = vault.salted()?;
    record.visit_values(|name, value| {
        keyring.seal(&vault, name, value);
        for content in value.files.values_mut() {
            let digest = values::digest(content.as_bytes());
            files.insert(digest.clone(), std::mem::replace(content, digest));
        }
    });
    keyring.wrap_current(&mut vault, &record.settings.values)?;
    Ok(serde_json::to_vec(&Stored { record, files, vault }).expect("a record is plain data"))
}

/// Opens the passphrases that `keyring` has, those among `candidates`, and those that any of them opens.
pub fn decode(bytes: &[u8], keyring: &mut Keyring, candidates: &[String]) -> Result<(Record, Vault)> {
    let Stored { mut record, files, vault } = serde_json::from_slice(bytes).map_err(|_| Error::UnknownFormat)?;
    keyring.learn_all(&vault, candidates);
    let mut is_complete = true;
    record.visit_values(|name, value| {
        for content in value.files.values_mut() {
            match files.get(content.as_str()) {
                Some(stored) => content.clone_from(stored),
                None => is_complete = false,
            }
        }
        keyring.open(name, value);
    });
    if is_complete { Ok((record, vault)) } else { Err(Error::UnknownFormat) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        keyring::passphrases,
        record::{Report, Settings},
        table::{BACKUP_PASSPHRASE, SNAPSHOT_PASSPHRASE},
        values::tests::parse,
    };

    const VALUES: &str = "backup-passphrase-file=of-backups snapshot-passphrase-file=of-snapshots registries=mirrors";

    fn record() -> Record {
        let report = Report { own: parse(VALUES), ..Report::default() };
        let settings = Settings { values: parse(VALUES), ..Settings::default() };
        Record { settings, reports: [(u64::MAX, report)].into(), ..Record::default() }
    }

    #[test]
    fn record_reveals_no_passphrase_and_has_each_file_once() {
        let mut record = record();
        let changes = values::changes_between(&parse(VALUES), &parse("registries=mirrors"));
        record.commit(&changes, 0);
        let text = String::from_utf8(encode(&record, &Vault::default(), &mut Keyring::default()).unwrap()).unwrap();
        for (name, value) in parse(VALUES) {
            let expected = usize::from(!values::is_passphrase(&name));
            assert_eq!(text.matches(value.files[&name].as_str()).count(), expected, "{name}");
        }
    }

    #[test]
    fn one_passphrase_opens_the_other() {
        let bytes = encode(&record(), &Vault::default(), &mut Keyring::default()).unwrap();
        let decode_with = |known: &str| decode(&bytes, &mut Keyring::default(), &passphrases(&parse(known))).unwrap();
        assert!(decode_with("backup-passphrase-file=of-snapshots").0 == record());

        let (sealed, vault) = decode_with("backup-passphrase-file=wrong");
        for name in [BACKUP_PASSPHRASE, SNAPSHOT_PASSPHRASE] {
            assert!(values::is_sealed(name, &sealed.settings.values[name]), "{name}");
        }
        let rewritten = encode(&sealed, &vault, &mut Keyring::default()).unwrap();
        let known = passphrases(&parse("backup-passphrase-file=of-backups"));
        assert!(decode(&rewritten, &mut Keyring::default(), &known).unwrap().0 == record());
    }
}
