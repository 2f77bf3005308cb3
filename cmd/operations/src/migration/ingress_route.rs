//! Turns Traefik's IngressRoutes into Ingresses, where those get and handle the same requests. Pure.
//!
//! Invariant: no Ingress gets a request that Traefik gave to another route, whose Middlewares may have guarded it.

mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    net::{ingress_class::LEGACY_CLASS_ANNOTATION, middleware},
};
use serde_json::{Value, json};

use self::rule::Match;
use super::object::{GroupKind, ObjectId, group_kind};

const ENTRY_POINTS: [&str; 2] = ["web", "websecure"];
const CRD_PROVIDER: &str = "@kubernetescrd";
const ROUTER_PREFIX: &str = "traefik.ingress.kubernetes.io/router.";

const GROUPS: [&str; 2] = ["traefik.io", "traefik.containo.us"];
const CHART_CONFIG: GroupKind<'static> = ("helm.cattle.io", "HelmChartConfig");
/// Traefik uses TLS for a Service's port of this number, or with a name that begins with `https`.
const HTTPS_PORT: u16 = 443;

/// The Ingresses of each IngressRoute, or the end of a sentence on why it has none.
pub type Conversions = BTreeMap<ObjectId, Result<Vec<Converted>, String>>;

pub struct Converted {
    pub ingress: Value,
    pub priority: i64,
}

/// What decides how the source's Traefik handles a request.
pub struct Routing {
    /// Of the kinds of [`decides_routing`], in all namespaces; and Services and Ingresses.
    objects: Vec<Value>,
    is_incomplete: bool,
}

/// One route of an IngressRoute.
struct Router<'a> {
    id: ObjectId,
    matches: Vec<Match>,
    /// Of the routers that match a request, Traefik takes the one with the highest.
    priority: i64,
    entry_points: BTreeSet<&'a str>,
}

pub fn is_kind(object: &Value) -> bool {
    matches!(group_kind(object), (group, "IngressRoute") if GROUPS.contains(&group))
}

/// Whether objects of a kind affect the routes of other namespaces.
pub fn decides_routing((group, kind): GroupKind<'_>) -> bool {
    GROUPS.contains(&group) && matches!(kind, "IngressRoute" | "TLSOption") || (group, kind) == CHART_CONFIG
}

impl Routing {
    pub fn of(objects: &[Value], is_incomplete: bool) -> Routing {
        let is_needed = |it: &&Value| {
            decides_routing(group_kind(it))
                || matches!(group_kind(it), ("", "Service") | ("networking.k8s.io", "Ingress"))
        };
        Routing { objects: objects.iter().filter(is_needed).cloned().collect(), is_incomplete }
    }

    /// Converts the selected IngressRoutes. Another one counts as converted if the target has its Ingresses.
    pub fn convert(&self, selected: &BTreeSet<ObjectId>, target: &BTreeMap<ObjectId, Value>) -> Conversions {
        let ingress_routes = || self.objects.iter().filter(|object| is_kind(object));
        let mut conversions = Conversions::new();
        for ingress_route in ingress_routes() {
            let id = ObjectId::of(ingress_route);
            let is_free = |Converted { ingress, .. }: &Converted| match target.get(&ObjectId::of(ingress)) {
                Some(existing) => existing["spec"]["rules"] == ingress["spec"]["rules"],
                None => selected.contains(&id) && self.find(&ObjectId::of(ingress)).is_none(),
            };
            let conversion = self.check_settings(ingress_route).and_then(|()| ingresses(ingress_route));
            let conversion = conversion.and_then(|converted| {
                require(converted.iter().all(is_free), "another Ingress has the name that it would get")?;
                Ok(converted)
            });
            conversions.insert(id, conversion);
        }
        let routers = Vec::from_iter(ingress_routes().flat_map(routers));
        // Each IngressRoute that is given up can take others with it.
        while let Some((router, other)) = find_misrouting(&routers, &conversions) {
            let reason = if router.id == other.id {
                "the priority of its routes is not the order of their paths' lengths".to_owned()
            } else {
                format!("it would get requests of {}", other.id)
            };
            conversions.insert(router.id.clone(), Err(reason));
        }
        conversions.retain(|id, _| selected.contains(id));
        conversions
    }

