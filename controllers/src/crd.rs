//! CustomResourceDefinition controllers: name acceptance ([`naming`]) and deletion of custom resources ([`finalizer`]).
//! Pure, except for `controller`.

use api::conditions;
use jiff::Timestamp;
use k8s_openapi::{
    ClusterResourceScope, Metadata, Resource,
    apiextensions_apiserver::pkg::apis::apiextensions::v1::{
        CustomResourceDefinition as FullCrd, CustomResourceDefinitionCondition as Condition,
        CustomResourceDefinitionNames as Names, CustomResourceDefinitionStatus as Status,
    },
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kinds::catalog::is_built_in_resource;
use serde::{Deserialize, Deserializer, Serialize};

use crate::framework::plan::{Write, value};

pub(crate) mod controller;
pub mod finalizer;
pub mod naming;

const ESTABLISHED: &str = "Established";
/// The condition that the storage migration controller sets while it rewrites the custom resources.
pub const MIGRATING: &str = "StorageMigrating";

/// The parts of a CRD that controllers read. Omits the schemas (up to 1 MiB) and their copy in the `kubectl apply`
/// annotation, so it must only be written with patches.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Crd {
    #[serde(deserialize_with = "deserialize_trimmed_metadata")]
    pub metadata: ObjectMeta,
    pub spec: Spec,
    pub status: Status,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    pub group: String,
    pub names: Names,
    pub versions: Vec<Version>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    pub name: String,
    /// Whether this is the storage version.
    pub storage: bool,
}

/// Drops every annotation except [`naming::APPROVAL`].
fn deserialize_trimmed_metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    let mut metadata = ObjectMeta::deserialize(deserializer)?;
    if let Some(annotations) = &mut metadata.annotations {
        annotations.retain(|name, _| name == naming::APPROVAL);
    }
    Ok(metadata)
}

impl Resource for Crd {
    const API_VERSION: &'static str = FullCrd::API_VERSION;
    const GROUP: &'static str = FullCrd::GROUP;
    const KIND: &'static str = FullCrd::KIND;
    const VERSION: &'static str = FullCrd::VERSION;
    const URL_PATH_SEGMENT: &'static str = FullCrd::URL_PATH_SEGMENT;
    type Scope = ClusterResourceScope;
}

impl Metadata for Crd {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The desired state of a condition.
pub struct ConditionUpdate {
    pub type_: &'static str,
    pub is_true: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Crd {
    /// Returns whether the resource is or has been served.
    pub fn is_established(&self) -> bool {
        let mut conditions = self.status.conditions.iter().flatten();
        conditions.any(|condition| condition.type_ == ESTABLISHED && condition.status == "True")
    }

    /// Returns whether it has the name of a built-in resource. Validation refuses that, but a stored one may have it.
    pub fn overlaps_built_in(&self) -> bool {
        let mut names = self.status.accepted_names.iter().chain([&self.spec.names]);
        names.any(|names| is_built_in_resource(&self.spec.group, &names.plural))
    }

    /// Returns whether a storage migration is running for the current generation.
    pub fn is_migrating(&self) -> bool {
        let mut conditions = self.status.conditions.iter().flatten();
        let is_current = |candidate: &Condition| {
            candidate.status == "True" && candidate.observed_generation == self.metadata.generation
        };
        conditions.any(|condition| condition.type_ == MIGRATING && is_current(condition))
    }

    /// Returns the write that sets `status` with these conditions, if anything changes.
    pub fn update_status(&self, mut status: Status, updates: Vec<ConditionUpdate>, now: Timestamp) -> Option<Write> {
        let conditions = status.conditions.get_or_insert_default();
        for ConditionUpdate { type_, is_true, reason, message } in updates {
            let new = Condition {
                last_transition_time: Some(Time(now)),
                message: Some(message),
                observed_generation: self.metadata.generation,
                reason: Some(reason.to_owned()),
                status: conditions::status(is_true).to_owned(),
                type_: type_.to_owned(),
            };
            conditions::set(conditions, new);
        }
        Write::status(self, &value(&self.status), &value(&status))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks that every field name matches the full API type.
    #[test]
    fn deserializes_crd_without_schemas() {
        let full_json = json!({
            "metadata": {"name": "widgets.example.org", "annotations": {naming::APPROVAL: "u", "other": "schema"}},
            "spec": {"group": "example.org", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}], "storedVersions": ["v1"],
                "acceptedNames": {"plural": "widgets", "kind": "Widget"}},
        });
        let crd: Crd = serde_json::from_value(full_json.clone()).expect("a CRD");
        assert!(crd.is_established());
        let serialized = serde_json::to_value(&crd).expect("JSON");
        assert_eq!(serialized["metadata"]["annotations"], json!({naming::APPROVAL: "u"}));
        assert_eq!(
            (&serialized["spec"]["versions"], &serialized["status"]),
            (&json!([{"name": "v1", "storage": true}]), &full_json["status"])
        );
        let full_crd: FullCrd = serde_json::from_value(full_json).expect("a full CRD");
        let round_tripped: Crd = serde_json::from_value(serde_json::to_value(full_crd).expect("JSON")).expect("a CRD");
        assert_eq!(crd, round_tripped, "a field is missing from the full API type");
    }
}
