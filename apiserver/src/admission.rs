//! Admission control: built-in [`plugins`], plus the request matching shared by [`webhook`] and CEL [`policy`]
//! admission.

use std::{path::PathBuf, sync::Arc};

use api::{
    json::{items, str_field},
    meta::{self, group_resource::NAMESPACES, selector::Selector},
};
use cel::{Activation, EvalError, Program};
use kinds::{
    catalog::Catalog,
    kind::{Kind, Scope},
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    admission::{
        config::Plugins,
        plugins::{default_toleration_seconds::DefaultTolerationSeconds, selection::AdmissionPlugins},
        policy::Policies,
        unreadable::UnreadableConfiguration,
        webhook::AdmissionWebhooks,
    },
    error::Error,
    request::{info::RequestInfo, options::DryRun, user::Identity},
    storage::index::WatchedIndex,
    util::reloadable_file::Reloadable,
};

pub mod config;
pub mod context;
pub mod dispatcher;
mod lookup;
mod mutating_policy;
pub mod plugins;
pub mod policy;
mod unreadable;
pub mod webhook;

/// The API group of admission configuration, which is itself exempt from dynamic admission.
const GROUP: &str = "admissionregistration.k8s.io";

/// The configuration of admission control.
pub struct Admission {
    pub plugins: AdmissionPlugins,
    pub toleration_seconds: DefaultTolerationSeconds,
    /// The `AdmissionConfiguration` file.
    pub plugin_config: Reloadable<Plugins>,
    pub webhooks: WatchedIndex<AdmissionWebhooks>,
    policies: WatchedIndex<Policies>,
    unreadable: WatchedIndex<UnreadableConfiguration>,
}

impl Admission {
    pub fn load(
        config_file: Option<PathBuf>,
        plugins: &AdmissionPlugins,
        toleration_seconds: DefaultTolerationSeconds,
    ) -> Result<Admission, Error> {
        let plugin_config = Reloadable::<Plugins>::load(config_file)?;
        plugins.check_config(&plugin_config.current())?;
        Ok(Admission {
            plugins: plugins.clone(),
            toleration_seconds,
            plugin_config,
            webhooks: WatchedIndex::default(),
            policies: WatchedIndex::default(),
            unreadable: WatchedIndex::default(),
        })
    }

