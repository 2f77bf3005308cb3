//! Test fixtures.

#[cfg(test)]
pub mod fake_server;

use std::{collections::BTreeMap, sync::Arc};

use client::Object;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container, PodCondition, PodSpec as WholeSpec, PodTemplateSpec},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time},
};
use serde_json::{Value, json};
use shared::views::pod::{Pod, PodSpec, PodStatus};

use crate::framework::plan::{Action, Plan, Write};

pub fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).expect("a time within range")
}

pub fn time(seconds: i64) -> Time {
    Time(at(seconds))
}

pub fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

pub fn meta(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some("default".to_owned()),
        uid: Some(format!("{name}-uid")),
        resource_version: Some("1".to_owned()),
        generation: Some(1),
        creation_timestamp: Some(time(0)),
        ..ObjectMeta::default()
    }
}

pub fn template(app: &str, image: &str) -> PodTemplateSpec {
    PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(labels(&[("app", app)])), ..ObjectMeta::default() }),
        spec: Some(WholeSpec {
            containers: vec![Container { name: "c".into(), image: Some(image.into()), ..Container::default() }],
            ..WholeSpec::default()
        }),
    }
}

/// A merge patch that makes a workload's pod template one MiB large.
pub fn large_template() -> Value {
    let container = json!({"name": "c", "image": "a", "args": ["x".repeat(1 << 20)]});
    json!({"spec": {"template": {"spec": {"containers": [container]}}}})
}

/// How many objects of a kind the plan creates.
pub fn created(plan: &Plan, kind: &str) -> usize {
    let creates = |write: &&Write| matches!(&write.action, Action::Create { resource, .. } if resource.kind == kind);
    plan.writes().filter(creates).count()
}

/// Fails the test, in place of hanging it, if `work` loops over an unbounded range.
pub fn within_deadline<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(work()).is_ok());
    receiver.recv_timeout(std::time::Duration::from_secs(30)).expect("a result before the deadline")
}

pub fn pod(name: &str) -> Pod {
    Pod {
        metadata: meta(name),
        spec: Some(PodSpec::default()),
        status: Some(PodStatus { phase: Some("Pending".into()), ..PodStatus::default() }),
    }
}

/// A running pod on a node, ready since the given second or not at all.
pub fn running(name: &str, node: &str, ready: Option<i64>) -> Pod {
    let mut pod = pod(name);
    pod.spec.get_or_insert_default().node_name = Some(node.to_owned());
    let status = pod.status.get_or_insert_default();
    status.phase = Some("Running".into());
    status.conditions = Some(Arc::new([PodCondition {
        type_: "Ready".into(),
        status: if ready.is_some() { "True" } else { "False" }.into(),
        last_transition_time: ready.map(time),
        ..PodCondition::default()
    }]));
    pod
}

pub fn owned<K: Object>(mut object: K, owner: OwnerReference) -> K {
    object.meta_mut().owner_references = Some(vec![owner]);
    object
}

/// Applies a JSON merge patch (RFC 7396).
pub fn merge(object: &mut serde_json::Value, patch: &serde_json::Value) {
    let serde_json::Value::Object(patch) = patch else {
        *object = patch.clone();
        return;
    };
    if !object.is_object() {
        *object = serde_json::json!({});
    }
    for (name, change) in patch {
        if change.is_null() {
            object.as_object_mut().expect("an object").remove(name);
        } else {
            merge(&mut object[name], change);
        }
    }
}

/// A minimal in-memory API server for one namespace, to which tests apply plans.
#[derive(Default)]
pub struct TestCluster {
    /// By kind and name.
    objects: BTreeMap<(String, String), Value>,
    name_counter: u32,
    /// The simulated clock, in Unix seconds.
    pub now: i64,
}

impl TestCluster {
    pub fn with<K: Object>(object: &K) -> TestCluster {
        let mut cluster = TestCluster::default();
        cluster.add(object);
        cluster
    }

    pub fn add<K: Object>(&mut self, object: &K) {
        let id = (K::KIND.to_owned(), client::object::name(object).to_owned());
        self.objects.insert(id, crate::framework::plan::value(object));
    }

    pub fn all<K: Object>(&self) -> Vec<Arc<K>> {
        let of_kind = self.objects.iter().filter(|((kind, _), _)| kind == K::KIND);
        of_kind.map(|(_, object)| Arc::new(serde_json::from_value(object.clone()).expect("an object"))).collect()
    }

    /// Returns the only object of a kind, or the last by name.
    pub fn one<K: Object>(&self) -> Arc<K> {
        self.all().pop().expect("one")
    }

    /// Applies a merge patch to an object.
    pub fn change<K: Object>(&mut self, name: &str, patch: &Value) {
        self.merge((K::KIND.to_owned(), name.to_owned()), patch);
    }

    /// Sets a pod's phase and readiness.
    pub fn set_pod_status(&mut self, name: &str, phase: &str, ready: bool) {
        let ready = if ready { "True" } else { "False" };
        let condition = json!({"type": "Ready", "status": ready, "lastTransitionTime": time(self.now)});
        self.change::<Pod>(name, &json!({"status": {"phase": phase, "conditions": [condition]}}));
    }

    fn merge(&mut self, id: (String, String), patch: &Value) {
        let object = self.objects.get_mut(&id).unwrap_or_else(|| panic!("no {id:?}"));
        merge(object, patch);
        let is_set =
            |pointer: &str| object.pointer(pointer).is_some_and(|it| it.as_array().is_none_or(|all| !all.is_empty()));
        if is_set("/metadata/deletionTimestamp") && !is_set("/metadata/finalizers") {
            self.objects.remove(&id);
        }
    }

    fn write(&mut self, write: &Write) {
        match &write.action {
            Action::Create { resource, object } => {
                self.name_counter += 1;
                let mut object = object.clone();
                let generated =
                    || format!("{}{}", object["metadata"]["generateName"].as_str().expect("a name"), self.name_counter);
                let name = object["metadata"]["name"].as_str().map_or_else(generated, str::to_owned);
                let generated_fields = json!({"name": name, "uid": format!("uid-{}", self.name_counter), "creationTimestamp": time(self.now)});
                merge(&mut object["metadata"], &generated_fields);
                if resource.kind == "Pod" {
                    object["status"] = json!({"phase": "Pending"});
                }
                let previous = self.objects.insert((resource.kind.to_string(), name.clone()), object);
                assert!(previous.is_none(), "{name} already exists");
            }
            Action::Merge { target, patch, .. } => {
                self.merge((target.resource.kind.to_string(), target.name.clone()), patch);
            }
            Action::Delete { target, .. } => {
                let deletion = json!({"metadata": {"deletionTimestamp": time(self.now)}});
                self.merge((target.resource.kind.to_string(), target.name.clone()), &deletion);
            }
            other => panic!("unexpected write: {other:?}"),
        }
    }

    /// Applies plans until one has no steps. Returns the reasons of the events attached to their writes.
    pub fn settle(&mut self, plan: impl Fn(&TestCluster) -> Plan) -> Vec<&'static str> {
        let mut reasons = Vec::new();
        for _ in 0..50 {
            let plan = plan(self);
            if plan.steps.is_empty() {
                return reasons;
            }
            for write in plan.writes() {
                reasons.extend(write.events.iter().filter_map(|event| Some(event.on_success.as_ref()?.reason)));
                self.write(write);
            }
        }
        panic!("did not converge: {:#?}", self.objects);
    }
}
