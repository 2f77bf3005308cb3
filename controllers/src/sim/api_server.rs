//! The simulated API server: names, resource versions, finalizers, grace periods, quotas and disruption budgets.

use std::{collections::BTreeMap, sync::Arc};

use api::{meta::selector::Selector, well_known::PV_PROTECTION_FINALIZER};
use client::{DeleteOptions, Key, Propagation};
use kinds::{catalog::core, policy::quota::usage};
use serde_json::{Value, json};

use crate::{
    framework::{
        caches::Written,
        executor::written,
        plan::{Action, ObjectRef, Subresource, Write},
    },
    garbagecollector::graph::FOREGROUND,
    testing::{merge, time},
};

pub const NAMESPACE: &str = "default";

/// A resource plural and an object key.
pub type Id = (String, Key);

/// An object as written, or its last state when deleted.
pub struct Event {
    pub id: Id,
    pub object: Arc<Value>,
    pub is_deleted: bool,
}

#[derive(Debug)]
pub enum SimError {
    /// A conflict with another write. Also stands for NotFound and AlreadyExists.
    Conflict,
    Failed(String),
}

#[derive(Default)]
pub struct SimApiServer {
    /// The simulated clock, in Unix seconds.
    pub now: i64,
    pub objects: BTreeMap<Id, Arc<Value>>,
    /// An event's revision is its 1-based position.
    pub log: Vec<Event>,
    /// Numbers UIDs and generated names.
    pub(super) name_counter: u32,
}

pub fn id(plural: &str, name: &str) -> Id {
    let is_cluster_scoped = matches!(plural, "nodes" | "persistentvolumes" | "storageclasses");
    (plural.to_owned(), Key::new(if is_cluster_scoped { "" } else { NAMESPACE }, name))
}

fn id_of(target: &ObjectRef) -> Id {
    (target.resource.plural.to_string(), Key::new(target.namespace.as_str(), target.name.as_str()))
}

pub fn uid(object: &Value) -> &str {
    object["metadata"]["uid"].as_str().unwrap_or_default()
}

