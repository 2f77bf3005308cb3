//! The Gateway API: listeners, route attachment and ReferenceGrants.
//! <https://gateway-api.sigs.k8s.io/reference/spec/>
//!
//! Shared by the controller that writes statuses, the nodes that serve traffic, and the API server, which grants nodes
//! the Secrets they need. The kinds are CRDs that users install, so objects are read as untyped JSON. Reasons are those
//! of the specification.

mod listener;
mod listener_set;
mod tls;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use k8s_openapi::api::core::v1::Namespace;
use serde_json::Value;

pub use self::{
    listener::{Listener, PortUsers, Protocol, listeners},
    listener_set::Listeners,
    tls::{ClientValidation, UnresolvedRef},
};
use crate::{
    json::{int, items, non_empty_str, str_field},
    meta::{self, selector::Selector},
    resource::ApiResource,
    validation,
};

pub const GROUP: &str = "gateway.networking.k8s.io";
/// The built-in GatewayClass, present once its CRD is installed.
pub const CLASS: &str = "minik8s";
/// The controller name of the built-in gateway.
pub const CONTROLLER: &str = "minik8s.io/gateway";

/// The limit above which a route is rejected. Nodes keep one routing entry per combination of a route's parents,
/// listeners, hostnames and matches, and the CRD schema alone would allow millions.
const MAX_ROUTE_ENTRIES: usize = 50_000;

/// Each kind with its plural and the version that is read.
const KINDS: [(&str, &str, &str); 10] = [
    ("GatewayClass", "gatewayclasses", "v1"),
    ("Gateway", "gateways", "v1"),
    ("HTTPRoute", "httproutes", "v1"),
    ("GRPCRoute", "grpcroutes", "v1"),
    ("TLSRoute", "tlsroutes", "v1"),
    ("TCPRoute", "tcproutes", "v1"),
    ("UDPRoute", "udproutes", "v1"),
    ("ListenerSet", "listenersets", "v1"),
    ("ReferenceGrant", "referencegrants", "v1beta1"),
    ("BackendTLSPolicy", "backendtlspolicies", "v1"),
];

static KIND_DESCRIPTORS: LazyLock<Vec<Arc<ApiResource>>> = LazyLock::new(|| {
    let kind = |(kind, plural, version): (&'static str, &'static str, &'static str)| {
        Arc::new(ApiResource {
            group: GROUP.into(),
            version: version.into(),
            kind: kind.into(),
            plural: plural.into(),
            namespaced: kind != "GatewayClass",
            has_conversion_webhook: false,
        })
    };
    KINDS.into_iter().map(kind).collect()
});

/// Returns the Gateway API resources that are read.
pub fn kinds() -> &'static [Arc<ApiResource>] {
    &KIND_DESCRIPTORS
}

pub fn kind(plural: &str) -> &'static Arc<ApiResource> {
    let found = KIND_DESCRIPTORS.iter().find(|kind| kind.plural == plural);
    found.unwrap_or_else(|| panic!("{plural} is not a Gateway API resource"))
}

/// Gateway API objects by resource, then by namespace and name.
pub type Objects = BTreeMap<String, BTreeMap<(String, String), Arc<Value>>>;

/// All Gateway API objects, and the namespaces that they select by label.
#[derive(Clone, Copy)]
pub struct GatewayGraph<'a> {
    pub objects: &'a Objects,
    pub namespaces: &'a [Arc<Namespace>],
}

/// A route of any kind.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    pub kind: &'static Arc<ApiResource>,
    pub object: &'a Value,
}

/// An object reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference<'a> {
    pub group: &'a str,
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

/// Returns the conflict resolution key: creation time, then namespace and name.
fn precedence(object: &Value) -> (&str, &str, &str) {
    (meta::creation_timestamp(object), meta::namespace(object), meta::name(object))
}

