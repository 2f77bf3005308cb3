//! CRD name acceptance. Names must be unique within an API group, or clients could not resolve them.

use std::{collections::HashMap, slice, sync::Arc};

use client::object;
use http::Uri;
use jiff::Timestamp;
use kinds::catalog::is_built_in_resource;

use super::{ConditionUpdate, Crd, ESTABLISHED, Names};
use crate::framework::plan::{Plan, Step, Write};

/// The annotation that links to the API review of a CRD in a Kubernetes project group.
pub const APPROVAL: &str = "api-approved.kubernetes.io";
const PROTECTED_DOMAINS: [&str; 2] = ["k8s.io", "kubernetes.io"];
const POLICY_URL: &str = "https://github.com/kubernetes/enhancements/pull/1111";

/// Accepts or rejects the names of all CRDs in one group.
pub fn plan(group: &[Arc<Crd>], now: Timestamp) -> Plan {
    let mut group: Vec<&Crd> = group.iter().map(|crd| &**crd).collect();
    // If two CRDs request the same name, the older one gets it.
    group.sort_by_key(|item| (item.metadata.creation_timestamp.as_ref().map(|time| time.0), object::revision(*item)));
    // Start from the accepted names in each CRD's status. A name that a CRD gives up thus becomes available only after
    // its status is written.
    let mut owners = NameOwners::default();
    group.iter().for_each(|crd| owners.record(crd));
    let active = group.into_iter().filter(|crd| !object::is_deleting(*crd));
    let writes = active.filter_map(|crd| accept_names(crd, &mut owners, now));
    Plan::nothing().then(Step::parallel(writes.collect()))
}

/// The name fields that can conflict, in the order in which they are checked.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum NameField {
    Plural,
    Singular,
    ShortNames,
    Kind,
    ListKind,
}

/// A name conflicts only with others in its scope.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum NameScope {
    Resource,
    Kind,
}

impl NameField {
    fn scope(self) -> NameScope {
        match self {
            NameField::Plural | NameField::Singular | NameField::ShortNames => NameScope::Resource,
            NameField::Kind | NameField::ListKind => NameScope::Kind,
        }
    }

    fn conflict_reason(self) -> &'static str {
        match self {
            NameField::Plural => "PluralConflict",
            NameField::Singular => "SingularConflict",
            NameField::ShortNames => "ShortNamesConflict",
            NameField::Kind => "KindConflict",
            NameField::ListKind => "ListKindConflict",
        }
    }
}

fn name_fields(names: &Names) -> [(NameField, &[String]); 5] {
    [
        (NameField::Plural, slice::from_ref(&names.plural)),
        (NameField::Singular, names.singular.as_slice()),
        (NameField::ShortNames, names.short_names.as_deref().unwrap_or_default()),
        (NameField::Kind, slice::from_ref(&names.kind)),
        (NameField::ListKind, names.list_kind.as_slice()),
    ]
}

/// Maps each name to the CRD that owns it.
#[derive(Default)]
struct NameOwners<'a>(HashMap<(NameScope, &'a str), &'a str>);

impl<'a> NameOwners<'a> {
    fn record(&mut self, crd: &'a Crd) {
        for (field, names) in crd.status.accepted_names.iter().flat_map(name_fields) {
            for name in name_keys(field, names) {
                self.0.entry(name).or_insert(object::name(crd));
            }
        }
    }

    /// Assigns all of these names to the CRD, or none on a conflict. Returns the conflict messages.
    fn claim(&mut self, crd: &'a Crd, field: NameField, names: &'a [String]) -> Vec<String> {
        let crd_name = object::name(crd);
        let conflict_messages = name_keys(field, names).filter_map(|key| {
            let owner = self.0.get(&key).filter(|owner| **owner != crd_name)?;
            Some(format!("{:?} is already in use by {owner}", key.1))
        });
        let conflict_messages: Vec<String> = conflict_messages.collect();
        if conflict_messages.is_empty() {
            self.0.extend(name_keys(field, names).map(|key| (key, crd_name)));
        }
        conflict_messages
    }
}

/// Returns the map keys for `names`. Skips the empty accepted names of a new CRD.
fn name_keys(field: NameField, names: &[String]) -> impl Iterator<Item = (NameScope, &str)> {
    names.iter().filter(|name| !name.is_empty()).map(move |name| (field.scope(), name.as_str()))
}

