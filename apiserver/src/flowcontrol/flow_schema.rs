//! FlowSchemas for API Priority and Fairness: classifies a request into a priority level and a flow.
//! <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>

use std::{collections::BTreeMap, sync::Arc};

use api::meta;
use http::{HeaderName, HeaderValue, Response};
use kinds::{catalog::built_in, kind::Kind};
use serde::Deserialize;
use serde_json::Value;
use store::KeyValue;

use crate::{
    authz::rbac::{Attributes, Rule},
    flowcontrol::priority_level::{Level, Plan, SEATS},
    request::user::Identity,
    storage::{index::Index, keys},
};

pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const WILDCARD: &str = "*";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const CATCH_ALL: &str = "catch-all";

/// An index of FlowSchemas and PriorityLevelConfigurations.
#[derive(Default)]
pub struct FlowSchemas {
    /// By precedence and name, which is the matching order.
    schemas: BTreeMap<(i64, String), Schema>,
    /// By name, each with its revision.
    levels: BTreeMap<String, (u64, Arc<Level>)>,
    plan: Arc<Plan>,
}

struct Schema {
    revision: u64,
    uid: HeaderValue,
    level: String,
    distinguisher: Option<Distinguisher>,
    rules: Vec<PolicyRules>,
}

#[derive(Clone, Copy, Deserialize)]
enum Distinguisher {
    #[serde(rename = "ByUser")]
    User,
    #[serde(rename = "ByNamespace")]
    Namespace,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    matching_precedence: i64,
    priority_level_configuration: Named,
    distinguisher_method: Option<Method>,
    #[serde(default)]
    rules: Vec<PolicyRules>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Method {
    #[serde(rename = "type")]
    distinguisher: Distinguisher,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PolicyRules {
    subjects: Vec<Subject>,
    resource_rules: Vec<ResourceRule>,
    non_resource_rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(tag = "kind")]
enum Subject {
    User {
        user: Named,
    },
    Group {
        group: Named,
    },
    #[serde(rename_all = "camelCase")]
    ServiceAccount {
        service_account: Account,
    },
}

#[derive(Deserialize)]
struct Account {
    namespace: String,
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ResourceRule {
    #[serde(flatten)]
    rule: Rule,
    cluster_scope: bool,
    namespaces: Vec<String>,
}

/// A request's classification.
pub struct Flow {
    /// The division of seats among the priority levels when the request was classified.
    pub plan: Arc<Plan>,
    pub level: Arc<Level>,
    /// The flow distinguisher, for fair queuing. `None` if the schema has none.
    pub key: Option<Arc<str>>,
    /// The schema's UID, for the response header.
    pub schema_uid: Option<HeaderValue>,
}

static FLOW_SCHEMA_UID_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
static PRIORITY_LEVEL_UID_HEADER: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

impl Flow {
    /// Adds the APF response headers.
    pub fn add_headers<T>(self, mut response: Response<T>) -> Response<T> {
        if let Some(schema) = self.schema_uid {
            response.headers_mut().insert(&FLOW_SCHEMA_UID_HEADER, schema);
            response.headers_mut().insert(&PRIORITY_LEVEL_UID_HEADER, self.level.uid.clone());
        }
        response
    }
}

impl Subject {
    fn matches(&self, identity: &Identity) -> bool {
        match self {
            Subject::User { user } => user.name == WILDCARD || user.name == identity.user,
            Subject::Group { group } => group.name == WILDCARD || identity.in_group(&group.name),
            Subject::ServiceAccount { service_account: Account { namespace, name } } => {
                let account =
                    identity.user.strip_prefix(SERVICE_ACCOUNT_PREFIX).and_then(|account| account.split_once(':'));
                account.is_some_and(|(account_namespace, account_name)| {
                    account_namespace == namespace && (name == WILDCARD || name == account_name)
                })
            }
        }
    }
}

impl ResourceRule {
    fn matches(&self, attributes: &Attributes<'_>) -> bool {
        let in_scope = match attributes {
            Attributes::Resource { namespace: "", .. } => self.cluster_scope,
            Attributes::Resource { namespace, .. } => {
                self.namespaces.iter().any(|entry| entry == WILDCARD || entry == namespace)
            }
            Attributes::NonResource { .. } => false,
        };
        in_scope && self.rule.allows(attributes)
    }
}

impl PolicyRules {
    fn matches(&self, identity: &Identity, attributes: &Attributes<'_>) -> bool {
        self.subjects.iter().any(|subject| subject.matches(identity))
            && (self.resource_rules.iter().any(|resource_rule| resource_rule.matches(attributes))
                || self.non_resource_rules.iter().any(|rule| rule.allows(attributes)))
    }
}

fn kind(plural: &str) -> &'static Arc<Kind> {
    built_in().by_plural(GROUP, "v1", plural).expect("flow control is built in")
}

fn is_level(object: &Value) -> bool {
    object["kind"] == "PriorityLevelConfiguration"
}

impl Index for FlowSchemas {
    fn ranges() -> Vec<keys::Range> {
        ["flowschemas", "prioritylevelconfigurations"].map(|plural| keys::collection(kind(plural), "")).into()
    }

    fn add(&mut self, object: &KeyValue) {
        let Ok(mut json) = serde_json::from_slice::<Value>(&object.value) else { return };
        let (revision, name) = (object.mod_revision, meta::name(&json).to_owned());
        let uid = HeaderValue::from_str(meta::uid(&json)).unwrap_or_else(|_| HeaderValue::from_static(""));
        if is_level(&json) {
            self.levels.insert(name.clone(), (revision, Arc::new(Level::read(name, uid, &json["spec"]))));
            return self.rebuild_plan();
        }
        let Ok(spec) = serde_json::from_value::<Spec>(json["spec"].take()) else { return };
        let schema = Schema {
            revision,
            uid,
            level: spec.priority_level_configuration.name,
            distinguisher: spec.distinguisher_method.map(|method| method.distinguisher),
            rules: spec.rules,
        };
        self.schemas.insert((spec.matching_precedence, name), schema);
    }

    fn remove(&mut self, object: &KeyValue) {
        let Ok(json) = serde_json::from_slice::<Value>(&object.value) else { return };
        let (revision, name) = (object.mod_revision, meta::name(&json));
        // Remove the entry only if it has this revision, because a newer one may already have replaced it.
        if is_level(&json) {
            if self.levels.get(name).is_some_and(|(newest, _)| *newest == revision) {
                self.levels.remove(name);
                self.rebuild_plan();
            }
            return;
        }
        let key = (json["spec"]["matchingPrecedence"].as_i64().unwrap_or_default(), name.to_owned());
        if self.schemas.get(&key).is_some_and(|schema| schema.revision == revision) {
            self.schemas.remove(&key);
        }
    }
}

impl FlowSchemas {
    fn rebuild_plan(&mut self) {
        self.plan = Arc::new(Plan::new(self.levels.values().map(|(_, level)| Arc::clone(level)), SEATS));
    }

    pub fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.plan)
    }