impl<'a> GatewayGraph<'a> {
    /// Lists the objects not being deleted, oldest first, since the oldest wins a conflict.
    pub fn list_objects(self, plural: &str) -> Vec<&'a Value> {
        let entries = self.objects.get(plural).into_iter().flatten().map(|(_, object)| &**object);
        let mut entries: Vec<&'a Value> = entries.filter(|object| meta::deletion_timestamp(object).is_none()).collect();
        entries.sort_by(|a, b| precedence(a).cmp(&precedence(b)));
        entries
    }

    /// The gateways that the nodes serve.
    pub fn gateways(self) -> Vec<&'a Value> {
        self.list_objects("gateways").into_iter().filter(|gateway| self.is_built_in(gateway)).collect()
    }

    fn is_built_in(self, gateway: &Value) -> bool {
        let class = (String::new(), str_field(&gateway["spec"], "gatewayClassName").to_owned());
        let class = self.objects.get("gatewayclasses").and_then(|entries| entries.get(&class));
        class.is_some_and(|class| str_field(&class["spec"], "controllerName") == CONTROLLER)
    }

    pub fn routes(self) -> Vec<Route<'a>> {
        let kinds = kinds().iter().filter(|kind| kind.kind.ends_with("Route"));
        let entries = kinds
            .flat_map(|kind| self.list_objects(&kind.plural).into_iter().map(move |object| Route { kind, object }));
        let mut entries: Vec<Route<'a>> = entries.collect();
        entries.sort_by(|a, b| precedence(a.object).cmp(&precedence(b.object)));
        entries
    }

    pub fn get(self, plural: &str, to: &Reference<'_>) -> Option<&'a Value> {
        self.objects.get(plural)?.get(&(to.namespace.to_owned(), to.name.to_owned())).map(Arc::as_ref)
    }

    fn built_in_gateway(self, to: &Reference<'_>) -> Option<&'a Value> {
        self.get("gateways", to)
            .filter(|gateway| (to.group, to.kind) == (GROUP, "Gateway") && self.is_built_in(gateway))
    }

    /// Returns a route's `parentRefs` to built-in Gateways and their ListenerSets, each with that object.
    pub fn parents(self, route: Route<'a>) -> Vec<(&'a Value, &'a Value)> {
        let parent = |parent: &'a Value| {
            let to = Reference::parse(parent, (GROUP, "Gateway"), route.namespace());
            let owner = match (to.group, to.kind) {
                (GROUP, "ListenerSet") => self.get("listenersets", &to).filter(|set| self.parent_of_set(set).is_some()),
                _ => self.built_in_gateway(&to),
            };
            Some((parent, owner?))
        };
        items(&route.object["spec"], "parentRefs").iter().filter_map(parent).collect()
    }

    /// Returns the listeners that accept a route, or the reason why none does. The caller also checks
    /// [`Route::has_valid_patterns`], which is too costly to repeat for each parent.
    pub fn attach(
        self,
        listeners: &Listeners<'a>,
        route: Route<'a>,
        (parent, owner): (&Value, &'a Value),
    ) -> Result<Vec<Listener<'a>>, &'static str> {
        let (section, port, hosts) = (non_empty_str(parent, "sectionName"), int(parent, "port"), route.hosts());
        let mut candidates = listeners.of(owner).to_vec();
        candidates.retain(|listener| {
            section.is_none_or(|name| name == listener.name) && port.is_none_or(|port| port == i64::from(listener.port))
        });
        if candidates.is_empty() {
            return Err("NoMatchingParent");
        }
        candidates.retain(|listener| {
            listener.kinds().iter().any(|kind| *kind == route.kind.kind)
                && self.selects(&listener.raw["allowedRoutes"]["namespaces"], listener.owner, route.namespace())
        });
        if candidates.is_empty() {
            return Err("NotAllowedByListeners");
        }
        candidates.retain(|listener| hosts.iter().any(|host| hostnames_intersect(host, listener.host)));
        let matches: usize = route.rules().iter().map(|rule| items(rule, "matches").len().max(1)).sum();
        let pairs = candidates
            .iter()
            .flat_map(|listener| hosts.iter().filter(|host| hostnames_intersect(host, listener.host)))
            .count();
        if items(&route.object["spec"], "parentRefs").len() * pairs * matches > MAX_ROUTE_ENTRIES {
            return Err("UnsupportedValue");
        }
        if candidates.is_empty() { Err("NoMatchingListenerHostname") } else { Ok(candidates) }
    }

    /// Whether the `namespaces` of `owner`'s `allowedRoutes` or `allowedListeners` select a namespace.
    fn selects(self, from: &Value, owner: &Value, namespace: &str) -> bool {
        match str_field(from, "from") {
            "All" => true,
            "Selector" => {
                let selector = Selector::from_json(&from["selector"]).unwrap_or(Selector::nothing());
                let found =
                    self.namespaces.iter().find(|candidate| candidate.metadata.name.as_deref() == Some(namespace));
                found.is_some_and(|found| selector.matches(found.metadata.labels.as_ref()))
            }
            "None" => false,
            _ => meta::namespace(owner) == namespace,
        }
    }

    /// Returns whether an object of `kind` in `namespace` may refer to `to`: within its own namespace, or by a
    /// ReferenceGrant.
    pub fn permits(self, kind: &str, namespace: &str, to: &Reference<'_>) -> bool {
        let is_from = |from: &Value| is_kind(from, kind) && str_field(from, "namespace") == namespace;
        let is_to = |target: &Value| {
            let name = non_empty_str(target, "name");
            (str_field(target, "group"), str_field(target, "kind")) == (to.group, to.kind)
                && name.is_none_or(|name| name == to.name)
        };
        let is_granting = |grant: &Value| {
            let spec = &grant["spec"];
            meta::deletion_timestamp(grant).is_none()
                && items(spec, "from").iter().any(is_from)
                && items(spec, "to").iter().any(is_to)
        };
        // Called for every route, so scan only the target namespace's grants.
        let entries = self.objects.get("referencegrants").into_iter();
        let from_target_namespace =
            entries.flat_map(|entries| entries.range((to.namespace.to_owned(), String::new())..));
        let mut target_grants = from_target_namespace.take_while(|((namespace, _), _)| namespace == to.namespace);
        to.namespace == namespace || target_grants.any(|(_, grant)| is_granting(grant))
    }

    /// Resolves a `backendRef` to a Service and port, or returns the reason for failing.
    pub fn service(self, route: Route<'a>, raw: &'a Value) -> Result<(Reference<'a>, i32), &'static str> {
        let to = Reference::parse(raw, ("", "Service"), route.namespace());
        if (to.group, to.kind) != ("", "Service") {
            return Err("InvalidKind");
        }
        if !self.permits(&route.kind.kind, route.namespace(), &to) {
            return Err("RefNotPermitted");
        }
        let port = int(raw, "port").and_then(|port| i32::try_from(port).ok());
        port.map(|port| (to, port)).ok_or("BackendNotFound")
    }
}

impl<'a> Route<'a> {
    pub fn namespace(self) -> &'a str {
        meta::namespace(self.object)
    }

    /// Returns the route's hostnames. An empty one matches any host.
    pub fn hosts(self) -> Vec<&'a str> {
        let hostnames: Vec<&str> = items(&self.object["spec"], "hostnames").iter().filter_map(Value::as_str).collect();
        if hostnames.is_empty() { vec![""] } else { hostnames }
    }

    pub fn rules(self) -> &'a [Value] {
        items(&self.object["spec"], "rules")
    }

    /// Returns the compilation budget for each of the route's regular expressions.
    pub fn pattern_budget(self) -> validation::regex::Budget {
        validation::regex::Budget::shared_by(self.pattern_matches().count())
    }

    /// Whether all its regular expressions compile within the budget, according to `compiles`.
    pub fn has_valid_patterns(self, mut compiles: impl FnMut(&str, validation::regex::Budget) -> bool) -> bool {
        let budget = self.pattern_budget();
        self.pattern_matches().all(|matcher| {
            compiles(&anchored_pattern(matcher), budget)
                && ["value", "service", "method"]
                    .iter()
                    .all(|key| validation::regex::is_valid_pattern(str_field(matcher, key)))
        })
    }

    /// Its path, method, header and query matches of the type `RegularExpression`.
    fn pattern_matches(self) -> impl Iterator<Item = &'a Value> {
        let matches = self.rules().iter().flat_map(|rule| items(rule, "matches"));
        let parts = matches.flat_map(|route_match| {
            let single = [&route_match["path"], &route_match["method"]];
            single.into_iter().chain(items(route_match, "headers")).chain(items(route_match, "queryParams"))
        });
        parts.filter(|matcher| str_field(matcher, "type") == "RegularExpression")
    }
}

