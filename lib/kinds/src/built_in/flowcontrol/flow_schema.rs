//! FlowSchema: maps requests to priority levels for API Priority and Fairness.

use api::{
    json::{int, is_true, items, non_empty_str, str_field},
    meta,
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::APF_AUTO_UPDATE_ANNOTATION,
};
use serde_json::{Value, json};

use crate::{
    built_in::printer,
    kind::{Kind, Scope, Strategy, Subresource},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("PriorityLevel", "The priority level of matching requests.")
                .string_at("/spec/priorityLevelConfiguration/name"),
            Column::string("MatchingPrecedence", "The matching schema with the lowest value wins.")
                .integer_at("/spec/matchingPrecedence"),
            Column::string("DistinguisherMethod", "How requests are divided into flows."),
            Column::age(),
            Column::string("MissingPL", "Whether the priority level is missing."),
        ],
        strategy: &FlowSchemas,
        status_metadata_fields: &[],
        ..Kind::built_in("flowcontrol.apiserver.k8s.io", "FlowSchema", "flowschemas")
    }
}

const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

struct FlowSchemas;

impl Strategy for FlowSchemas {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec, name) = (Path::root("spec"), &object["spec"], meta::name(object));
        if int(spec, "matchingPrecedence") == Some(1) && name != "exempt" {
            errors.invalid(
                &path.child("matchingPrecedence"),
                &1.into(),
                "only the schema named 'exempt' may have matchingPrecedence 1",
            );
        }
        let list_path = path.child("rules");
        for (index, rule) in items(spec, "rules").iter().enumerate() {
            self::validate_rule(errors, &list_path.index(index), rule);
        }
        if mandatory_spec(name).is_some_and(|mandatory| mandatory != *spec) {
            errors.invalid(&path, spec, &format!("spec of '{name}' must equal the fixed value"));
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let dangling = items(&object["status"], "conditions").iter().find(|item| str_field(item, "type") == "Dangling");
        let method = object.pointer("/spec/distinguisherMethod").unwrap_or(&Value::Null);
        let missing = dangling.and_then(|condition| non_empty_str(condition, "status"));
        vec![printer::text_or_none(method, "type").into(), missing.unwrap_or("?").into()]
    }
}

/// Returns the fixed spec of the mandatory `exempt` and `catch-all` schemas.
fn mandatory_spec(name: &str) -> Option<Value> {
    let (precedence, groups): (_, &[&str]) = match name {
        "exempt" => (1, &["system:masters"]),
        "catch-all" => (10_000, &["system:unauthenticated", "system:authenticated"]),
        _ => return None,
    };
    let subjects: Vec<Value> = groups.iter().map(|group| json!({"kind": "Group", "group": {"name": group}})).collect();
    let wildcard = json!(["*"]);
    let mut spec = json!({"priorityLevelConfiguration": {"name": name}, "matchingPrecedence": precedence, "rules": [{
        "subjects": subjects,
        "resourceRules": [{"verbs": wildcard, "apiGroups": wildcard, "resources": wildcard, "clusterScope": true, "namespaces": wildcard}],
        "nonResourceRules": [{"verbs": wildcard, "nonResourceURLs": wildcard}]}]});
    if name == "catch-all" {
        spec["distinguisherMethod"] = json!({"type": "ByUser"});
    }
    Some(spec)
}