    pub async fn watch_config(&self) {
        self.plugin_config.watch_for_changes().await;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Mutating,
    Validating,
}

/// An admission request, as webhooks and policies see it.
#[derive(Clone, Copy)]
pub struct AdmissionRequest<'a> {
    pub operation: &'static str,
    pub target: &'a RequestInfo,
    /// May be empty on create.
    pub name: &'a str,
    pub user: &'a Identity,
    pub dry_run: DryRun,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`.
    pub options: &'a Value,
}

impl AdmissionRequest<'_> {
    /// Whether webhooks and policies may intercept this request. They never see writes to their own built-in kinds,
    /// so that a broken webhook or policy can always be removed.
    pub fn is_interceptable(&self) -> bool {
        let is_custom_resource = self.target.kind.schema.crd_schema.is_some();
        self.target.kind.group != GROUP || is_custom_resource
    }

    /// Builds the `AdmissionRequest` JSON in the version of `kind`.
    pub fn to_json(self, uid: &str, kind: &Kind) -> Value {
        let AdmissionRequest { target, user, .. } = self;
        let kind_and_resource = |kind: &Kind| {
            let (group, version, name) = match &target.subresource_spec {
                Some(subresource) => subresource.body_gvk(kind),
                None => (&*kind.group, &*kind.version, &*kind.kind),
            };
            let resource = json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
            (json!({"group": group, "version": version, "kind": name}), resource)
        };
        let ((matched_kind, resource), (request_kind, request_resource)) =
            (kind_and_resource(kind), kind_and_resource(&target.kind));
        let mut request = json!({
            "uid": uid, "kind": matched_kind, "resource": resource,
            "requestKind": request_kind, "requestResource": request_resource,
            "name": self.name, "operation": self.operation, "dryRun": self.dry_run == DryRun::All,
            "userInfo": user.info(), "options": self.options});
        // A Namespace reports its own name as the namespace.
        let is_namespace = target.kind.is(NAMESPACES);
        let namespace = if is_namespace { self.name } else { &target.namespace };
        if !namespace.is_empty() {
            request["namespace"] = namespace.into();
        }
        if target.subresource_spec.is_some() {
            request["subResource"] = target.subresource().into();
            request["requestSubResource"] = target.subresource().into();
        }
        request
    }
}

/// The rules and selectors of a webhook or policy.
#[derive(Debug)]
pub struct MatchResources {
    rules: Vec<Rule>,
    exclude_rules: Vec<Rule>,
    namespace_selector: Option<Selector>,
    object_selector: Option<Selector>,
    /// `matchPolicy: Exact`.
    is_exact: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    api_versions: Vec<String>,
    resources: Vec<String>,
    resource_names: Vec<String>,
    scope: String,
}

impl Rule {
    fn matches(&self, request: &AdmissionRequest<'_>, kind: &Kind) -> bool {
        let includes = |list: &[String], value: &str| list.iter().any(|entry| entry == "*" || entry == value);
        let subresource = request.target.subresource();
        let matches_resource = |resource: &String| {
            let (resource_name, rule_subresource) = resource.split_once('/').unwrap_or((resource, ""));
            (resource_name == "*" || resource_name == kind.plural)
                && (rule_subresource == "*" || rule_subresource == subresource)
        };
        // Namespaces are cluster-scoped.
        let scope = if kind.scope == Scope::Namespaced { "Namespaced" } else { "Cluster" };
        includes(&self.operations, request.operation)
            && includes(&self.api_groups, &kind.group)
            && includes(&self.api_versions, &kind.version)
            && self.resources.iter().any(matches_resource)
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|name| name == request.name))
            && (matches!(&*self.scope, "" | "*") || self.scope == scope)
    }
}

impl MatchResources {
    /// Parses a webhook, or a policy's `matchConstraints`.
    fn read(spec: &Value) -> MatchResources {
        let rules = |key: &str| serde_json::from_value(spec[key].clone()).unwrap_or_default();
        let selector = |key: &str| spec.get(key).and_then(|selector| Selector::from_json(selector).ok());
        let (mut all_rules, resource_rules): (Vec<Rule>, Vec<Rule>) = (rules("rules"), rules("resourceRules"));
        all_rules.extend(resource_rules);
        MatchResources {
            rules: all_rules,
            exclude_rules: rules("excludeResourceRules"),
            namespace_selector: selector("namespaceSelector"),
            object_selector: selector("objectSelector"),
            is_exact: str_field(spec, "matchPolicy") == "Exact",
        }
    }

    /// Returns the version of the request's kind that the rules match. An exclusion takes precedence in any version.
    pub fn matching_kind(&self, catalog: &Catalog, request: &AdmissionRequest<'_>) -> Option<Arc<Kind>> {
        let kind = self.match_rules(&self.rules, catalog, request)?;
        (!self.excludes(catalog, request)).then_some(kind)
    }

    /// A binding without rules matches whatever its policy matches, apart from its exclusions.
    fn matches_as_binding(&self, catalog: &Catalog, request: &AdmissionRequest<'_>) -> bool {
        let is_included = self.rules.is_empty() || self.match_rules(&self.rules, catalog, request).is_some();
        is_included && !self.excludes(catalog, request)
    }

    fn excludes(&self, catalog: &Catalog, request: &AdmissionRequest<'_>) -> bool {
        !self.exclude_rules.is_empty() && self.match_rules(&self.exclude_rules, catalog, request).is_some()
    }

    /// Returns the request's kind if the rules match it. Otherwise, with `matchPolicy: Equivalent`, returns a matching
    /// version of the same resource. Core and `events.k8s.io` Events count as one resource.
    fn match_rules(&self, rules: &[Rule], catalog: &Catalog, request: &AdmissionRequest<'_>) -> Option<Arc<Kind>> {
        let requested = &request.target.kind;
        let matches_kind = |kind: &Kind| rules.iter().any(|rule| rule.matches(request, kind));
        if matches_kind(requested) {
            return Some(requested.clone());
        }
        let is_same =
            |kind: &&Arc<Kind>| kind.is(requested.group_resource()) || kind.is_event() && requested.is_event();
        let mut equivalents = catalog.iter().filter(is_same);
        equivalents.find(|kind| !self.is_exact && matches_kind(kind)).cloned()
    }

    /// Evaluates the namespace selector, and the object selector on the new and old object.
    pub fn selects(&self, namespace: Option<&Value>, objects: [&Value; 2]) -> bool {
        let in_namespace = match (&self.namespace_selector, namespace) {
            (Some(selector), Some(namespace)) => selector.matches_object(namespace),
            _ => true,
        };
        let matches = |selector: &Selector| {
            objects.iter().filter(|object| object.is_object()).any(|object| selector.matches_object(object))
        };
        in_namespace && self.object_selector.as_ref().is_none_or(matches)
    }
}

/// Compiled CEL `matchConditions`.
#[derive(Debug)]
pub struct MatchConditions(Vec<Result<Program, String>>);

impl MatchConditions {
    fn read(spec: &Value) -> MatchConditions {
        let conditions = items(spec, "matchConditions").iter();
        MatchConditions(conditions.map(|entry| Program::parse(str_field(entry, "expression"))).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Evaluates the conditions. A false condition takes precedence over an error.
    pub fn evaluate(&self, activation: &Activation) -> Result<bool, String> {
        let mut last_error = None;
        for condition in &self.0 {
            match condition.as_ref().map_err(EvalError::from).and_then(|program| activation.eval_bool(program)) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => last_error = Some(error.to_string()),
            }
        }
        last_error.map_or(Ok(true), Err)
    }
}

fn owned_name(object: &Value) -> String {
    meta::name(object).to_owned()
}

#[cfg(test)]
mod tests {
    use kinds::catalog::{built_in, core};

    use super::*;
    use crate::request::info::Verb;

    fn target(kind: &Arc<Kind>, subresource: &str) -> RequestInfo {
        let subresource = kind.subresource(subresource).cloned();
        RequestInfo {
            kind: kind.clone(),
            verb: Verb::Create,
            namespace: "n".into(),
            name: String::new(),
            subresource_spec: subresource,
        }
    }

    #[test]
    fn rules_match_requests() {
        let (user, catalog) = (Identity::default(), built_in());
        let matched_version = |rule: Value, target: &RequestInfo, operation| {
            let request = AdmissionRequest {
                operation,
                target,
                name: "a",
                user: &user,
                dry_run: DryRun::No,
                options: &Value::Null,
            };
            let mut full_rule =
                json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
            full_rule.as_object_mut().unwrap().extend(rule.as_object().unwrap().clone());
            let match_resources = MatchResources::read(&json!({"rules": [full_rule]}));
            match_resources.matching_kind(catalog, &request).map(|kind| kind.version.to_string())
        };
        let (pods, status) = (target(core("pods"), ""), target(core("pods"), "status"));
        let hpa = catalog.by_plural("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
        let hpa = target(hpa, "");
        for (rule, target, operation, want) in [
            (json!({}), &pods, "CREATE", Some("v1")),
            (json!({}), &status, "CREATE", None),
            (json!({"resources": ["pods/*"]}), &status, "UPDATE", Some("v1")),
            (json!({"resources": ["*/status"]}), &status, "UPDATE", Some("v1")),
            (json!({"operations": ["UPDATE"]}), &pods, "CREATE", None),
            (json!({"apiGroups": ["apps"]}), &pods, "CREATE", None),
            (json!({"scope": "Cluster"}), &pods, "CREATE", None),
            (json!({"resourceNames": ["b"]}), &pods, "CREATE", None),
            (json!({"apiVersions": ["v2"]}), &hpa, "CREATE", Some("v2")),
        ] {
            assert_eq!(matched_version(rule.clone(), target, operation).as_deref(), want, "{rule}");
        }
    }

    #[test]
    fn exclusions_cover_equivalent_versions() {
        let user = Identity::default();
        let hpa = target(built_in().by_plural("autoscaling", "v1", "horizontalpodautoscalers").unwrap(), "");
        let request = AdmissionRequest {
            operation: "CREATE",
            target: &hpa,
            name: "a",
            user: &user,
            dry_run: DryRun::No,
            options: &Value::Null,
        };
        let rules = |version: &str| json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": [version], "resources": ["*"]}]);
        for (policy, excluded, want) in
            [("Equivalent", "v1", false), ("Equivalent", "v2", false), ("Exact", "v1", false), ("Exact", "v2", true)]
        {
            let spec =
                json!({"matchPolicy": policy, "resourceRules": rules("*"), "excludeResourceRules": rules(excluded)});
            let matched = MatchResources::read(&spec).matching_kind(built_in(), &request);
            assert_eq!(matched.is_some(), want, "{policy} {excluded}");
            let binding =
                MatchResources::read(&json!({"matchPolicy": policy, "excludeResourceRules": rules(excluded)}));
            assert_eq!(binding.matches_as_binding(built_in(), &request), want, "binding: {policy} {excluded}");
        }
    }

    #[test]
    fn selectors_filter_requests() {
        let labelled = |value: &str| json!({"metadata": {"labels": {"a": value}}});
        let selector = json!({"matchLabels": {"a": "b"}});
        let match_resources = MatchResources::read(&json!({"namespaceSelector": selector, "objectSelector": selector}));
        let (matching, non_matching) = (labelled("b"), labelled("c"));
        assert!(
            match_resources.selects(Some(&matching), [&non_matching, &matching])
                && match_resources.selects(None, [&matching, &Value::Null])
        );
        assert!(
            !match_resources.selects(Some(&non_matching), [&matching, &matching])
                && !match_resources.selects(Some(&matching), [&non_matching, &Value::Null])
        );
    }
}
