//! API discovery (legacy and aggregated) and the OpenAPI v2 and v3 endpoints.

use std::{
    io::{self, Write},
    sync::Arc,
};

use api::{
    json::{is_true, str_field},
    resource::api_version,
};
use axum::body::Body;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, Response, StatusCode, header};
use kinds::{
    catalog::{AggregatedApi, Catalog},
    kind::{Kind, Subresource},
    openapi::{self, swagger::Encoding},
    status::Status,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{
    app::App,
    crd_watch::ServedKinds,
    endpoints::discovery_cache::Document,
    request::negotiation::{self, Form, header_text},
    response::{self, caches::ResponseCaches},
};

/// Forms of `/api` and `/apis`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DiscoveryForm {
    Legacy,
    V2beta1,
    V2,
}

impl DiscoveryForm {
    fn content_type(self) -> &'static str {
        match self {
            Self::Legacy => "application/json",
            Self::V2beta1 => "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList",
            Self::V2 => "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
        }
    }

    /// Picks the first supported form in an `Accept` header, defaulting to legacy JSON.
    fn accepted(accept: &str) -> Self {
        let form = |clause: &str| {
            let has_parameter = |parameter: &str| clause.split(';').any(|p| p.trim() == parameter);
            let aggregated = has_parameter("g=apidiscovery.k8s.io") && has_parameter("as=APIGroupDiscoveryList");
            match clause.split(';').next()?.trim() {
                "application/json" if aggregated && has_parameter("v=v2") => Some(Self::V2),
                "application/json" if aggregated && has_parameter("v=v2beta1") => Some(Self::V2beta1),
                "application/json" | "*/*" | "application/*" if !clause.contains("as=") => Some(Self::Legacy),
                _ => None,
            }
        };
        accept.split(',').find_map(form).unwrap_or(Self::Legacy)
    }
}

/// Groups with their versions, in the order of the catalog.
fn group_versions(catalog: &Catalog) -> Vec<(&str, Vec<&str>)> {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    let local = catalog.served().map(|kind| (&*kind.group, &*kind.version));
    let aggregated_apis = catalog.aggregated_apis().iter().map(|remote| (&*remote.group, &*remote.version));
    for (group, version) in local.chain(aggregated_apis) {
        match groups.iter_mut().find(|(name, _)| *name == group) {
            Some((_, versions)) if versions.contains(&version) => {}
            Some((_, versions)) => versions.push(version),
            None => groups.push((group, vec![version])),
        }
    }
    groups
}

fn kinds<'a>(catalog: &'a Catalog, group: &'a str, version: &'a str) -> impl Iterator<Item = &'a Arc<Kind>> {
    catalog.served().filter(move |k| k.group == group && k.version == version)
}

/// `/api`
pub fn core(app: &App, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let catalog = app.kinds.catalog();
    let form = DiscoveryForm::accepted(header_text(headers, header::ACCEPT));
    let build = || match form {
        DiscoveryForm::Legacy => json!({
            "kind": "APIVersions", "versions": ["v1"],
            "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0",
                "serverAddress": app.cluster.network.advertised.authority()}],
        }),
        form => aggregated(&catalog, form, |group| group.is_empty()),
    };
    Ok(app.caches.documents.get(&catalog, &format!("/api {form:?}"), build).respond(form.content_type(), headers))
}

/// `/apis`
pub fn groups(kinds: &ServedKinds, caches: &ResponseCaches, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let catalog = kinds.catalog();
    let form = DiscoveryForm::accepted(header_text(headers, header::ACCEPT));
    let build = || match form {
        DiscoveryForm::Legacy => {
            let groups = group_versions(&catalog).into_iter().filter(|(group, _)| !group.is_empty());
            let groups: Vec<_> = groups.map(|(group, versions)| api_group(group, &versions)).collect();
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        }
        form => aggregated(&catalog, form, |group| !group.is_empty()),
    };
    Ok(caches.documents.get(&catalog, &format!("/apis {form:?}"), build).respond(form.content_type(), headers))
}

