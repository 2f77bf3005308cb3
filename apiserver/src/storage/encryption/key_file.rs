//! The files with the key encryption key: the current one, those staged to replace it, and former ones.
//!
//! Invariant: a key moves from staged to current to former. It is written to its next file before it leaves the
//! previous one, and the files are read in that order, so neither a crash nor a concurrent reader loses a key.

use std::{collections::BTreeMap, fs, io::ErrorKind, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use store::Revision;

use super::{
    WrappedKeys,
    envelope::{KEY_LEN, Key},
    key_ring::Record,
};
use crate::{
    error::Error,
    util::data_dir::{self, ENCRYPTION_KEY},
};

/// A revision of the key ring, and then one key per line.
const STAGED_KEYS: &str = "tls/encryption.staged";
/// One key per line, newest first.
pub const FORMER_KEYS: &str = "tls/encryption.former";
/// Each attempt at a replacement stages one key, and a failed attempt discards all.
const MAX_STAGED_KEYS: usize = 32;
/// A weekly replacement for 20 years.
const MAX_FORMER_KEYS: usize = 1024;

pub type RawKey = [u8; KEY_LEN];

#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyFiles {
    pub current: Option<RawKey>,
    pub staged: Vec<RawKey>,
    /// The revision of the key ring that a staged key may replace.
    staged_for: Revision,
    former: Vec<RawKey>,
}

impl KeyFiles {
    /// Only a damaged current key is an error: a server starts without the others.
    pub fn load(data_dir: &Path) -> Result<KeyFiles, Error> {
        let staged = data_dir::read_replaceable(&data_dir.join(STAGED_KEYS))?.unwrap_or_default();
        let path = data_dir.join(ENCRYPTION_KEY);
        let current = match data_dir::read(&path)? {
            Some(text) => Some(parse(text.as_bytes()).ok_or(Error::EncryptionKey { path, problem: "holds no key" })?),
            None => None,
        };
        let former = data_dir::read_replaceable(&data_dir.join(FORMER_KEYS))?.unwrap_or_default();
        let staged_for = staged.lines().next().and_then(|line| line.parse().ok()).unwrap_or(0);
        Ok(KeyFiles { current, staged: parse_lines(&staged), staged_for, former: parse_lines(&former) })
    }

    /// Writes the files that differ from `old`.
    pub fn save(&self, old: &KeyFiles, data_dir: &Path) -> Result<(), Error> {
        if self.former != old.former {
            data_dir::write(&data_dir.join(FORMER_KEYS), self.former_text().as_bytes())?;
        }
        if let Some(key) = self.current.filter(|_| self.current != old.current) {
            data_dir::write(&data_dir.join(ENCRYPTION_KEY), encode(&key).as_bytes())?;
        }
        if (&self.staged, self.staged_for) == (&old.staged, old.staged_for) {
            return Ok(());
        }
        let path = data_dir.join(STAGED_KEYS);
        if !self.staged.is_empty() {
            let keys: String = self.staged.iter().map(encode).collect();
            return data_dir::write(&path, format!("{}\n{keys}", self.staged_for).as_bytes());
        }
        match fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => Err(Error::File { action: "remove", path, source }),
            _ => Ok(()),
        }
    }

    /// The current key, the staged ones, and the former ones.
    pub fn all(&self) -> impl Iterator<Item = &RawKey> {
        self.current.iter().chain(&self.staged).chain(&self.former)
    }

    pub fn former_text(&self) -> String {
        self.former.iter().map(encode).collect()
    }

    /// Returns the key that wraps `ring`, which may be a former one.
    pub fn key_of(&self, ring: &Record) -> Option<RawKey> {
        self.all().find(|key| ring.unwrap(&Key::new(key)).is_some()).copied()
    }

    /// Whether the live store may use `key`.
    pub fn is_live(&self, key: &RawKey) -> bool {
        self.current.as_ref() == Some(key) || self.staged.contains(key)
    }

    /// Follows a key ring at `revision` that `key` wraps: switches to that key if it is staged, and drops the staged
    /// keys that can no longer replace it.
    pub fn settled(self, key: &RawKey, revision: Revision) -> KeyFiles {
        if !self.is_live(key) {
            return self;
        }
        let mut files = self.with_current(key);
        if revision > files.staged_for {
            (files.staged, files.staged_for) = (Vec::new(), 0);
        }
        files
    }

    /// Adds a key that may replace the key ring of `revision`. Returns `None` if there are too many.
    pub fn with_staged(mut self, key: &RawKey, revision: Revision) -> Option<KeyFiles> {
        if self.staged_for != revision {
            (self.staged, self.staged_for) = (Vec::new(), revision);
        }
        if !self.staged.contains(key) {
            self.staged.push(*key);
        }
        (self.staged.len() <= MAX_STAGED_KEYS).then_some(self)
    }

    pub fn with_current(mut self, key: &RawKey) -> KeyFiles {
        let replaced = self.current.replace(*key).filter(|replaced| replaced != key);
        self.staged.retain(|staged| staged != key);
        self.with_former(replaced.as_slice())
    }

    fn with_former(mut self, keys: &[RawKey]) -> KeyFiles {
        self.former.retain(|former| !keys.contains(former));
        self.former = [keys, self.former.as_slice()].concat();
        self.former.truncate(MAX_FORMER_KEYS);
        self
    }
}

/// Returns a data directory's key encryption keys as the contents of key files: the current one, staged ones, and
/// former ones.
pub fn encryption_keys(data_dir: &Path) -> Result<Vec<Vec<u8>>, Error> {
    Ok(KeyFiles::load(data_dir)?.all().map(|key| encode(key).into_bytes()).collect())
}

