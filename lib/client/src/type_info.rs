//! Type erasure for informers. The code that lists, watches and indexes sees only this interface, so it is compiled
//! once instead of per kind.

use std::{
    any::{Any, TypeId},
    sync::Arc,
};

use k8s_openapi::{Resource, apimachinery::pkg::apis::meta::v1::ObjectMeta};

use crate::{
    decode::{self, Undecodable},
    object::{Key, Object, parse_revision},
    request::ResourcePath,
};

/// A type that a cache can hold: an [`Object`], or a compact form of one.
pub trait Cached: Sized + Send + Sync + 'static {
    /// The full API type, which is decoded and then passed to [`Cached::compact`].
    type ApiType: Object;

    fn compact(object: Self::ApiType) -> Self;

    fn identity(&self) -> IdentityRef<'_>;
}

impl<K: Object> Cached for K {
    type ApiType = K;

    fn compact(object: K) -> K {
        object
    }

    fn identity(&self) -> IdentityRef<'_> {
        IdentityRef::of(self.meta())
    }
}

/// Identifies one version of an object. Missing fields are empty or zero.
pub struct IdentityRef<'a> {
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    pub revision: u64,
    pub is_deleting: bool,
}

impl IdentityRef<'_> {
    fn of(meta: &ObjectMeta) -> IdentityRef<'_> {
        let [namespace, name, uid] =
            [&meta.namespace, &meta.name, &meta.uid].map(|field| field.as_deref().unwrap_or_default());
        let revision = parse_revision(meta.resource_version.as_deref());
        IdentityRef { namespace, name, uid, revision, is_deleting: meta.deletion_timestamp.is_some() }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct TypeInfo {
    pub id: TypeId,
    pub api_version: &'static str,
    /// The kind, such as `Pod`.
    pub name: &'static str,
    /// The path that lists all its objects.
    pub path: ResourcePath<'static>,
    pub decode: fn(&[u8]) -> Result<AnyObject, Undecodable>,
    /// Builds a typed [`Change`] from a key and the old and new versions.
    pub new_change: fn(Key, Option<AnyObject>, Option<AnyObject>) -> Arc<AnyChange>,
}

impl TypeInfo {
    pub(crate) fn of<K: Cached>() -> TypeInfo {
        let (group, version, plural) = (K::ApiType::GROUP, K::ApiType::VERSION, K::ApiType::URL_PATH_SEGMENT);
        TypeInfo {
            id: TypeId::of::<K>(),
            api_version: K::ApiType::API_VERSION,
            name: K::ApiType::KIND,
            path: ResourcePath { group, version, namespace: "", plural, name: "" },
            decode: |object| Ok(Arc::new(K::compact(decode::object(object)?))),
            new_change: |key, old, new| Arc::new(Change::<K> { key, old: old.map(typed), new: new.map(typed) }),
        }
    }
}

/// A type-erased object.
pub(crate) type AnyObject = Arc<ErasedObject>;
pub(crate) type ErasedObject = dyn Identified + Send + Sync;

pub(crate) trait Identified: Any {
    fn erased_identity(&self) -> IdentityRef<'_>;
}

impl<K: Cached> Identified for K {
    fn erased_identity(&self) -> IdentityRef<'_> {
        self.identity()
    }
}

impl ErasedObject {
    pub(crate) fn key(&self) -> Key {
        let IdentityRef { namespace, name, .. } = self.erased_identity();
        Key::new(namespace, name)
    }

    pub(crate) fn uid(&self) -> &str {
        self.erased_identity().uid
    }

    pub(crate) fn revision(&self) -> u64 {
        self.erased_identity().revision
    }

    /// Downcasts to the concrete type.
    pub(crate) fn as_type<K: Cached>(&self) -> &K {
        let any: &(dyn Any + Send + Sync) = self;
        any.downcast_ref().unwrap_or_else(|| unreachable!("a cache holds objects of one type"))
    }
}

pub(crate) fn typed<K: Cached>(object: AnyObject) -> Arc<K> {
    let any: Arc<dyn Any + Send + Sync> = object;
    any.downcast().unwrap_or_else(|_| unreachable!("a cache holds objects of one type"))
}

/// An object was added, updated or deleted. `old` and `new` are both `None` if a deleted object was never decodable.
#[derive(Debug)]
pub struct Change<K> {
    pub key: Key,
    pub old: Option<Arc<K>>,
    pub new: Option<Arc<K>>,
}

/// A type-erased [`Change`].
pub type AnyChange = dyn ErasedChange + Send + Sync;

pub trait ErasedChange: Any {
    fn key(&self) -> &Key;
}

impl<K: Cached> ErasedChange for Change<K> {
    fn key(&self) -> &Key {
        &self.key
    }
}

impl AnyChange {
    /// Downcasts to the concrete type.
    pub fn downcast<K: Cached>(&self) -> &Change<K> {
        let any: &(dyn Any + Send + Sync) = self;
        any.downcast_ref().unwrap_or_else(|| unreachable!("a cache emits changes of one type"))
    }
}

pub(crate) fn typed_change<K: Cached>(change: Arc<AnyChange>) -> Arc<Change<K>> {
    let any: Arc<dyn Any + Send + Sync> = change;
    any.downcast().unwrap_or_else(|_| unreachable!("a cache emits changes of one type"))
}