/// Returns the pattern of a `RegularExpression` match, anchored at both ends. A gRPC method match becomes a pattern for
/// the path `/service/method`.
pub fn anchored_pattern(matcher: &Value) -> String {
    const ANY: &str = "[^/]+";
    match (non_empty_str(matcher, "service"), non_empty_str(matcher, "method")) {
        (None, None) => format!("^(?:{})$", str_field(matcher, "value")),
        (service, method) => format!("^/(?:{})/(?:{})$", service.unwrap_or(ANY), method.unwrap_or(ANY)),
    }
}

impl<'a> Reference<'a> {
    /// Parses a reference, with defaults for its group, kind and namespace.
    pub fn parse(raw: &'a Value, defaults: (&'a str, &'a str), default_namespace: &'a str) -> Reference<'a> {
        let optional = |key: &str| raw.get(key).and_then(Value::as_str);
        Reference {
            group: optional("group").unwrap_or(defaults.0),
            kind: optional("kind").unwrap_or(defaults.1),
            namespace: non_empty_str(raw, "namespace").unwrap_or(default_namespace),
            name: str_field(raw, "name"),
        }
    }
}

/// Returns whether a reference names this Gateway API kind. The group is optional.
fn is_kind(raw: &Value, kind: &str) -> bool {
    str_field(raw, "kind") == kind && raw.get("group").and_then(Value::as_str).is_none_or(|group| group == GROUP)
}

