//! The RBAC authorizer: rule matching, and an index of roles and bindings.

use std::{
    borrow::Cow,
    collections::HashMap,
    fmt::{Display, Formatter},
};

use kinds::catalog::built_in;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use store::KeyValue;

use crate::{
    request::{
        info::{RemoteInfo, RequestInfo},
        user::Identity,
    },
    storage::{index::Index, keys},
};

pub const GROUP: &str = "rbac.authorization.k8s.io";
const WILDCARD: &str = "*";

/// The attributes of a request, for authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attributes<'a> {
    Resource {
        verb: &'a str,
        group: &'a str,
        /// Not used by RBAC rules.
        version: &'a str,
        resource: &'a str,
        subresource: &'a str,
        namespace: &'a str,
        name: &'a str,
    },
    /// A non-resource URL.
    NonResource { verb: &'a str, path: &'a str },
}

impl<'a> Attributes<'a> {
    /// `name` may come from the URL or a field selector.
    pub fn of(target: &'a RequestInfo, name: &'a str) -> Attributes<'a> {
        Attributes::Resource {
            verb: target.verb.as_str(),
            group: &target.kind.group,
            version: &target.kind.version,
            resource: &target.kind.plural,
            subresource: target.subresource(),
            namespace: &target.namespace,
            name,
        }
    }

    pub fn of_remote(info: &'a RemoteInfo) -> Attributes<'a> {
        Attributes::Resource {
            verb: info.verb.as_str(),
            group: &info.remote.group,
            version: &info.remote.version,
            resource: &info.resource,
            subresource: &info.subresource,
            namespace: &info.namespace,
            name: &info.name,
        }
    }

    pub fn verb(&self) -> &'a str {
        match self {
            Attributes::Resource { verb, .. } | Attributes::NonResource { verb, .. } => verb,
        }
    }

    pub fn with_verb(mut self, new_verb: &'a str) -> Attributes<'a> {
        let (Attributes::Resource { verb, .. } | Attributes::NonResource { verb, .. }) = &mut self;
        *verb = new_verb;
        self
    }

    /// Returns the resource attributes as JSON, with the given keys for group and version. `None` for a non-resource
    /// URL.
    pub fn object(&self, group_key: &str, version_key: &str) -> Option<Map<String, Value>> {
        let Attributes::Resource { group, version, resource, subresource, namespace, name, .. } = *self else {
            return None;
        };
        let fields = [
            (group_key, group),
            (version_key, version),
            ("resource", resource),
            ("subresource", subresource),
            ("namespace", namespace),
            ("name", name),
        ];
        let present = fields.into_iter().filter(|(_, value)| !value.is_empty());
        Some(present.map(|(field, value)| (field.to_owned(), value.into())).collect())
    }

    fn namespace(&self) -> &'a str {
        match self {
            Attributes::Resource { namespace, .. } => namespace,
            Attributes::NonResource { .. } => "",
        }
    }
}

/// A `PolicyRule`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    verbs: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    resource_names: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    urls: Vec<String>,
}

fn contains_or_wildcard(list: &[String], value: &str) -> bool {
    list.iter().any(|entry| entry == WILDCARD || entry == value)
}

impl Rule {
    pub fn allows(&self, attributes: &Attributes<'_>) -> bool {
        match *attributes {
            Attributes::Resource { verb, group, resource, subresource, name, .. } => {
                let full_resource = match subresource {
                    "" => Cow::Borrowed(resource),
                    subresource_name => Cow::Owned(format!("{resource}/{subresource_name}")),
                };
                contains_or_wildcard(&self.verbs, verb)
                    && contains_or_wildcard(&self.api_groups, group)
                    && self.matches_resource(&full_resource)
                    && self.matches_name(name)
            }
            Attributes::NonResource { verb, path } => {
                contains_or_wildcard(&self.verbs, verb) && self.urls.iter().any(|url| url_matches(url, path))
            }
        }
    }

    /// Matches `pods`, `pods/log` or `*/scale`.
    fn matches_resource(&self, resource: &str) -> bool {
        let subresource = resource.split_once('/').map(|(_, subresource)| subresource);
        self.resources.iter().any(|entry| {
            entry == WILDCARD
                || entry == resource
                || subresource.is_some_and(|subresource| entry.strip_prefix("*/") == Some(subresource))
        })
    }

    fn matches_name(&self, name: &str) -> bool {
        self.resource_names.is_empty() || self.resource_names.iter().any(|entry| entry == name)
    }

