//! The record of the settings, which is wrapped by the key encryption key and is opaque here.

use std::{sync::Arc, time::Duration};

use api::cluster_api::paths;
use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use kinds::status::Status;
use store::{Compare, Op, Revision, Store, Txn, Watcher};
use tokio::time::timeout;

use crate::{
    Server,
    app::App,
    cluster::{raft_transport, snapshot::Snapshot},
    error::store_failure,
    storage::{encryption, keys},
    util::data_dir::ENCRYPTION_KEY,
};

/// Binds the ciphertext to this record.
pub const WRAP_NAME: &str = "cluster settings";
/// A server that is off must not hold up another one's start for long.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// A running server, as its [`SettingsHandler`](super::SettingsHandler) sees it. Keep none beyond the server's end.
#[derive(Clone)]
pub struct SettingsStore {
    pub(super) app: Arc<App>,
}

pub struct StoredSettings {
    /// 0 if there is no record.
    pub revision: Revision,
    /// `None` if there is none, or it is damaged. A server's copy then takes its place.
    pub record: Option<Vec<u8>>,
}

impl SettingsStore {
    pub(super) fn new(app: &Arc<App>) -> SettingsStore {
        SettingsStore { app: app.clone() }
    }

    pub fn raw(&self) -> &Store {
        self.app.storage.store.raw()
    }

    /// Waits until [`SettingsStore::read`] has every acknowledged write.
    pub async fn read_barrier(&self) -> Result<(), Status> {
        self.app.storage.read_barrier().await
    }

    pub fn read(&self) -> StoredSettings {
        let snapshot = self.raw().snapshot();
        let Some(kv) = snapshot.get(keys::SETTINGS.as_bytes()) else {
            return StoredSettings { revision: 0, record: None };
        };
        let record = self.app.storage.store.unwrap_secret(&snapshot, WRAP_NAME, &String::from_utf8_lossy(&kv.value));
        let record = record.inspect_err(|status| tracing::error!("ignoring {}: {}", keys::SETTINGS, status.message));
        StoredSettings { revision: kv.mod_revision, record: record.ok() }
    }

    /// Replaces the record of `revision`, also in a full store. Returns false on a conflict.
    pub async fn replace(&self, revision: Revision, record: &[u8]) -> Result<bool, Status> {
        let store = &self.app.storage.store;
        let key = Bytes::from_static(keys::SETTINGS.as_bytes());
        let encryption::Sealed { value, guard } = store.wrap_record(WRAP_NAME, record)?;
        let mut txn = Txn {
            compare: vec![Compare::ModRevision { key: key.clone(), equals: revision }],
            then: vec![Op::Put { key, value, lease: None }],
            ..Txn::default()
        };
        txn.compare.extend(guard);
        store.txn(txn).await.map(|result| result.succeeded).map_err(store_failure)
    }

    /// Watches the record from now on.
    pub fn watch(&self) -> Result<Watcher, store::Error> {
        let keys::Range { start, end } = keys::Range::key(keys::SETTINGS.into());
        self.raw().watch(start, end, 0)
    }

    /// Reads the files of authentication, authorization, admission and audit again.
    pub fn reload_files(&self) -> Result<(), String> {
        let App { authn, authz, admission, audit, .. } = &*self.app;
        authn.config_file.reload()?;
        authn.token_webhook.reload()?;
        admission.plugin_config.reload()?;
        authz.reload()?;
        audit.reload()
    }

    /// Returns the [exports](super::SettingsHandler::export) of the other servers that respond.
    pub async fn peer_exports(&self) -> Vec<Bytes> {
        let cluster = &self.app.cluster;
        let mut addresses = cluster.peers.addresses(&self.raw().snapshot().members());
        addresses.remove(&self.raw().status().member_id);
        let calls = addresses.values().map(|url| {
            let call = raft_transport::call_peer(cluster, url, Method::POST, paths::SERVER_SETTINGS, Bytes::new());
            timeout(PEER_TIMEOUT, call)
        });
        join_all(Vec::from_iter(calls)).await.into_iter().filter_map(|response| response.ok()?.ok()).collect()
    }
}

impl Server {
    pub fn settings_store(&self) -> SettingsStore {
        SettingsStore::new(&self.app)
    }
}

impl Snapshot {
    /// Returns the record of the cluster's settings, as [`SettingsStore::read`] would.
    pub fn settings_record(&self) -> Option<Vec<u8>> {
        let state = self.store.state();
        let wrapped = String::from_utf8_lossy(&state.get(keys::SETTINGS.as_bytes())?.value).into_owned();
        encryption::unwrap_with_key_file(self.keys.file(ENCRYPTION_KEY)?, WRAP_NAME, &wrapped)
    }
}
