//! Reads and writes the record of the settings, and gets from other servers the passphrases that it only names.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::Result;
use apiserver::SettingsStore;
use cluster_settings::{
    Values, codec,
    keyring::{self, Keyring, Vault},
    local::Export,
    plan::Cluster,
    record::Record,
    values,
};
use jiff::Timestamp;
use store::Revision;

use super::Keeper;

/// How often a server asks again for a passphrase that no other had.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

pub struct Observation {
    revision: Revision,
    pub record: Record,
    pub vault: Vault,
    pub cluster: Cluster,
}

impl Observation {
    /// `candidates` are passphrases that the record may have.
    pub fn take(store: &SettingsStore, keyring: &mut Keyring, candidates: &[String]) -> Result<Observation> {
        let stored = store.read();
        let decoded = stored.record.map(|bytes| codec::decode(&bytes, keyring, candidates)).transpose()?;
        let (record, vault) = decoded.unwrap_or_default();
        Ok(Observation { revision: stored.revision, record, vault, cluster: cluster(store) })
    }
}

fn cluster(store: &SettingsStore) -> Cluster {
    let snapshot = store.raw().snapshot();
    let membership = store.raw().membership().borrow().clone();
    let member = store.raw().status().member_id;
    let records = snapshot.members();
    // Either list may lag. To miss a member would adopt settings that it does not share.
    let recorded = records.iter().filter(|(_, info)| !info.removed).map(|(id, _)| *id);
    let ids = recorded.chain(membership.ids()).chain([member]);
    Cluster {
        member,
        members: ids.map(|id| (id, records.get(&id).map(|info| info.name.clone()).unwrap_or_default())).collect(),
        old_members: BTreeSet::new(),
        generation: snapshot.generation(),
        copy_since: snapshot.copy_since(),
        idle: Duration::ZERO,
        time: api::meta::time::rfc3339(Timestamp::now().as_second()),
    }
}

impl Keeper<'_> {
    /// Reads this server's replica, with all passphrases that the server has or can get, and `candidates`.
    pub(super) async fn observe(&mut self, store: &SettingsStore, mut candidates: Vec<String>) -> Result<Observation> {
        let own = self.server.sources.iter().filter(|(name, _)| values::is_passphrase(name));
        let own = Values::from_iter(own.filter_map(|(name, own)| Some((name.clone(), own.value.clone()?))));
        candidates.extend([&own, &self.server.running].into_iter().flat_map(keyring::passphrases));
        let mut observed = Observation::take(store, &mut self.handler.keyring.lock(), &candidates)?;

        let settings = &observed.record.settings;
        let is_due =
            self.asked_peers.is_none_or(|(stamp, time)| stamp != settings.stamp || time.elapsed() >= ASK_INTERVAL);
        if is_due && settings.values.iter().any(|(name, value)| values::is_sealed(name, value)) {
            self.asked_peers = Some((settings.stamp, Instant::now()));
            let candidates = peer_passphrases(store).await;
            observed = Observation::take(store, &mut self.handler.keyring.lock(), &candidates)?;
        }

        let progress = (observed.record.settings.stamp, observed.record.turn);
        if progress != self.progress.0 {
            self.progress = (progress, Instant::now());
        }
        observed.cluster.idle = self.progress.1.elapsed();
        if self.server.trial_in(&observed.record).is_none() {
            self.server.trial = None;
            self.credentials = None;
        }
        Ok(observed)
    }

    /// Replaces the observed record. Returns false on a conflict. The next read has the newer record.
    pub(super) async fn write(&self, store: &SettingsStore, observed: &Observation, record: &Record) -> Result<bool> {
        let bytes = codec::encode(record, &observed.vault, &mut self.handler.keyring.lock())?;
        let is_written = store.replace(observed.revision, &bytes).await?;
        // The write counts even if the quorum is lost now.
        let _ = store.read_barrier().await;
        Ok(is_written)
    }
}

pub async fn peer_passphrases(store: &SettingsStore) -> Vec<String> {
    let responses = store.peer_exports().await;
    let exports = responses.iter().filter_map(|bytes| serde_json::from_slice::<Export>(bytes).ok());
    exports.flat_map(|export| [export.settings.values, export.own]).flat_map(|it| keyring::passphrases(&it)).collect()
}
