//! The result of a reconcile as plain data: ordered writes, events and a requeue delay. The executor applies it. Pure.

use std::time::Duration;

use api::resource::{ApiResource, AsApiResource};
use client::{DeleteOptions, Object, object, request::ResourcePath};
pub use client::{events::EventNote, object::reference};
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kinds::kind::{CowStr, Kind};
use serde::Serialize;
use serde_json::{Map, Value, json};

/// The result of reconciling one key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Executed in order. A failing step aborts the plan, and the key is retried with backoff.
    pub steps: Vec<Step>,
    /// Requeue after this delay even if nothing changes.
    pub after: Option<Duration>,
    /// Events recorded regardless of any write. Only `on_success` is used.
    pub events: Vec<EventSpec>,
}

impl Plan {
    pub fn nothing() -> Plan {
        Plan::default()
    }

    /// Appends a step; one without writes is left out.
    pub fn then(mut self, step: Step) -> Plan {
        if !step.writes.is_empty() {
            self.steps.push(step);
        }
        self
    }

    pub fn with_event(mut self, regarding: ObjectReference, note: EventNote) -> Plan {
        self.events.push(EventSpec { regarding, on_success: Some(note), on_failure: None });
        self
    }

    /// Requeues after the earliest of the requested delays.
    pub fn requeue_after(mut self, after: Option<Duration>) -> Plan {
        self.after = earliest(self.after, after);
        self
    }

    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.steps.iter().flat_map(|s| &s.writes)
    }
}

pub fn earliest(a: Option<Duration>, b: Option<Duration>) -> Option<Duration> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// Limits the JSON of the pods that one plan creates. A plan holds all of them in memory, even if the first is refused.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// How many pods one plan may create from a template: `limit`, or fewer if the template is large.
pub fn batch_size<T: Serialize>(template: &T, limit: usize) -> usize {
    (MAX_BATCH_BYTES / value(template).to_string().len()).max(1).min(limit)
}

/// Writes that do not depend on one another.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub batching: Batching,
    pub writes: Vec<Write>,
}

impl Step {
    pub fn parallel(writes: Vec<Write>) -> Step {
        Step { batching: Batching::Parallel, writes }
    }

    pub fn slow_start(writes: Vec<Write>) -> Step {
        Step { batching: Batching::SlowStart, writes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    /// Concurrently, up to the executor's limit.
    Parallel,
    /// In doubling batches, so that a rejected first write (a quota, a bad template) stops the rest.
    SlowStart,
}

/// The parts of a kind needed to build its URL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Resource {
    pub group: CowStr,
    pub version: CowStr,
    pub kind: CowStr,
    pub plural: CowStr,
    pub namespaced: bool,
}

impl Resource {
    pub const fn of<K: Object>() -> Resource {
        Resource {
            group: CowStr::Borrowed(K::GROUP),
            version: CowStr::Borrowed(K::VERSION),
            kind: CowStr::Borrowed(K::KIND),
            plural: CowStr::Borrowed(K::URL_PATH_SEGMENT),
            namespaced: K::NAMESPACED,
        }
    }

    pub fn of_kind(kind: &impl AsApiResource) -> Resource {
        let ApiResource { group, version, kind, plural, namespaced, .. } = kind.api_resource();
        Resource { group, version, kind, plural, namespaced }
    }

    /// Returns whether a catalog entry is the same resource, in any version.
    pub fn is_of(&self, kind: &Kind) -> bool {
        self.group == kind.group && self.plural == kind.plural
    }

    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }
}

/// One object, or the collection in a namespace if the name is empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObjectRef {
    pub resource: Resource,
    pub namespace: String,
    pub name: String,
}

impl ObjectRef {
    pub fn of<K: Object>(object: &K) -> ObjectRef {
        ObjectRef::named(Resource::of::<K>(), client::object::namespace(object), client::object::name(object))
    }

    pub fn named(resource: Resource, namespace: &str, name: &str) -> ObjectRef {
        ObjectRef { resource, namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// `/apis/apps/v1/namespaces/default/deployments/web`
    pub fn path(&self) -> String {
        let Resource { group, version, plural, namespaced, .. } = &self.resource;
        let namespace = if *namespaced { self.namespace.as_str() } else { "" };
        ResourcePath { group, version, namespace, plural, name: &self.name }.to_string()
    }
}

/// The subresource that a write targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subresource {
    Main,
    Status,
    Finalize,
    Scale,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// The namespace is taken from the object. The name may come from `generateName`.
    Create {
        resource: Resource,
        object: Value,
    },
    /// The whole object, with the resource version at which it was read.
    Replace {
        target: ObjectRef,
        subresource: Subresource,
        object: Value,
    },
    /// A JSON merge patch (RFC 7396). If it includes `metadata.resourceVersion`, a concurrent write causes a conflict.
    Merge {
        target: ObjectRef,
        subresource: Subresource,
        patch: Value,
    },
    Delete {
        target: ObjectRef,
        options: DeleteOptions,
    },
    /// Deletes a collection, in one namespace or cluster-scoped.
    DeleteAll {
        target: ObjectRef,
    },
}

/// One write with its precondition and events.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    pub action: Action,
    /// An object that must still exist. Checked against the API server, not a cache, right before the write.
    pub guard: Option<Guard>,
    /// Events to record.
    pub events: Option<EventSpec>,
}

/// Requires that `target` has this UID and is not terminating.
#[derive(Clone, Debug, PartialEq)]
pub struct Guard {
    pub target: ObjectRef,
    pub uid: String,
}

