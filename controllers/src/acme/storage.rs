//! Keeps certificates, the account key, the backoff and the TXT records in the API, where the next leader finds them.

use std::time::Duration;

use client::{Client, Key, Object, RequestContent};
use http::Method;
use ingress_config::acme::ISSUER_LABEL;
use k8s_openapi::{
    ByteString,
    api::core::v1::{ConfigMap, Secret},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, pem::PemObject};

use super::{
    backoff::Backoff,
    certificate::{KeyPair, SecretState, is_managed},
    dns01::TxtRecord,
    error::Error,
};
use crate::framework::plan::{ObjectRef, Resource, value};

const ACCOUNT_KEY_FIELD: &str = "account.key";
const BACKOFF_FIELD: &str = "backoff.json";
const RECORDS_FIELD: &str = "records.json";
/// Five orders of the largest size. Keeps the list within a ConfigMap.
const MAX_DNS_RECORDS: usize = 500;
/// A certificate or a bound account cannot simply be requested again, so its write is retried for half a minute.
const WRITE_RETRIES: usize = 10;
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(3);

pub type AccountKey = (instant_acme::Key, PrivateKeyDer<'static>);

pub struct Storage {
    client: Client,
    issuer: String,
    /// Names both the account's Secret and the backoff's ConfigMap.
    pub state_key: Key,
}

impl Storage {
    pub fn new(client: Client, issuer: String) -> Storage {
        Storage { client, state_key: Key::new("kube-system", format!("minik8s-acme-{issuer}")), issuer }
    }

    /// Reads the key, or stores a new one before the CA sees it.
    pub async fn account_key(&self) -> Result<AccountKey, Error> {
        let secret = match self.get::<Secret>(&self.state_key).await? {
            Some(secret) => secret,
            None => {
                self.client
                    .create(&self.account_secret(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?))
                    .await?
            }
        };
        let pem = secret.data.as_ref().and_then(|data| data.get(ACCOUNT_KEY_FIELD));
        let der = pem.and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(&pem.0).ok());
        let key = der.and_then(|der| Some((instant_acme::Key::from_pkcs8_der(der.clone_key()).ok()?, der.into())));
        key.ok_or_else(|| Error::AccountKey(self.state_key.clone()))
    }

    pub async fn replace_account_key(&self, key: &rcgen::KeyPair) -> client::Result<()> {
        let secret = self.account_secret(key);
        for _ in 0..WRITE_RETRIES {
            if self.client.update(&secret).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(WRITE_RETRY_DELAY).await;
        }
        self.client.update(&secret).await.map(drop)
    }

    /// A damaged ConfigMap counts as empty, so that it cannot stop renewals.
    pub async fn backoff(&self) -> client::Result<Backoff> {
        let json = self.get::<ConfigMap>(&self.state_key).await?.and_then(|map| map.data?.remove(BACKOFF_FIELD));
        Ok(json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default())
    }

    pub async fn save_backoff(&self, backoff: &Backoff) -> client::Result<()> {
        let data = Some([(BACKOFF_FIELD.to_owned(), value(backoff).to_string())].into());
        let mut map = ConfigMap { metadata: metadata(&self.state_key), data, ..ConfigMap::default() };
        self.label(&mut map.metadata);
        self.put(&map).await
    }

    /// Returns the TXT records that may exist at the DNS providers.
    pub async fn dns_records(&self) -> client::Result<Vec<TxtRecord>> {
        let json = self.get::<ConfigMap>(&self.records_key()).await?.and_then(|map| map.data?.remove(RECORDS_FIELD));
        Ok(json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default())
    }

    /// Without the label, by which users delete the backoff.
    pub async fn save_dns_records(&self, records: &[TxtRecord]) -> client::Result<()> {
        let newest = &records[records.len().saturating_sub(MAX_DNS_RECORDS)..];
        let data = Some([(RECORDS_FIELD.to_owned(), serde_json::json!(newest).to_string())].into());
        self.put(&ConfigMap { metadata: metadata(&self.records_key()), data, ..ConfigMap::default() }).await
    }

    pub async fn secret_state(&self, key: &Key) -> client::Result<SecretState> {
        Ok(self
            .get::<Secret>(key)
            .await?
            .map_or(SecretState::Unissued, |secret| SecretState::of(&secret, &self.issuer)))
    }

    /// Fails if a quota or an admission policy would reject the Secret, before a certificate is spent on it.
    pub async fn check_writable(&self, key: &Key, placeholder: &KeyPair) -> Result<(), Error> {
        self.write(key, placeholder, "?dryRun=All").await
    }

    pub async fn save_certificate(&self, key: &Key, pair: &KeyPair) -> Result<(), Error> {
        for _ in 0..WRITE_RETRIES {
            match self.write(key, pair, "").await {
                Err(Error::Api(_)) => tokio::time::sleep(WRITE_RETRY_DELAY).await,
                result => return result,
            }
        }
        self.write(key, pair, "").await
    }

    /// The create, or the update's resourceVersion, fails if the Secret changes after its owner was checked.
    async fn write(&self, key: &Key, pair: &KeyPair, query: &str) -> Result<(), Error> {
        let (method, name, mut secret) = match self.get::<Secret>(key).await? {
            Some(secret) if is_managed(&secret) => (Method::PUT, key.name.as_str(), secret),
            Some(_) => return Err(Error::ForeignSecret),
            None => {
                let type_ = Some("kubernetes.io/tls".to_owned());
                (Method::POST, "", Secret { metadata: metadata(key), type_, ..Secret::default() })
            }
        };
        self.label(&mut secret.metadata);
        for (field, pem) in [("tls.crt", &pair.chain), ("tls.key", &pair.key)] {
            secret.data.get_or_insert_default().insert(field.to_owned(), ByteString(pem.clone().into_bytes()));
        }
        let path = ObjectRef::named(Resource::of::<Secret>(), &key.namespace, name).path() + query;
        let _: Secret = self.client.call(method, path, Some(RequestContent::json(&secret)?)).await?;
        Ok(())
    }

    /// Without the label, so that no Ingress can have it overwritten.
    fn account_secret(&self, key: &rcgen::KeyPair) -> Secret {
        let data = Some([(ACCOUNT_KEY_FIELD.to_owned(), ByteString(key.serialize_pem().into_bytes()))].into());
        Secret { metadata: metadata(&self.state_key), data, ..Secret::default() }
    }

    /// The same for all directories, so that a change of CA leaves no record behind.
    fn records_key(&self) -> Key {
        Key::new(self.state_key.namespace.as_str(), "minik8s-acme-dns-records")
    }

    async fn put(&self, map: &ConfigMap) -> client::Result<()> {
        match self.client.update(map).await {
            Err(error) if error.is_not_found() => self.client.create(map).await.map(drop),
            result => result.map(drop),
        }
    }

    fn label(&self, metadata: &mut ObjectMeta) {
        metadata.labels.get_or_insert_default().insert(ISSUER_LABEL.to_owned(), self.issuer.clone());
    }

    async fn get<K: Object>(&self, key: &Key) -> client::Result<Option<K>> {
        match self.client.get(&key.namespace, &key.name).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }
}

fn metadata(key: &Key) -> ObjectMeta {
    ObjectMeta { namespace: Some(key.namespace.clone()), name: Some(key.name.clone()), ..ObjectMeta::default() }
}
