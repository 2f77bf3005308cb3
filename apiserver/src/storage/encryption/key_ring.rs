//! The stored key record: the wrapped data keys, the primary key and the rotation phase. One value, so that it changes
//! atomically. Pure.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};

use super::envelope::{KEY_LEN, Key, KeyId, NONCE_LEN};

/// Bounds the record under repeated rotation.
pub const MAX_KEYS: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The key for new writes.
    pub primary: KeyId,
    /// The primary and older keys that may still be needed, in creation order.
    pub keys: Vec<DataKey>,
    pub phase: Phase,
    /// The newest key that a former KEK has wrapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exposed: Option<KeyId>,
    /// The latest rotation of all credentials that has replaced the KEK.
    #[serde(default, rename = "credentialRotation", skip_serializing_if = "Option::is_none")]
    pub credential_rotation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKey {
    pub id: KeyId,
    /// For display.
    pub created: String,
    /// A revision before its first use.
    pub since: u64,
    /// The key, encrypted with the KEK, in base64.
    wrapped: String,
}

/// The progress of a rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// No rotation is in progress, and the primary is the only key.
    #[default]
    Settled,
    /// Values of `resources` are being re-encrypted with the primary key, and all others decrypted.
    Rewriting { resources: Vec<String> },
    /// Only revisions before `after` need the old keys.
    Retiring { after: u64 },
}

/// The inputs for a new data key.
pub struct KeyMaterial<'a> {
    pub key: &'a [u8; KEY_LEN],
    pub nonce: [u8; NONCE_LEN],
    pub created: String,
    pub since: u64,
}

impl Record {
    /// The record of a new cluster.
    pub fn first(kek: &Key, material: &KeyMaterial<'_>) -> Self {
        let key = DataKey::wrap(1, kek, material);
        Self { primary: key.id, keys: vec![key], ..Self::default() }
    }

    /// Adds a new primary key. Returns `None` during re-encryption or if the record is full.
    pub fn rotated(&self, kek: &Key, material: &KeyMaterial<'_>, resources: Vec<String>) -> Option<Self> {
        match self.phase {
            Phase::Settled | Phase::Retiring { .. } if self.keys.len() < MAX_KEYS => {}
            Phase::Settled | Phase::Retiring { .. } | Phase::Rewriting { .. } => return None,
        }
        // The primary is always the newest key, with the highest ID.
        let key = DataKey::wrap(self.primary.checked_add(1)?, kek, material);
        let mut keys = self.keys.clone();
        keys.push(key);
        Some(Self { primary: self.primary + 1, keys, phase: Phase::Rewriting { resources }, ..*self })
    }

    /// Records that re-encryption finished at `revision`.
    pub fn rewritten(&self, revision: u64) -> Self {
        Self { phase: Phase::Retiring { after: revision }, ..self.clone() }
    }

    /// Drops the old keys.
    pub fn retired(&self) -> Self {
        let keys = self.keys.iter().filter(|key| key.id == self.primary).cloned().collect();
        Self { keys, phase: Phase::Settled, ..*self }
    }

    /// Wraps all keys with another KEK, which makes the primary key due for rotation. Returns `None` for the wrong KEK.
    pub fn rewrapped(&self, from: &Key, to: &Key, mut nonce: impl FnMut() -> [u8; NONCE_LEN]) -> Option<Self> {
        let mut keys = Vec::new();
        for old in &self.keys {
            let key = old.unwrap_bytes(from)?;
            let material = KeyMaterial { key: &key, nonce: nonce(), created: old.created.clone(), since: old.since };
            keys.push(DataKey::wrap(old.id, to, &material));
        }
        Some(Self { keys, exposed: Some(self.primary), ..self.clone() })
    }

    /// Whether the holder of a former KEK may know the primary key.
    pub fn is_primary_exposed(&self) -> bool {
        self.exposed == Some(self.primary)
    }

    /// Whether the record has this key and it is not the primary.
    pub fn is_old(&self, id: KeyId) -> bool {
        id != self.primary && self.keys.iter().any(|key| key.id == id)
    }

    pub fn primary(&self) -> Option<&DataKey> {
        self.keys.iter().find(|key| key.id == self.primary)
    }

    /// Unwraps all keys. Returns `None` for the wrong KEK.
    pub fn unwrap(&self, kek: &Key) -> Option<BTreeMap<KeyId, Key>> {
        self.keys.iter().map(|key| Some((key.id, Key::new(&key.unwrap_bytes(kek)?)))).collect()
    }
}

impl DataKey {
    fn wrap(id: KeyId, kek: &Key, material: &KeyMaterial<'_>) -> Self {
        let mut wrapped = Vec::new();
        kek.encrypt(&mut wrapped, material.nonce, &associated_data(id), material.key);
        let wrapped = BASE64_STANDARD.encode(wrapped);
        Self { id, created: material.created.clone(), since: material.since, wrapped }
    }

    fn unwrap_bytes(&self, kek: &Key) -> Option<[u8; KEY_LEN]> {
        let wrapped = BASE64_STANDARD.decode(&self.wrapped).ok()?;
        kek.decrypt(&associated_data(self.id), &wrapped)?.try_into().ok()
    }
}