/// Returns the one of the [`encryption_keys`] that opens a store.
pub fn encryption_key_of(data_dir: &Path, store: &WrappedKeys) -> Result<Option<Vec<u8>>, Error> {
    let files = KeyFiles::load(data_dir)?;
    Ok(store.0.as_ref().and_then(|ring| files.key_of(ring)).map(|key| encode(&key).into_bytes()))
}

/// Finishes the switch to a staged key that the closed store of this data directory already uses.
pub fn settle_encryption_key(data_dir: &Path, store: &WrappedKeys) -> Result<(), Error> {
    update(data_dir, |files| match store.0.as_ref().and_then(|ring| files.key_of(ring)) {
        Some(key) if files.staged.contains(&key) => files.with_current(&key),
        _ => files,
    })
}

/// Makes the content of a key file the current key of a stopped server. The present one becomes a former key.
pub fn install_encryption_key(data_dir: &Path, content: &[u8]) -> Result<(), Error> {
    let invalid = || Error::Encryption { problem: "the key encryption key is damaged".into() };
    let key = parse(content).ok_or_else(invalid)?;
    update(data_dir, |files| files.with_current(&key))
}

/// Takes the former keys from the files of a join response. A server that rejoins may have the current key staged.
pub fn accept_join_files(data_dir: &Path, received: &BTreeMap<String, String>) -> Result<(), Error> {
    let Some(key) = received.get(ENCRYPTION_KEY).and_then(|text| parse(text.as_bytes())) else { return Ok(()) };
    let former = received.get(FORMER_KEYS).map(|text| parse_lines(text)).unwrap_or_default();
    update(data_dir, |files| match files.current {
        None => files.with_former(&former),
        Some(_) if files.is_live(&key) => files.with_former(&former).with_current(&key),
        // The caller refuses the key of another cluster.
        Some(_) => files,
    })
}

fn update(data_dir: &Path, change: impl FnOnce(KeyFiles) -> KeyFiles) -> Result<(), Error> {
    let old = KeyFiles::load(data_dir)?;
    change(old.clone()).save(&old, data_dir)
}

pub fn parse(content: &[u8]) -> Option<RawKey> {
    BASE64_STANDARD.decode(content.trim_ascii()).ok()?.try_into().ok()
}

/// Returns the content of a key file.
pub fn encode(key: &RawKey) -> String {
    BASE64_STANDARD.encode(key) + "\n"
}

fn parse_lines(text: &str) -> Vec<RawKey> {
    text.lines().filter_map(|line| parse(line.as_bytes())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key 2 is current, 3 and 4 are staged for revision 10, and 1 is a former key.
    fn files() -> KeyFiles {
        let files = KeyFiles::default().with_current(&[1; KEY_LEN]).with_current(&[2; KEY_LEN]);
        files.with_staged(&[3; KEY_LEN], 10).unwrap().with_staged(&[4; KEY_LEN], 10).unwrap()
    }

    fn summary(files: &KeyFiles) -> (u8, Vec<u8>, Vec<u8>) {
        let first_bytes = |keys: &[RawKey]| keys.iter().map(|key| key[0]).collect::<Vec<u8>>();
        (files.current.unwrap()[0], first_bytes(&files.staged), first_bytes(&files.former))
    }

    #[test]
    fn files_follow_the_key_ring() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tls")).unwrap();
        for (case, key, revision, expected) in [
            ("not replaced yet", 2, 10, (2, vec![3, 4], vec![1])),
            ("a replica that lags", 2, 9, (2, vec![3, 4], vec![1])),
            ("replaced", 4, 11, (4, vec![], vec![2, 1])),
            ("the attempts have failed", 2, 11, (2, vec![], vec![1])),
            ("a former key", 1, 11, (2, vec![3, 4], vec![1])),
            ("an unknown key", 9, 11, (2, vec![3, 4], vec![1])),
        ] {
            files().save(&KeyFiles::default(), dir.path()).unwrap();
            update(dir.path(), |files| files.settled(&[key; KEY_LEN], revision)).unwrap();
            assert_eq!(summary(&KeyFiles::load(dir.path()).unwrap()), expected, "{case}");
            assert_eq!(dir.path().join(STAGED_KEYS).exists(), !expected.1.is_empty(), "{case}");
        }
    }

    #[test]
    fn staged_keys_are_bounded_and_never_evicted() {
        let stage = |files: KeyFiles, byte: usize| files.with_staged(&[byte as u8; KEY_LEN], 10);
        let full = (0..MAX_STAGED_KEYS).try_fold(KeyFiles::default(), stage).unwrap();
        assert!(stage(full.clone(), 0).is_some() && stage(full.clone(), MAX_STAGED_KEYS).is_none());
        assert_eq!(full.with_staged(&[0; KEY_LEN], 11).unwrap().staged.len(), 1);
    }

    #[test]
    fn rejoining_server_accepts_only_a_key_that_it_has() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tls")).unwrap();
        for (key, expected) in [(9, (2, vec![3, 4], vec![1])), (3, (3, vec![4], vec![2, 7, 1]))] {
            files().save(&KeyFiles::default(), dir.path()).unwrap();
            let received = [(ENCRYPTION_KEY, key), (FORMER_KEYS, 7)]
                .map(|(name, byte)| (name.to_owned(), encode(&[byte; KEY_LEN])));
            accept_join_files(dir.path(), &BTreeMap::from(received)).unwrap();
            assert_eq!(summary(&KeyFiles::load(dir.path()).unwrap()), expected);
        }
    }
}
