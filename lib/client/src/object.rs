//! The `Object` trait, object keys and metadata accessors.

use std::fmt;

use k8s_openapi::{
    ClusterResourceScope, Metadata, NamespaceResourceScope, Resource,
    api::core::v1::ObjectReference,
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::type_info::{Cached, IdentityRef};

/// A kind that can be read and written through the client.
// The bounds on associated types are only on the blanket implementation. On the trait itself they would prevent the
// compiler from proving that a future over a generic kind is `Send`.
pub trait Object: Resource + Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    const NAMESPACED: bool;

    fn meta(&self) -> &ObjectMeta;

    fn meta_mut(&mut self) -> &mut ObjectMeta;
}

impl<K> Object for K
where
    K: Resource<Scope: Scope> + Metadata<Ty = ObjectMeta>,
    K: Serialize + DeserializeOwned + Clone + Send + Sync + 'static,
{
    const NAMESPACED: bool = <K::Scope as Scope>::NAMESPACED;

    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.metadata_mut()
    }
}

/// Converts a value to JSON by serializing and parsing it. That code exists anyway, whereas `serde_json::to_value`
/// would be compiled again for each type.
pub fn to_value(value: &impl Serialize) -> serde_json::Result<Value> {
    serde_json::from_slice(&serde_json::to_vec(value)?)
}

/// The inverse of [`to_value`].
pub fn from_value<T: DeserializeOwned>(value: &Value) -> serde_json::Result<T> {
    serde_json::from_slice(&serde_json::to_vec(value)?)
}

/// Whether a kind's objects live in namespaces.
pub trait Scope {
    const NAMESPACED: bool;
}

impl Scope for ClusterResourceScope {
    const NAMESPACED: bool = false;
}

impl Scope for NamespaceResourceScope {
    const NAMESPACED: bool = true;
}

/// Identifies an object of a kind. Ordered by namespace first, so that a namespace is one range.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Key {
        Key { namespace: namespace.into(), name: name.into() }
    }

    pub fn of<K: Object>(object: &K) -> Key {
        Key::new(namespace(object), name(object))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

pub fn name<K: Object>(object: &K) -> &str {
    object.meta().name.as_deref().unwrap_or_default()
}

pub fn namespace<K: Object>(object: &K) -> &str {
    object.meta().namespace.as_deref().unwrap_or_default()
}

pub fn uid<K: Object>(object: &K) -> &str {
    object.meta().uid.as_deref().unwrap_or_default()
}

/// Returns the resource version as a number, or zero if the object was never stored.
pub fn revision<K: Object>(object: &K) -> u64 {
    parse_revision(object.meta().resource_version.as_deref())
}

pub(crate) fn parse_revision(text: Option<&str>) -> u64 {
    text.and_then(|t| t.parse().ok()).unwrap_or(0)
}

pub fn is_deleting<K: Object>(object: &K) -> bool {
    object.meta().deletion_timestamp.is_some()
}

pub fn label<'a, K: Object>(object: &'a K, name: &str) -> Option<&'a str> {
    object.meta().labels.as_ref()?.get(name).map(String::as_str)
}

pub fn annotation<'a, K: Object>(object: &'a K, name: &str) -> Option<&'a str> {
    object.meta().annotations.as_ref()?.get(name).map(String::as_str)
}

/// Returns the controller owner reference. There is at most one.
pub fn controller<K: Object>(object: &K) -> Option<&OwnerReference> {
    object.meta().owner_references.as_ref()?.iter().find(|o| o.controller == Some(true))
}

/// Returns the finalizers without `finalizer`, or `None` if the object does not have it.
pub fn finalizers_without<'a, K: Object>(object: &'a K, finalizer: &str) -> Option<Vec<&'a str>> {
    let finalizers = object.meta().finalizers.as_ref()?;
    let remaining: Vec<&str> = finalizers.iter().map(String::as_str).filter(|entry| *entry != finalizer).collect();
    (remaining.len() < finalizers.len()).then_some(remaining)
}

/// Builds a controller owner reference to `owner`.
pub fn controller_reference<K: Object>(owner: &K) -> OwnerReference {
    OwnerReference { controller: Some(true), block_owner_deletion: Some(true), ..owner_reference(owner) }
}

/// Builds an owner reference, so that the dependent is garbage collected with `owner`.
pub fn owner_reference<K: Object>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::API_VERSION.to_owned(),
        kind: K::KIND.to_owned(),
        name: name(owner).to_owned(),
        uid: uid(owner).to_owned(),
        ..OwnerReference::default()
    }
}

/// Builds the reference to an object for an Event.
pub fn reference<K: Cached>(object: &K) -> ObjectReference {
    let IdentityRef { namespace, name, uid, revision, .. } = object.identity();
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    ObjectReference {
        api_version: non_empty(K::ApiType::API_VERSION),
        kind: non_empty(K::ApiType::KIND),
        namespace: non_empty(namespace),
        name: non_empty(name),
        uid: non_empty(uid),
        resource_version: (revision > 0).then(|| revision.to_string()),
        field_path: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_order_by_namespace_first() {
        let mut keys = [Key::new("b", "a"), Key::new("a", "z"), Key::new("", "node"), Key::new("a", "b")];
        keys.sort();
        let formatted: Vec<String> = keys.iter().map(Key::to_string).collect();
        assert_eq!(formatted, ["node", "a/b", "a/z", "b/a"]);
    }
}
