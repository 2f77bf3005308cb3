//! The fields of API objects that the rules read. Decoding only these keeps large clusters fast.

pub mod event;
pub mod extension;
pub mod local_machine;
pub mod network;
pub mod node;
pub mod pod;
pub mod rbac;
pub mod restriction;
pub mod scheduling;
pub mod servers;
pub mod storage;
pub mod volume;
pub mod workload;

use std::ops::Deref;

pub use api::meta::selector::Labels;
use api::meta::{selector::Selector, time};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error, IgnoredAny},
};
use serde_json::Value;

use crate::graph::Id;

pub trait View {
    fn meta(&self) -> &Meta;
    fn meta_mut(&mut self) -> &mut Meta;

    fn id(&self) -> Id<'_> {
        let Meta { api_version, kind, namespace, name, .. } = self.meta();
        Id { api_version, kind, namespace, name }
    }

    fn name(&self) -> &str {
        &self.meta().name
    }

    fn namespace(&self) -> &str {
        &self.meta().namespace
    }

    fn is_deleting(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
    }

    /// The owner that manages this object.
    fn controller(&self) -> Option<Id<'_>> {
        // A mirror pod's owner is its Node, which the pod's problems do not affect.
        let owner = self.meta().owner_references.iter().find(|owner| owner.controller && owner.kind != "Node")?;
        Some(Id { api_version: &owner.api_version, kind: &owner.kind, namespace: self.namespace(), name: &owner.name })
    }
}

macro_rules! impl_view {
    ($view:ty $(, $parameter:ident)*) => {
        impl<$($parameter),*> View for $view {
            fn meta(&self) -> &Meta {
                &self.metadata
            }

            fn meta_mut(&mut self) -> &mut Meta {
                &mut self.metadata
            }
        }
    };
}

impl_view!(Object<Spec, State>, Spec, State);
impl_view!(event::Event);
impl_view!(extension::WebhookConfiguration);
impl_view!(network::CiliumConfig);
impl_view!(network::EndpointSlice);
impl_view!(network::TlsSecret);
impl_view!(rbac::Binding);
impl_view!(rbac::Role);
impl_view!(storage::StorageClass);

/// An object of the usual shape.
#[derive(Deserialize)]
pub struct Object<Spec = IgnoredAny, State = Status> {
    pub metadata: Meta,
    #[serde(default)]
    pub spec: Spec,
    #[serde(default)]
    pub status: State,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Meta {
    /// Set from the resource, like `kind`: the items of a list do not have them.
    #[serde(skip)]
    pub api_version: String,
    #[serde(skip)]
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub labels: Labels,
    pub annotations: Labels,
    pub owner_references: Vec<Owner>,
    pub finalizers: Vec<String>,
    pub creation_timestamp: Time,
    pub deletion_timestamp: Option<Time>,
}

impl Meta {
    /// Returns the API type, with the fields that the decisions in `shared` read.
    pub fn to_typed(&self) -> ObjectMeta {
        ObjectMeta {
            namespace: Some(self.namespace.clone()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            labels: Some(self.labels.clone()),
            annotations: Some(self.annotations.clone()),
            ..ObjectMeta::default()
        }
    }
}

/// A view that keeps its JSON, for the decisions that read untyped objects.
#[derive(Default)]
pub struct WithJson<T> {
    view: T,
    pub json: Value,
}

impl<T> Deref for WithJson<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.view
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WithJson<T>, D::Error> {
        let json = Value::deserialize(deserializer)?;
        Ok(WithJson { view: T::deserialize(&json).map_err(D::Error::custom)?, json })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Owner {
    api_version: String,
    kind: String,
    name: String,
    controller: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NamespaceSpec {
    pub finalizers: Vec<String>,
}

/// A reference to another object. The API has many shapes of these, and each sets some of the fields.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    pub namespace: Option<String>,
    #[serde(alias = "secretName", alias = "claimName")]
    pub name: String,
    pub uid: String,
    pub field_path: String,
    pub optional: bool,
    pub port: Option<u16>,
    pub weight: Option<u32>,
    pub key: String,
    pub items: Vec<volume::KeyToPath>,
    pub default_mode: Option<u32>,
    pub read_only: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub phase: String,
    pub conditions: Conditions,
}

/// The status of a custom resource, which may have any shape.
#[derive(Default)]
pub struct CustomStatus {
    pub conditions: Conditions,
}

impl<'de> Deserialize<'de> for CustomStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CustomStatus, D::Error> {
        let conditions = Value::deserialize(deserializer)?["conditions"].to_string();
        Ok(CustomStatus { conditions: serde_json::from_slice(conditions.as_bytes()).unwrap_or_default() })
    }
}

#[derive(Default, Deserialize)]
pub struct Conditions(pub Vec<Condition>);

impl Conditions {
    pub fn get(&self, kind: &str) -> Option<&Condition> {
        self.0.iter().find(|condition| condition.r#type == kind)
    }

    pub fn if_true(&self, kind: &str) -> Option<&Condition> {
        self.get(kind).filter(|condition| condition.status == "True")
    }

    pub fn if_false(&self, kind: &str) -> Option<&Condition> {
        self.get(kind).filter(|condition| condition.status == "False")
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Condition {
    pub r#type: String,
    pub status: String,
    pub reason: String,
    pub message: String,
    pub last_transition_time: Time,
}

/// Unix seconds; zero if unset.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        Ok(Time(Option::<String>::deserialize(deserializer)?.and_then(|text| time::parse(&text)).unwrap_or(0)))
    }
}

/// A `metav1.LabelSelector`.
pub struct LabelSelector(pub Selector);

impl Default for LabelSelector {
    fn default() -> LabelSelector {
        LabelSelector(Selector::everything())
    }
}

impl<'de> Deserialize<'de> for LabelSelector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LabelSelector, D::Error> {
        Ok(LabelSelector(Selector::from_json(&Value::deserialize(deserializer)?).unwrap_or(Selector::nothing())))
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum Port {
    Number(u16),
    Name(String),
}

impl<'de> Deserialize<'de> for Port {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Port, D::Error> {
        Ok(match Value::deserialize(deserializer)? {
            Value::String(name) => Port::Name(name),
            number => Port::Number(number.as_u64().and_then(|number| number.try_into().ok()).unwrap_or(0)),
        })
    }
}

impl std::fmt::Display for Port {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Port::Number(number) => write!(f, "{number}"),
            Port::Name(name) => write!(f, "{name:?}"),
        }
    }
}
