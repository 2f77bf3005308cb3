//! OpenAPI v2, also called Swagger: a single document for all groups. Clients older than 1.27 read nothing newer.
//!
//! It is derived from the parts of the v3 documents, so that both have one source.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use serde_json::{Map, Value, json};

use super::{
    BEARER_TOKEN_SCHEME, Emit, META_PACKAGE, crd::OpenApiVersion, documents, gnostic, info, paths, schemas,
    security_schemes, write_object,
};
use crate::catalog::Catalog;

type Object = Map<String, Value>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

/// Writes the `/openapi/v2` document.
pub fn write(catalog: &Catalog, encoding: Encoding, out: &mut dyn Write) -> io::Result<()> {
    let head = json!({
        "swagger": "2.0", "info": info(), "schemes": ["https"],
        "security": [{ BEARER_TOKEN_SCHEME: [] }], "securityDefinitions": security_schemes(),
    });
    let (mut head, tail): (Vec<u8>, &[u8]) = match encoding {
        Encoding::Json => (head.to_string().into_bytes(), b"}"),
        Encoding::Protobuf => (gnostic::encode(&head), b""),
    };
    head.truncate(head.len() - tail.len());
    out.write_all(&head)?;

    let (mut shared, mut referenced) = (Object::new(), BTreeSet::new());
    write_section(out, encoding, "paths", |emit| {
        for (document, kinds) in documents(catalog) {
            for (path, mut item) in paths::items(&document, &kinds) {
                schemas::collect_refs(&item, &mut referenced);
                item.as_object_mut().into_iter().for_each(|item| path_item(item, &mut shared));
                emit(&path, item)?;
            }
        }
        Ok(())
    })?;
    write_section(out, encoding, "parameters", |emit| {
        shared.into_iter().try_for_each(|(name, parameter)| emit(&name, parameter))
    })?;
    let kinds: Vec<_> = catalog.served().collect();
    write_section(out, encoding, "definitions", |emit| {
        schemas::emit_all(referenced, &kinds, OpenApiVersion::V2, &mut |name, mut definition| {
            schema(&mut definition);
            emit(name, definition)
        })
    })?;
    out.write_all(tail)
}

