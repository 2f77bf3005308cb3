//! Namespace deletion: deletes pods first, then all other objects, then finalizes the namespace. Pure.

pub(crate) mod controller;

use std::{collections::BTreeMap, time::Duration};

use api::{
    conditions,
    json::{is_true, items, str_field},
};
use client::{Metadata, object};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Namespace, NamespaceCondition},
    apimachinery::pkg::apis::meta::v1::Time,
};
use kinds::catalog::Catalog;

use crate::framework::plan::{ObjectRef, Plan, Resource, Step, Write, value};

const FINALIZER: &str = "kubernetes";
/// As in Kubernetes. `kubectl delete -f` fails on objects that are already gone, and most manifests list their
/// Namespace first.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The remaining objects of one resource.
#[derive(Clone, Debug, PartialEq)]
pub struct RemainingObjects {
    pub resource: Resource,
    pub objects: Vec<Metadata>,
}

pub struct Input<'a> {
    pub namespace: &'a Namespace,
    /// Kinds that still have objects here.
    pub remaining: &'a [RemainingObjects],
    /// Discovery and list errors of aggregated API servers.
    pub discovery_errors: &'a [String],
    pub now: Timestamp,
}

/// Returns the namespaced resources of aggregated API servers that must be deleted with a namespace.
pub fn aggregated_resources(catalog: &Catalog) -> Vec<Resource> {
    let mut found: Vec<Resource> = Vec::new();
    for remote in
        catalog.aggregated_apis().iter().filter(|item| catalog.aggregated_api(&item.group, &item.version).is_some())
    {
        for listed in &remote.resources {
            let plural = str_field(listed, "name");
            let supports = |verb: &str| items(listed, "verbs").iter().any(|item| item == verb);
            // All versions of a group serve the same objects.
            let is_new = !found.iter().any(|item| item.group == remote.group && item.plural == plural);
            if is_true(listed, "namespaced") && supports("list") && supports("deletecollection") && is_new {
                found.push(Resource {
                    group: remote.group.clone().into(),
                    version: remote.version.clone().into(),
                    kind: str_field(listed, "kind").to_owned().into(),
                    plural: plural.to_owned().into(),
                    namespaced: true,
                });
            }
        }
    }
    found
}

/// Returns an error for each aggregated API whose discovery has not succeeded since this server started.
pub fn undiscovered_apis(catalog: &Catalog) -> Vec<String> {
    let remotes =
        catalog.aggregated_apis().iter().filter(|item| catalog.aggregated_api(&item.group, &item.version).is_some());
    let discovery_errors = remotes.filter(|item| !item.available && item.resources.is_empty());
    discovery_errors
        .map(|item| format!("{}/{}: the aggregated API server has not responded yet", item.group, item.version))
        .collect()
}

/// Returns how long a deleted namespace still keeps its contents. A deletion time that is far ahead comes from a wrong
/// clock, and is not waited for.
pub fn remaining_grace_period(namespace: &Namespace, now: Timestamp) -> Option<Duration> {
    let deleted = namespace.metadata.deletion_timestamp.as_ref()?;
    GRACE_PERIOD.checked_sub(now.duration_since(deleted.0).unsigned_abs()).filter(|left| !left.is_zero())
}

pub fn plan(input: &Input<'_>) -> Plan {
    let namespace = input.namespace;
    let finalizers = namespace.spec.as_ref().and_then(|s| s.finalizers.as_deref()).unwrap_or_default();
    if !object::is_deleting(namespace) || !finalizers.iter().any(|f| f == FINALIZER) {
        return Plan::nothing();
    }
    if input.remaining.is_empty() && input.discovery_errors.is_empty() {
        let mut finalized = namespace.clone();
        finalized.spec.get_or_insert_default().finalizers =
            Some(finalizers.iter().filter(|f| *f != FINALIZER).cloned().collect());
        return Plan::nothing().then(Step::parallel(vec![Write::finalize(&finalized)]));
    }
    // Delete everything else only after the pods, even if a finalizer or an unreachable node delays them: pods still
    // need their Secrets, NetworkPolicies and Events.
    let is_pods = |r: &&RemainingObjects| r.resource.group.is_empty() && r.resource.plural == "pods";
    let has_pods = input.remaining.iter().any(|r| is_pods(&r));
    let to_delete = input.remaining.iter().filter(|r| !has_pods || is_pods(r));
    let has_undeleted = |r: &&RemainingObjects| r.objects.iter().any(|o| o.deletion_timestamp.is_none());
    let name = object::name(namespace);
    let deletes =
        to_delete.filter(has_undeleted).map(|r| Write::delete_all(ObjectRef::named(r.resource.clone(), name, "")));
    let deletes: Vec<Write> = deletes.collect();
    let status = update_conditions(input);
    Plan::nothing().then(Step::parallel(deletes)).then(Step::parallel(status.into_iter().collect()))
}

