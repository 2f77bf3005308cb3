//! Reduces a Secret or ConfigMap that a node reads only for its built-in proxy to the keys that the proxy needs.

use std::{collections::BTreeSet, sync::Arc};

use api::meta;
use bytes::Bytes;
use kinds::status::Status;
use serde_json::Value;
use store::KeyValue;

use crate::{
    authz::{
        self, Authorization,
        denial::forbidden,
        node::{name_of, relations},
        node_graph::{ReferenceKind, ReferencedObject},
        rbac::Attributes,
    },
    request::{info::RequestInfo, query::Query, user::Identity},
    storage::{codec, index::Freshness},
};

/// What the proxy uses an object for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Usage {
    /// A serving certificate, or a Gateway's client certificate.
    Certificate,
    /// `auth-tls-secret`.
    ClientCa,
    /// `auth-secret`, with an htpasswd file.
    UserFile,
    /// `auth-secret`, with a key for each user, or the Secret of a `basicAuth` Middleware, whose key has any name.
    UserMap,
    /// The ConfigMap of a BackendTLSPolicy, or with the CAs of a Gateway's clients.
    CaBundle,
}

impl Usage {
    fn needs(self, key: &str) -> bool {
        match self {
            Usage::Certificate => matches!(key, "tls.crt" | "tls.key"),
            Usage::ClientCa => matches!(key, "ca.crt" | "ca.crl"),
            Usage::UserFile => key == "auth",
            Usage::UserMap => true,
            Usage::CaBundle => key == "ca.crt",
        }
    }
}

pub struct KeyFilter(BTreeSet<Usage>);

impl KeyFilter {
    /// Returns the filter for an authorized get, list or watch, or `None` if the client may read whole objects.
    ///
    /// Takes no read barrier. The indexes are at least as new as when they authorized the request, and the Node
    /// authorizer allows a read for the proxy only after it has confirmed that no pod of the node needs the object.
    pub async fn for_request(
        authz: &Authorization,
        identity: &Identity,
        target: &RequestInfo,
        query: &Query,
    ) -> Result<Option<KeyFilter>, Status> {
        let Some(node) = identity.node().filter(|_| authz.modes.node) else { return Ok(None) };
        let kind = match target.kind.resource().as_str() {
            "secrets" => ReferenceKind::Secret,
            "configmaps" => ReferenceKind::ConfigMap,
            _ => return Ok(None),
        };
        let name = name_of(target, query);
        let object = ReferencedObject { kind, namespace: target.namespace.clone(), name: name.to_string() };
        let attributes = Attributes::of(target, &name);
        if relations::needs_whole(authz, node, &object, Freshness::Local).await?
            || authz::run_authorizers(authz, identity, None, &attributes, Freshness::Local).await?.is_none()
        {
            return Ok(None);
        }
        let usages = relations::proxy_usages(authz, &object, Freshness::Local).await?;
        // The pod that authorized the request may be gone by now. An object without keys would empty its volume.
        if usages.is_empty() {
            return Err(forbidden(identity, &attributes, &relations::no_relationship(node)));
        }
        Ok(Some(KeyFilter(usages)))
    }

    pub fn entry(&self, stored: &KeyValue) -> Arc<KeyValue> {
        Arc::new(KeyValue { value: self.value(&stored.value), ..stored.clone() })
    }

    /// Filters a stored value.
    pub fn value(&self, stored: &[u8]) -> Bytes {
        let Ok(Value::Object(mut fields)) = codec::decode_without_managed_fields(stored, 0) else {
            return codec::encode(&Value::Null);
        };
        fields.retain(|name, _| matches!(name.as_str(), "apiVersion" | "kind" | "metadata" | "type" | "data"));
        if let Some(Value::Object(data)) = fields.get_mut("data") {
            data.retain(|key, _| self.0.iter().any(|usage| usage.needs(key)));
        }
        let mut object = Value::Object(fields);
        // kubectl and other deployment tools keep a copy of the data in an annotation.
        meta::unset(&mut object, "annotations");
        codec::encode(&object)
    }
}
