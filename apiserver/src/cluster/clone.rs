//! Copies the objects of a snapshot into the store of a new cluster, which has keys of its own.
//!
//! Invariant: only API objects and Service allocations are copied. Keys, members, tokens and trust records never are.

use std::{
    collections::BTreeMap,
    io::{self, Read, Seek},
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use api::{
    json::object_mut,
    meta,
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_UID_ANNOTATION},
};
use bytes::Bytes;
use kinds::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Export, KeyValue, Store};

use super::snapshot::Snapshot;
use crate::{
    authn::{TokenOptions, node_identity},
    pki,
    registry::token_secret::Issuer,
    storage::{
        codec,
        encryption::{self, EncryptedStore},
        keys,
    },
    trust::rotation::ROOT_CA_CONFIG_MAP,
    util::{
        self,
        data_dir::{self, ENCRYPTION_KEY},
    },
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Keys(#[from] crate::error::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Encryption(#[from] Status),
    #[error("cannot read the snapshot: {0}")]
    Snapshot(io::Error),
    #[error("{0:?} is neither an API object nor an allocation")]
    Record(String),
}

impl<T> utils::OpaqueError<T> for Error {}

/// A decrypted entry of the store. This is part of the file format of `minik8s dev save`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub key: String,
    /// An API object in its storage version, or the owner of an allocation as a string.
    pub value: Value,
}

impl Record {
    /// Such as `deployments.apps`. Empty for an allocation.
    pub fn resource(&self) -> &str {
        Record::resource_of(&self.key)
    }

    pub fn resource_of(key: &str) -> &str {
        keys::resource(key.as_bytes())
    }

    pub fn validate(&self) -> Result<(), Error> {
        let is_valid = match self.resource() {
            "" => self.key.starts_with(keys::ALLOCATIONS) && self.value.is_string(),
            _ => self.value["metadata"].is_object(),
        };
        if is_valid { Ok(()) } else { Err(Error::Record(self.key.clone())) }
    }
}

/// The cluster that [`import`] creates.
pub struct NewCluster<'a> {
    /// Has no keys yet.
    pub data_dir: &'a Path,
    /// The resources to encrypt at rest.
    pub encrypt: &'a [String],
    /// By node name: the node secret with which an agent can join as that Node.
    pub node_secrets: BTreeMap<String, String>,
}

/// A verified snapshot file. Only its keys are in memory.
pub struct Source<R> {
    archive: R,
    /// Its store has only the data keys.
    head: Snapshot,
}

impl<R: Read + Seek> Source<R> {
    pub fn open(mut archive: R) -> Result<Source<R>, Error> {
        archive.rewind().map_err(Error::Snapshot)?;
        let head = Snapshot::read_head(&mut archive).map_err(Error::Snapshot)?;
        Ok(Source { archive, head })
    }

    /// Decodes the records one at a time, except those that expire: Events and certificate requests. `includes` selects
    /// them by their [resource](Record::resource).
    pub fn export<E: From<Error>>(
        &mut self,
        includes: impl Fn(&str) -> bool,
        mut visit: impl FnMut(Record) -> Result<(), E>,
    ) -> Result<(), E> {
        let key_file = self.head.keys.file(ENCRYPTION_KEY).unwrap_or_default();
        let decrypt = encryption::decryptor(key_file, &self.head.store.state()).map_err(Error::from)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut export_one = |kv: &KeyValue| -> Result<(), E> {
            let is_object = kv.key.starts_with(keys::REGISTRY.as_bytes());
            if kv.key.starts_with(keys::ALLOCATIONS.as_bytes()) && includes("") {
                visit(Record { key: text(&kv.key), value: text(&kv.value).into() })?;
            } else if is_object && kv.lease.is_none() && includes(keys::resource(&kv.key)) {
                let plain = decrypt(kv).map_err(Error::from)?;
                let value = codec::decode(&plain, 0).map_err(|_| Error::Record(text(&kv.key)))?;
                visit(Record { key: text(&kv.key), value })?;
            }
            Ok(())
        };
        self.archive.rewind().map_err(Error::Snapshot)?;
        let mut exported = Ok(());
        let read = Snapshot::read_filtered(&mut self.archive, |kv| {
            if exported.is_ok() {
                exported = export_one(kv);
            }
            false
        });
        read.map_err(Error::Snapshot)?;
        exported
    }
}

/// Generates a cluster's keys, and returns its store, with the records that `read` passes on. The CA bundles and legacy
/// tokens are filled in here, because a controller's write may depend on a webhook whose pod needs them.
pub async fn import<E: From<Error>>(
    cluster: &NewCluster<'_>,
    read: impl FnOnce(&mut dyn FnMut(Record) -> Result<(), Error>) -> Result<(), E>,
) -> Result<Export, E> {
    let encrypted = create_keys(cluster).await?;
    let tls_dir = cluster.data_dir.join("tls");
    let ca_pem = data_dir::read(&tls_dir.join("ca.crt")).map_err(Error::from)?.unwrap_or_default();
    let token_key = pki::token_key(&tls_dir).map_err(Error::from)?;
    let issuer = Issuer { key: &token_key, options: &TokenOptions::default(), ca_pem: &ca_pem };

    let mut export = encrypted.raw().export();
    read(&mut |mut record: Record| {
        record.validate()?;
        fill_credentials(&mut record, &issuer);
        let key = Bytes::from(record.key);
        match record.value {
            Value::String(owner) => export.insert(&key, owner.as_bytes()),
            object => export.insert(&key, &encrypted.snapshot().seal(&key, &codec::encode(&object))?.value),
        }
        Ok(())
    })?;
    for (name, secret) in &cluster.node_secrets {
        let owner = node_identity::Record {
            secret: node_identity::digest(secret),
            address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            since: node_identity::NOT_RESERVED,
        };
        let value = serde_json::to_vec(&owner).map_err(|error| Error::from(Status::internal(error)))?;
        export.insert(&keys::node_claim(name), &value);
    }
    encrypted.raw().shutdown().await.map_err(Error::from)?;
    Ok(export)
}

/// Returns a store in memory that has only the data keys.
async fn create_keys(cluster: &NewCluster<'_>) -> Result<EncryptedStore, Error> {
    data_dir::create_dir(&cluster.data_dir.join("tls"))?;
    let store = Store::in_memory(store::Config::new(cluster.data_dir)).await?;
    store.read_barrier().await?;
    let encrypted = EncryptedStore::new(store, cluster.data_dir, cluster.encrypt)?;
    encrypted.initialize(cluster.data_dir).await?;
    pki::generate_missing_keys(cluster.data_dir)?;
    Ok(encrypted)
}

/// Returns a UID for the namespace `kube-system`, which identifies a cluster.
pub fn new_cluster_id() -> String {
    util::random::uid()
}

fn fill_credentials(record: &mut Record, issuer: &Issuer<'_>) {
    if record.resource() == "configmaps" && meta::name(&record.value) == ROOT_CA_CONFIG_MAP {
        *object_mut(&mut record.value, "data") = serde_json::json!({"ca.crt": issuer.ca_pem});
    }
    if record.resource() == "secrets"
        && record.value["type"] == LEGACY_TOKEN_TYPE
        && let Some(uid) = meta::annotation(&record.value, SERVICE_ACCOUNT_UID_ANNOTATION).map(str::to_owned)
    {
        issuer.fill(&mut record.value, &uid, util::clock::seconds());
    }
}
