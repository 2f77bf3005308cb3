//! Loads the Secrets with users and client CAs that Ingress annotations name, and the client CAs of Gateways.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use client::{Client, Key};
use ingress_config::{BasicAuth, ClientAuth, FAILS_FOR_SOME_USERS, UsersFormat};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use utils::with_causes;

use super::{
    basic_auth::Users,
    client_certificate::{CertificateRequest, ClientCa},
};
use crate::{
    loader::{LoadFailure, read_ca_bundle},
    routing::table::{Listener, NamespacedName},
};

pub type SecretData = BTreeMap<String, ByteString>;

/// A Secret, and how it is read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretRef {
    namespace: String,
    name: String,
    format: Format,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Format {
    AuthFile,
    AuthMap,
    Middleware,
    ClientCa,
    /// The reference names a Gateway, whose CAs are in these ConfigMaps.
    GatewayCas(Vec<NamespacedName>),
}

#[derive(Default)]
pub struct AuthSecrets {
    loaded: Mutex<BTreeMap<SecretRef, Loaded>>,
    /// By namespace. See [`AuthSecrets::hashing_turn`].
    hashing_turns: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

#[derive(Clone)]
struct Loaded {
    data: Arc<SecretData>,
    content: Content,
    /// The Secret's `resourceVersion`, unless the data comes from ConfigMaps or the node's disk, or gave a warning.
    version: Option<String>,
}

#[derive(Clone)]
enum Content {
    Users(Arc<Users>),
    ClientCa(Arc<ClientCa>),
}

impl SecretRef {
    pub fn users(auth: &BasicAuth) -> SecretRef {
        let Key { namespace, name } = auth.secret.clone();
        let format = match auth.format {
            UsersFormat::File => Format::AuthFile,
            UsersFormat::Map => Format::AuthMap,
            UsersFormat::Traefik => Format::Middleware,
        };
        SecretRef { namespace, name, format }
    }

    pub fn client_ca(auth: &ClientAuth) -> Option<SecretRef> {
        let Key { namespace, name } = auth.secret.clone()?;
        Some(SecretRef { namespace, name, format: Format::ClientCa })
    }

    pub fn gateway_cas(gateway: Key, config_maps: Vec<NamespacedName>) -> SecretRef {
        SecretRef { namespace: gateway.namespace, name: gateway.name, format: Format::GatewayCas(config_maps) }
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    fn parse(&self, data: Arc<SecretData>) -> Result<Loaded, String> {
        let content = match self.format {
            Format::AuthFile => Content::Users(Arc::new(Users::from_file(&data)?)),
            Format::AuthMap => Content::Users(Arc::new(Users::from_map(&data))),
            Format::Middleware => Content::Users(Arc::new(Users::for_middleware(&data)?)),
            Format::ClientCa | Format::GatewayCas(_) => Content::ClientCa(Arc::new(ClientCa::new(&data)?)),
        };
        Ok(Loaded { data, content, version: None })
    }

    async fn read(&self, client: &Client) -> client::Result<(SecretData, Option<String>)> {
        let Format::GatewayCas(config_maps) = &self.format else {
            let secret = client.get::<Secret>(&self.namespace, &self.name).await?;
            return Ok((secret.data.unwrap_or_default(), secret.metadata.resource_version));
        };
        let bundle = Some(read_ca_bundle(client, config_maps).await?).filter(|bundle| !bundle.is_empty());
        Ok((bundle.into_iter().map(|pem| ("ca.crt".to_owned(), ByteString(pem.into_bytes()))).collect(), None))
    }

    async fn fetch(&self, client: &Client, cached: Option<Loaded>) -> Result<Loaded, String> {
        let (mut data, version) = match self.read(client).await {
            Ok(read) => read,
            // Keep the previous content while the API server is unreachable.
            Err(error) => return cached.filter(|_| !error.is_not_found()).ok_or_else(|| with_causes(&error)),
        };
        // The data is saved on the node's disk, and the Secret may also hold the CA's key.
        let has_any_keys = matches!(self.format, Format::AuthMap | Format::Middleware);
        data.retain(|key, _| has_any_keys || matches!(key.as_str(), "auth" | "ca.crt" | "ca.crl"));
        let loaded = cached.filter(|cached| *cached.data == data).map_or_else(|| self.parse(Arc::new(data)), Ok)?;
        let has_warning = matches!(&loaded.content, Content::Users(users) if users.warning.is_some());
        Ok(Loaded { version: version.filter(|_| !has_warning), ..loaded })
    }
}

impl AuthSecrets {
    pub fn users(&self, auth: &BasicAuth) -> Option<Arc<Users>> {
        match &self.loaded.lock().get(&SecretRef::users(auth))?.content {
            Content::Users(users) => Some(Arc::clone(users)),
            Content::ClientCa(_) => None,
        }
    }

    pub fn client_ca(&self, auth: &ClientAuth) -> Option<Arc<ClientCa>> {
        self.ca(&SecretRef::client_ca(auth)?)
    }