    /// Splits the rule into rules of one verb and one resource or URL.
    fn split(&self) -> impl Iterator<Item = Rule> {
        let singleton = |text: &String| vec![text.clone()];
        let names = if self.resource_names.is_empty() {
            vec![Vec::new()]
        } else {
            self.resource_names.iter().map(singleton).collect()
        };
        self.verbs.iter().flat_map(move |verb| {
            let url_rules = self.urls.iter().map(move |url| Rule {
                verbs: singleton(verb),
                urls: singleton(url),
                ..Rule::default()
            });
            let names = names.clone();
            let resource_rules = self.api_groups.iter().flat_map(move |group| {
                let names = names.clone();
                self.resources.iter().flat_map(move |resource| {
                    let (verbs, api_groups, resources) = (singleton(verb), singleton(group), singleton(resource));
                    let rule = Rule { verbs, api_groups, resources, ..Rule::default() };
                    names.clone().into_iter().map(move |names| Rule { resource_names: names, ..rule.clone() })
                })
            });
            url_rules.chain(resource_rules)
        })
    }

    /// Whether this rule covers a single-permission rule.
    fn covers(&self, permission: &Rule) -> bool {
        let covers_all = |granted: &[String], requested_values: &[String]| {
            requested_values.iter().all(|entry| contains_or_wildcard(granted, entry))
        };
        let covers_urls = permission.urls.iter().all(|url| self.urls.iter().any(|granted| url_matches(granted, url)));
        let covers_names = permission.resource_names.iter().all(|name| self.matches_name(name));
        // A rule limited to `resourceNames` does not cover a permission for all names.
        let is_broad_enough = self.resource_names.is_empty() || !permission.resource_names.is_empty();
        covers_all(&self.verbs, &permission.verbs)
            && covers_urls
            && covers_all(&self.api_groups, &permission.api_groups)
            && permission.resources.iter().all(|resource| self.matches_resource(resource))
            && covers_names
            && (is_broad_enough || !permission.urls.is_empty())
    }

    pub fn to_json(&self) -> Value {
        let mut rule = json!({"verbs": self.verbs});
        let lists = [
            ("apiGroups", &self.api_groups),
            ("resources", &self.resources),
            ("resourceNames", &self.resource_names),
            ("nonResourceURLs", &self.urls),
        ];
        for (key, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
            rule[key] = json!(list);
        }
        rule
    }

    pub fn is_non_resource(&self) -> bool {
        !self.urls.is_empty()
    }
}

/// `{APIGroups:["apps"], Resources:["deployments"], Verbs:["get"]}`
impl Display for Rule {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let lists = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("ResourceNames", &self.resource_names),
            ("NonResourceURLs", &self.urls),
            ("Verbs", &self.verbs),
        ];
        let parts =
            lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(name, list)| format!("{name}:{list:?}"));
        write!(f, "{{{}}}", parts.collect::<Vec<_>>().join(", "))
    }
}

fn url_matches(url: &str, path: &str) -> bool {
    url == path || url.strip_suffix(WILDCARD).is_some_and(|prefix| path.starts_with(prefix))
}

/// Returns the requested permissions that `held` does not cover.
pub fn missing(held: &[Rule], requested: &[Rule]) -> Vec<Rule> {
    requested
        .iter()
        .flat_map(Rule::split)
        .filter(|permission| !held.iter().any(|rule| rule.covers(permission)))
        .collect()
}

/// Namespace (empty for a ClusterRole) and name.
type RoleName = (String, String);

/// One subject's roles: how many bindings grant each, by the bindings' namespace (empty if cluster-wide).
type Roles = HashMap<String, HashMap<RoleName, usize>>;

