//! Converts the types of kinds to OpenAPI schemas for CEL type checking.

use serde_json::{Map, Value, json};

use super::{Form, Message, Type};
use crate::json::set_default;

pub fn cel_schema(message: &Message) -> Value {
    let mut schema = object_schema(message, &[]);
    let Some(crd_schema) = &message.crd_schema else { return schema };
    // A custom resource has the standard metadata, whatever its CRD declares.
    if let Value::Object(declared) = crd_schema.schema()["properties"].take() {
        for (name, property) in declared {
            set_default(&mut schema["properties"], &name, property);
        }
    }
    schema
}

/// Recursive types become `dyn`.
fn object_schema<'m>(message: &'m Message, ancestors: &[&'m str]) -> Value {
    let mut ancestors = ancestors.to_vec();
    ancestors.push(&message.short_name);
    let field = |name: &str, value: Value| (name.to_owned(), value);
    let mut fields: Map<String, Value> = message
        .json_fields()
        .into_iter()
        .map(|json_field| field(&json_field.name, type_schema(&json_field.ty, &ancestors)))
        .collect();
    if message.is_kind {
        fields.extend(["apiVersion", "kind"].map(|name| field(name, type_schema(&Type::String, &ancestors))));
    }
    json!({"type": "object", "properties": fields})
}

fn type_schema<'m>(ty: &'m Type, ancestors: &[&'m str]) -> Value {
    match ty {
        Type::String => json!({"type": "string"}),
        Type::Int32 | Type::Int64 => json!({"type": "integer"}),
        Type::Double => json!({"type": "number"}),
        Type::Bool => json!({"type": "boolean"}),
        Type::Bytes => json!({"type": "string", "format": "byte"}),
        Type::Time | Type::MicroTime => json!({"type": "string", "format": "date-time"}),
        Type::List(item) => json!({"type": "array", "items": type_schema(item, ancestors)}),
        Type::Map(item) => json!({"type": "object", "additionalProperties": type_schema(item, ancestors)}),
        Type::Message(message) if message.form == Form::Object && !ancestors.contains(&&*message.short_name) => {
            object_schema(message, ancestors)
        }
        // These should be `dyn`, which is how the type checker reads an int-or-string schema.
        Type::Message(_) | Type::Duration | Type::Quantity | Type::IntOrString | Type::Raw => {
            json!({"x-kubernetes-int-or-string": true})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::by_kind;

    #[test]
    fn converts_built_in_types() {
        let container = "/spec/properties/containers/items/properties";
        let pod = cel_schema(by_kind("v1", "Pod").expect("a kind"));
        for (pointer, expected) in [
            ("/kind", json!({"type": "string"})),
            ("/metadata/properties/creationTimestamp", json!({"type": "string", "format": "date-time"})),
            ("/metadata/properties/labels", json!({"type": "object", "additionalProperties": {"type": "string"}})),
            (&format!("{container}/ports/items/properties/hostPort"), json!({"type": "integer"})),
            (
                &format!("{container}/resources/properties/limits/additionalProperties"),
                json!({"x-kubernetes-int-or-string": true}),
            ),
            ("/spec/properties/container", Value::Null),
        ] {
            let found = pod.pointer(&format!("/properties{pointer}")).unwrap_or(&Value::Null);
            assert_eq!(*found, expected, "{pointer}");
        }
        let schemas = cel_schema(by_kind("apiextensions.k8s.io/v1", "CustomResourceDefinition").expect("a kind"));
        assert!(schemas.to_string().len() < 100_000, "recursive types are cut off");
    }
}