/// Returns the bootstrap FlowSchemas.
pub fn defaults() -> Vec<Value> {
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let system_accounts =
        json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}});
    let resource_rule = |verbs: &[&str], group: &str, resources: &[&str], cluster_scope: bool| {
        let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"]});
        if cluster_scope {
            rule["clusterScope"] = true.into();
        }
        rule
    };
    let non_resource_rule = |verbs: &[&str], urls: &[&str]| json!({"verbs": verbs, "nonResourceURLs": urls});
    let (everything, every_url) = (resource_rule(&["*"], "*", &["*"], true), non_resource_rule(&["*"], &["*"]));
    let all_requests = || (json!([everything]), json!([every_url]));
    let resources_only = |rules: Value| (rules, Value::Null);
    let [unauthenticated, authenticated] = ["system:unauthenticated", "system:authenticated"].map(group);
    let (manager, scheduler) = (user("system:kube-controller-manager"), user("system:kube-scheduler"));
    let leases = |verbs: &[&str]| resource_rule(verbs, "coordination.k8s.io", &["leases"], false);
    let (by_user, by_namespace) = (Some("ByUser"), Some("ByNamespace"));
    let probes = (Value::Null, json!([non_resource_rule(&["get"], &["/healthz", "/readyz", "/livez"])]));
    let node_rules =
        resources_only(json!([resource_rule(&["*"], "", &["nodes", "nodes/status"], true), leases(&["*"])]));
    let leader_election_rules = resources_only(json!([leases(&["get", "create", "update"])]));
    // Name, precedence, priority level, distinguisher method, subjects, and the resource and non-resource rules.
    let table = [
        ("probes", 2, "exempt", None, json!([unauthenticated, authenticated]), probes),
        (
            "system-leader-election",
            100,
            "leader-election",
            by_user,
            json!([manager, scheduler, system_accounts]),
            leader_election_rules,
        ),
        ("system-node-high", 400, "node-high", by_user, json!([group("system:nodes")]), node_rules),
        ("system-nodes", 500, "system", by_user, json!([group("system:nodes")]), all_requests()),
        ("kube-controller-manager", 800, "workload-high", by_namespace, json!([manager]), all_requests()),
        ("kube-scheduler", 800, "workload-high", by_namespace, json!([scheduler]), all_requests()),
        ("kube-system-service-accounts", 900, "workload-high", by_namespace, json!([system_accounts]), all_requests()),
        ("service-accounts", 9000, "workload-low", by_user, json!([group("system:serviceaccounts")]), all_requests()),
        ("global-default", 9900, "global-default", by_user, json!([unauthenticated, authenticated]), all_requests()),
    ];
    let schema = |name: &str, spec: Value| json!({"metadata": {"name": name, "annotations": {APF_AUTO_UPDATE_ANNOTATION: "true"}}, "spec": spec});
    let suggested = table.map(|(name, precedence, level, method, subjects, (resources, urls))| {
        let mut rule = json!({"subjects": subjects});
        for (key, rules) in [("resourceRules", resources), ("nonResourceRules", urls)] {
            if !rules.is_null() {
                rule[key] = rules;
            }
        }
        let mut spec =
            json!({"priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule]});
        if let Some(method) = method {
            spec["distinguisherMethod"] = json!({"type": method});
        }
        schema(name, spec)
    });
    let mandatory = ["exempt", "catch-all"].into_iter().filter_map(|name| Some(schema(name, mandatory_spec(name)?)));
    mandatory.chain(suggested).collect()
}

fn validate_rule(errors: &mut Errors, field_path: &Path<'_>, rule: &Value) {
    let list_path = field_path.child("subjects");
    for (index, subject) in items(rule, "subjects").iter().enumerate() {
        self::validate_subject(errors, &list_path.index(index), subject);
    }
    let (resources, non_resource_rules) = (items(rule, "resourceRules"), items(rule, "nonResourceRules"));
    if resources.is_empty() && non_resource_rules.is_empty() {
        errors.required(field_path, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    let list_path = field_path.child("resourceRules");
    for (index, rule) in resources.iter().enumerate() {
        let field_path = list_path.index(index);
        validate_verbs(errors, &field_path, rule);
        check_wildcard(errors, &field_path, rule, "apiGroups");
        check_wildcard(errors, &field_path, rule, "resources");
        let list_path = field_path.child("namespaces");
        if items(rule, "namespaces").is_empty() && !is_true(rule, "clusterScope") {
            errors
                .required(&list_path, "resource rules that are not cluster scoped must supply at least one namespace");
        }
        if !check_wildcard(errors, &field_path, rule, "namespaces") {
            for (index, namespace) in items(rule, "namespaces").iter().enumerate() {
                let namespace = namespace.as_str().unwrap_or_default();
                errors.invalid_each(&list_path.index(index), namespace, names::dns1123_label(namespace));
            }
        }
    }
    let list_path = field_path.child("nonResourceRules");
    for (index, rule) in non_resource_rules.iter().enumerate() {
        let field_path = list_path.index(index);
        validate_verbs(errors, &field_path, rule);
        if !check_wildcard(errors, &field_path, rule, "nonResourceURLs") {
            let list_path = field_path.child("nonResourceURLs");
            for (index, path) in items(rule, "nonResourceURLs").iter().enumerate() {
                self::validate_url_path(errors, &list_path.index(index), path.as_str().unwrap_or_default());
            }
        }
    }
}

/// Checks that a subject sets exactly the field for its kind.
fn validate_subject(errors: &mut Errors, field_path: &Path<'_>, subject: &Value) {
    let kinds = [("User", "user"), ("Group", "group"), ("ServiceAccount", "serviceAccount")];
    let declared = str_field(subject, "kind");
    if kinds.iter().all(|(kind, _)| *kind != declared) {
        return;
    }
    for (kind, key) in kinds {
        errors.only_if(&field_path.child(key), subject.get(key), kind == declared);
    }
    if let Some(account) = subject.get("serviceAccount")
        && let Some(name) = non_empty_str(account, "name").filter(|name| *name != "*")
    {
        let field_path = field_path.child("serviceAccount");
        errors.invalid_each(&field_path.child("name"), name, names::dns1123_subdomain(name));
    }
}

/// Returns whether the list has `*`, and reports it if there are other entries.
fn check_wildcard(errors: &mut Errors, field_path: &Path<'_>, rule: &Value, key: &str) -> bool {
    let values = items(rule, key);
    let found = values.iter().any(|item| item == "*");
    if found && values.len() > 1 {
        errors.invalid(&field_path.child(key), &rule[key], "if '*' is present, must not specify other values");
    }
    found
}

fn validate_verbs(errors: &mut Errors, field_path: &Path<'_>, rule: &Value) {
    let is_known = |verb: &Value| VERBS.iter().any(|known| verb == known);
    if !check_wildcard(errors, field_path, rule, "verbs")
        && let Some(verb) = items(rule, "verbs").iter().find(|verb| !is_known(verb))
    {
        errors.not_supported(&field_path.child("verbs"), verb.as_str().unwrap_or_default(), &VERBS);
    }
}

/// Validates a non-resource URL such as `/healthz` or `/debug/*`.
fn validate_url_path(errors: &mut Errors, field_path: &Path<'_>, path: &str) {
    let detail = match path.strip_suffix("/*").unwrap_or(path) {
        _ if !path.starts_with('/') => "must start with '/'",
        _ if path.contains(' ') => "must not contain white-space",
        _ if path.contains("//") => "must not contain double slash",
        rest if rest.contains('*') => "wildcard can only do suffix matching",
        _ => return,
    };
    errors.invalid_str(field_path, path, detail);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn error_fields(name: &str, spec: Value) -> String {
        let mut object = json!({"metadata": {"name": name}, "spec": spec});
        kind().default(&mut object);
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
        fields.join(" ")
    }

    #[test]
    fn validates_rules() {
        let user = json!({"kind": "User", "user": {"name": "eve"}});
        let get = json!({"verbs": ["get"], "nonResourceURLs": ["/", "/a/*"]});
        let resource = |key: &str, value: Value| {
            let mut rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["*"]});
            rule[key] = value;
            json!({"subjects": [user], "resourceRules": [rule]})
        };
        let table = [
            (json!({"subjects": [user], "nonResourceRules": [get]}), ""),
            // Invalid: the loop below expects an error at the rule itself when it has neither kind of rules.
            (json!({"subjects": [user]}), ""),
            (
                json!({"subjects": [{"kind": "Group", "user": {"name": "a"}}], "nonResourceRules": [get]}),
                ".subjects[0].user .subjects[0].group",
            ),
            (
                json!({"subjects": [user], "nonResourceRules": [{"verbs": ["fly"], "nonResourceURLs": ["a", "/*/a"]}]}),
                ".nonResourceRules[0].verbs .nonResourceRules[0].nonResourceURLs[0] .nonResourceRules[0].nonResourceURLs[1]",
            ),
            (resource("namespaces", json!(["a"])), ""),
            (resource("namespaces", json!([])), ".resourceRules[0].namespaces"),
            (resource("namespaces", json!(["A"])), ".resourceRules[0].namespaces[0]"),
            (resource("verbs", json!(["*", "get"])), ".resourceRules[0].verbs"),
        ];
        for (rule, expected) in table {
            let is_empty = rule.get("nonResourceRules").is_none() && rule.get("resourceRules").is_none();
            let fields = error_fields("a", json!({"priorityLevelConfiguration": {"name": "p"}, "rules": [rule]}));
            let expected = if is_empty { "spec.rules[0]" } else { expected };
            assert_eq!(fields.replace("spec.rules[0].", "."), expected, "{rule}");
        }
    }

    #[test]
    fn bootstrap_schemas_are_valid() {
        for mut object in defaults() {
            kind().default(&mut object);
            assert_eq!(kind().validate(&object), [], "{object}");
        }
    }

    #[test]
    fn mandatory_schemas_are_fixed() {
        for name in ["exempt", "catch-all"] {
            let mut spec = mandatory_spec(name).expect("a mandatory schema");
            assert_eq!(error_fields(name, spec.clone()), "");
            spec["matchingPrecedence"] = 5.into();
            assert_eq!(error_fields(name, spec), "spec");
        }
        let spec = json!({"priorityLevelConfiguration": {"name": "p"}, "matchingPrecedence": 1});
        assert_eq!(error_fields("a", spec), "spec.matchingPrecedence");
    }

    #[test]
    fn table_shows_missing_priority_level() {
        let mut object = json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "p"},
            "matchingPrecedence": 7}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "p", 7, "<none>", "<unknown>", "?"]));
        object["status"] = json!({"conditions": [{"type": "Dangling", "status": "True"}]});
        assert_eq!(table::cells(&kind(), &object, 0)[5], "True");
    }
}