    /// Classifies a request by the first matching schema whose priority level exists.
    pub fn classify(&self, identity: &Identity, attributes: &Attributes<'_>) -> Flow {
        let level = |name: &str| self.levels.get(name).map(|(_, level)| Arc::clone(level));
        let matching = self.schemas.iter().find_map(|((_, name), schema)| {
            let is_match = schema.rules.iter().any(|rule| rule.matches(identity, attributes));
            Some((name, schema, is_match.then(|| level(&schema.level))??))
        });
        let plan = Arc::clone(&self.plan);
        let Some((name, schema, level)) = matching else {
            return Flow { plan, level: level(CATCH_ALL).unwrap_or_default(), key: None, schema_uid: None };
        };
        let key = schema.distinguisher.map(|distinguisher| match (distinguisher, attributes) {
            (Distinguisher::User, _) => format!("{name}/{}", identity.user).into(),
            (Distinguisher::Namespace, Attributes::Resource { namespace, .. }) => format!("{name}/{namespace}").into(),
            (Distinguisher::Namespace, Attributes::NonResource { .. }) => format!("{name}/").into(),
        });
        Flow { plan, level, key, schema_uid: Some(schema.uid.clone()) }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kinds::built_in::flowcontrol::{flow_schema, priority_level_configuration};
    use serde_json::json;

    use super::*;
    use crate::request::user::{AUTHENTICATED, MASTERS, NODES, UNAUTHENTICATED};

    fn stored(kind: &str, mut object: Value, mod_revision: u64) -> KeyValue {
        object["kind"] = kind.into();
        let (key, value) = (Bytes::new(), Bytes::from(object.to_string()));
        KeyValue { key, value, create_revision: 1, mod_revision, version: 1, lease: None }
    }

    fn flows() -> FlowSchemas {
        let mut flows = FlowSchemas::default();
        for level in priority_level_configuration::defaults() {
            flows.add(&stored("PriorityLevelConfiguration", level, 1));
        }
        for schema in flow_schema::defaults() {
            flows.add(&stored("FlowSchema", schema, 1));
        }
        flows
    }

    fn resource<'a>(verb: &'a str, group: &'a str, resource: &'a str, namespace: &'a str) -> Attributes<'a> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Attributes::Resource { verb, group, version: "v1", resource, subresource, namespace, name: "a" }
    }