#[derive(Debug, Default)]
pub struct RbacIndex {
    /// Each role's revision and rules.
    roles: HashMap<RoleName, (u64, Vec<Rule>)>,
    /// The roles bound to each user name. Service accounts count as users.
    users: HashMap<String, Roles>,
    groups: HashMap<String, Roles>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredRbacObject {
    metadata: NamedRef,
    rules: Option<Vec<Rule>>,
    role_ref: Option<NamedRef>,
    subjects: Option<Vec<NamedRef>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedRef {
    kind: String,
    namespace: String,
    name: String,
}

impl Index for RbacIndex {
    fn ranges() -> Vec<keys::Range> {
        let kind = |plural| built_in().by_plural(GROUP, "v1", plural).expect("roles are built in");
        ["clusterroles", "roles", "clusterrolebindings", "rolebindings"]
            .map(|plural| keys::collection(kind(plural), ""))
            .into()
    }

    fn add(&mut self, object: &KeyValue) {
        let Ok(stored) = serde_json::from_slice::<StoredRbacObject>(&object.value) else { return };
        if stored.role_ref.is_none() {
            let name = (stored.metadata.namespace, stored.metadata.name);
            drop(self.roles.insert(name, (object.mod_revision, stored.rules.unwrap_or_default())));
            return;
        }
        self.for_each_subject(stored, |roles, role| *roles.entry(role).or_default() += 1);
    }

    fn remove(&mut self, object: &KeyValue) {
        let Ok(stored) = serde_json::from_slice::<StoredRbacObject>(&object.value) else { return };
        if stored.role_ref.is_none() {
            let name = (stored.metadata.namespace, stored.metadata.name);
            // Remove only this revision of the role, since a newer one may already be indexed.
            if self.roles.get(&name).is_some_and(|(revision, _)| *revision == object.mod_revision) {
                self.roles.remove(&name);
            }
            return;
        }
        self.for_each_subject(stored, |roles, role| match roles.get_mut(&role) {
            Some(1) | None => drop(roles.remove(&role)),
            Some(count) => *count -= 1,
        });
    }
}

impl RbacIndex {
    /// Applies `change` for each subject of a binding.
    fn for_each_subject(
        &mut self,
        binding: StoredRbacObject,
        change: impl Fn(&mut HashMap<RoleName, usize>, RoleName),
    ) {
        let (StoredRbacObject { metadata, subjects, .. }, role) = (&binding, binding.role_ref.as_ref());
        let Some(role) = role else { return };
        let role_namespace = if role.kind == "Role" { metadata.namespace.clone() } else { String::new() };
        let role = (role_namespace, role.name.clone());
        for NamedRef { kind, namespace, name } in subjects.iter().flatten() {
            let (by_subject, subject) = match kind.as_str() {
                "User" => (&mut self.users, name.clone()),
                "Group" => (&mut self.groups, name.clone()),
                _ => {
                    let namespace = if namespace.is_empty() { &metadata.namespace } else { namespace };
                    (&mut self.users, format!("system:serviceaccount:{namespace}:{name}"))
                }
            };
            let roles = by_subject.entry(subject.clone()).or_default();
            let in_namespace = roles.entry(metadata.namespace.clone()).or_default();
            change(in_namespace, role.clone());
            if in_namespace.is_empty() {
                roles.remove(&metadata.namespace);
            }
            if roles.is_empty() {
                by_subject.remove(&subject);
            }
        }
    }

    /// Returns a user's rules in a namespace, or cluster-wide if it is empty.
    pub fn rules_for<'a>(&'a self, subject: &'a Identity, namespace: &'a str) -> impl Iterator<Item = &'a Rule> {
        let group_roles = subject.groups.iter().filter_map(|group| self.groups.get(group));
        let cluster_scope = (!namespace.is_empty()).then_some("");
        let bound = self.users.get(&subject.user).into_iter().chain(group_roles).flat_map(move |roles| {
            let namespaces = [Some(namespace), cluster_scope].into_iter().flatten();
            namespaces.filter_map(|namespace| roles.get(namespace)).flat_map(HashMap::keys)
        });
        bound.filter_map(|role| self.roles.get(role)).flat_map(|(_, rules)| rules)
    }

    pub fn allows(&self, subject: &Identity, attributes: &Attributes<'_>) -> bool {
        self.rules_for(subject, attributes.namespace()).any(|rule| rule.allows(attributes))
    }