    /// Fails if something outside an IngressRoute changes what Traefik does with its requests.
    fn check_settings(&self, ingress_route: &Value) -> Result<(), String> {
        require(!self.is_incomplete, "this user cannot read Traefik's objects in other namespaces")?;
        let config = self.find(&ObjectId::new(CHART_CONFIG, "kube-system", "traefik")).unwrap_or(&Value::Null);
        let values = config["spec"].to_string().to_lowercase().replace([' ', '\\', '"'], "");
        require(!values.contains("middlewares"), "Traefik's HelmChartConfig may add Middlewares to it")?;
        let asks_for_certificates = |it: &Value| {
            group_kind(it).1 == "TLSOption" && meta::name(it) == "default" && it["spec"]["clientAuth"].is_object()
        };
        let has_tls = entry_points(&ingress_route["spec"]).contains("websecure");
        require(!has_tls || !self.objects.iter().any(asks_for_certificates), "the default TLSOption has clientAuth")?;

        let namespace = meta::namespace(ingress_route);
        let allows_other_namespaces =
            [":true", "=true"].iter().any(|it| values.contains(&format!("crossnamespace{it}")));
        let is_own = |reference: &Value| {
            !str_field(reference, "name").ends_with(CRD_PROVIDER)
                && non_empty_str(reference, "namespace").is_none_or(|it| it == namespace)
        };
        for route in items(&ingress_route["spec"], "routes") {
            let is_allowed = allows_other_namespaces || items(route, "middlewares").iter().all(is_own);
            require(is_allowed, "it names a Middleware of another namespace, and Traefik has no allowCrossNamespace")?;
            items(route, "services").iter().try_for_each(|reference| self.check_service(reference, namespace))?;
        }
        Ok(())
    }

    fn check_service(&self, reference: &Value, namespace: &str) -> Result<(), String> {
        let id = ObjectId::new(("", "Service"), namespace, str_field(reference, "name"));
        let spec = self.find(&id).map_or(&Value::Null, |service| &service["spec"]);
        require(spec["type"] != "ExternalName", "a route leads to an ExternalName Service")?;
        let is_named = |port: &&Value| port["port"] == reference["port"] || port["name"] == reference["port"];
        let port = items(spec, "ports").iter().find(is_named).unwrap_or(reference);
        let may_use_tls =
            port["port"] == HTTPS_PORT || port != reference && str_field(port, "name").starts_with("https");
        require(!may_use_tls, "a route leads to a Service's port for HTTPS")
    }

    fn find(&self, id: &ObjectId) -> Option<&Value> {
        self.objects.iter().find(|object| meta::name(object) == id.name && ObjectId::of(object) == *id)
    }
}

/// Returns a router whose Ingress would get a request that Traefik may give to the second one.
fn find_misrouting<'a>(
    routers: &'a [Router<'a>],
    conversions: &Conversions,
) -> Option<(&'a Router<'a>, &'a Router<'a>)> {
    let is_converted = |router: &Router<'_>| conversions[&router.id].is_ok();
    let converted = routers.iter().filter(|router| is_converted(router));
    converted.flat_map(|router| routers.iter().map(move |other| (router, other))).find(|(router, other)| {
        let takes = |own: &Match, theirs: &Match| {
            own.overlaps(theirs) && (!is_converted(other) || own.ingress_rank() >= theirs.ingress_rank())
        };
        !std::ptr::eq(*router, *other)
            && other.priority >= router.priority
            && !router.entry_points.is_disjoint(&other.entry_points)
            && router.matches.iter().any(|own| other.matches.iter().any(|theirs| takes(own, theirs)))
    })
}

fn routers(ingress_route: &Value) -> impl Iterator<Item = Router<'_>> {
    items(&ingress_route["spec"], "routes").iter().map(move |route| Router {
        id: ObjectId::of(ingress_route),
        matches: rule::parse(str_field(route, "match")),
        priority: priority(route),
        entry_points: entry_points(&ingress_route["spec"]),
    })
}

fn priority(route: &Value) -> i64 {
    route["priority"].as_i64().filter(|priority| *priority != 0).unwrap_or(str_field(route, "match").len() as i64)
}

/// A router with `tls` gets no plain requests.
fn entry_points(spec: &Value) -> BTreeSet<&str> {
    let mut names = BTreeSet::from_iter(items(spec, "entryPoints").iter().filter_map(Value::as_str));
    if names.is_empty() {
        names.extend(ENTRY_POINTS);
    }
    if spec["tls"].is_object() {
        names.remove("web");
    }
    names
}