    #[test]
    fn default_schemas_classify_requests() {
        let flows = flows();
        let user = |user: &str, groups: &[&str]| Identity {
            user: user.to_owned(),
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Identity::default()
        };
        let (node, admin) = (user("system:node:a", &[NODES, AUTHENTICATED]), user("admin", &[MASTERS]));
        let account = |namespace: &str| {
            let account_groups = ["system:serviceaccounts", AUTHENTICATED];
            user(&format!("system:serviceaccount:{namespace}:x"), &account_groups)
        };
        let (system_account, app, anonymous) = (account("kube-system"), account("n"), user("who", &[UNAUTHENTICATED]));
        let lease = |namespace| resource("update", "coordination.k8s.io", "leases", namespace);
        let pods = resource("list", "", "pods", "n");
        for (identity, attributes, level, key) in [
            (&admin, pods, "exempt", None),
            (&anonymous, Attributes::NonResource { verb: "get", path: "/readyz" }, "exempt", None),
            (
                &anonymous,
                Attributes::NonResource { verb: "get", path: "/version" },
                "global-default",
                Some("global-default/who"),
            ),
            (&node, lease("kube-node-lease"), "node-high", Some("system-node-high/system:node:a")),
            (&node, resource("patch", "", "nodes/status", ""), "node-high", Some("system-node-high/system:node:a")),
            (&node, pods, "system", Some("system-nodes/system:node:a")),
            (
                &system_account,
                lease("kube-system"),
                "leader-election",
                Some("system-leader-election/system:serviceaccount:kube-system:x"),
            ),
            (&system_account, pods, "workload-high", Some("kube-system-service-accounts/n")),
            (&app, lease("n"), "workload-low", Some("service-accounts/system:serviceaccount:n:x")),
            (&user("nobody", &[]), pods, "catch-all", None),
        ] {
            let flow = flows.classify(identity, &attributes);
            assert_eq!((&*flow.level.name, flow.key.as_deref()), (level, key), "{} {attributes:?}", identity.user);
        }
    }

    #[test]
    fn first_match_with_existing_level_wins() {
        let mut flows = flows();
        let schema = |level: &str, precedence: i64| {
            json!({"metadata": {"name": "own", "uid": "u"}, "spec": {"matchingPrecedence": precedence,
                "priorityLevelConfiguration": {"name": level}, "rules": [{"subjects": [{"kind": "User", "user": {"name": "eve"}}],
                    "resourceRules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["n"]}]}]}})
        };
        let eve = Identity { user: "eve".into(), groups: vec![AUTHENTICATED.into()], ..Identity::default() };
        let level = |flows: &FlowSchemas, namespace| {
            flows.classify(&eve, &resource("list", "", "pods", namespace)).level.name.to_string()
        };
        let (missing, valid) = (schema("missing", 7), schema("workload-high", 7));
        flows.add(&stored("FlowSchema", missing.clone(), 2));
        assert_eq!(level(&flows, "n"), "global-default");
        flows.add(&stored("FlowSchema", valid.clone(), 3));
        flows.remove(&stored("FlowSchema", missing, 2));
        assert_eq!([level(&flows, "n"), level(&flows, "m")], ["workload-high", "global-default"]);
        flows.add(&stored("FlowSchema", schema("system", 8), 4));
        flows.remove(&stored("FlowSchema", valid, 3));
        assert_eq!(level(&flows, "n"), "system", "the schema is reindexed under its new precedence");
    }
}
