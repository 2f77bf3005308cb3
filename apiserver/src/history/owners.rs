//! Which object controls which, as far as the user may see.

use std::{collections::HashMap, io};

use api::{cluster_api::history::Entry, json::is_true};
use codec::projection;
use kinds::catalog::built_in;
use serde_json::Value;

use super::{capture::owner_name, visibility::Visibility};
use crate::{
    replicated_log::snapshot::Snapshot,
    storage::{encryption::PlainSnapshot, keys},
};

/// The controllers of these are also read from the store, since such objects have Events long after their last change.
pub const LIVE_RESOURCES: [&str; 3] = ["jobs.batch", "replicasets.apps", "pods"];
/// Bounds a query's reads from the store.
const MAX_LIVE_OBJECTS: usize = 20_000;
/// Longer than any real chain of controllers. References can form a cycle.
const MAX_DEPTH: usize = 8;

/// Each object's controller, by namespace. Both are in the form `Kind/name`.
#[derive(Default)]
pub struct Owners(HashMap<String, HashMap<String, String>>);

impl Owners {
    pub fn load(log: &Snapshot, state: &PlainSnapshot<'_>, visibility: &Visibility) -> io::Result<Owners> {
        let mut owners = Owners::default();
        let mut remaining = MAX_LIVE_OBJECTS;
        for kind in built_in().iter().filter(|kind| LIVE_RESOURCES.contains(&kind.resource().as_str())) {
            for namespace in visibility.listable(&kind.resource()) {
                let range = keys::collection(kind, namespace);
                for kv in state.range(&range.start, &range.end).flatten().take(remaining) {
                    remaining -= 1;
                    let (namespace, name) = keys::names(kind, &kv.key);
                    owners.add(namespace, &kind.kind, name, controller(&kv.value).unwrap_or_default());
                }
            }
        }
        log.for_each(|record| {
            if record.body.contains("\"controller\"")
                && let Some(Entry { object, controller, .. }) = visibility.entry(record)
            {
                owners.add(&object.namespace, &object.kind, &object.name, controller);
            }
        })?;
        Ok(owners)
    }

    /// Whether `owner` controls the entry's object, directly or not.
    pub fn controls(&self, owner: &str, entry: &Entry) -> bool {
        let Some(controllers) = self.0.get(&entry.object.namespace) else { return false };
        let first = match entry.controller.is_empty() {
            true => controllers.get(&format!("{}/{}", entry.object.kind, entry.object.name)),
            false => Some(&entry.controller),
        };
        std::iter::successors(first, |object| controllers.get(*object)).take(MAX_DEPTH).any(|object| object == owner)
    }

    /// The first controller that is added for an object is its latest, and stays.
    fn add(&mut self, namespace: &str, kind: &str, name: &str, controller: String) {
        if !controller.is_empty() {
            self.0.entry(namespace.to_owned()).or_default().entry(format!("{kind}/{name}")).or_insert(controller);
        }
    }
}

fn controller(stored: &[u8]) -> Option<String> {
    let references = projection::find(stored, ["metadata", "ownerReferences"])?;
    let references: Vec<Value> = serde_json::from_slice(references).ok()?;
    references.iter().find(|reference| is_true(reference, "controller")).map(owner_name)
}