fn api_group(group: &str, versions: &[&str]) -> Value {
    let version = |v: &&str| json!({"groupVersion": format!("{group}/{v}"), "version": v});
    let entries: Vec<Value> = versions.iter().map(version).collect();
    json!({"name": group, "versions": entries, "preferredVersion": entries.first()})
}

/// `/apis/apps`
pub fn group(catalog: &Catalog, group: &str, form: Form) -> Result<Response<Body>, Status> {
    let found = group_versions(catalog).into_iter().find(|(name, _)| !name.is_empty() && *name == group);
    let (name, versions) = found.ok_or_else(Status::no_such_resource)?;
    let mut entry = api_group(name, &versions);
    entry["kind"] = "APIGroup".into();
    entry["apiVersion"] = "v1".into();
    Ok(response::value(StatusCode::OK, form, &entry))
}

/// `/apis/apps/v1`
pub fn version(catalog: &Catalog, group: &str, version: &str, form: Form) -> Result<Response<Body>, Status> {
    let resources: Vec<Value> = kinds(catalog, group, version).flat_map(|kind| legacy_resources(kind)).collect();
    if resources.is_empty() {
        return Err(Status::no_such_resource());
    }
    let list = json!({
        "kind": "APIResourceList", "apiVersion": "v1",
        "groupVersion": api_version(group, version), "resources": resources,
    });
    Ok(response::value(StatusCode::OK, form, &list))
}

fn subresources(kind: &Kind) -> Vec<&Arc<Subresource>> {
    let mut subresources: Vec<&Arc<Subresource>> = kind.subresources.iter().collect();
    subresources.sort_by(|a, b| a.name.cmp(&b.name));
    subresources
}

fn legacy_resources(kind: &Kind) -> Vec<Value> {
    let mut main = json!({
        "name": kind.plural, "singularName": kind.singular, "namespaced": kind.namespaced(), "kind": kind.kind,
        "verbs": kind.verbs,
    });
    add_names(kind, &mut main);
    if kind.verbs.contains(&"get") && !kind.is_computed {
        main["storageVersionHash"] = storage_version_hash(kind).into();
    }
    let subresource_entry = |subresource: &Arc<Subresource>| {
        let (group, version, kind_name) = subresource.body_gvk(kind);
        let mut entry = json!({
            "name": format!("{}/{}", kind.plural, subresource.name), "singularName": "", "namespaced": kind.namespaced(),
            "kind": kind_name, "verbs": subresource.verbs,
        });
        if (group, version) != (&*kind.group, &*kind.version) {
            entry["group"] = group.into();
            entry["version"] = version.into();
        }
        entry
    };
    std::iter::once(main).chain(subresources(kind).into_iter().map(subresource_entry)).collect()
}

/// Computes `storageVersionHash`. A change tells clients to migrate stored objects.
fn storage_version_hash(kind: &Kind) -> String {
    let stored = kind.alias.as_ref().map_or(kind, |alias| &*alias.stored);
    let api_version = stored.stored_as.clone().unwrap_or_else(|| format!("{}/{}", stored.group, stored.version).into());
    BASE64_STANDARD.encode(&Sha256::digest(format!("{api_version}/{}", stored.kind))[..8])
}

fn add_names(kind: &Kind, entry: &mut Value) {
    for (field, names) in [("shortNames", &kind.short_names), ("categories", &kind.categories)] {
        if !names.is_empty() {
            entry[field] = json!(names);
        }
    }
}