fn accept_names<'a>(crd: &'a Crd, owners: &mut NameOwners<'a>, now: Timestamp) -> Option<Write> {
    let desired = &crd.spec.names;
    if is_built_in_resource(&crd.spec.group, &desired.plural) {
        return reject_built_in_name(crd, now);
    }
    // A conflicting field keeps its previously accepted value.
    let mut names = crd.status.accepted_names.clone().unwrap_or_default();
    names.categories.clone_from(&desired.categories);
    let (mut reason, mut conflicts) = ("NoConflicts", Vec::new());
    for (field, requested) in name_fields(desired) {
        let conflict_messages = owners.claim(crd, field, requested);
        if !conflict_messages.is_empty() {
            reason = field.conflict_reason();
            conflicts.extend(conflict_messages);
            continue;
        }
        match field {
            NameField::Plural => names.plural.clone_from(&desired.plural),
            NameField::Singular => names.singular.clone_from(&desired.singular),
            NameField::ShortNames => names.short_names.clone_from(&desired.short_names),
            NameField::Kind => names.kind.clone_from(&desired.kind),
            NameField::ListKind => names.list_kind.clone_from(&desired.list_kind),
        }
    }
    let no_conflicts = conflicts.is_empty();
    let accepted = ConditionUpdate {
        type_: "NamesAccepted",
        is_true: no_conflicts,
        reason,
        message: if no_conflicts { "no conflicts found".to_owned() } else { conflicts.join(", ") },
    };
    // An established CRD stays established under its accepted names.
    let (is_true, reason, message) = if no_conflicts || crd.is_established() {
        (true, "InitialNamesAccepted", "the initial names have been accepted")
    } else {
        (false, "NotAccepted", "not all names are accepted")
    };
    let established = ConditionUpdate { type_: ESTABLISHED, is_true, reason, message: message.to_owned() };
    let mut status = crd.status.clone();
    status.accepted_names = Some(names);
    status.observed_generation = crd.metadata.generation;
    crd.update_status(status, approval(crd).into_iter().chain([accepted, established]).collect(), now)
}

/// Reports that a CRD with the name of a built-in resource is not served.
fn reject_built_in_name(crd: &Crd, now: Timestamp) -> Option<Write> {
    let accepted = ConditionUpdate {
        type_: "NamesAccepted",
        is_true: false,
        reason: NameField::Plural.conflict_reason(),
        message: format!("{:?} is already in use by a built-in resource; delete this CRD", crd.spec.names.plural),
    };
    let message = "not all names are accepted".to_owned();
    let established = ConditionUpdate { type_: ESTABLISHED, is_true: false, reason: "NotAccepted", message };
    let mut status = crd.status.clone();
    status.observed_generation = crd.metadata.generation;
    crd.update_status(status, vec![accepted, established], now)
}