/// Returns whether two hostnames intersect. `*.a` matches by suffix, and an empty one matches any.
pub fn hostnames_intersect(a: &str, b: &str) -> bool {
    match (a.strip_prefix('*'), b.strip_prefix('*')) {
        _ if a.is_empty() || b.is_empty() => true,
        (None, None) => a == b,
        (Some(suffix), None) => b.ends_with(suffix),
        (None, Some(suffix)) => a.ends_with(suffix),
        (Some(a), Some(b)) => a.ends_with(b) || b.ends_with(a),
    }
}

/// Iterates over a BackendTLSPolicy's target Services, each with a port name, or empty for all ports.
pub fn targets(policy: &Value) -> impl Iterator<Item = (&str, &str)> {
    let targets = items(&policy["spec"], "targetRefs").iter();
    let services = targets.filter(|to| (str_field(to, "group"), str_field(to, "kind")) == ("", "Service"));
    services.map(|to| (str_field(to, "name"), str_field(to, "sectionName")))
}

/// Returns the names of a policy's CA ConfigMaps, or the reason for failing.
pub fn ca_config_maps(policy: &Value) -> Result<Vec<&str>, &'static str> {
    let references = items(&policy["spec"]["validation"], "caCertificateRefs").iter();
    let check = |to| match (str_field(to, "group"), str_field(to, "kind")) {
        ("", "ConfigMap") => Ok(str_field(to, "name")),
        _ => Err("InvalidKind"),
    };
    references.map(check).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Builds `Objects` that include a built-in class.
    fn objects(entries: Value) -> Objects {
        let mut objects = Objects::new();
        let class = json!({"metadata": {"name": "own"}, "spec": {"controllerName": CONTROLLER}});
        let raw = entries.as_object().expect("kinds").iter();
        let raw = raw.flat_map(|(plural, entries)| {
            entries.as_array().expect("objects").iter().map(move |item| (&**plural, item))
        });
        for (plural, object) in raw.chain([("gatewayclasses", &class)]) {
            let key = (meta::namespace(object).to_owned(), meta::name(object).to_owned());
            objects.entry(plural.to_owned()).or_default().insert(key, Arc::new(object.clone()));
        }
        objects
    }

    fn namespace(name: &str, team: &str) -> Arc<Namespace> {
        Arc::new(from_value(json!({"metadata": {"name": name, "labels": {"team": team}}})).expect("a namespace"))
    }

    #[test]
    fn attaches_routes_to_matching_listeners() {
        let listener = |name: &str, port: u16, host: &str, allowed: Value| {
            json!({"name": name, "port": port,
            "protocol": "HTTP", "hostname": host, "allowedRoutes": allowed})
        };
        let from_all = json!({"from": "All"});
        let selector = json!({"from": "Selector", "selector": {"matchLabels": {"team": "a"}}});
        let gateway = json!({"metadata": {"name": "g", "namespace": "n"}, "spec": {"gatewayClassName": "own", "listeners": [
            listener("same", 80, "", json!({})),
            listener("all", 81, "*.example.com", json!({"namespaces": from_all})),
            listener("team", 82, "a.org", json!({"namespaces": selector})),
            listener("grpc", 83, "", json!({"namespaces": from_all, "kinds": [{"kind": "GRPCRoute"}]})),
        ]}});
        let namespaces = [namespace("n", "b"), namespace("a", "a")];
        for (from, parent, hosts, expected) in [
            ("n", json!({}), json!([]), Ok("same all")),
            ("n", json!({"sectionName": "all"}), json!([]), Ok("all")),
            ("n", json!({"port": 81}), json!(["x.y.example.com"]), Ok("all")),
            ("n", json!({"port": 84}), json!([]), Err("NoMatchingParent")),
            ("n", json!({"sectionName": "same", "port": 81}), json!([]), Err("NoMatchingParent")),
            ("a", json!({}), json!([]), Ok("all team")),
            ("a", json!({}), json!(["*.org"]), Ok("team")),
            ("a", json!({"port": 80}), json!([]), Err("NotAllowedByListeners")),
            ("n", json!({"port": 83}), json!([]), Err("NotAllowedByListeners")),
            ("a", json!({"port": 81}), json!(["example.com", "*.org"]), Err("NoMatchingListenerHostname")),
        ] {
            let mut to = json!({"name": "g", "namespace": "n"});
            to.as_object_mut().expect("a parent").extend(parent.as_object().expect("an object").clone());
            let route =
                json!({"metadata": {"name": "r", "namespace": from}, "spec": {"parentRefs": [to], "hostnames": hosts}});
            let objects = objects(json!({"gateways": [gateway], "httproutes": [route]}));
            let graph = GatewayGraph { objects: &objects, namespaces: &namespaces };
            let route = graph.routes()[0];
            let attached = graph.attach(&graph.listeners(), route, graph.parents(route)[0]);
            let names =
                attached.map(|entries| entries.iter().map(|listener| listener.name).collect::<Vec<_>>().join(" "));
            assert_eq!(names.as_deref().map_err(|reason| *reason), expected, "{from} {parent} {hosts}");
        }
        let invalid = json!([{"matches": [{"headers": [{"type": "RegularExpression", "value": "("}]}]}]);
        let route = json!({"metadata": {"name": "r", "namespace": "n"}, "spec": {"parentRefs": [{"name": "g"}], "rules": invalid}});
        let entries = objects(json!({"gateways": [gateway], "httproutes": [route]}));
        let graph = GatewayGraph { objects: &entries, namespaces: &namespaces };
        assert!(!graph.routes()[0].has_valid_patterns(|text, budget| budget.compile(text).is_some()));
        let other = json!({"metadata": {"name": "g", "namespace": "n"}, "spec": {"gatewayClassName": "nginx"}});
        let objects = objects(json!({"gateways": [other]}));
        assert!(
            GatewayGraph { objects: &objects, namespaces: &[] }.gateways().is_empty(),
            "the gateway has another controller"
        );
    }

    #[test]
    fn rejected_listeners_have_reasons() {
        let gateway = json!({"spec": {"listeners": [
            {"name": "a", "port": 80, "protocol": "HTTP"},
            {"name": "b", "port": 1, "protocol": "SCTP"},
            {"name": "c", "port": 443, "protocol": "TLS", "tls": {"mode": "Passthrough"}, "hostname": "a.org"},
            {"name": "d", "port": 443, "protocol": "HTTPS", "hostname": "b.org"},
            {"name": "e", "port": 90, "protocol": "HTTP"},
            {"name": "f", "port": 90, "protocol": "HTTPS"},
        ]}});
        let conflict = Some("ProtocolConflict");
        let rejection: Vec<_> = listeners(&gateway).iter().map(|listener| listener.rejection).collect();
        assert_eq!(rejection, [None, Some("UnsupportedProtocol"), None, None, conflict, conflict]);
        assert_eq!(listeners(&gateway)[2].kinds(), ["TLSRoute"]);
        for (protocols, expected) in [(["TCP", "UDP"], None), (["HTTP", "UDP"], None), (["TCP", "HTTP"], conflict)] {
            let on_one_port = protocols.map(|protocol| json!({"name": protocol, "port": 53, "protocol": protocol}));
            let gateway = json!({"spec": {"listeners": on_one_port}});
            assert!(listeners(&gateway).iter().all(|listener| listener.rejection == expected), "{protocols:?}");
        }
        let before_v1_4 =
            json!({"spec": {"listeners": [{"port": 443, "protocol": "HTTPS", "tls": {"frontendValidation": {}}}]}});
        assert_eq!(listeners(&before_v1_4)[0].rejection, Some("UnsupportedValue"));
    }

    #[test]
    fn intersects_hostnames() {
        for (a, b, expected) in [
            ("", "a.org", true),
            ("a.org", "a.org", true),
            ("*.org", "a.b.org", true),
            ("org", "*.org", false),
            ("*.a.org", "*.org", true),
            ("*.a.org", "*.b.org", false),
        ] {
            assert_eq!((hostnames_intersect(a, b), hostnames_intersect(b, a)), (expected, expected), "{a} {b}");
        }
    }

    #[test]
    fn cross_namespace_refs_need_a_grant() {
        let grant = json!({"metadata": {"name": "x", "namespace": "there"}, "spec": {
            "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "here"}],
            "to": [{"group": "", "kind": "Service", "name": "web"}]}});
        let route = json!({"metadata": {"name": "r", "namespace": "here"}});
        let objects = objects(json!({"referencegrants": [grant], "httproutes": [route]}));
        let graph = GatewayGraph { objects: &objects, namespaces: &[] };
        let route = graph.routes()[0];
        for (to, expected) in [
            (json!({"name": "own", "port": 80}), Ok(("here", 80))),
            (json!({"name": "web", "namespace": "there", "port": 80}), Ok(("there", 80))),
            (json!({"name": "other", "namespace": "there", "port": 80}), Err("RefNotPermitted")),
            (json!({"name": "web", "namespace": "elsewhere", "port": 80}), Err("RefNotPermitted")),
            (json!({"name": "web", "kind": "Bucket", "group": "x.org"}), Err("InvalidKind")),
        ] {
            assert_eq!(graph.service(route, &to).map(|(to, port)| (to.namespace, port)), expected, "{to}");
        }
        assert!(!graph.permits(
            "Gateway",
            "here",
            &Reference { group: "", kind: "Service", namespace: "there", name: "web" }
        ));
    }
}
