//! Carries a deleted Node's labels, annotations, taints and cordon over to the Node that its running agent registers
//! next.
//!
//! NodeRestriction forbids a node to set some of these, so the server keeps them: in the record of the node's name,
//! from the deletion until the next Node is created. A machine that joins with a token replaces the record and inherits
//! nothing.

use api::{
    json::{items, member, object_mut, str_field},
    meta,
    well_known::{NOT_READY_TAINT, PREVIOUS_UID_ANNOTATION, UNREACHABLE_TAINT},
};
use kinds::{kind::Claim, status::Status};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use store::{Compare, Op};

use crate::{authn::node_identity::Record, registry::change::Change, storage::keys};

/// The record of a name whose Node is deleted. It can be read as a plain [`Record`].
#[derive(Serialize, Deserialize)]
pub struct Tombstone {
    #[serde(flatten)]
    pub record: Record,
    /// The deleted Node's settings; `None` in a plain [`Record`].
    pub deleted: Option<Settings>,
}

/// What administrators and controllers have set on a Node.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    uid: String,
    labels: Map<String, Value>,
    annotations: Map<String, Value>,
    /// Without the readiness taints, which the node lifecycle controller derives from the new Node's status.
    taints: Vec<Value>,
    /// The fields of `KEPT_SPEC`.
    spec: Map<String, Value>,
}

const KEPT_SPEC: [&str; 2] = ["unschedulable", "providerID"];

impl Settings {
    pub fn of(node: &Value) -> Settings {
        let spec = member(node, "spec");
        let mut annotations = meta::annotations(node).cloned().unwrap_or_default();
        annotations.remove(PREVIOUS_UID_ANNOTATION);
        Settings {
            uid: meta::uid(node).to_owned(),
            labels: meta::labels(node).cloned().unwrap_or_default(),
            annotations,
            taints: items(spec, "taints").iter().filter(|taint| !is_readiness(taint)).cloned().collect(),
            spec: KEPT_SPEC.iter().filter_map(|key| Some(((*key).to_owned(), spec.get(*key)?.clone()))).collect(),
        }
    }

    fn apply(self, node: &mut Value) {
        for (field, entries) in [("labels", self.labels), ("annotations", self.annotations)] {
            for (key, value) in entries {
                object_mut(object_mut(node, "metadata"), field)[key] = value;
            }
        }
        let Some(spec) = object_mut(node, "spec").as_object_mut() else { return };
        // Of the taints that the agent sent, keep only the readiness taints. The others come from its flags and are
        // meant for the first registration: an administrator may have removed them since.
        let agent_taints = spec.remove("taints");
        let readiness = agent_taints.iter().filter_map(Value::as_array).flatten().filter(|taint| is_readiness(taint));
        let taints: Vec<Value> = self.taints.into_iter().chain(readiness.cloned()).collect();
        if !taints.is_empty() {
            spec.insert("taints".to_owned(), taints.into());
        }
        spec.extend(self.spec);
    }
}

fn is_readiness(taint: &Value) -> bool {
    [NOT_READY_TAINT, UNREACHABLE_TAINT].contains(&str_field(taint, "key"))
}

/// Restores a deleted Node's settings if the same agent re-creates it. Runs after admission, so that NodeRestriction
/// judges only what the node itself sent.
pub fn run(change: &mut Change<'_>) -> Result<(), Status> {
    if !matches!(change.kind.claim, Some(Claim::NodeName)) || !change.is_new() {
        return Ok(());
    }
    let name = meta::name(&change.new);
    let key = keys::node_claim(name);
    let Some(kv) = change.state.get(&key)? else { return Ok(()) };
    let Tombstone { record, deleted } = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
    let Some(settings) = deleted else { return Ok(()) };
    let is_same_agent = change.write.identity.node() == Some(name)
        && meta::annotation(&change.new, PREVIOUS_UID_ANNOTATION) == Some(settings.uid.as_str());
    if is_same_agent {
        settings.apply(&mut change.new);
    }
    let value = serde_json::to_vec(&record).map_err(Status::internal)?;
    change.claims.compare.push(Compare::ModRevision { key: key.clone(), equals: kv.mod_revision });
    change.claims.ops.push(Op::Put { key, value: value.into(), lease: None });
    Ok(())
}
