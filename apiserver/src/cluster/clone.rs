//! Copies the objects of a snapshot into the store of a new cluster, which has keys of its own.
//!
//! Invariant: only API objects and Service allocations are copied. Keys, members, tokens and trust records never are.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use api::{
    json::object_mut,
    meta,
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_UID_ANNOTATION},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use kinds::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Export, Op, Store, Txn};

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

/// So many objects of the largest size stay below the store's limit of uncommitted bytes.
const WRITE_CONCURRENCY: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Keys(#[from] crate::Error),
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Encryption(#[from] Status),
    #[error("{0}")]
    Snapshot(String),
    #[error("{0:?} is neither an API object nor an allocation")]
    Record(String),
}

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
        keys::resource(self.key.as_bytes())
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

/// Returns a snapshot's records, except those that expire: Events and certificate requests.
pub fn export(snapshot: &Snapshot) -> Result<Vec<Record>, Error> {
    let state = Export::decode(snapshot.image.clone()).map_err(Error::Snapshot)?.state();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut records = Vec::new();
    let allocations = keys::Range::prefix(keys::ALLOCATIONS.into());
    for kv in state.range(&allocations.start..&allocations.end) {
        records.push(Record { key: text(&kv.key), value: text(&kv.value).into() });
    }
    let objects = encryption::decrypt_objects(snapshot.file(ENCRYPTION_KEY).unwrap_or_default(), &state)?;
    for kv in objects.into_iter().filter(|kv| kv.lease.is_none()) {
        let value = codec::decode(&kv.value, 0).map_err(|_| Error::Record(text(&kv.key)))?;
        records.push(Record { key: text(&kv.key), value });
    }
    Ok(records)
}

/// Generates a cluster's keys, and writes `records` to its empty store. The CA bundles and legacy tokens are filled in
/// here, because a controller's write may depend on a webhook whose pod needs them.
pub async fn import(cluster: &NewCluster<'_>, store: &Store, records: Vec<Record>) -> Result<(), Error> {
    let tls_dir = cluster.data_dir.join("tls");
    data_dir::create_dir(&tls_dir)?;
    store.read_barrier().await?;
    let encrypted = EncryptedStore::new(store.clone(), cluster.data_dir, cluster.encrypt)?;
    encrypted.initialize(cluster.data_dir).await?;
    pki::generate_missing_keys(cluster.data_dir)?;
    let ca_pem = data_dir::read(&tls_dir.join("ca.crt"))?.unwrap_or_default();
    let issuer = Issuer { key: &pki::token_key(&tls_dir)?, options: &TokenOptions::default(), ca_pem: &ca_pem };

    let mut puts = Vec::new();
    for mut record in records {
        record.validate()?;
        fill_credentials(&mut record, &issuer);
        let key = Bytes::from(record.key);
        let value = match record.value {
            Value::String(owner) => owner.into(),
            object => encrypted.snapshot().seal(&key, &codec::encode(&object))?.value,
        };
        puts.push(Op::Put { key, value, lease: None });
    }
    for (name, secret) in &cluster.node_secrets {
        let owner = node_identity::Record {
            secret: node_identity::digest(secret),
            address: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            since: node_identity::NOT_RESERVED,
        };
        let value = serde_json::to_vec(&owner).map_err(Status::internal)?.into();
        puts.push(Op::Put { key: keys::node_claim(name), value, lease: None });
    }
    // A transaction each, so that no two objects have the same resourceVersion.
    for batch in puts.chunks(WRITE_CONCURRENCY) {
        try_join_all(batch.iter().map(|put| store.txn(Txn { then: vec![put.clone()], ..Txn::default() }))).await?;
    }
    Ok(())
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