fn aggregated(catalog: &Catalog, form: DiscoveryForm, includes_group: impl Fn(&str) -> bool) -> Value {
    let items: Vec<Value> = group_versions(catalog)
        .into_iter()
        .filter(|(group, _)| includes_group(group))
        .map(|(group, versions)| {
            let metadata = if group.is_empty() { json!({}) } else { json!({"name": group}) };
            let versions: Vec<Value> = versions
                .into_iter()
                .map(|v| {
                    let remote = catalog.aggregated_api(group, v);
                    let resources: Vec<Value> = match remote {
                        Some(remote) => remote_resources(remote),
                        None => kinds(catalog, group, v).map(|kind| aggregated_resource(kind)).collect(),
                    };
                    // `Stale` tells clients that the list may be incomplete.
                    let is_fresh = remote.is_none_or(|remote| remote.available);
                    let freshness = if is_fresh { "Current" } else { "Stale" };
                    json!({"version": v, "resources": resources, "freshness": freshness})
                })
                .collect();
            json!({"metadata": metadata, "versions": versions})
        })
        .collect();
    let version = if form == DiscoveryForm::V2 { "v2" } else { "v2beta1" };
    json!({
        "kind": "APIGroupDiscoveryList", "apiVersion": format!("apidiscovery.k8s.io/{version}"), "metadata": {},
        "items": items,
    })
}

fn aggregated_resource(kind: &Kind) -> Value {
    // A group and version that are those of the list are not repeated.
    let response_kind = |group: &str, version: &str, kind_name: &str| {
        let differs = (group, version) != (&*kind.group, &*kind.version);
        let (group, version) = if differs { (group, version) } else { ("", "") };
        json!({"group": group, "version": version, "kind": kind_name})
    };
    let mut entry = json!({
        "resource": kind.plural,
        "responseKind": response_kind(&kind.group, &kind.version, &kind.kind),
        "scope": if kind.namespaced() { "Namespaced" } else { "Cluster" },
        "singularResource": kind.singular,
        "verbs": kind.verbs,
    });
    add_names(kind, &mut entry);
    let subresource_entry = |subresource: &Arc<Subresource>| {
        let (group, version, kind_name) = subresource.body_gvk(kind);
        json!({"subresource": subresource.name, "responseKind": response_kind(group, version, kind_name), "verbs": subresource.verbs})
    };
    let subresource_entries: Vec<Value> = subresources(kind).into_iter().map(subresource_entry).collect();
    if !subresource_entries.is_empty() {
        entry["subresources"] = subresource_entries.into();
    }
    entry
}

/// Converts an extension server's legacy discovery list to the aggregated form.
fn remote_resources(remote: &AggregatedApi) -> Vec<Value> {
    let kind = |resource: &Value| {
        let non_empty = |key| resource[key].as_str().filter(|text| !text.is_empty());
        let (group, version) =
            (non_empty("group").unwrap_or(&remote.group), non_empty("version").unwrap_or(&remote.version));
        json!({"group": group, "version": version, "kind": resource["kind"]})
    };
    let convert = |resource: &Value| {
        let name = str_field(resource, "name");
        let subresources = remote
            .resources
            .iter()
            .filter_map(|listed| Some((str_field(listed, "name").strip_prefix(name)?.strip_prefix('/')?, listed)));
        let subresources = subresources.map(
            |(subresource, it)| json!({"subresource": subresource, "responseKind": kind(it), "verbs": it["verbs"]}),
        );
        let mut entry = json!({
            "resource": name, "responseKind": kind(resource), "singularResource": resource["singularName"],
            "scope": if is_true(resource, "namespaced") { "Namespaced" } else { "Cluster" }, "verbs": resource["verbs"]});
        for key in ["shortNames", "categories"] {
            if let Some(names) = resource.get(key) {
                entry[key] = names.clone();
            }
        }
        let subresources: Vec<Value> = subresources.collect();
        if !subresources.is_empty() {
            entry["subresources"] = subresources.into();
        }
        entry
    };
    remote.resources.iter().filter(|it| !str_field(it, "name").contains('/')).map(convert).collect()
}

