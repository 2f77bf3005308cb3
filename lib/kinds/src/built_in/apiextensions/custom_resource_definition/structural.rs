//! Checks that a CRD schema is structural: every field's type is declared outside the logical junctors (`allOf`,
//! `anyOf`, `oneOf`, `not`).

use api::{
    json::{is_true, items, non_empty_str, str_field},
    validation::{
        self,
        field::{Errors, Path},
    },
};
use cel::additional_properties;
use serde_json::{Value, json};

use super::schema::{fields, junctors};

/// Keywords that are forbidden inside junctors.
const STRUCTURAL_KEYWORDS: [&str; 13] = [
    "type",
    "additionalProperties",
    "default",
    "title",
    "description",
    "nullable",
    "x-kubernetes-preserve-unknown-fields",
    "x-kubernetes-embedded-resource",
    "x-kubernetes-int-or-string",
    "x-kubernetes-list-map-keys",
    "x-kubernetes-list-type",
    "x-kubernetes-map-type",
    "x-kubernetes-validations",
];
/// Keywords allowed on root `metadata`, since they do not constrain it.
const NEUTRAL_KEYWORDS: [&str; 4] = ["type", "default", "example", "externalDocs"];
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Root,
    Field,
    Item,
}

pub fn check(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    check_node(errors, path, schema, Level::Root);
    // A field used in a junctor must also be declared outside it. Kubernetes checks this only for the root's junctors.
    junctors(schema).for_each(|junctor| check_complete(errors, path, schema, junctor));
}

fn check_node(errors: &mut Errors, path: &Path<'_>, schema: &Value, level: Level) {
    match schema.get("items") {
        Some(item) => check_node(errors, &path.child("items"), item, Level::Item),
        None if str_field(schema, "type") == "array" => errors.required(&path.child("items"), ""),
        None => {}
    }
    let properties_path = path.child("properties");
    for (name, field) in fields(schema) {
        check_node(errors, &properties_path.key(name), field, Level::Field);
    }
    if let Some(additional) = additional_properties(schema) {
        check_node(errors, &path.child("additionalProperties"), additional, Level::Field);
    }
    if level == Level::Root && schema.get("additionalProperties").is_some() {
        errors.forbidden(&path.child("additionalProperties"), "must not be used at the root");
    }
    if is_true(schema, INT_OR_STRING) {
        for key in [PRESERVE_UNKNOWN, EMBEDDED].into_iter().filter(|key| is_true(schema, key)) {
            errors.invalid(&path.child(key), &true.into(), "must be false if x-kubernetes-int-or-string is true");
        }
    }
    check_type(errors, path, schema, level);
    if is_true(schema, EMBEDDED) {
        check_embedded_resource(errors, path, schema);
    }
    if level == Level::Root || is_true(schema, EMBEDDED) {
        check_meta_fields(errors, &properties_path, schema, level);
    }
    // Int-or-string is the only case in which a junctor may specify types.
    let int_or_string = json!([{"type": "integer"}, {"type": "string"}]);
    let is_int_or_string = |schema: &Value| schema.get("anyOf") == Some(&int_or_string);
    let first_all_of = items(schema, "allOf").first().is_some_and(is_int_or_string);
    check_value_validations(
        errors,
        path,
        schema,
        level,
        IntOrStringExemption { any_of: is_int_or_string(schema), first_all_of },
    );
}

fn check_type(errors: &mut Errors, path: &Path<'_>, schema: &Value, level: Level) {
    let path = path.child("type");
    match (non_empty_str(schema, "type"), level) {
        (None, _) if is_true(schema, EMBEDDED) => {
            errors.required(&path, "must be object if x-kubernetes-embedded-resource is true");
        }
        (Some(ty), _) if is_true(schema, EMBEDDED) && ty != "object" => {
            errors.invalid_str(&path, ty, "must be object if x-kubernetes-embedded-resource is true");
        }
        (None, _) if is_true(schema, INT_OR_STRING) || is_true(schema, PRESERVE_UNKNOWN) => {}
        (None, Level::Root) => errors.required(&path, "must not be empty at the root"),
        (None, Level::Item) => errors.required(&path, "must not be empty for specified array items"),
        (None, Level::Field) => errors.required(&path, "must not be empty for specified object fields"),
        (Some(_), _) => {}
    }
    if let (Some(ty), Level::Root) = (non_empty_str(schema, "type").filter(|ty| *ty != "object"), level) {
        errors.invalid_str(&path, ty, "must be object");
    }
}