/// Writes a field of the document with the members that `fill` emits.
fn write_section(
    out: &mut dyn Write,
    encoding: Encoding,
    section: &str,
    fill: impl FnOnce(&mut Emit<'_>) -> io::Result<()>,
) -> io::Result<()> {
    match encoding {
        Encoding::Json => {
            write!(out, r#","{section}":"#)?;
            write_object(out, fill)
        }
        // Decoders merge the occurrences of a field, so the section's length need not be known.
        Encoding::Protobuf => fill(&mut |name, value| {
            let members = Value::from_iter([(name, value)]);
            out.write_all(&gnostic::encode(&Value::from_iter([(section, members)])))
        }),
    }
}

/// Returns the document as a value.
#[cfg(test)]
pub(super) fn document(catalog: &Catalog) -> Value {
    let mut text = Vec::new();
    write(catalog, Encoding::Json, &mut text).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// A path has operations by method, and `parameters` that all of them share.
fn path_item(item: &mut Object, shared: &mut Object) {
    for (key, value) in item {
        match value {
            Value::Array(parameters) if key == "parameters" => {
                parameters.iter_mut().for_each(|param| parameter(param, shared));
            }
            Value::Object(value) => operation(value, shared),
            _ => {}
        }
    }
}

/// Converts an operation: v2 lists media types separately, and the body is a parameter.
fn operation(operation: &mut Object, shared: &mut Object) {
    let mut produces = Vec::new();
    let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
    for response in responses.into_iter().flat_map(Object::values_mut).filter_map(Value::as_object_mut) {
        if let Some((media_types, schema)) = response.remove("content").and_then(content) {
            produces = media_types;
            response.insert("schema".to_owned(), schema);
        }
    }
    operation.insert("produces".to_owned(), produces.into());

    let mut parameters = operation.get_mut("parameters").and_then(Value::as_array_mut).map(std::mem::take);
    if let Some(mut body) = operation.remove("requestBody")
        && let Some((media_types, schema)) = content(body["content"].take())
    {
        let is_required = body["required"] == true;
        let body = json!({ "name": "body", "in": "body", "required": is_required, "schema": schema });
        parameters.get_or_insert_default().push(body);
        operation.insert("consumes".to_owned(), media_types.into());
    }
    if let Some(mut parameters) = parameters {
        parameters.iter_mut().for_each(|param| parameter(param, shared));
        operation.insert("parameters".to_owned(), parameters.into());
    }
}

/// The media types of a v3 `content`, and the schema: ours have the same one for each media type.
fn content(content: Value) -> Option<(Vec<Value>, Value)> {
    let Value::Object(mut content) = content else { return None };
    let media_types = content.keys().map(|k| k.as_str().into()).collect();
    let mut found = content.values_mut().next()?["schema"].take();
    schema(&mut found);
    Some((media_types, found))
}

/// Parameters that clients before 1.27 look for inline to detect server features.
const INLINE_PARAMETERS: [&str; 2] = ["dryRun", "fieldValidation"];

/// Inlines a non-body parameter's type, and moves common parameters to `shared`.
fn parameter(param: &mut Value, shared: &mut Object) {
    let Value::Object(fields) = param else { return };
    let name = fields["name"].as_str().unwrap_or_default().to_owned();
    let is_common = match fields.get("schema") {
        Some(schema) if name == "body" => {
            schema["$ref"].as_str().is_some_and(|reference| reference.contains(META_PACKAGE))
        }
        _ => !INLINE_PARAMETERS.contains(&&*name),
    };
    if name != "body"
        && let Some(Value::Object(schema)) = fields.remove("schema")
    {
        fields.extend(schema);
    }
    if !is_common {
        return;
    }
    // Different parameters can have the same name. They are shared as `name`, `name-2` and so on.
    let mut names = (1..).map(|number| if number == 1 { name.clone() } else { format!("{name}-{number}") });
    let is_free_or_equal = |existing: &String| shared.get(existing).is_none_or(|existing| existing == param);
    if let Some(name) = names.find(is_free_or_equal) {
        let reference = json!({ "$ref": format!("#/parameters/{name}") });
        shared.insert(name, std::mem::replace(param, reference));
    }
}

/// Converts a schema and its subschemas from v3 to v2.
fn schema(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(schema),
        Value::Object(fields) => {
            fields.values_mut().for_each(schema);
            schema_object(fields);
        }
        _ => {}
    }
}

fn schema_object(fields: &mut Object) {
    if let Some(Value::String(reference)) = fields.get_mut("$ref")
        && let Some(name) = reference.strip_prefix(&super::reference(""))
    {
        *reference = format!("#/definitions/{name}");
    }
    // Undo v3's `allOf` wrapper; v2 clients expect a plain `$ref`.
    if fields.get("allOf").is_some_and(Value::is_array)
        && let Some(mut all_of) = fields.remove("allOf")
    {
        fields.insert("$ref".to_owned(), all_of[0]["$ref"].take());
    }
    // v2 has no `oneOf`. Use `string`; clients go by the format, if any.
    if fields.get("oneOf").is_some_and(Value::is_array) {
        fields.remove("oneOf");
        fields.insert("type".to_owned(), json!("string"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::built_in;

    /// Asserts that there are no v3 keywords or dangling references. Returns the reference count.
    fn check(value: &Value, document: &Value) -> usize {
        let Value::Object(fields) = value else {
            return value.as_array().into_iter().flatten().map(|item| check(item, document)).sum();
        };
        for keyword in ["allOf", "oneOf", "anyOf", "nullable", "content", "requestBody", "components"] {
            // A type may have a field of that name.
            assert!(fields.get(keyword).is_none_or(|v| v.get("type").is_some()), "{keyword}: {fields:?}");
        }
        let mut references = 0;
        if let Some(Value::String(reference)) = fields.get("$ref") {
            let (_, name) = reference.rsplit_once('/').unwrap();
            let section = if reference.starts_with("#/definitions/") { "definitions" } else { "parameters" };
            assert!(document[section].get(name).is_some(), "{reference} is not defined");
            references += 1;
        }
        references + fields.values().map(|v| check(v, document)).sum::<usize>()
    }

    #[test]
    fn document_is_self_contained_swagger_v2() {
        let document = document(built_in());
        let definitions = &document["definitions"];
        assert!(check(&document, &document) > 500);
        for kind in built_in().iter() {
            let gvk = super::super::group_version_kind(&kind.api_version(), &kind.kind);
            assert_eq!(
                definitions[kind.schema.name()]["x-kubernetes-group-version-kind"],
                json!([gvk]),
                "{}",
                kind.schema.name()
            );
        }
    }

    #[test]
    fn schemas_have_merge_extensions() {
        let document = document(built_in());
        let spec = &document["definitions"]["io.k8s.api.core.v1.PodSpec"]["properties"];
        assert_eq!(spec["containers"]["x-kubernetes-patch-merge-key"], "name");
        assert_eq!(spec["containers"]["x-kubernetes-patch-strategy"], "merge");
        assert_eq!(spec["containers"]["x-kubernetes-list-type"], "map");
        assert_eq!(spec["containers"]["items"], json!({ "$ref": "#/definitions/io.k8s.api.core.v1.Container" }));
        assert_eq!(spec["affinity"]["$ref"], "#/definitions/io.k8s.api.core.v1.Affinity");
        assert!(spec["affinity"]["description"].is_string());
        let port = &document["definitions"]["io.k8s.apimachinery.pkg.util.intstr.IntOrString"];
        assert_eq!((&port["type"], &port["format"]), (&json!("string"), &json!("int-or-string")));
    }

    #[test]
    fn operations_take_parameters_and_bodies() {
        let document = document(built_in());
        let path = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
        let shared = |reference: &str| &document["parameters"][reference.trim_start_matches("#/parameters/")];
        let names = |parameters: &Value| -> Vec<String> {
            let parameters = parameters.as_array().unwrap().iter();
            let resolved = parameters.map(|param| param["$ref"].as_str().map_or(param, |pointer| shared(pointer)));
            resolved.map(|resolved| format!("{} {}", resolved["in"], resolved["name"]).replace('"', "")).collect()
        };
        assert_eq!(names(&path["parameters"]), ["path name", "path namespace", "query pretty"]);
        assert_eq!(document["parameters"]["namespace"]["type"], "string");
        let patch = &path["patch"];
        assert_eq!(patch["operationId"], "patchAppsV1NamespacedDeployment");
        let has_parameter =
            |name: &str| patch["parameters"].as_array().unwrap().iter().any(|param| param["name"] == name);
        assert!(
            has_parameter("dryRun") && has_parameter("fieldValidation") && !has_parameter("force"),
            "old clients look for them here"
        );
        let parameters = names(&patch["parameters"]);
        for expected in ["query dryRun", "query fieldValidation", "query force", "body body"] {
            assert!(parameters.iter().any(|p| p == expected), "{expected}: {parameters:?}");
        }
        assert!(patch["consumes"].as_array().unwrap().contains(&json!("application/strategic-merge-patch+json")));
        assert_eq!(patch["x-kubernetes-action"], "patch");
        assert_eq!(
            patch["x-kubernetes-group-version-kind"],
            json!({ "group": "apps", "version": "v1", "kind": "Deployment" })
        );
        let response = &path["get"]["responses"]["200"];
        assert_eq!(response["schema"]["$ref"], "#/definitions/io.k8s.api.apps.v1.Deployment");
        assert!(path["get"]["produces"].as_array().unwrap().contains(&json!("application/json")));
    }
}