const STATIC_PATHS: [&str; 12] = [
    "/.well-known/openid-configuration",
    "/api",
    "/apis",
    "/healthz",
    "/livez",
    "/metrics",
    "/metrics/slis",
    "/openapi/v2",
    "/openapi/v3",
    "/openid/v1/jwks",
    "/readyz",
    "/version",
];

/// Returns the paths that `GET /` lists.
pub fn paths(catalog: &Catalog) -> Vec<String> {
    let mut paths: Vec<String> = STATIC_PATHS.map(str::to_owned).to_vec();
    for (group, versions) in group_versions(catalog) {
        if !group.is_empty() {
            paths.push(format!("/apis/{group}"));
        }
        let prefix = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
        paths.extend(versions.iter().map(|v| format!("{prefix}/{v}")));
    }
    paths.sort();
    paths
}

/// Hashes the server version and the kinds' schemas, for cache busting.
fn hash(kinds: &[&Arc<Kind>]) -> String {
    let mut digest = Sha256::new();
    digest.update(api::VERSION);
    for kind in kinds {
        digest.update(format!("{} {};", kind.api_version(), kind.kind));
        if let Some(crd_schema) = &kind.schema.crd_schema {
            digest.update(crd_schema.source());
        }
    }
    hex::encode(&digest.finalize()[..16]).to_uppercase()
}

pub fn openapi_index(
    kinds: &ServedKinds,
    caches: &ResponseCaches,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let catalog = kinds.catalog();
    let document = caches.documents.get(&catalog, "/openapi/v3", || openapi::index(&catalog, hash));
    Ok(document.respond("application/json", headers))
}

/// `/openapi/v3/apis/apps/v1` and others
pub async fn openapi(
    kinds: &ServedKinds,
    caches: &ResponseCaches,
    path: String,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let name = format!("/openapi/v3/{path}");
    let write = move |catalog: &Catalog, out: &mut dyn Write| openapi::write(catalog, &path, out);
    Ok(build_large(kinds, caches, name, write).await?.respond("application/json", headers))
}

/// Builds an expensive document on a blocking thread, one at a time. Concurrent requests share the result, even if the
/// first one is canceled.
async fn build_large(
    kinds: &ServedKinds,
    caches: &ResponseCaches,
    name: String,
    write: impl FnOnce(&Catalog, &mut dyn Write) -> io::Result<()> + Send + 'static,
) -> Result<Document, Status> {
    if let Some(document) = caches.documents.cached(&kinds.catalog(), &name) {
        return Ok(document);
    }
    let guard = caches.documents.build_lock.clone().lock_owned().await;
    let (catalog, documents) = (kinds.catalog(), caches.documents.clone());
    if let Some(document) = documents.cached(&catalog, &name) {
        return Ok(document);
    }
    let build = move || {
        let document = Document::gzipped(openapi::gzip(|out| write(&catalog, out))?);
        documents.insert(&catalog, &name, &document);
        drop(guard);
        io::Result::Ok(document)
    };
    match utils::spawn_blocking(build).await {
        Ok(Ok(document)) => Ok(document),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err(Status::no_such_resource()),
        Ok(Err(error)) => Err(Status::internal(error)),
        Err(_) => Err(Status::internal("failed to build the OpenAPI document")),
    }
}

