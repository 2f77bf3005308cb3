//! Prints the `k8s-openapi` type schemas as OpenAPI 3.0, one line of name and schema per type. `make openapi-schemas`
//! writes them to `schemas.txt`.

mod types;

use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

fn main() {
    for (name, schema) in schemas(types::ALL) {
        println!("{name} {schema}");
    }
}

/// The type that holds arbitrary JSON.
const JSON_TYPE_NAME: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON";
/// The common prefix of unions such as `JSONSchemaPropsOrBool`.
const SCHEMA_UNION_PREFIX: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaPropsOr";
/// A number, or a string with a unit suffix.
const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";

/// Returns the schemas of the types and of all types they reference, by name.
fn schemas(types: &[fn(&mut SchemaGenerator)]) -> Map<String, Value> {
    let settings = SchemaSettings::openapi3().with(|s| s.transforms.clear());
    let mut generator = SchemaGenerator::new(settings);
    types.iter().for_each(|add| add(&mut generator));
    let mut schemas = generator.take_definitions(false);
    schemas.values_mut().for_each(convert);
    for (name, schema) in &mut schemas {
        let Value::Object(schema) = schema else { continue };
        // These hold values of several JSON types, so keep only the description. Clients would enforce a declared type,
        // or generate unusable types from it.
        if name == JSON_TYPE_NAME || name.starts_with(SCHEMA_UNION_PREFIX) {
            schema.retain(|key, _| key == "description");
        }
        if name == QUANTITY {
            schema.remove("format");
            schema.insert("oneOf".to_owned(), json!([{ "type": "string" }, { "type": "number" }]));
        }
    }
    schemas
}

/// Converts schemars' JSON Schema to OpenAPI 3.0.
fn convert(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(convert),
        Value::Object(fields) => {
            fields.values_mut().for_each(convert);
            convert_object(fields);
        }
        _ => {}
    }
}

fn convert_object(fields: &mut Map<String, Value>) {
    // OpenAPI 3.0 allows no siblings of `$ref`, so wrap it in `allOf`.
    if fields.get("$ref").is_some_and(Value::is_string)
        && fields.len() > 1
        && let Some(reference) = fields.remove("$ref")
    {
        fields.insert("allOf".to_owned(), json!([{ "$ref": reference }]));
    }
    if fields.get("x-kubernetes-int-or-string").is_some_and(|v| v == true) {
        fields.remove("x-kubernetes-int-or-string");
        fields.insert("format".to_owned(), json!("int-or-string"));
        fields.insert("oneOf".to_owned(), json!([{ "type": "integer" }, { "type": "string" }]));
    }
}