/// The events for a write's success and failure. In their messages, `{}` is replaced by the written object's name or by
/// the error.
#[derive(Clone, Debug, PartialEq)]
pub struct EventSpec {
    pub regarding: ObjectReference,
    pub on_success: Option<EventNote>,
    pub on_failure: Option<EventNote>,
}

impl Write {
    fn plain(action: Action) -> Write {
        Write { action, guard: None, events: None }
    }

    pub fn create<K: Object>(object: &K) -> Write {
        Write::plain(Action::Create { resource: Resource::of::<K>(), object: value(object) })
    }

    /// Creates an object of any kind from JSON.
    pub fn create_dynamic(kind: &impl AsApiResource, object: Value) -> Write {
        Write::plain(Action::Create { resource: Resource::of_kind(kind), object })
    }

    pub fn replace<K: Object>(object: &K) -> Write {
        Write::plain(Action::Replace {
            target: ObjectRef::of(object),
            subresource: Subresource::Main,
            object: value(object),
        })
    }

    pub fn merge(target: ObjectRef, subresource: Subresource, patch: Value) -> Write {
        Write::plain(Action::Merge { target, subresource, patch })
    }

    pub fn delete(target: ObjectRef, options: DeleteOptions) -> Write {
        Write::plain(Action::Delete { target, options })
    }

    pub fn delete_all(target: ObjectRef) -> Write {
        Write::plain(Action::DeleteAll { target })
    }

    pub fn finalize<K: Object>(object: &K) -> Write {
        Write::plain(Action::Replace {
            target: ObjectRef::of(object),
            subresource: Subresource::Finalize,
            object: value(object),
        })
    }

    /// Patches the status from `old` to `new` with a resource version precondition. Returns `None` if they are equal.
    pub fn status<K: Object>(object: &K, old: &Value, new: &Value) -> Option<Write> {
        let patch = status_patch(object.meta(), old, new)?;
        Some(Write::merge(ObjectRef::of(object), Subresource::Status, patch))
    }

    /// Makes the write fail as stale unless `target` still has this UID and is not terminating.
    pub fn guard(mut self, target: ObjectRef, uid: &str) -> Write {
        self.guard = Some(Guard { target, uid: uid.to_owned() });
        self
    }

    pub fn with_events(
        mut self,
        regarding: ObjectReference,
        on_success: Option<EventNote>,
        on_failure: Option<EventNote>,
    ) -> Write {
        self.events = Some(EventSpec { regarding, on_success, on_failure });
        self
    }
}

fn status_patch(meta: &ObjectMeta, old: &Value, new: &Value) -> Option<Value> {
    let mut patch = json!({ "status": merge_diff(old, new)? });
    if let Some(version) = &meta.resource_version {
        patch["metadata"] = json!({ "resourceVersion": version });
    }
    Some(patch)
}

/// Serializes an object, including the `apiVersion` and `kind` that k8s-openapi adds.
pub fn value<T: Serialize>(object: &T) -> Value {
    // Cannot fail: all map keys are strings, and there is no I/O.
    object::to_value(object).unwrap_or(Value::Null)
}

/// Returns the merge patch from `old` to `new`, or `None` if they are equal.
pub fn merge_diff(old: &Value, new: &Value) -> Option<Value> {
    if old == new {
        return None;
    }
    let (Value::Object(old), Value::Object(new)) = (old, new) else {
        return Some(new.clone());
    };
    let mut patch = Map::new();
    for name in old.keys().filter(|n| !new.contains_key(*n)) {
        patch.insert(name.clone(), Value::Null);
    }
    for (name, desired) in new {
        let change = old.get(name).map_or_else(|| Some(desired.clone()), |existing| merge_diff(existing, desired));
        if let Some(change) = change {
            patch.insert(name.clone(), change);
        }
    }
    Some(Value::Object(patch))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{apps::v1::Deployment, core::v1::Node};

    use super::*;

    #[test]
    fn differences_are_merge_patches() {
        let cases = [
            (json!({"a": 1}), json!({"a": 1}), None),
            (json!({"a": 1}), json!({"a": 2}), Some(json!({"a": 2}))),
            (json!({"a": 1, "b": 2}), json!({"a": 1}), Some(json!({"b": null}))),
            (json!({"a": {"x": 1, "y": 2}}), json!({"a": {"x": 1, "y": 3}}), Some(json!({"a": {"y": 3}}))),
            (json!({"a": [1]}), json!({"a": [1, 2]}), Some(json!({"a": [1, 2]}))),
            (Value::Null, json!({"a": 1}), Some(json!({"a": 1}))),
        ];
        for (old, new, expected) in cases {
            assert_eq!(merge_diff(&old, &new), expected, "{old} -> {new}");
        }
    }

    #[test]
    fn paths() {
        let cases = [
            (ObjectRef::named(Resource::of::<Deployment>(), "x", "web"), "/apis/apps/v1/namespaces/x/deployments/web"),
            (ObjectRef::named(Resource::of::<Deployment>(), "x", ""), "/apis/apps/v1/namespaces/x/deployments"),
            (ObjectRef::named(Resource::of::<Node>(), "", "a"), "/api/v1/nodes/a"),
            (ObjectRef::named(Resource::of::<Node>(), "", "system:a/b"), "/api/v1/nodes/system%3Aa%2Fb"),
        ];
        for (target, expected) in cases {
            assert_eq!(target.path(), expected);
        }
    }
}