/// Each route gets its own Ingress, since Middlewares apply to a whole one.
fn ingresses(ingress_route: &Value) -> Result<Vec<Converted>, String> {
    let spec = &ingress_route["spec"];
    let class = meta::annotation(ingress_route, LEGACY_CLASS_ANNOTATION).or(spec["ingressClassName"].as_str());
    require(class.is_none_or(|class| class == "traefik"), "it is for another instance of Traefik")?;
    require_only(spec, "spec", &["entryPoints", "routes", "tls", "ingressClassName"])?;
    require_only(&spec["tls"], "tls", &["secretName", "certResolver", "domains"])?;
    let entry_points = Vec::from_iter(entry_points(spec));
    let is_known = !entry_points.is_empty() && entry_points.iter().all(|name| ENTRY_POINTS.contains(name));
    require(is_known, "its entry points are not web and websecure")?;

    let mut annotations = json!({format!("{ROUTER_PREFIX}entrypoints"): entry_points.join(",")});
    if let Some(resolver) = non_empty_str(&spec["tls"], "certResolver") {
        annotations[format!("{ROUTER_PREFIX}tls.certresolver")] = resolver.into();
    }
    let namespace = meta::namespace(ingress_route);
    let mut ingresses = Vec::new();
    for (index, route) in items(spec, "routes").iter().enumerate() {
        let name = format!("{}-route-{}", meta::name(ingress_route), index + 1);
        let mut ingress = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
            "spec": ingress_spec(route, &spec["tls"], namespace)?,
        });
        let middlewares = items(route, "middlewares").iter().map(|it| middleware_name(it, namespace));
        let middlewares = Vec::from_iter(middlewares).join(",");
        if !middlewares.is_empty() {
            meta::set_annotation(&mut ingress, middleware::ANNOTATION, &middlewares);
        }
        ingresses.push(Converted { ingress, priority: priority(route) });
    }
    Ok(ingresses)
}

fn ingress_spec(route: &Value, tls: &Value, namespace: &str) -> Result<Value, String> {
    require_only(route, "a route", &["kind", "match", "priority", "middlewares", "services", "syntax"])?;
    let matches = rule::parse(str_field(route, "match"));
    let is_plain = matches.iter().all(|it| !it.is_partial && it.host.is_some());
    require(is_plain, "a rule is not a Host with at most one Path, or a PathPrefix that does not end in /")?;
    let backend = backend(items(route, "services"), namespace)?;
    let rules = matches.iter().map(|Match { host, path, .. }| {
        let (text, path_type) = match path {
            None => ("/", "Prefix"),
            Some(path) if path.is_exact => (path.text.as_str(), "Exact"),
            Some(path) => (path.text.as_str(), "ImplementationSpecific"),
        };
        json!({"host": host, "http": {"paths": [{"path": text, "pathType": path_type, "backend": backend}]}})
    });
    let mut spec = json!({"ingressClassName": ingress_config::acme::class_name(), "rules": Vec::from_iter(rules)});
    if let Some(secret) = non_empty_str(tls, "secretName") {
        let hosts = BTreeSet::from_iter(matches.iter().flat_map(|it| &it.host));
        spec["tls"] = json!([{"hosts": hosts, "secretName": secret}]);
    }
    Ok(spec)
}

fn backend(services: &[Value], namespace: &str) -> Result<Value, String> {
    let [service] = services else { return Err("a route does not have exactly one Service".to_owned()) };
    let fields = ["name", "port", "kind", "namespace", "scheme", "passHostHeader", "weight", "nativeLB"];
    require_only(service, "a Service", &fields)?;
    let has = |key: &str, expected: Value| service.get(key).is_none_or(|value| *value == expected);
    require(has("kind", "Service".into()), "a route leads to a TraefikService")?;
    require(has("namespace", namespace.into()), "a route leads to another namespace")?;
    require(has("scheme", "http".into()), "a Service has a scheme other than http")?;
    require(has("passHostHeader", true.into()), "a Service has passHostHeader: false")?;
    let port = match &service["port"] {
        Value::Number(number) => json!({"number": number}),
        Value::String(name) => name.parse::<u16>().map_or(json!({"name": name}), |number| json!({"number": number})),
        _ => return Err("a Service has no port".to_owned()),
    };
    Ok(json!({"service": {"name": service["name"], "port": port}}))
}

fn middleware_name(reference: &Value, namespace: &str) -> String {
    match str_field(reference, "name") {
        name if name.contains('@') => name.to_owned(),
        name => middleware_reference(non_empty_str(reference, "namespace").unwrap_or(namespace), name),
    }
}

/// As Traefik does, replaces each run of other characters than letters and digits with a dash.
fn middleware_reference(namespace: &str, name: &str) -> String {
    let words = [namespace, name].into_iter().flat_map(|text| text.split(|it: char| !it.is_ascii_alphanumeric()));
    Vec::from_iter(words.filter(|word| !word.is_empty())).join("-") + CRD_PROVIDER
}

fn require_only(object: &Value, subject: &str, known: &[&str]) -> Result<(), String> {
    let unknown = object.as_object().into_iter().flatten().find(|(key, _)| !known.contains(&key.as_str()));
    unknown.map_or(Ok(()), |(key, _)| Err(format!("{subject} has the field {key}")))
}

fn require(condition: bool, reason: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason.to_owned()) }
}