pub fn is_deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub fn is_terminal(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

/// Returns the UID of an object's controller.
pub fn owner(object: &Value) -> Option<&str> {
    let owners = object["metadata"]["ownerReferences"].as_array()?;
    owners.iter().find(|owner| owner["controller"] == true)?["uid"].as_str()
}

impl SimApiServer {
    pub fn all(&self, plural: &str) -> impl Iterator<Item = (&Id, &Arc<Value>)> {
        self.objects.iter().filter(move |(id, _)| id.0 == plural)
    }

    pub fn get(&self, id: &Id) -> Result<Arc<Value>, SimError> {
        self.objects.get(id).cloned().ok_or(SimError::Conflict)
    }

    pub fn by_uid(&self, expected: &str) -> Option<&Arc<Value>> {
        self.objects.values().find(|object| uid(object) == expected)
    }

    pub fn write(&mut self, write: &Write) -> Result<Option<Written>, SimError> {
        if let Some(guard) = &write.guard {
            let owner = self.get(&id_of(&guard.target))?;
            if uid(&owner) != guard.uid || is_deleting(&owner) {
                return Err(SimError::Conflict);
            }
        }
        let response = match &write.action {
            Action::Create { resource, object } => self.create(&resource.plural, object.clone())?,
            Action::Replace { target, subresource, object } => {
                self.update(&id_of(target), *subresource, |new| *new = object.clone())?
            }
            Action::Merge { target, subresource, patch } => {
                self.update(&id_of(target), *subresource, |new| merge(new, patch))?
            }
            // Deleting an object that is already gone succeeds.
            Action::Delete { target, .. } if !self.objects.contains_key(&id_of(target)) => return Ok(None),
            Action::Delete { target, options } => self.delete(&id_of(target), options)?,
            Action::DeleteAll { target } => panic!("not simulated: {target:?}"),
        };
        Ok(written(&write.action, &response))
    }

    pub fn create(&mut self, plural: &str, mut object: Value) -> Result<Value, SimError> {
        self.name_counter += 1;
        let (meta, new_uid) = (&object["metadata"], format!("u{}", self.name_counter));
        let generated = || format!("{}{}", meta["generateName"].as_str().unwrap_or_default(), self.name_counter);
        let name = meta["name"].as_str().map_or_else(generated, str::to_owned);
        let id = (plural.to_owned(), Key::new(meta["namespace"].as_str().unwrap_or_default(), name.as_str()));
        if self.objects.contains_key(&id) {
            return Err(SimError::Conflict);
        }
        let generated_fields =
            json!({"name": name, "uid": new_uid, "generation": 1, "creationTimestamp": time(self.now)});
        merge(&mut object["metadata"], &generated_fields);
        match plural {
            "pods" => {
                object["status"] = json!({"phase": "Pending"});
                self.charge_quota(&object)?;
            }
            "jobs" => {
                let uid_label = json!({"batch.kubernetes.io/controller-uid": new_uid});
                object["spec"]["selector"] = json!({"matchLabels": uid_label});
                let name_label = json!({"batch.kubernetes.io/job-name": name});
                let labels = &mut object["spec"]["template"]["metadata"]["labels"];
                merge(labels, &uid_label);
                merge(labels, &name_label);
            }
            "persistentvolumeclaims" => object["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]),
            "persistentvolumes" => object["metadata"]["finalizers"] = json!([PV_PROTECTION_FINALIZER]),
            _ => {}
        }
        Ok(self.put(&id, object))
    }

    fn charge_quota(&mut self, pod: &Value) -> Result<(), SimError> {
        let pod_usage = usage(core("pods"), pod, self.now);
        let quotas: Vec<(Id, Arc<Value>)> =
            self.all("resourcequotas").map(|(id, quota)| (id.clone(), Arc::clone(quota))).collect();
        for (id, quota) in quotas {
            let updated = apiserver::charge_quota(core("pods"), pod, &quota, &pod_usage);
            if let Some(updated) = updated.map_err(|status| SimError::Failed(status.message))? {
                self.put(&id, updated);
            }
        }
        Ok(())
    }

    pub fn update(
        &mut self,
        id: &Id,
        subresource: Subresource,
        change: impl FnOnce(&mut Value),
    ) -> Result<Value, SimError> {
        let old = self.get(id)?;
        let mut new = Value::clone(&old);
        change(&mut new);
        let precondition_holds =
            |field: &str| new["metadata"][field].is_null() || new["metadata"][field] == old["metadata"][field];
        if !precondition_holds("uid") || !precondition_holds("resourceVersion") {
            return Err(SimError::Conflict);
        }
        // A status write keeps the spec, and vice versa.
        let preserved_field = if subresource == Subresource::Status { "spec" } else { "status" };
        let fields = new.as_object_mut().expect("an object");
        match old.get(preserved_field) {
            Some(part) => fields.insert(preserved_field.to_owned(), part.clone()),
            None => fields.remove(preserved_field),
        };
        if new["spec"] != old["spec"] {
            new["metadata"]["generation"] = json!(old["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
        }
        Ok(if new == *old { new } else { self.put(id, new) })
    }

    pub fn delete(&mut self, id: &Id, options: &DeleteOptions) -> Result<Value, SimError> {
        let old = self.get(id)?;
        let mut new = Value::clone(&old);
        let meta = &mut new["metadata"];
        if let Some(expected) = &options.preconditions {
            let differs = |expected: &Option<String>, actual: &Value| {
                expected.as_ref().is_some_and(|expected| actual != expected)
            };
            if differs(&expected.uid, &meta["uid"]) || differs(&expected.resource_version, &meta["resourceVersion"]) {
                return Err(SimError::Conflict);
            }
        }
        // A running pod is removed only once its node confirms.
        let is_running = id.0 == "pods" && old["spec"]["nodeName"].is_string() && !is_terminal(&old);
        let grace = if is_running { options.grace_period_seconds.unwrap_or(30) } else { 0 };
        let grace = meta["deletionGracePeriodSeconds"].as_i64().map_or(grace, |granted| granted.min(grace));
        if !is_deleting(&old) {
            meta["deletionTimestamp"] = json!(time(self.now + grace));
            if options.propagation_policy == Some(Propagation::Foreground) {
                let mut finalizers = meta["finalizers"].as_array().cloned().unwrap_or_default();
                finalizers.push(json!(FOREGROUND));
                meta["finalizers"] = json!(finalizers);
            }
        }
        meta["deletionGracePeriodSeconds"] = json!(grace);
        Ok(if new == *old { new } else { self.put(id, new) })
    }

    /// Evicts a pod if its disruption budget allows, or if `ignores_budget` is set.
    pub fn evict(&mut self, id: &Id, ignores_budget: bool) -> Result<Value, SimError> {
        let pod = self.get(id)?;
        let budgets: Vec<(Id, Arc<Value>)> =
            self.all("poddisruptionbudgets").map(|(id, budget)| (id.clone(), Arc::clone(budget))).collect();
        let bypasses_budget =
            ignores_budget || is_terminal(&pod) || is_deleting(&pod) || pod["status"]["phase"] == "Pending";
        for (id, budget) in budgets.into_iter().filter(|_| !bypasses_budget) {
            let selector = Selector::from_json(&budget["spec"]["selector"]).expect("a selector");
            if !selector.matches_object(&pod) {
                continue;
            }
            let updated = apiserver::consume_budget(&budget, &pod, self.now);
            if let Some(updated) = updated.map_err(|status| SimError::Failed(status.message))? {
                self.put(&id, updated);
            }
        }
        self.delete(id, &DeleteOptions::default())
    }

    /// Removes an object regardless of finalizers.
    pub fn erase(&mut self, id: &Id) {
        if let Some(object) = self.objects.remove(id) {
            self.log.push(Event { id: id.clone(), object, is_deleted: true });
        }
    }

    /// Stores an object, or removes it if it is terminating and nothing blocks that.
    fn put(&mut self, id: &Id, mut object: Value) -> Value {
        object["metadata"]["resourceVersion"] = json!((self.log.len() + 1).to_string());
        let meta = &object["metadata"];
        let is_blocked = meta["finalizers"].as_array().is_some_and(|all| !all.is_empty())
            || meta["deletionGracePeriodSeconds"].as_i64().is_some_and(|grace| grace > 0);
        let is_deleted = is_deleting(&object) && !is_blocked;
        let shared = Arc::new(object.clone());
        if is_deleted {
            self.objects.remove(id);
        } else {
            self.objects.insert(id.clone(), Arc::clone(&shared));
        }
        self.log.push(Event { id: id.clone(), object: shared, is_deleted });
        object
    }
}
