//! OpenAPI documents, which `kubectl explain`, `apply` and `create` use. Version 3 has one document per group version;
//! version 2, for older clients, has a single one, in [`swagger`] and [`gnostic`].
//!
//! Types and descriptions come from `k8s-openapi` (see `build/`), merge rules and defaults from [`api::schema`],
//! paths from the [catalog](crate::catalog), and custom resource schemas from their CRDs. Documents are built on
//! request; clients cache them by the hash in the URL. They are written one path or schema at a time, because a whole
//! one takes several times its size as a value.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, Read, Write},
    sync::Arc,
};

use api::VERSION;
use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use serde_json::{Map, Value, json};

use self::crd::OpenApiVersion;
use crate::{catalog::Catalog, kind::Kind};

mod crd;
mod paths;
mod schemas;

pub mod swagger;

pub mod gnostic;

const META_PACKAGE: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

/// The documents that describe no kinds.
const KINDLESS_DOCUMENTS: [&str; 5] = [".well-known/openid-configuration", "api", "apis", "openid/v1/jwks", "version"];

/// Returns every document's path, such as `apis/apps/v1`, with its kinds.
fn documents(catalog: &Catalog) -> BTreeMap<String, Vec<&Arc<Kind>>> {
    let mut documents: BTreeMap<String, Vec<&Arc<Kind>>> =
        KINDLESS_DOCUMENTS.map(|path| (path.to_owned(), Vec::new())).into();
    for kind in catalog.served() {
        documents.entry(group_path(kind)).or_default().push(kind);
        if !kind.group.is_empty() && kind.schema.crd_schema.is_none() {
            documents.entry(format!("apis/{}", kind.group)).or_default();
        }
    }
    documents
}

/// Builds the `/openapi/v3` index. `hash` must change with a document's kinds, since clients cache by it.
pub fn index(catalog: &Catalog, hash: impl Fn(&[&Arc<Kind>]) -> String) -> Value {
    let url = |(path, kinds): (String, Vec<&Arc<Kind>>)| {
        let url = format!("/openapi/v3/{path}?hash={}", hash(&kinds));
        (path, json!({ "serverRelativeURL": url }))
    };
    let mut paths: Map<_, _> = documents(catalog).into_iter().map(url).collect();
    for remote in catalog.aggregated_apis().iter().filter(|remote| remote.has_openapi) {
        paths.insert(remote.path(), json!({ "serverRelativeURL": format!("/openapi/v3/{}", remote.path()) }));
    }
    json!({ "paths": paths })
}