/// Sets the conditions that explain what deletion is waiting for.
fn update_conditions(input: &Input<'_>) -> Option<Write> {
    let remaining: Vec<String> = input
        .remaining
        .iter()
        .map(|r| format!("{} has {} resource instances", resource_name(&r.resource), r.objects.len()))
        .collect();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    for object in input.remaining.iter().flat_map(|r| &r.objects) {
        for finalizer in &object.finalizers {
            *finalizers.entry(finalizer).or_default() += 1;
        }
    }
    let finalizer_counts: Vec<String> =
        finalizers.iter().map(|(f, n)| format!("{f} in {n} resource instances")).collect();
    let false_condition =
        |kind: &str, reason: &str, message: &str| (kind.to_owned(), "False", reason.to_owned(), message.to_owned());
    let conditions = [
        match input.discovery_errors {
            [] => false_condition(
                "NamespaceDeletionDiscoveryFailure",
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
            discovery_errors => (
                "NamespaceDeletionDiscoveryFailure".to_owned(),
                "True",
                "DiscoveryFailed".to_owned(),
                format!(
                    "Discovery failed for some groups, {} failing: {}",
                    discovery_errors.len(),
                    discovery_errors.join(", ")
                ),
            ),
        },
        false_condition(
            "NamespaceDeletionGroupVersionParsingFailure",
            "ParsedGroupVersions",
            "All legacy kube types successfully parsed",
        ),
        false_condition(
            "NamespaceDeletionContentFailure",
            "ContentDeleted",
            "All content successfully deleted, may be waiting on finalization",
        ),
        if remaining.is_empty() {
            false_condition("NamespaceContentRemaining", "ContentRemoved", "All content successfully removed")
        } else {
            (
                "NamespaceContentRemaining".to_owned(),
                "True",
                "SomeResourcesRemain".to_owned(),
                format!("Some resources are remaining: {}", remaining.join(", ")),
            )
        },
        if finalizer_counts.is_empty() {
            false_condition(
                "NamespaceFinalizersRemaining",
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            )
        } else {
            (
                "NamespaceFinalizersRemaining".to_owned(),
                "True",
                "SomeFinalizersRemain".to_owned(),
                format!("Some content in the namespace has finalizers remaining: {}", finalizer_counts.join(", ")),
            )
        },
    ];
    let mut status = input.namespace.status.clone().unwrap_or_default();
    let list = status.conditions.get_or_insert_default();
    for (kind, state, reason, message) in conditions {
        let new = NamespaceCondition {
            type_: kind,
            status: state.to_owned(),
            reason: Some(reason),
            message: Some(message),
            last_transition_time: Some(Time(input.now)),
        };
        conditions::set(list, new);
    }
    Write::status(input.namespace, &value(&input.namespace.status), &value(&status))
}

/// Returns `plural.group`. As in Kubernetes' message, a core resource keeps the trailing dot.
fn resource_name(resource: &Resource) -> String {
    if resource.group.is_empty() {
        format!("{}.", resource.plural)
    } else {
        format!("{}.{}", resource.plural, resource.group)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::{ConfigMap, NamespaceSpec, NamespaceStatus, Pod};
    use kinds::catalog::{AggregatedApi, built_in};
    use serde_json::json;

    use super::*;
    use crate::{
        framework::plan::{Action, Subresource},
        testing::{at, meta, time},
    };

    fn namespace(terminating: bool) -> Namespace {
        let mut metadata = meta("x");
        metadata.deletion_timestamp = terminating.then(|| time(1));
        let spec = Some(NamespaceSpec { finalizers: Some(vec![FINALIZER.into()]) });
        let status = Some(NamespaceStatus { phase: Some("Terminating".into()), conditions: None });
        Namespace { metadata, spec, status }
    }

    fn remaining_objects(resource: &Resource, terminating: bool, finalizer: Option<&str>) -> RemainingObjects {
        let object = Metadata {
            deletion_timestamp: terminating.then(|| time(1)),
            finalizers: finalizer.into_iter().map(Into::into).collect(),
            ..Metadata::default()
        };
        RemainingObjects { resource: resource.clone(), objects: vec![object] }
    }

    fn deleted_collections(plan: &Plan) -> Vec<&str> {
        let plurals = plan.writes().filter_map(|w| match &w.action {
            Action::DeleteAll { target } => Some(&*target.resource.plural),
            _ => None,
        });
        plurals.collect()
    }

    #[test]
    fn keeps_contents_for_five_seconds() {
        for (now, want) in [(1, Some(5)), (5, Some(1)), (6, None), (60, None), (-3600, None)] {
            assert_eq!(remaining_grace_period(&namespace(true), at(now)), want.map(Duration::from_secs), "at {now}");
        }
    }

    #[test]
    fn deletes_pods_first_and_finalizes_last() {
        let (pods, maps) = (&Resource::of::<Pod>(), &Resource::of::<ConfigMap>());
        let terminating = namespace(true);
        let run = |namespace: &Namespace, remaining: &[RemainingObjects]| {
            plan(&Input { namespace, remaining, discovery_errors: &[], now: at(0) })
        };
        assert_eq!(run(&namespace(false), &[remaining_objects(pods, false, None)]), Plan::nothing());
        assert_eq!(
            deleted_collections(&run(
                &terminating,
                &[remaining_objects(maps, false, None), remaining_objects(pods, false, None)]
            )),
            ["pods"]
        );
        assert!(
            deleted_collections(&run(
                &terminating,
                &[remaining_objects(maps, false, None), remaining_objects(pods, true, None)]
            ))
            .is_empty()
        );
        assert_eq!(deleted_collections(&run(&terminating, &[remaining_objects(maps, false, None)])), ["configmaps"]);
        let policies = &Resource::of::<k8s_openapi::api::networking::v1::NetworkPolicy>();
        let policy_plan =
            run(&terminating, &[remaining_objects(policies, false, None), remaining_objects(pods, true, None)]);
        assert!(deleted_collections(&policy_plan).is_empty(), "no pod outlives its policies: CVE-2024-7598");
        let blocked = [remaining_objects(maps, false, None), remaining_objects(pods, true, Some("mine.io/hold"))];
        let later_plan =
            plan(&Input { namespace: &terminating, remaining: &blocked, discovery_errors: &[], now: at(9) });
        assert!(deleted_collections(&later_plan).is_empty(), "other objects stay while a finalizer blocks a pod");
        let finalized = run(&terminating, &[]);
        let Action::Replace { subresource, object, .. } = &finalized.steps[0].writes[0].action else {
            panic!("expected a finalize write: {finalized:?}")
        };
        assert_eq!((*subresource, &object["spec"]["finalizers"]), (Subresource::Finalize, &json!([])));
    }

    #[test]
    fn custom_resources_named_pods_are_not_deleted_first() {
        let pods = Resource::of::<Pod>();
        let custom = Resource { group: "example.com".into(), ..pods.clone() };
        let remaining = [remaining_objects(&custom, false, None), remaining_objects(&pods, true, None)];
        assert!(
            deleted_collections(&plan(&Input {
                namespace: &namespace(true),
                remaining: &remaining,
                discovery_errors: &[],
                now: at(0)
            }))
            .is_empty()
        );
    }

    #[test]
    fn waits_for_aggregated_apis() {
        let listed = |name: &str, namespaced: bool, verbs: &[&str]| json!({"name": name, "namespaced": namespaced, "verbs": verbs});
        let all_verbs = ["list", "delete", "deletecollection"];
        let remote = |version: &str| {
            let resources = vec![
                listed("things", true, &all_verbs),
                listed("things/status", true, &["get"]),
                listed("readonlythings", true, &["get", "list"]),
                listed("clusterthings", false, &all_verbs),
            ];
            let (group, version) = ("a.io".to_owned(), version.to_owned());
            Arc::new(AggregatedApi { group, version, spec: json!({}), resources, available: true, has_openapi: false })
        };
        let found = aggregated_resources(&built_in().with_aggregated_apis(vec![remote("v2"), remote("v1")]));
        let found: Vec<_> = found.iter().map(|item| (&*item.version, &*item.plural)).collect();
        assert_eq!(found, [("v2", "things")]);
        let (group, version) = ("b.io".to_owned(), "v1".to_owned());
        let absent = AggregatedApi {
            group,
            version,
            spec: json!({}),
            resources: Vec::new(),
            available: false,
            has_openapi: false,
        };
        let undiscovered = undiscovered_apis(&built_in().with_aggregated_apis(vec![remote("v1"), Arc::new(absent)]));
        assert_eq!(undiscovered, ["b.io/v1: the aggregated API server has not responded yet"]);

        let (terminating, discovery_errors) = (namespace(true), ["connection refused".to_owned()]);
        let waiting_plan =
            plan(&Input { namespace: &terminating, remaining: &[], discovery_errors: &discovery_errors, now: at(9) });
        let Action::Merge { patch, .. } = &waiting_plan.steps[0].writes[0].action else {
            panic!("expected a status patch: {waiting_plan:?}")
        };
        let reasons = [0, 3].map(|index| patch["status"]["conditions"][index]["reason"].clone());
        assert_eq!(reasons, ["DiscoveryFailed", "ContentRemoved"]);
    }

    #[test]
    fn reports_remaining_content_once() {
        let mut terminating = namespace(true);
        let remaining = [remaining_objects(&Resource::of::<ConfigMap>(), true, Some("mine.io/hold"))];
        let plan = |namespace: &Namespace| {
            plan(&Input { namespace, remaining: &remaining, discovery_errors: &[], now: at(9) })
        };
        let first = plan(&terminating);
        let Action::Merge { patch, .. } = &first.steps[0].writes[0].action else {
            panic!("expected a status patch: {first:?}")
        };
        assert_eq!(patch["status"]["conditions"][3]["status"], "True");
        assert_eq!(patch["status"]["conditions"][4]["reason"], "SomeFinalizersRemain");
        let conditions = serde_json::from_value(patch["status"]["conditions"].clone()).expect("conditions");
        terminating.status.as_mut().expect("a status").conditions = conditions;
        assert_eq!(plan(&terminating), Plan::nothing());
    }
}