    /// Returns what the handshake for a host asks of the client. Fails if the CAs of a Gateway are not loaded.
    pub fn certificate_request(&self, listener: &Listener, host: &str) -> io::Result<Option<CertificateRequest>> {
        let Some(validation) = &listener.frontend_validation else {
            let ca = listener.client_policy(host).and_then(|policy| self.client_ca(&policy.settings));
            return Ok(ca.map(|ca| CertificateRequest { ca, is_required: false }));
        };
        let ca = self.ca(&validation.cas).ok_or_else(|| io::Error::other("the Gateway has no valid CA for clients"))?;
        Ok(Some(CertificateRequest { ca, is_required: validation.is_required }))
    }

    pub fn ca(&self, secret: &SecretRef) -> Option<Arc<ClientCa>> {
        match &self.loaded.lock().get(secret)?.content {
            Content::ClientCa(ca) => Some(Arc::clone(ca)),
            Content::Users(_) => None,
        }
    }

    /// Returns the permit that a namespace's requests need to compete for the hashing thread. Otherwise a namespace
    /// with many Secrets would get most of its time.
    pub fn hashing_turn(&self, namespace: &str) -> Arc<Semaphore> {
        let mut turns = self.hashing_turns.lock();
        Arc::clone(turns.entry(namespace.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(1))))
    }

    /// Drops all other Secrets.
    pub fn retain(&self, secrets: &BTreeSet<SecretRef>) {
        self.loaded.lock().retain(|secret, _| secrets.contains(secret));
        self.hashing_turns.lock().retain(|_, turn| Arc::strong_count(turn) > 1);
    }

    pub async fn load(&self, client: &Client, secret: &SecretRef) -> Result<(), LoadFailure> {
        let SecretRef { namespace, name, format } = secret;
        let source = if matches!(format, Format::GatewayCas(_)) { "the CA ConfigMaps of Gateway" } else { "Secret" };
        let describe =
            |outcome: &str, error: &str| format!("Authentication with {source} {namespace}/{name} {outcome}: {error}");
        let cached = self.loaded.lock().get(secret).cloned();
        let loaded = secret.fetch(client, cached).await.map_err(|error| {
            self.loaded.lock().remove(secret);
            LoadFailure::new(describe("fails", &error))
        })?;
        let message = match &loaded.content {
            Content::Users(users) => {
                let outcome = if users.is_empty() { "fails" } else { FAILS_FOR_SOME_USERS };
                users.warning.as_deref().map(|warning| describe(outcome, warning))
            }
            Content::ClientCa(_) => None,
        };
        self.loaded.lock().insert(secret.clone(), loaded);
        if message.is_some() { Err(LoadFailure { message, is_partial: true }) } else { Ok(()) }
    }

    /// Returns the `resourceVersion` of the Secret as it is in use.
    pub fn version(&self, secret: &SecretRef) -> Option<String> {
        self.loaded.lock().get(secret)?.version.clone()
    }

    pub fn to_saved(&self) -> Vec<(SecretRef, Arc<SecretData>)> {
        self.loaded.lock().iter().map(|(secret, loaded)| (secret.clone(), Arc::clone(&loaded.data))).collect()
    }

    /// Like [`AuthSecrets::load`], with saved data in place of a server.
    pub fn restore(&self, saved: Vec<(SecretRef, Arc<SecretData>)>) {
        *self.loaded.lock() =
            saved.into_iter().filter_map(|(secret, data)| Some((secret.clone(), secret.parse(data).ok()?))).collect();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use client::{Transport, transport::ResponseFuture};
    use http_body_util::{BodyExt, Full};
    use serde_json::json;

    use super::*;

    /// An API server whose Secrets all have this password file.
    struct Server(&'static str);

    impl Transport for Server {
        fn send(&self, _request: http::Request<Bytes>) -> ResponseFuture {
            let secret = json!({"metadata": {}, "data": {"auth": ByteString(self.0.into())}});
            let body = Full::new(Bytes::from(secret.to_string())).map_err(|never| match never {}).boxed_unsync();
            Box::pin(async move { Ok(http::Response::new(body)) })
        }
    }

    #[tokio::test]
    async fn message_says_whether_other_users_can_log_in() {
        let secret = SecretRef { namespace: "n".to_owned(), name: "users".to_owned(), format: Format::AuthFile };
        for (file, expected) in [
            ("ann:{PLAIN}a\n", None),
            ("ann:{PLAIN}a\nbob:b\n", Some("Authentication with Secret n/users fails for some users")),
            ("bob:b\n", Some("Authentication with Secret n/users fails")),
            ("", Some("Authentication with Secret n/users fails")),
        ] {
            let result = AuthSecrets::default().load(&Client::new(Server(file)), &secret).await;
            let message = result.err().and_then(|failure| failure.message);
            assert_eq!(message.as_deref().and_then(|text| text.split(':').next()), expected, "{file}");
        }
    }
}
