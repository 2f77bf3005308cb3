//! What the user asks for.

use std::fmt;

use api::cluster_api::trash::DeletedObject;
use client::Discovery;
use reporting::Result;
use serde_json::{Value, json};

use crate::{
    cluster::Cluster,
    migration::{
        ObjectId,
        object::GroupKind,
        order::{self, Stage},
    },
};

/// The kind of a Helm release, in listings and arguments.
pub const RELEASE: &str = "release";

/// As on the command line.
pub struct Name {
    /// In any of kubectl's spellings, or `release`.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    /// The start of an ID in the listing. Without it, the latest deletion is meant, or all for a purge.
    pub id: Option<String>,
}

#[derive(Clone)]
pub enum Target {
    Release {
        namespace: String,
        name: String,
    },
    Object {
        id: ObjectId,
        api_version: String,
    },
    /// Of a kind that the cluster does not serve, such as that of a deleted CRD.
    Unserved {
        kind: String,
        namespace: String,
        name: String,
    },
}

impl Target {
    pub async fn resolve(cluster: &Cluster, Name { kind, namespace, name, .. }: &Name) -> Result<Target> {
        let (kind, namespace, name) = (kind.to_lowercase(), namespace.clone(), name.clone());
        if [RELEASE, "releases"].contains(&kind.as_str()) {
            return Ok(Target::Release { namespace, name });
        }
        let discovery = Discovery::aggregated(cluster).await?;
        let Some(resource) = discovery.by_name(&kind) else { return Ok(Target::Unserved { kind, namespace, name }) };
        let namespace = if resource.namespaced { namespace.as_str() } else { "" };
        let id = ObjectId::new((&resource.group, &resource.kind), namespace, &name);
        Ok(Target::Object { id, api_version: resource.api_version() })
    }

    pub fn matches(&self, object: &DeletedObject) -> bool {
        match self {
            Target::Release { .. } => false,
            Target::Object { id, .. } => *id == id_of(object),
            Target::Unserved { kind, namespace, name } => {
                let id = id_of(object);
                let is_kind =
                    [id.kind.clone(), format!("{}.{}", id.kind, id.group)].map(|it| it.to_lowercase() == *kind);
                is_kind.contains(&true) && id.name == *name && ["", namespace].contains(&id.namespace.as_str())
            }
        }
    }

    /// Whether the target may be, or may need, an object that was deleted with its namespace. A Namespace needs them
    /// only as a whole.
    pub fn may_need(&self, object: &DeletedObject) -> bool {
        match self {
            _ if self.is("Namespace") => false,
            Target::Object { id, .. } if order::stage_of((&id.group, &id.kind)) == Stage::Config => {
                id.name == object.name
            }
            Target::Object { id, .. } if id.name == object.name => true,
            _ => ["", object.namespace.as_str()].contains(&self.namespace()),
        }
    }

    /// Empty if the target is cluster-scoped, or may be.
    pub fn namespace(&self) -> &str {
        match self {
            Target::Release { namespace, .. } => namespace,
            Target::Object { id, .. } => &id.namespace,
            Target::Unserved { .. } => "",
        }
    }

    /// Returns enough of the object to request it.
    pub fn reference(&self) -> Option<Value> {
        let Target::Object { id, api_version } = self else { return None };
        let metadata = json!({"namespace": id.namespace, "name": id.name});
        Some(json!({"apiVersion": api_version, "kind": id.kind, "metadata": metadata}))
    }

    pub fn is(&self, kind: &str) -> bool {
        matches!(self, Target::Object { id, .. } if id.group.is_empty() && id.kind == kind)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Release { namespace, name } => write!(f, "{RELEASE} {namespace}/{name}"),
            Target::Object { id, .. } => id.fmt(f),
            Target::Unserved { kind, name, .. } => write!(f, "{kind} {name}"),
        }
    }
}

pub fn id_of(object: &DeletedObject) -> ObjectId {
    ObjectId::new(kind_of(object), &object.namespace, &object.name)
}

pub fn stage_of(object: &DeletedObject) -> Stage {
    order::stage_of(kind_of(object))
}

/// Returns enough of the object to request it.
pub fn reference_to(object: &DeletedObject) -> Value {
    let metadata = json!({"namespace": object.namespace, "name": object.name});
    json!({"apiVersion": object.api_version, "kind": object.kind, "metadata": metadata})
}

fn kind_of(object: &DeletedObject) -> GroupKind<'_> {
    (object.api_version.split_once('/').map_or("", |(group, _)| group), &object.kind)
}

/// Whether an object is of this kind of the core group.
pub fn is_kind(object: &DeletedObject, kind: &str) -> bool {
    object.api_version == "v1" && object.kind == kind
}