/// The media types of `/openapi/v2`. Older clients request protobuf by the name with `@`. That is not a valid media
/// type and they reject it as a `Content-Type`, so responses always use the name with a dot.
const SWAGGER_FORMS: [(&str, SwaggerForm); 3] = [
    ("application/json", SwaggerForm::Json),
    ("application/com.github.proto-openapi.spec.v2@v1.0+protobuf", SwaggerForm::Protobuf),
    ("application/com.github.proto-openapi.spec.v2.v1.0+protobuf", SwaggerForm::Protobuf),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwaggerForm {
    Json,
    Protobuf,
}

impl SwaggerForm {
    fn content_type(self) -> &'static str {
        match self {
            Self::Json => SWAGGER_FORMS[0].0,
            Self::Protobuf => SWAGGER_FORMS[2].0,
        }
    }

    /// Picks the first supported form in an `Accept` header.
    fn accepted(accept: &str) -> Result<Self, Status> {
        let form = |clause: &str| match negotiation::media_type(clause) {
            "" | "*/*" | "application/*" => Some(Self::Json),
            media_type => SWAGGER_FORMS.iter().find(|(name, _)| *name == media_type).map(|(_, form)| *form),
        };
        accept.split(',').find_map(form).ok_or_else(|| Status::not_acceptable(&SWAGGER_FORMS.map(|(name, _)| name)))
    }

    fn encoding(self) -> Encoding {
        match self {
            Self::Json => Encoding::Json,
            Self::Protobuf => Encoding::Protobuf,
        }
    }
}

/// `/openapi/v2`
pub async fn swagger(
    kinds: &ServedKinds,
    caches: &ResponseCaches,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let form = SwaggerForm::accepted(header_text(headers, header::ACCEPT))?;
    let write = move |catalog: &Catalog, out: &mut dyn Write| openapi::swagger::write(catalog, form.encoding(), out);
    let document = build_large(kinds, caches, form.content_type().to_owned(), write).await?;
    Ok(document.respond(form.content_type(), headers))
}

#[cfg(test)]
mod tests {
    use kinds::catalog::built_in;

    use super::*;

    #[test]
    fn negotiates_first_supported_form() {
        let kubectl = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        for (accept, want) in [
            (kubectl, DiscoveryForm::V2),
            (
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer,application/json",
                DiscoveryForm::V2,
            ),
            ("application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList", DiscoveryForm::V2beta1),
            (
                "application/json;g=apidiscovery.k8s.io;v=v3;as=APIGroupDiscoveryList,application/json",
                DiscoveryForm::Legacy,
            ),
            ("application/vnd.kubernetes.protobuf,application/json", DiscoveryForm::Legacy),
            ("", DiscoveryForm::Legacy),
        ] {
            assert_eq!(DiscoveryForm::accepted(accept), want, "{accept}");
        }
    }

    #[test]
    fn every_kind_is_discovered_in_every_form() {
        let v2 = aggregated(built_in(), DiscoveryForm::V2, |_| true);
        let resources = |v: &Value| v["resources"].as_array().map_or(0, Vec::len);
        let count: usize =
            v2["items"].as_array().unwrap().iter().flat_map(|g| g["versions"].as_array().unwrap()).map(resources).sum();
        assert_eq!(count, built_in().served().count());
        let pods = legacy_resources(kinds::catalog::core("pods"));
        assert_eq!(pods[0]["storageVersionHash"], "xPOwRZ+Yhw8=", "as in kube-apiserver");
        let eviction = pods.iter().find(|r| r["name"] == "pods/eviction").unwrap();
        assert_eq!((eviction["group"].as_str(), eviction["version"].as_str()), (Some("policy"), Some("v1")));
        assert!(paths(built_in()).contains(&"/apis/apps/v1".to_owned()));
    }

    #[test]
    fn negotiates_swagger_form() {
        let (with_at_sign, with_dot) = (SWAGGER_FORMS[1].0, SWAGGER_FORMS[2].0);
        for (accept, want) in [
            ("", Some(SwaggerForm::Json)),
            ("*/*", Some(SwaggerForm::Json)),
            ("application/json; charset=utf-8", Some(SwaggerForm::Json)),
            (with_at_sign, Some(SwaggerForm::Protobuf)),
            (&format!("{with_dot}, application/json"), Some(SwaggerForm::Protobuf)),
            (&format!("text/html, {with_at_sign}"), Some(SwaggerForm::Protobuf)),
            ("text/html", None),
        ] {
            assert_eq!(SwaggerForm::accepted(accept).ok(), want, "{accept}");
        }
    }
}