/// Writes the v3 document at a path such as `apis/<group>/<version>`. Fails with `NotFound` if there is none.
pub fn write(catalog: &Catalog, path: &str, out: &mut dyn Write) -> io::Result<()> {
    let kinds = documents(catalog).remove(path).ok_or(io::ErrorKind::NotFound)?;
    let mut referenced = BTreeSet::new();
    write!(out, r#"{{"openapi":"3.0.0","info":{},"paths":"#, info())?;
    write_object(out, |emit| {
        paths::items(path, &kinds).try_for_each(|(path, item)| {
            schemas::collect_refs(&item, &mut referenced);
            emit(&path, item)
        })
    })?;
    write!(out, r#","components":{{"securitySchemes":{},"schemas":"#, security_schemes())?;
    write_object(out, |emit| schemas::emit_all(referenced, &kinds, OpenApiVersion::V3, emit))?;
    out.write_all(b"}}")
}

/// Takes one member of a large object: a path, a parameter or a schema.
type Emit<'a> = dyn FnMut(&str, Value) -> io::Result<()> + 'a;

/// Writes a JSON object with the members that `fill` emits.
fn write_object(out: &mut dyn Write, fill: impl FnOnce(&mut Emit<'_>) -> io::Result<()>) -> io::Result<()> {
    out.write_all(b"{")?;
    let mut separator = "";
    fill(&mut |name, value| {
        let member = format!("{separator}{}:{value}", Value::from(name));
        separator = ",";
        out.write_all(member.as_bytes())
    })?;
    out.write_all(b"}")
}

/// Gzips a document while it is written, for caching and sending. Level 1 of zlib-rs compresses poorly.
pub fn gzip(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(2));
    write(&mut encoder)?;
    let mut compressed = encoder.finish()?;
    compressed.shrink_to_fit();
    Ok(compressed)
}

pub fn gunzip<R: BufRead>(compressed: R) -> impl Read + use<R> {
    GzDecoder::new(compressed)
}

/// Returns a v3 document as a value.
#[cfg(test)]
fn document(catalog: &Catalog, path: &str) -> Option<Value> {
    let mut text = Vec::new();
    write(catalog, path, &mut text).ok()?;
    Some(serde_json::from_slice(&text).unwrap())
}

fn info() -> Value {
    json!({ "title": "Kubernetes", "version": VERSION })
}

/// Returns the security schemes.
fn security_schemes() -> Value {
    json!({ BEARER_TOKEN_SCHEME: { "type": "apiKey", "in": "header", "name": "authorization", "description": "A bearer token" } })
}

const BEARER_TOKEN_SCHEME: &str = "BearerToken";

/// `api/v1` or `apis/apps/v1`.
fn group_path(kind: &Kind) -> String {
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    format!("{root}/{}", kind.api_version())
}

const SCHEMA_REF_PREFIX: &str = "#/components/schemas/";

fn reference(name: &str) -> String {
    format!("{SCHEMA_REF_PREFIX}{name}")
}

fn group_version_kind(api_version: &str, kind: &str) -> Value {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    json!({ "group": group, "version": version, "kind": kind })
}

#[cfg(test)]
mod tests {
    use api::schema;

    use super::*;
    use crate::catalog::built_in;

    fn document_of(kind: &Kind) -> Value {
        document(built_in(), &group_path(kind)).unwrap()
    }

    #[test]
    fn every_served_kind_is_described() {
        for kind in built_in().served() {
            let name = kind.schema.name();
            let description = &document_of(kind)["components"]["schemas"][&name]["description"];
            assert!(description.is_string(), "{name} has no row in build/types.rs");
        }
    }

    #[test]
    fn index_lists_every_group_once() {
        let index = index(built_in(), |kinds| kinds.first().map_or("none", |kind| &*kind.group).to_owned());
        let paths = index["paths"].as_object().unwrap();
        for (path, hash) in [("api/v1", ""), ("apis/apps/v1", "apps"), ("apis/apps", "none"), ("version", "none")] {
            assert_eq!(paths[path], json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}")}));
            assert!(document(built_in(), path).is_some());
        }
        assert_eq!(document(built_in(), "apis/no.such.group/v1"), None);
    }

    #[test]
    fn documents_are_self_contained_and_plain_openapi() {
        for (path, kinds) in documents(built_in()) {
            let document = document(built_in(), &path).unwrap();
            let schemas = document["components"]["schemas"].as_object().unwrap();
            let mut refs = 0;
            walk(&document, &mut |object| {
                if let Some(Value::String(reference)) = object.get("$ref") {
                    refs += 1;
                    let name = reference.strip_prefix("#/components/schemas/").unwrap();
                    assert!(schemas.contains_key(name), "{path}: {name} is not defined");
                    assert_eq!(object.len(), 1, "{reference} has siblings");
                }
                // JSON Schema keywords that OpenAPI 3.0 lacks.
                for keyword in ["$schema", "$defs", "anyOf", "const", "x-kubernetes-int-or-string"] {
                    assert!(!object.contains_key(keyword) || object[keyword].is_object(), "{keyword}: {object:?}");
                }
                assert!(!object.get("type").is_some_and(Value::is_array), "{object:?}");
            });
            assert!(refs > 20 || kinds.is_empty(), "{path}: {refs}");
        }
    }

    fn walk(value: &Value, f: &mut dyn FnMut(&Map<String, Value>)) {
        match value {
            Value::Object(object) => {
                f(object);
                object.values().for_each(|v| walk(v, f));
            }
            Value::Array(items) => items.iter().for_each(|v| walk(v, f)),
            _ => {}
        }
    }

    /// Each type has the same fields in `k8s-openapi` and in `data/fields.txt`.
    #[test]
    fn schemas_and_table_have_the_same_fields() {
        let mut compared = 0;
        for path in documents(built_in()).into_keys() {
            let document = document(built_in(), &path).unwrap();
            for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
                let Some(message) = schema::message(name) else { continue };
                let Some(properties) = schema["properties"].as_object() else { continue };
                let mut table: BTreeSet<&str> = message.json_fields().iter().map(|f| &*f.name).collect();
                if message.is_kind {
                    table.extend(["apiVersion", "kind"]);
                }
                assert_eq!(properties.keys().map(String::as_str).collect::<BTreeSet<_>>(), table, "{name}");
                compared += 1;
            }
        }
        assert!(compared > 200, "{compared}");
    }

    #[test]
    fn patch_operations_satisfy_kubectl() {
        for kind in built_in().iter().filter(|kind| kind.verbs.contains(&"patch")) {
            let document = document_of(kind);
            let namespace = if kind.namespaced() { "/namespaces/{namespace}" } else { "" };
            let path = format!("/{}{namespace}/{}/{{name}}", group_path(kind), kind.plural);
            let patch = &document["paths"][&path]["patch"];
            let gvk = json!({"group": kind.group, "version": kind.version, "kind": kind.kind});
            assert_eq!(patch["x-kubernetes-group-version-kind"], gvk, "{path}");
            let names: Vec<_> = patch["parameters"].as_array().unwrap().iter().map(|p| p["name"].as_str()).collect();
            assert!(names.contains(&Some("fieldValidation")), "{path}: {names:?}");
            let content = patch["requestBody"]["content"].as_object().unwrap();
            assert!(content.contains_key("application/strategic-merge-patch+json"), "{path}");
            assert_eq!(
                document["components"]["schemas"][&kind.schema.name()]["x-kubernetes-group-version-kind"],
                json!([gvk])
            );
            assert!(document["components"]["schemas"].get(format!("{}List", kind.schema.name())).is_some());
        }
    }

    #[test]
    fn schemas_have_extensions_and_descriptions() {
        let document = document(built_in(), "api/v1").unwrap();
        let schemas = &document["components"]["schemas"];
        let volumes = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["volumes"];
        assert_eq!(volumes["x-kubernetes-patch-strategy"], "merge,retainKeys");
        assert_eq!(volumes["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(volumes["x-kubernetes-list-type"], "map");
        assert_eq!(volumes["x-kubernetes-list-map-keys"], json!(["name"]));
        assert_eq!(volumes["items"], json!({"$ref": "#/components/schemas/io.k8s.api.core.v1.Volume"}));
        assert!(volumes["description"].as_str().is_some_and(|d| d.len() > 20));
        let pod = &schemas["io.k8s.api.core.v1.Pod"];
        assert_eq!(
            pod["properties"]["spec"]["allOf"],
            json!([{"$ref": "#/components/schemas/io.k8s.api.core.v1.PodSpec"}])
        );
        assert_eq!(pod.get("required"), None);
        assert_eq!(schemas["io.k8s.api.core.v1.LocalObjectReference"]["x-kubernetes-map-type"], "atomic");
        let int_or_string = &schemas["io.k8s.apimachinery.pkg.util.intstr.IntOrString"];
        assert_eq!(int_or_string["oneOf"], json!([{"type": "integer"}, {"type": "string"}]));
        let quantity = &schemas["io.k8s.apimachinery.pkg.api.resource.Quantity"];
        assert_eq!(
            (&quantity["oneOf"], quantity.get("format")),
            (&json!([{"type": "string"}, {"type": "number"}]), None)
        );
        let crd_document = self::document(built_in(), "apis/apiextensions.k8s.io/v1").unwrap();
        for name in ["JSON", "JSONSchemaPropsOrBool"] {
            let name = format!("io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.{name}");
            let schema = crd_document["components"]["schemas"][&name].as_object().unwrap();
            assert_eq!(schema.keys().collect::<Vec<_>>(), ["description"], "arbitrary JSON has no type");
        }
        let eviction = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/eviction"]["post"];
        assert_eq!(
            eviction["x-kubernetes-group-version-kind"],
            json!({"group": "policy", "version": "v1", "kind": "Eviction"})
        );
    }

    #[test]
    fn schemas_have_defaults_and_unions() {
        let document = document(built_in(), "api/v1").unwrap();
        let schema = |name: &str| &document["components"]["schemas"][format!("io.k8s.api.core.v1.{name}")];
        for (name, field, default) in [
            ("Pod", "spec", Some(json!({}))),
            ("PodSpec", "securityContext", None),
            ("PodSpec", "nodeName", None),
            ("PodList", "metadata", Some(json!({}))),
            ("ContainerPort", "containerPort", Some(json!(0))),
            ("ContainerPort", "protocol", Some(json!("TCP"))),
            ("EnvVar", "name", Some(json!(""))),
            ("ContainerStatus", "ready", Some(json!(false))),
            ("Event", "firstTimestamp", None),
            ("ISCSIVolumeSource", "iscsiInterface", Some(json!("default"))),
        ] {
            let field = &schema(name)["properties"][field];
            assert_eq!(field.get("default"), default.as_ref(), "{name} {field}");
        }
        let by_type = json!([{"discriminator": "type",
            "fields-to-discriminateBy": {"localhostProfile": "LocalhostProfile"}}]);
        assert_eq!(schema("SeccompProfile")["x-kubernetes-unions"], by_type);
        assert_eq!(schema("Volume").get("x-kubernetes-unions"), None);
        let claim = &schema("PersistentVolumeSpec")["properties"]["claimRef"];
        assert_eq!(claim["x-kubernetes-map-type"], "granular");
    }

    /// The paths, methods and operation IDs of Kubernetes' `swagger.json` that minik8s serves. Generated clients depend
    /// on them.
    const OPERATIONS: &str = include_str!("../testdata/openapi/operations.txt");

    #[test]
    fn operation_ids_match_kubernetes() {
        let upstream_paths: BTreeSet<&str> = OPERATIONS.lines().filter(|line| line.starts_with('/')).collect();
        let documents = documents(built_in());
        let paths: BTreeMap<String, Value> =
            documents.iter().flat_map(|(path, kinds)| paths::items(path, kinds)).collect();
        let mut actual = Vec::new();
        for (path, item) in paths.iter().filter(|(path, _)| upstream_paths.contains(&***path)) {
            actual.push(path.clone());
            let operations = item.as_object().unwrap().iter().filter(|(method, _)| *method != "parameters");
            actual.extend(
                operations
                    .map(|(method, operation)| format!(" {method} {}", operation["operationId"].as_str().unwrap())),
            );
        }
        for (actual, upstream) in actual.iter().zip(OPERATIONS.lines()) {
            assert_eq!(actual, upstream);
        }
        assert_eq!(actual.len(), OPERATIONS.lines().count());
        let names: BTreeSet<&str> = actual.iter().filter_map(|line| line.rsplit(' ').next()).collect();
        assert_eq!(names.len(), actual.len(), "operation IDs are unique");
    }

    #[test]
    fn parameters_follow_options_types() {
        let document = document(built_in(), "api/v1").unwrap();
        let pods = "/api/v1/namespaces/{namespace}/pods";
        for (path, method, expected, unexpected) in [
            (pods.to_owned(), "get", "watch", "dryRun"),
            (pods.to_owned(), "delete", "propagationPolicy", "watch"),
            (pods.to_owned(), "post", "fieldValidation", "force"),
            (format!("{pods}/{{name}}"), "patch", "force", "preconditions"),
            (format!("{pods}/{{name}}/log"), "get", "tailLines", "watch"),
            (format!("{pods}/{{name}}/exec"), "post", "command", "pretty"),
            (format!("{pods}/{{name}}/proxy/{{path}}"), "head", "path", "command"),
        ] {
            let item = &document["paths"][&path];
            let parameters =
                [&item["parameters"], &item[method]["parameters"]].into_iter().filter_map(Value::as_array).flatten();
            let names: Vec<&str> = parameters.map(|parameter| parameter["name"].as_str().unwrap()).collect();
            assert!(names.contains(&"namespace") && names.contains(&expected), "{path}: {names:?}");
            assert!(!names.contains(&unexpected), "{path}: {names:?}");
        }
        let deleted = |kind: &str| {
            let operation = &document["paths"][format!("/api/v1/namespaces/{{namespace}}/{kind}/{{name}}")]["delete"];
            operation["responses"]["200"]["content"]["application/json"]["schema"]["$ref"].clone()
        };
        assert_eq!(deleted("pods"), reference("io.k8s.api.core.v1.Pod"), "clients depend on the response type");
        assert_eq!(deleted("configmaps"), reference(&format!("{META_PACKAGE}.Status")));
    }
}