/// Returns the API approval condition for a protected group. It is informational: the resource is served regardless.
fn approval(crd: &Crd) -> Option<ConditionUpdate> {
    let group = &crd.spec.group;
    let is_within =
        |domain: &str| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if !PROTECTED_DOMAINS.into_iter().any(is_within) {
        return None;
    }
    let annotation = object::annotation(crd, APPROVAL).unwrap_or_default();
    let is_url = || annotation.parse::<Uri>().is_ok_and(|url| url.scheme().is_some() && url.host().is_some());
    let (is_true, reason, message) = match annotation {
        "" => (false, "MissingAnnotation", "is required and must link to the API approval"),
        _ if annotation.starts_with("unapproved") => (false, "UnapprovedAnnotation", "marks the API as unapproved"),
        _ if is_url() => (true, "ApprovedAnnotation", "links to the API approval"),
        _ => (false, "InvalidAnnotation", "must be a URL or start with \"unapproved\""),
    };
    let message = format!("the annotation {APPROVAL} {message}; the policy is {POLICY_URL}");
    Some(ConditionUpdate { type_: "KubernetesAPIApprovalPolicyConformant", is_true, reason, message })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        framework::plan::{Action, ObjectRef, Subresource},
        testing::{at, merge},
    };

    /// A new CRD in `example.org`, created at second `created` (0 to 9), with `changes` merged in.
    fn new_crd(plural: &str, created: u8, changes: &Value) -> Arc<Crd> {
        let mut crd = json!({
            "metadata": {"name": format!("{plural}.example.org"), "uid": plural, "resourceVersion": "7", "generation": 3,
                "creationTimestamp": format!("1970-01-01T00:00:0{created}Z")},
            "spec": {"group": "example.org", "names": {"plural": plural, "singular": format!("{plural}-one"),
                "kind": format!("{plural}-kind"), "listKind": format!("{plural}-list")}},
        });
        merge(&mut crd, changes);
        Arc::new(serde_json::from_value(crd).expect("a CRD"))
    }

    /// Returns the group after applying the plan.
    fn apply_plan(group: &[Arc<Crd>], plan: &Plan) -> Vec<Arc<Crd>> {
        let changed = |crd: &Arc<Crd>| {
            let mut object = serde_json::to_value(&**crd).expect("JSON");
            for write in plan.writes() {
                match &write.action {
                    Action::Merge { target, patch, .. } if *target == ObjectRef::of(&**crd) => {
                        merge(&mut object, patch);
                    }
                    _ => {}
                }
            }
            Arc::new(serde_json::from_value(object).expect("a CRD"))
        };
        group.iter().map(changed).collect()
    }

    fn settled(mut group: Vec<Arc<Crd>>) -> Vec<Arc<Crd>> {
        for _ in 0..4 {
            let plan = plan(&group, at(9));
            if plan == Plan::nothing() {
                return group;
            }
            group = apply_plan(&group, &plan);
        }
        panic!("did not converge: {group:?}")
    }

    /// The condition of that type as `status reason`.
    fn condition_of(crd: &Crd, condition_type: &str) -> String {
        let found = crd.status.conditions.iter().flatten().find(|condition| condition.type_ == condition_type);
        found.map(|item| format!("{} {}", item.status, item.reason.as_deref().unwrap_or_default())).unwrap_or_default()
    }

    #[test]
    fn establishes_new_crd() {
        let new = new_crd("widgets", 1, &json!({}));
        let condition = |condition_type, reason, message| {
            json!({"type": condition_type, "status": "True", "reason": reason, "message": message, "observedGeneration": 3,
                "lastTransitionTime": "1970-01-01T00:00:09Z"})
        };
        let status = json!({
            "acceptedNames": new.spec.names, "observedGeneration": 3, "conditions": [
                condition("NamesAccepted", "NoConflicts", "no conflicts found"),
                condition("Established", "InitialNamesAccepted", "the initial names have been accepted")]});
        let patch = json!({"metadata": {"resourceVersion": "7"}, "status": status});
        let write = Write::merge(ObjectRef::of(&*new), Subresource::Status, patch);
        let first = plan(slice::from_ref(&new), at(9));
        assert_eq!(first, Plan::nothing().then(Step::parallel(vec![write])));
        assert_eq!(plan(&apply_plan(&[new], &first), at(99)), Plan::nothing());
    }

    #[test]
    fn rejects_conflicting_names() {
        let existing_names = json!({"spec": {"names": {"singular": "widget", "shortNames": ["wd"], "kind": "Widget", "listKind": "WidgetList"}}});
        let in_use_message = r#""wd" is already in use by widgets.example.org"#;
        let both =
            r#""widgets" is already in use by widgets.example.org, "widget" is already in use by widgets.example.org"#;
        let kinds = r#""Widget" is already in use by widgets.example.org, "WidgetList" is already in use by widgets.example.org"#;
        for (names, reason, message) in [
            (json!({"plural": "wd"}), "PluralConflict", in_use_message),
            (json!({"singular": "wd"}), "SingularConflict", in_use_message),
            (json!({"shortNames": ["g", "wd"]}), "ShortNamesConflict", in_use_message),
            (json!({"shortNames": ["widgets", "g", "widget"]}), "ShortNamesConflict", both),
            (json!({"kind": "WidgetList"}), "KindConflict", r#""WidgetList" is already in use by widgets.example.org"#),
            (json!({"listKind": "Widget"}), "ListKindConflict", r#""Widget" is already in use by widgets.example.org"#),
            (json!({"kind": "Widget", "listKind": "WidgetList"}), "ListKindConflict", kinds),
        ] {
            let conflicting = new_crd("gadgets", 2, &json!({"spec": {"names": names}}));
            let group = settled(vec![conflicting, new_crd("widgets", 1, &existing_names)]);
            assert_eq!(condition_of(&group[0], "NamesAccepted"), format!("False {reason}"), "{names}");
            assert_eq!(condition_of(&group[0], "Established"), "False NotAccepted", "{names}");
            let conditions = group[0].status.conditions.as_ref().expect("conditions");
            assert_eq!(conditions[0].message.as_deref(), Some(message), "{names}");
            assert_eq!(condition_of(&group[1], "Established"), "True InitialNamesAccepted");
        }
        // A CRD does not conflict with itself, and kind names do not conflict with resource names.
        let non_conflicting = json!({"spec": {"names": {"shortNames": ["gadgets"], "kind": "wd"}}});
        let group = settled(vec![new_crd("gadgets", 2, &non_conflicting), new_crd("widgets", 1, &existing_names)]);
        assert_eq!(condition_of(&group[0], "NamesAccepted"), "True NoConflicts");
    }

    #[test]
    fn reassigns_released_names() {
        let short = |name: &str| json!({"spec": {"names": {"shortNames": [name]}}});
        let names = |group: &[Arc<Crd>]| {
            let names = group.iter().map(|item| item.status.accepted_names.as_ref()?.short_names.clone());
            names.map(|names| names.unwrap_or_default().join(",")).collect::<Vec<String>>()
        };
        let change = |crd: &Arc<Crd>, changes: &Value| {
            let mut object = serde_json::to_value(&**crd).expect("JSON");
            merge(&mut object, changes);
            Arc::new(serde_json::from_value::<Crd>(object).expect("a CRD"))
        };
        // The older one gets it, whatever the order in which they are seen.
        let mut group = settled(vec![new_crd("b", 2, &short("x")), new_crd("a", 1, &short("x"))]);
        assert_eq!(names(&group), ["", "x"]);
        // The current owner keeps the name, and an established CRD stays established.
        group.push(new_crd("c", 0, &short("c")));
        group = settled(group);
        group[2] = change(&group[2], &short("x"));
        group = settled(group);
        assert_eq!(names(&group), ["", "x", "c"]);
        assert_eq!(condition_of(&group[2], "NamesAccepted"), "False ShortNamesConflict");
        assert_eq!(condition_of(&group[2], "Established"), "True InitialNamesAccepted");
        // The name is available only after the release is written.
        group[1] = change(&group[1], &short("a"));
        let first = plan(&group, at(9));
        assert_eq!(names(&apply_plan(&group, &first)), ["", "a", "c"]);
        group = settled(group);
        assert_eq!(names(&group), ["", "a", "x"]);
        // A terminating CRD keeps its names until it is gone.
        group[2] = change(&group[2], &json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:09Z"}}));
        assert_eq!(plan(&group, at(9)), Plan::nothing());
        group.pop();
        group = settled(group);
        assert_eq!(names(&group), ["x", "a"]);
        assert_eq!(condition_of(&group[0], "Established"), "True InitialNamesAccepted");
    }

    #[test]
    fn protected_groups_need_approval_annotation() {
        let url = "https://github.com/kubernetes/kubernetes/pull/78458";
        for (group, annotation, expected) in [
            ("example.org", url, ""),
            ("notk8s.io", "", ""),
            ("k8s.io", "", "False MissingAnnotation"),
            ("x.k8s.io", "unapproved, an experiment", "False UnapprovedAnnotation"),
            ("a.b.kubernetes.io", url, "True ApprovedAnnotation"),
            ("kubernetes.io", "pull/78458", "False InvalidAnnotation"),
        ] {
            let changes = json!({"metadata": {"annotations": {APPROVAL: annotation}}, "spec": {"group": group}});
            let settled = settled(vec![new_crd("widgets", 1, &changes)]);
            assert_eq!(
                condition_of(&settled[0], "KubernetesAPIApprovalPolicyConformant"),
                expected,
                "{group} {annotation}"
            );
            assert_eq!(
                condition_of(&settled[0], "Established"),
                "True InitialNamesAccepted",
                "the resource is served regardless"
            );
        }
    }
}