fn check_embedded_resource(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    if schema.get("additionalProperties").is_some() {
        errors.forbidden(
            &path.child("additionalProperties"),
            "must not be used if x-kubernetes-embedded-resource is set",
        );
    }
    if !is_true(schema, PRESERVE_UNKNOWN) && fields(schema).next().is_none() {
        let reason =
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.required(&path.child("properties"), reason);
    }
}

/// Checks the schemas of `apiVersion`, `kind` and `metadata`.
fn check_meta_fields(errors: &mut Errors, properties_path: &Path<'_>, schema: &Value, level: Level) {
    for (name, ty) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        if let Some((_, field)) = fields(schema).find(|(field, _)| *field == name)
            && str_field(field, "type") != ty
        {
            errors.invalid_str(
                &properties_path.key(name).child("type"),
                str_field(field, "type"),
                &format!("must be {ty}"),
            );
        }
    }
    let Some((_, metadata)) = fields(schema).find(|(name, _)| *name == "metadata") else { return };
    let has_only_names = fields(metadata).all(|(name, _)| name == "name" || name == "generateName");
    let is_neutral = |key: &String| NEUTRAL_KEYWORDS.contains(&key.as_str()) || key == "properties" && has_only_names;
    if level == Level::Root && !metadata.as_object().is_some_and(|keywords| keywords.keys().all(is_neutral)) {
        let reason = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.forbidden(&properties_path.key("metadata"), reason);
    }
}

/// Where the int-or-string `anyOf` pattern is allowed.
#[derive(Clone, Copy, Default)]
struct IntOrStringExemption {
    /// In the node's own `anyOf`.
    any_of: bool,
    /// Inside the first `allOf` entry.
    first_all_of: bool,
}

/// Checks a node's junctors and pattern.
fn check_value_validations(
    errors: &mut Errors,
    path: &Path<'_>,
    schema: &Value,
    level: Level,
    exemption: IntOrStringExemption,
) {
    for key in ["allOf", "anyOf", "oneOf"] {
        if key == "anyOf" && exemption.any_of {
            continue;
        }
        let list = path.child(key);
        for (index, subschema) in items(schema, key).iter().enumerate() {
            let any_of = exemption.first_all_of && key == "allOf" && index == 0;
            check_nested_schema(
                errors,
                &list.index(index),
                subschema,
                level,
                IntOrStringExemption { any_of, first_all_of: false },
            );
        }
    }
    if let Some(not) = schema.get("not") {
        check_nested_schema(errors, &path.child("not"), not, level, IntOrStringExemption::default());
    }
    if let Some(text) = non_empty_str(schema, "pattern").filter(|text| !validation::regex::is_valid_pattern(text)) {
        errors.invalid_str(&path.child("pattern"), text, "must be a valid regular expression");
    }
}

/// Checks a schema nested in a junctor.
fn check_nested_schema(
    errors: &mut Errors,
    path: &Path<'_>,
    schema: &Value,
    level: Level,
    exemption: IntOrStringExemption,
) {
    check_value_validations(errors, path, schema, level, exemption);
    if let Some(item) = schema.get("items") {
        check_nested_schema(errors, &path.child("items"), item, Level::Item, IntOrStringExemption::default());
    }
    let properties_path = path.child("properties");
    for (name, field) in fields(schema) {
        check_nested_schema(errors, &properties_path.key(name), field, Level::Field, IntOrStringExemption::default());
        if level == Level::Root && name == "metadata" {
            errors.forbidden(&properties_path.key(name), "must not be specified in a nested context");
        }
    }
    for key in STRUCTURAL_KEYWORDS.iter().filter(|key| schema.get(key).is_some()) {
        errors.forbidden(&path.child(key), "must not be set inside allOf, anyOf, oneOf or not to be structural");
    }
}

/// Checks that every field used in a junctor is also declared in the schema.
fn check_complete(errors: &mut Errors, path: &Path<'_>, schema: &Value, junctor: &Value) {
    junctors(junctor).for_each(|junctor| check_complete(errors, path, schema, junctor));
    if let Some(junctor) = junctor.get("items") {
        match schema.get("items") {
            Some(item) => check_complete(errors, &path.child("items"), item, junctor),
            None => errors.required(&path.child("items"), "because it is defined in allOf, anyOf, oneOf or not"),
        }
    }
    let properties_path = path.child("properties");
    for (name, junctor) in fields(junctor) {
        match schema.get("properties").and_then(|fields| fields.get(name)) {
            Some(field) => check_complete(errors, &properties_path.key(name), field, junctor),
            None => errors.required(&properties_path.key(name), "because it is defined in allOf, anyOf, oneOf or not"),
        }
    }
}