    pub fn rules(&self, namespace: &str, role: &str) -> Option<&[Rule]> {
        self.roles.get(&(namespace.to_owned(), role.to_owned())).map(|(_, rules)| rules.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn stored(revision: u64, object: Value) -> KeyValue {
        let value = Bytes::from(object.to_string());
        KeyValue { key: Bytes::new(), value, create_revision: 1, mod_revision: revision, version: 1, lease: None }
    }

    fn role(namespace: &str, name: &str, rules: Value) -> Value {
        json!({"metadata": {"namespace": namespace, "name": name}, "rules": rules})
    }

    fn binding(namespace: &str, kind: &str, role: &str, subject: Value) -> Value {
        json!({"metadata": {"namespace": namespace, "name": "b"}, "roleRef": {"kind": kind, "name": role}, "subjects": [subject]})
    }

    fn user(name: &str, groups: &[&str]) -> Identity {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        Identity { user: name.to_owned(), groups, ..Identity::default() }
    }

    fn rule(rule: Value) -> Rule {
        serde_json::from_value(rule).unwrap()
    }

    #[test]
    fn rules_match_requests() {
        let request = |verb, group, resource, subresource, name| Attributes::Resource {
            verb,
            group,
            version: "",
            resource,
            subresource,
            namespace: "n",
            name,
        };
        let pods = json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"]});
        let named_deployment =
            json!({"verbs": ["*"], "apiGroups": ["apps"], "resources": ["*"], "resourceNames": ["a"]});
        let scale = json!({"verbs": ["get"], "apiGroups": ["*"], "resources": ["*/scale"]});
        let urls = json!({"verbs": ["get"], "nonResourceURLs": ["/metrics", "/logs/*"]});
        let url = |verb, path| Attributes::NonResource { verb, path };
        for (json, attributes, want) in [
            (&pods, request("get", "", "pods", "", "x"), true),
            (&pods, request("get", "", "pods", "log", "x"), true),
            (&pods, request("get", "", "pods", "exec", "x"), false),
            (&pods, request("watch", "", "pods", "", ""), false),
            (&pods, request("get", "apps", "pods", "", "x"), false),
            (&named_deployment, request("delete", "apps", "deployments", "", "a"), true),
            (&named_deployment, request("delete", "apps", "deployments", "", "b"), false),
            (&named_deployment, request("list", "apps", "deployments", "", ""), false),
            (&scale, request("get", "apps", "deployments", "scale", "a"), true),
            (&scale, request("get", "apps", "deployments", "", "a"), false),
            (&urls, url("get", "/metrics"), true),
            (&urls, url("get", "/metrics/x"), false),
            (&urls, url("get", "/logs/a/b"), true),
            (&urls, url("post", "/metrics"), false),
            (&urls, request("get", "", "pods", "", "x"), false),
        ] {
            assert_eq!(rule(json.clone()).allows(&attributes), want, "{json} {attributes:?}");
        }
    }

    #[test]
    fn bindings_grant_roles_to_subjects() {
        let mut index = RbacIndex::default();
        let read = json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]);
        index.add(&stored(1, role("", "reader", read.clone())));
        let account = json!({"kind": "ServiceAccount", "name": "robot"});
        let namespaced_binding = stored(2, binding("n", "ClusterRole", "reader", account));
        index.add(&namespaced_binding);
        index.add(&stored(3, binding("", "ClusterRole", "reader", json!({"kind": "Group", "name": "ops"}))));
        index.add(&stored(4, binding("n", "Role", "reader", json!({"kind": "User", "name": "eve"}))));
        let can_get_secret = |index: &RbacIndex, subject: &Identity, namespace: &str| {
            let (verb, group, resource, subresource, name) = ("get", "", "secrets", "", "s");
            index.allows(
                subject,
                &Attributes::Resource { verb, group, version: "", resource, subresource, namespace, name },
            )
        };
        let service_account = user("system:serviceaccount:n:robot", &[]);
        assert_eq!(
            (
                can_get_secret(&index, &service_account, "n"),
                can_get_secret(&index, &service_account, "m"),
                can_get_secret(&index, &service_account, "")
            ),
            (true, false, false)
        );
        let ops_member = user("a", &["ops"]);
        assert_eq!((can_get_secret(&index, &ops_member, "n"), can_get_secret(&index, &ops_member, "")), (true, true));
        assert!(!can_get_secret(&index, &user("eve", &[]), "n"), "that namespace has no such role");
        // The new revision is added before the old one is removed.
        index.add(&stored(5, role("", "reader", json!([]))));
        index.remove(&stored(1, role("", "reader", read.clone())));
        assert!(!can_get_secret(&index, &ops_member, "n") && index.rules("", "reader").is_some());
        index.add(&stored(6, role("", "reader", read)));
        index.remove(&namespaced_binding);
        assert!(!can_get_secret(&index, &service_account, "n") && index.users.len() == 1);
    }

    #[test]
    fn missing_lists_uncovered_permissions() {
        let held = [
            rule(json!({"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods"]})),
            rule(json!({"verbs": ["*"], "apiGroups": ["apps"], "resources": ["deployments"], "resourceNames": ["a"]})),
            rule(json!({"verbs": ["get"], "nonResourceURLs": ["/healthz/*"]})),
        ];
        for (requested, expected) in [
            (json!({"verbs": ["list", "get"], "apiGroups": [""], "resources": ["pods"], "resourceNames": ["x"]}), ""),
            (
                json!({"verbs": ["get", "delete"], "apiGroups": [""], "resources": ["pods"]}),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["delete"]}"#,
            ),
            (
                json!({"verbs": ["get"], "apiGroups": ["apps"], "resources": ["deployments"], "resourceNames": ["a"]}),
                "",
            ),
            (
                json!({"verbs": ["get"], "apiGroups": ["apps"], "resources": ["deployments"]}),
                r#"{APIGroups:["apps"], Resources:["deployments"], Verbs:["get"]}"#,
            ),
            (
                json!({"verbs": ["*"], "apiGroups": [""], "resources": ["pods"]}),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["*"]}"#,
            ),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/healthz/a"]}), ""),
            (json!({"verbs": ["get"], "nonResourceURLs": ["/x"]}), r#"{NonResourceURLs:["/x"], Verbs:["get"]}"#),
        ] {
            let missing: Vec<String> = missing(&held, &[rule(requested.clone())]).iter().map(Rule::to_string).collect();
            assert_eq!(missing.join("\n"), expected, "{requested}");
        }
    }
}
