//! Publishes a CRD's schema in OpenAPI, with `apiVersion`, `kind` and `metadata` added.
//!
//! OpenAPI v2 cannot express all of it, and v2 clients reject objects that seem invalid, so anything misleading is
//! [left out](downgrade_to_v2) there.

use api::{json::is_true, schema::CrdSchema};
use serde_json::{Map, Value, json};

use super::group_version_kind;
use crate::kind::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenApiVersion {
    V2,
    V3,
}

/// The schemas of `apiVersion`, `kind` and `metadata`.
pub type MetaSchemas = [(&'static str, Value); 3];

type Object = Map<String, Value>;

const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";

/// Informational keywords that are not published.
const UNPUBLISHED_KEYWORDS: [&str; 4] = ["$schema", "example", "externalDocs", "id"];

/// Returns the published schema of a custom resource.
pub fn schema(
    kind: &Kind,
    crd_schema: &CrdSchema,
    openapi_version: OpenApiVersion,
    meta_schemas: &MetaSchemas,
) -> Value {
    let mut schema = crd_schema.schema();
    // Publish a bare object if there is no schema, or if the root preserves unknown fields and this is v2, whose
    // clients would reject every field that is not listed.
    if schema.is_null() || openapi_version == OpenApiVersion::V2 && is_true(&schema, PRESERVE_UNKNOWN) {
        schema = json!({ "type": "object" });
    } else {
        publish(&mut schema, openapi_version, meta_schemas);
        add_meta_fields(meta_schemas, &mut schema);
    }
    schema["x-kubernetes-group-version-kind"] = json!([group_version_kind(&kind.api_version(), &kind.kind)]);
    if !kind.selectable_fields.is_empty() {
        let fields = kind.selectable_fields.iter().map(|path| json!({ "fieldPath": path }));
        schema["x-kubernetes-selectable-fields"] = fields.collect();
    }
    schema
}

/// Converts a node and its descendants.
fn publish(schema: &mut Value, openapi_version: OpenApiVersion, meta_schemas: &MetaSchemas) {
    let Value::Object(fields) = schema else { return };
    // False flags are omitted.
    fields.retain(|name, value| {
        !UNPUBLISHED_KEYWORDS.contains(&name.as_str()) && !value.is_null() && (*value != false || name == "default")
    });
    match openapi_version {
        OpenApiVersion::V2 => downgrade_to_v2(fields),
        OpenApiVersion::V3 => expand_int_or_string(fields),
    }
    for (name, value) in fields.iter_mut() {
        match (name.as_str(), value) {
            ("items" | "additionalProperties" | "not", child) => publish(child, openapi_version, meta_schemas),
            ("allOf" | "anyOf" | "oneOf", Value::Array(children)) => {
                children.iter_mut().for_each(|child| publish(child, openapi_version, meta_schemas));
            }
            ("properties", Value::Object(children)) => {
                children.values_mut().for_each(|child| publish(child, openapi_version, meta_schemas));
            }
            _ => {}
        }
    }
    // An embedded resource gets the standard fields, unless the v2 downgrade dropped its type and properties.
    if fields.contains_key(EMBEDDED) && fields.contains_key("type") {
        add_meta_fields(meta_schemas, schema);
        add_required(schema, &["kind", "apiVersion"]);
    }
}

/// Adds `apiVersion`, `kind` and `metadata`, replacing the CRD's own.
fn add_meta_fields(meta_schemas: &MetaSchemas, schema: &mut Value) {
    for (name, meta_schema) in meta_schemas {
        schema["properties"][name] = meta_schema.clone();
    }
}

fn add_required(schema: &mut Value, names: &[&str]) {
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    for name in names {
        if !required.iter().any(|existing| existing == name) {
            required.push((*name).into());
        }
    }
    schema["required"] = required.into();
}

/// Expresses `x-kubernetes-int-or-string` in standard OpenAPI too.
fn expand_int_or_string(fields: &mut Object) {
    if !fields.contains_key(INT_OR_STRING) {
        return;
    }
    let int_or_string = json!([{ "type": "integer" }, { "type": "string" }]);
    let any_of = fields.get("anyOf");
    if any_of == Some(&int_or_string) || fields.get("allOf").is_some_and(|all_of| all_of[0]["anyOf"] == int_or_string) {
        return;
    }
    if any_of.is_none() {
        fields.insert("anyOf".to_owned(), int_or_string);
    } else if let Value::Array(all_of) = fields.entry("allOf").or_insert_with(|| json!([])) {
        all_of.insert(0, json!({ "anyOf": int_or_string }));
    }
}

/// Removes what OpenAPI v2 lacks, and whatever would then make its clients too strict.
fn downgrade_to_v2(fields: &mut Object) {
    for name in ["allOf", "anyOf", "default", "not", "oneOf"] {
        fields.remove(name);
    }
    // v2 clients treat null as absent, so a nullable field must not be required.
    if let Some(Value::Array(mut required)) = fields.remove("required") {
        let properties = fields.get("properties").unwrap_or(&Value::Null);
        required.retain(|name| !name.as_str().is_some_and(|name| is_true(&properties[name], "nullable")));
        if !required.is_empty() {
            fields.insert("required".to_owned(), required.into());
        }
    }
    let is_nullable = fields.remove("nullable").is_some();
    let preserves_unknown = fields.contains_key(PRESERVE_UNKNOWN);
    if is_nullable || preserves_unknown {
        fields.remove("items");
        fields.remove("properties");
    }
    // Drop the type wherever it would be too strict, since an untyped schema accepts anything. Also drop it from an
    // array that lost its `items`, which v2 requires.
    let drops_type = match fields.get("type").and_then(Value::as_str) {
        Some("object") => preserves_unknown,
        Some("array") => !fields.contains_key("items"),
        _ => false,
    };
    if is_nullable || drops_type {
        fields.remove("type");
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Arc};

    use bytes::Bytes;
    use serde::Deserialize;

    use super::*;
    use crate::{
        catalog::{Catalog, built_in},
        crd::ServedCrd,
        openapi::{document, gnostic, swagger},
    };

    const NAME: &str = "org.example.v1.Widget";

    /// Returns the kind for a stored CRD with this schema.
    fn widget(schema: Option<&Value>) -> Arc<Kind> {
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "Widgets"});
        let mut version = json!({
            "name": "v1", "served": true, "storage": true, "subresources": {"status": {}, "scale": {
                "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas",
            }},
            "selectableFields": [{"jsonPath": ".spec.color"}],
        });
        if let Some(schema) = schema {
            version["schema"] = json!({"openAPIV3Schema": schema});
        }
        let crd = json!({
            "spec": {"group": "example.org", "scope": "Namespaced", "names": names, "versions": [version]},
            "status": {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]},
        });
        ServedCrd::read(&Bytes::from(crd.to_string())).kinds.remove(0)
    }

    fn catalog(schema: Option<&Value>) -> Catalog {
        built_in().with_crd_kinds([widget(schema)])
    }

    /// In v3 and in v2.
    fn published(schema: Option<&Value>) -> [Value; 2] {
        let catalog = catalog(schema);
        let v3 = document(&catalog, "apis/example.org/v1").unwrap();
        [v3["components"]["schemas"][NAME].clone(), swagger::document(&catalog)["definitions"][NAME].clone()]
    }

    #[derive(Deserialize)]
    struct Case {
        given: Value,
        v3: Value,
        v2: Value,
    }

    #[test]
    fn converts_each_keyword() {
        let cases: BTreeMap<String, Case> =
            serde_json::from_str(include_str!("../../testdata/openapi/defined.json")).unwrap();
        let inputs: Object = cases.iter().map(|(name, case)| (name.clone(), case.given.clone())).collect();
        let [v3, v2] = published(Some(&json!({"type": "object", "properties": inputs})));
        for (name, case) in cases {
            assert_eq!(v3["properties"][&name], case.v3, "{name} in v3");
            assert_eq!(v2["properties"][&name], case.v2, "{name} in v2");
        }
    }

    #[test]
    fn adds_standard_fields() {
        let spec = json!({"type": "object", "description": "What it is like.", "required": ["color"],
            "properties": {"color": {"type": "string", "enum": ["Red", "Blue"]}}});
        // A CRD's own metadata schema is not published.
        let metadata = json!({"type": "object", "properties": {"name": {"type": "string", "pattern": "a.*"}}});
        let schema =
            json!({"type": "object", "description": "A thing.", "properties": {"spec": spec, "metadata": metadata}});
        let [mut v3, mut v2] = published(Some(&schema));
        let expected = json!({
            "type": "object", "description": "A thing.", "properties": {"spec": spec},
            "x-kubernetes-group-version-kind": [{"group": "example.org", "version": "v1", "kind": "Widget"}],
            "x-kubernetes-selectable-fields": [{"fieldPath": "spec.color"}],
        });
        let meta = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
        for (schema, reference) in [
            (&mut v3, json!({"allOf": [{"$ref": format!("#/components/schemas/{meta}")}]})),
            (&mut v2, json!({"$ref": format!("#/definitions/{meta}")})),
        ] {
            let properties = schema["properties"].as_object_mut().unwrap();
            for (name, start, mut rest) in [
                ("apiVersion", "APIVersion defines", json!({"type": "string"})),
                ("kind", "Kind is a string value", json!({"type": "string"})),
                ("metadata", "Standard object's metadata.", reference),
            ] {
                let ty = properties.remove(name).unwrap();
                assert!(ty["description"].as_str().unwrap().starts_with(start), "{ty}");
                rest["description"] = ty["description"].clone();
                assert_eq!(ty, rest);
            }
            assert_eq!(*schema, expected);
        }
    }

    #[test]
    fn publishes_embedded_resources() {
        let with_template = |schema: Value| json!({"type": "object", "properties": {"template": schema}});
        let spec = json!({"type": "object"});
        let template =
            json!({"type": "object", EMBEDDED: true, "required": ["spec", "kind"], "properties": {"spec": spec}});
        for kind in published(Some(&with_template(template))) {
            let template = &kind["properties"]["template"];
            assert_eq!(template["required"], json!(["spec", "kind", "apiVersion"]));
            for name in ["apiVersion", "kind", "metadata"] {
                assert_eq!(template["properties"][name], kind["properties"][name]);
            }
            assert_eq!(template["properties"]["spec"], spec);
        }
        let [v3, v2] =
            published(Some(&with_template(json!({"type": "object", EMBEDDED: true, PRESERVE_UNKNOWN: true}))));
        assert_eq!(v3["properties"]["template"]["required"], json!(["kind", "apiVersion"]));
        assert_eq!(v2["properties"]["template"], json!({EMBEDDED: true, PRESERVE_UNKNOWN: true}));
    }

    #[test]
    fn publishes_preserve_unknown_fields() {
        let spec = json!({"type": "object"});
        let open =
            json!({"type": "object", "description": "A thing.", PRESERVE_UNKNOWN: true, "properties": {"spec": spec}});
        let [v3, v2] = published(Some(&open));
        let names: Vec<&String> = v3["properties"].as_object().unwrap().keys().collect();
        assert_eq!(names, ["apiVersion", "kind", "metadata", "spec"]);
        assert_eq!(v3[PRESERVE_UNKNOWN], true);
        let bare = json!({
            "type": "object", "x-kubernetes-selectable-fields": [{"fieldPath": "spec.color"}],
            "x-kubernetes-group-version-kind": [{"group": "example.org", "version": "v1", "kind": "Widget"}],
        });
        assert_eq!(v2, bare);
        assert_eq!(published(None), [bare.clone(), bare], "a CRD without a schema");
    }

    #[test]
    fn references_resolve() {
        let catalog = catalog(Some(&json!({"type": "object"})));
        let v3 = document(&catalog, "apis/example.org/v1").unwrap();
        let text = v3.to_string();
        let references: Vec<&str> =
            text.split("\"#/components/schemas/").skip(1).map(|rest| &rest[..rest.find('"').unwrap()]).collect();
        assert!(
            references.contains(&"io.k8s.api.autoscaling.v1.Scale") && references.contains(&"org.example.v1.Widgets")
        );
        let schemas = &v3["components"]["schemas"];
        for name in references {
            assert!(schemas[name].is_object(), "{name}");
        }
        assert_eq!(schemas["org.example.v1.Widgets"]["x-kubernetes-group-version-kind"][0]["kind"], "Widgets");

        let object = "/apis/example.org/v1/namespaces/{namespace}/widgets/{name}";
        for path in [object.to_owned(), format!("{object}/status"), format!("{object}/scale")] {
            let patch = &v3["paths"][&path]["patch"];
            let media_types: Vec<&String> = patch["requestBody"]["content"].as_object().unwrap().keys().collect();
            let expected =
                ["application/apply-patch+yaml", "application/json-patch+json", "application/merge-patch+json"];
            assert_eq!(media_types, expected, "{path}");
            for name in ["dryRun", "fieldManager", "fieldValidation", "force"] {
                assert!(
                    patch["parameters"].as_array().unwrap().iter().any(|parameter| parameter["name"] == name),
                    "{path}: {name}"
                );
            }
            let response = patch["responses"]["200"]["content"].as_object().unwrap();
            assert!(!response.contains_key("application/vnd.kubernetes.protobuf"), "{path}");
        }
    }

    #[test]
    fn protobuf_encodes_every_keyword() {
        // The encoder asserts that it knows every keyword.
        let limits = json!({
            "multipleOf": 2, "maximum": 9, "exclusiveMaximum": true, "minimum": 1, "exclusiveMinimum": true,
            "type": "integer", "format": "int32", "title": "Size", "description": "How large it is.", "enum": [2, 4],
        });
        let lists = json!({"type": "array", "uniqueItems": true, "maxItems": 3, "minItems": 1, "items": {
            "type": "string", "pattern": "a|b", "maxLength": 3, "minLength": 1,
        }});
        let maps = json!({"type": "object", "maxProperties": 3, "minProperties": 1, "additionalProperties": {
            "type": "boolean",
        }});
        let schema = json!({"type": "object", "properties": {"size": limits, "parts": lists, "labels": maps}});
        let bytes = gnostic::encode(&swagger::document(&catalog(Some(&schema))));
        assert!(bytes.windows(16).any(|window| window == b"How large it is."));
    }
}
