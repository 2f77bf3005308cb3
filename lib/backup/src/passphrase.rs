//! Changes a repository's passphrase. The master key stays, so no data is written again.

use rustic_core::{FileType, Id, repofile::KeyFile};

use crate::{
    Error, Repository, Result,
    key::key_file,
    lock::{self, Lock, Mode},
    session::{Session, hash, key},
};

impl Repository {
    /// Adds a key for `new`, calls `switch_over`, and then deletes the keys of `old`. Those of other passphrases stay.
    ///
    /// At least one of the two opens the repository at any time, and both do during `switch_over`. A repeated call
    /// completes an interrupted one.
    pub fn change_passphrase<E: From<Error>>(
        &self,
        old: &str,
        new: &str,
        switch_over: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        // Two opposite changes would otherwise delete all keys.
        let lock = lock::retry(&self.storage, || self.try_lock(Mode::Exclusive))?;
        let session = Session::new(&self.storage, Some(&lock));
        let mut kept = keys_of(&session, new)?;
        if kept.is_empty() {
            let content = key_file(&self.master_key, new)?;
            let id = hash(&content);
            session.write(FileType::Key, &id, content.into())?;
            session.read(FileType::Key, &id)?;
            kept.push(id);
        }
        switch_over()?;
        for id in keys_of(&session, old)?.iter().filter(|id| !kept.contains(id)) {
            self.delete_key(&lock, id)?;
        }
        Ok(())
    }

    fn delete_key(&self, lock: &Lock, id: &Id) -> Result<()> {
        if !lock.lease().confirm()? {
            return Err(Error::LockExpired(self.storage.to_string()));
        }
        self.storage.delete(&key(FileType::Key, id))
    }
}

/// Returns the key files that a passphrase opens.
fn keys_of(session: &Session, passphrase: &str) -> Result<Vec<Id>> {
    let mut opened = Vec::new();
    for (id, _) in session.files(FileType::Key)? {
        let file = serde_json::from_slice::<KeyFile>(&session.read(FileType::Key, &id)?);
        if file.is_ok_and(|file| file.key_from_password(&passphrase).is_ok()) {
            opened.push(id);
        }
    }
    Ok(opened)
}
