//! Simulated informer caches. Each kind shows a prefix of the event log and lags independently.

use std::{any::Any, collections::BTreeMap, sync::Arc};

use api::meta::selector::Selector;
use client::{Key, Object, object};
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::v1::{CronJob, Job},
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, ResourceQuota},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use serde_json::Value;
use shared::views::pod::Pod;

use super::api_server::{Event, Id, is_deleting, uid};
use crate::framework::{
    caches::{Expectation, Written},
    plan::{ObjectRef, Resource},
};

type Typed = Arc<dyn Any + Send + Sync>;

struct Kind {
    resource: Resource,
    read: fn(&Value) -> Typed,
}

impl Kind {
    const fn of<K: Object>() -> Kind {
        Kind { resource: Resource::of::<K>(), read: read::<K> }
    }
}

fn read<K: Object>(object: &Value) -> Typed {
    Arc::new(object::from_value::<K>(object).unwrap_or_else(|error| panic!("{error}: {object}")))
}

pub const KIND_COUNT: usize = 14;

static KINDS: [Kind; KIND_COUNT] = [
    Kind::of::<Pod>(),
    Kind::of::<ReplicaSet>(),
    Kind::of::<Deployment>(),
    Kind::of::<StatefulSet>(),
    Kind::of::<DaemonSet>(),
    Kind::of::<ControllerRevision>(),
    Kind::of::<Job>(),
    Kind::of::<CronJob>(),
    Kind::of::<PersistentVolumeClaim>(),
    Kind::of::<PersistentVolume>(),
    Kind::of::<StorageClass>(),
    Kind::of::<Node>(),
    Kind::of::<PodDisruptionBudget>(),
    Kind::of::<ResourceQuota>(),
];

fn kind_index(plural: &str) -> usize {
    KINDS.iter().position(|kind| kind.resource.plural == plural).unwrap_or_else(|| panic!("unknown resource {plural}"))
}

pub fn target((plural, key): &Id) -> ObjectRef {
    ObjectRef::named(KINDS[kind_index(plural)].resource.clone(), &key.namespace, &key.name)
}

#[derive(Default)]
pub struct SimCaches {
    /// How many log events each kind has seen.
    positions: [usize; KIND_COUNT],
    /// Each object as JSON and decoded, by its kind's index in `KINDS` and its key.
    objects: BTreeMap<(usize, Key), (Arc<Value>, Typed)>,
}

impl SimCaches {
    /// Advances the cache of `KINDS[kind]` to the log position `until`. It never goes back.
    pub fn advance(&mut self, kind: usize, log: &[Event], until: usize) {
        let from = self.positions[kind];
        for event in log[from..until.max(from)].iter().filter(|event| event.id.0 == KINDS[kind].resource.plural) {
            let cache_key = (kind, event.id.1.clone());
            if event.is_deleted {
                self.objects.remove(&cache_key);
            } else {
                self.objects.insert(cache_key, (Arc::clone(&event.object), (KINDS[kind].read)(&event.object)));
            }
        }
        self.positions[kind] = until.max(from);
    }

    pub fn catch_up(&mut self, log: &[Event]) {
        (0..KIND_COUNT).for_each(|kind| self.advance(kind, log, log.len()));
    }

    /// Returns whether the cache reflects a write.
    pub fn reflects(&self, written: &Written) -> bool {
        let ObjectRef { resource, namespace, name } = &written.target;
        let kind = kind_index(&resource.plural);
        match &written.expectation {
            Expectation::At(revision) => self.positions[kind] as u64 >= *revision,
            Expectation::Deleted(deleted_uid) => {
                let found = self.objects.get(&(kind, Key::new(namespace.as_str(), name.as_str())));
                found.is_none_or(|(object, _)| uid(object) != deleted_uid || is_deleting(object))
            }
        }
    }

    pub fn get<K: Object>(&self, key: &Key) -> Option<Arc<K>> {
        let (_, object) = self.objects.get(&(kind_index(K::URL_PATH_SEGMENT), key.clone()))?;
        Arc::clone(object).downcast().ok()
    }

    pub fn all<K: Object>(&self) -> Vec<Arc<K>> {
        let kind = kind_index(K::URL_PATH_SEGMENT);
        let of_kind = self.objects.range((kind, Key::default())..(kind + 1, Key::default()));
        of_kind.filter_map(|(_, (_, object))| Arc::clone(object).downcast().ok()).collect()
    }

    /// Returns an owner's objects and the orphans that its selector matches.
    pub fn owned_or_matching<K: Object>(&self, owner: &str, selector: &Selector) -> Vec<Arc<K>> {
        let mut objects = self.all::<K>();
        objects.retain(|object| match object::controller(&**object) {
            Some(controller) => controller.uid == owner,
            None => selector.matches(object.meta().labels.as_ref()),
        });
        objects
    }
}