/// The associated data that binds a wrapped key to its ID.
fn associated_data(id: KeyId) -> Vec<u8> {
    format!("minik8s data key {id}").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn material(key: &[u8; KEY_LEN]) -> KeyMaterial<'_> {
        KeyMaterial { key, nonce: [key[0]; NONCE_LEN], created: "2030-01-01T00:00:00Z".into(), since: 5 }
    }

    fn ids(record: &Record) -> Vec<KeyId> {
        record.keys.iter().map(|key| key.id).collect()
    }

    #[test]
    fn rotation_passes_all_phases() {
        let kek = Key::new(&[9; KEY_LEN]);
        let secrets = || vec!["secrets".to_owned()];
        let first = Record::first(&kek, &material(&[1; KEY_LEN]));
        assert_eq!((first.primary, ids(&first), &first.phase), (1, vec![1], &Phase::Settled));

        let second = first.rotated(&kek, &material(&[2; KEY_LEN]), secrets()).unwrap();
        assert_eq!((second.primary, ids(&second)), (2, vec![1, 2]));
        assert_eq!(second.phase, Phase::Rewriting { resources: secrets() });
        assert_eq!([0, 1, 2].map(|id| second.is_old(id)), [false, true, false]);
        assert_eq!(second.rotated(&kek, &material(&[3; KEY_LEN]), secrets()), None, "one at a time");

        let retiring = second.rewritten(77);
        assert_eq!((&retiring.phase, ids(&retiring)), (&Phase::Retiring { after: 77 }, vec![1, 2]));
        let third = retiring.rotated(&kek, &material(&[3; KEY_LEN]), secrets()).unwrap();
        assert_eq!((third.primary, ids(&third)), (3, vec![1, 2, 3]), "old keys are retired together");
        let settled = third.rewritten(99).retired();
        assert_eq!((settled.primary, ids(&settled), &settled.phase), (3, vec![3], &Phase::Settled));
        let fourth = settled.rotated(&kek, &material(&[4; KEY_LEN]), secrets()).unwrap();
        assert_eq!(ids(&fourth), [3, 4], "IDs are not reused");
    }

    #[test]
    fn new_kek_makes_the_primary_key_due() {
        let (old, new) = (Key::new(&[8; KEY_LEN]), Key::new(&[9; KEY_LEN]));
        let first = Record::first(&old, &material(&[1; KEY_LEN]));
        let second = first.rotated(&old, &material(&[2; KEY_LEN]), Vec::new()).unwrap();
        assert_eq!(second.rewrapped(&new, &old, || [0; NONCE_LEN]), None);
        let rewrapped = second.rewrapped(&old, &new, || [0; NONCE_LEN]).unwrap();
        assert!(rewrapped.unwrap(&old).is_none() && rewrapped.unwrap(&new).is_some());
        assert_eq!((ids(&rewrapped), &rewrapped.phase), (ids(&second), &second.phase));
        let settled = rewrapped.rewritten(7).retired();
        let third = settled.rotated(&new, &material(&[3; KEY_LEN]), Vec::new()).unwrap();
        assert_eq!([second, rewrapped, settled, third].map(|it| it.is_primary_exposed()), [false, true, true, false]);
    }

    #[test]
    fn keys_are_bounded() {
        let kek = Key::new(&[9; KEY_LEN]);
        let mut record = Record::first(&kek, &material(&[1; KEY_LEN]));
        for _ in 1..MAX_KEYS {
            record = record.rotated(&kek, &material(&[2; KEY_LEN]), Vec::new()).unwrap().rewritten(5);
        }
        assert_eq!(record.rotated(&kek, &material(&[2; KEY_LEN]), Vec::new()), None);
        assert!(record.retired().rotated(&kek, &material(&[2; KEY_LEN]), Vec::new()).is_some());
    }

    #[test]
    fn keys_unwrap_only_with_their_kek() {
        let kek = Key::new(&[9; KEY_LEN]);
        let record = Record::first(&kek, &material(&[1; KEY_LEN]));
        let record = record.rotated(&kek, &material(&[2; KEY_LEN]), Vec::new()).unwrap();
        let text = serde_json::to_string(&record).unwrap();
        let record: Record = serde_json::from_str(&text).unwrap();
        let keys = record.unwrap(&kek).unwrap();
        let mut sealed = Vec::new();
        Key::new(&[2; KEY_LEN]).encrypt(&mut sealed, [0; NONCE_LEN], b"p", b"x");
        assert_eq!(keys[&2].decrypt(b"p", &sealed).as_deref(), Some(&b"x"[..]));
        assert!(keys[&1].decrypt(b"p", &sealed).is_none());
        assert!(record.unwrap(&Key::new(&[8; KEY_LEN])).is_none());

        let mut swapped = record.clone();
        swapped.keys[0].wrapped = record.keys[1].wrapped.clone();
        assert!(swapped.unwrap(&kek).is_none(), "a wrapped key is bound to its ID");
    }
}
