//! Remembers the state of each certificate's Secret, so that only changed ones are read and parsed again.

use std::collections::{BTreeMap, BTreeSet};

use client::Key;

use super::{certificate::SecretState, storage::Storage};

#[derive(Default)]
pub struct SecretCache(BTreeMap<Key, SecretState>);

impl SecretCache {
    /// Forgets all other Secrets.
    pub fn retain(&mut self, unchanged: &BTreeSet<Key>) {
        self.0.retain(|key, _| unchanged.contains(key));
    }

    pub fn forget(&mut self, key: &Key) {
        self.0.remove(key);
    }

    pub async fn get(&mut self, storage: &Storage, key: &Key) -> client::Result<SecretState> {
        if let Some(state) = self.0.get(key) {
            return Ok(state.clone());
        }
        let state = storage.secret_state(key).await?;
        self.0.insert(key.clone(), state.clone());
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{acme::watches::Tracked, testing::fake_server::FakeServer};

    #[tokio::test]
    async fn only_changed_secrets_are_read_again() {
        let fake = FakeServer::default();
        let storage = Storage::new(fake.client(), "issuer".to_owned());
        let keys: BTreeSet<Key> = (0..20).map(|number| Key::new("default", number.to_string())).collect();
        let mut cache = SecretCache::default();
        let mut tracked = Tracked::default();
        for (changed, total_reads) in [("other", 20), ("other", 20), ("7", 21), ("other", 21)] {
            tracked.record_change(&Key::new("default", changed));
            cache.retain(&tracked.replace(keys.clone()));
            for key in &keys {
                assert_eq!(cache.get(&storage, key).await.expect("read"), SecretState::Unissued);
            }
            assert_eq!(fake.state().gets, total_reads);
        }
    }
}
