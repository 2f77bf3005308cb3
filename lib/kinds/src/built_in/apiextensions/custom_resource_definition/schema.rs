//! Validates a CRD's OpenAPI v3 schema: first that it is structural, then its defaults, then each node's keywords.

use std::collections::HashSet;

use api::{
    json::{is_true, items, non_empty_str, str_field},
    schema::StructuralSchema,
    util::json_path::JsonPath,
    validation::{
        field::{Errors, Path},
        formats::is_known,
    },
};
use cel::{CrdRules, additional_properties};
use serde_json::{Map, Value};

use super::{
    cost::{self, CostTotal},
    expressions::{self, Node},
    structural,
};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
/// JSON Schema keywords that CRDs do not support.
const UNSUPPORTED: [&str; 6] = ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];
/// The root keywords allowed with a status subresource. Others would make validating the status alone give a different
/// result.
const ROOT_KEYWORDS_WITH_STATUS: &str = "description type format title maximum exclusiveMaximum minimum exclusiveMinimum maxLength \
    minLength pattern maxItems minItems uniqueItems multipleOf required items properties externalDocs example \
    x-kubernetes-preserve-unknown-fields x-kubernetes-validations";
const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// The context of a schema node.
#[derive(Clone, Copy, Default)]
struct NodeContext {
    is_root: bool,
    /// Within `apiVersion`, `kind` or `metadata`.
    in_metadata: bool,
    /// Why defaults are forbidden here.
    default_forbidden_reason: Option<&'static str>,
    /// Within `allOf`, `anyOf`, `oneOf` or `not`, where rules are not compiled.
    in_junctor: bool,
    /// Within a list without map keys, whose items cannot be matched to their old values for `oldSelf`.
    is_uncorrelatable: bool,
    /// The maximum number of such values in an object, if bounded.
    max_cardinality: Option<u64>,
}

pub fn has_status(version: &Value) -> bool {
    version.pointer("/subresources/status").is_some()
}

/// Checks a version's schema.
pub fn check(errors: &mut Errors, path: &Path<'_>, version: &Value) {
    let (path, Some(schema)) = (path.child("openAPIV3Schema"), version.pointer("/schema/openAPIV3Schema")) else {
        return;
    };
    let mut schema_errors = Errors::new();
    if has_status(version) {
        check_root_with_status(&mut schema_errors, &path, schema);
    }
    if is_true(schema, "nullable") {
        schema_errors.forbidden(&path.child("nullable"), "nullable cannot be true at the root");
    }
    let (errors_before, is_supported) = (schema_errors.causes.len(), !has_unsupported(schema));
    if is_supported {
        structural::check(&mut schema_errors, &path, schema);
        if schema_errors.causes.len() == errors_before {
            validate_defaults(&mut schema_errors, &path, schema);
        }
    }
    let can_compile = is_supported && schema_errors.causes.len() == errors_before;
    let mut validator =
        SchemaValidator { errors: schema_errors, rule_errors: Errors::new(), total: CostTotal::default(), can_compile };
    validator.visit(&path, schema, NodeContext { is_root: true, max_cardinality: Some(1), ..NodeContext::default() });
    validator.total.check(&mut validator.rule_errors, &path);
    validator.errors.extend(validator.rule_errors.causes);
    // `$schema` is the only case in `has_unsupported` for which `validate_keywords` reports no error.
    if validator.errors.causes.is_empty() && !is_supported {
        validator.errors.invalid_str(&path, "", "'$schema' is not supported");
    }
    errors.extend(validator.errors.causes);
}

/// Returns whether any node has a default.
pub fn has_defaults(schema: &Value) -> bool {
    schema.get("default").is_some() || children(schema).any(has_defaults)
}

/// Returns the unrecognized string formats, which validation ignores.
pub fn unrecognized_formats(version: &Value) -> Vec<&str> {
    fn collect<'s>(found: &mut Vec<&'s str>, schema: &'s Value) {
        let format = non_empty_str(schema, "format").filter(|_| str_field(schema, "type") == "string");
        found.extend(format.filter(|format| !is_known(format)));
        children(schema).for_each(|child| collect(found, child));
    }
    let mut found = Vec::new();
    collect(&mut found, &version["schema"]["openAPIV3Schema"]);
    found
}

/// Iterates over a node's `properties`.
pub fn fields(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema.get("properties").and_then(Value::as_object).into_iter().flatten()
}

pub fn required(schema: &Value) -> HashSet<&str> {
    items(schema, "required").iter().filter_map(Value::as_str).collect()
}

/// Iterates over the subschemas in `allOf`, `anyOf`, `oneOf` and `not`.
pub fn junctors(schema: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| items(schema, key));
    lists.chain(schema.get("not"))
}

/// Iterates over all direct subschemas.
pub fn children(schema: &Value) -> impl Iterator<Item = &Value> {
    let fields = fields(schema).map(|(_, field)| field);
    let item = schema.get("items").filter(|items| items.is_object());
    fields.chain(additional_properties(schema)).chain(item).chain(junctors(schema))
}

fn contains_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate == word)
}

fn has_unsupported(schema: &Value) -> bool {
    UNSUPPORTED.iter().any(|key| schema.get(key).is_some())
        || schema.get("$schema").is_some()
        || schema.get("items").is_some_and(Value::is_array)
        || schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false))
        || children(schema).any(has_unsupported)
}

fn check_root_with_status(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    let unsupported =
        schema.as_object().into_iter().flat_map(Map::keys).find(|key| !contains_word(ROOT_KEYWORDS_WITH_STATUS, key));
    match non_empty_str(schema, "type").filter(|ty| *ty != "object") {
        Some(ty) => errors.invalid_str(&path.child("type"), ty, "must be object if the status subresource is enabled"),
        None if unsupported.is_some() => errors.invalid_str(
            path,
            unsupported.map_or("", String::as_str),
            "is not allowed at the root of the schema if the status subresource is enabled",
        ),
        None => {}
    }
}

/// Validates defaults against their schemas. Skips those under `additionalProperties`, because they are never applied.
fn validate_defaults(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    if schema.get("default").is_some() {
        let structure = StructuralSchema::read(schema);
        let default_path = path.child("default");
        structure.check_default(errors, &default_path, |errors, default| {
            CrdRules::read(schema).check_default(errors, &structure, &default_path, default);
        });
    }
    let properties_path = path.child("properties");
    for (name, field) in fields(schema) {
        validate_defaults(errors, &properties_path.key(name), field);
    }
    if let Some(item) = schema.get("items") {
        validate_defaults(errors, &path.child("items"), item);
    }
}

struct SchemaValidator {
    errors: Errors,
    /// Rule errors, kept apart so that they do not stop other rules from being checked.
    rule_errors: Errors,
    total: CostTotal,
    /// Whether rules can be compiled against the schema.
    can_compile: bool,
}

impl SchemaValidator {
    fn visit(&mut self, path: &Path<'_>, schema: &Value, context: NodeContext) {
        let errors_before = self.errors.causes.len();
        validate_keywords(&mut self.errors, path, schema, context);
        self.visit_children(path, schema, context);
        validate_list_and_map_types(&mut self.errors, path, schema);
        let can_compile = self.can_compile && self.errors.causes.len() == errors_before;
        let node = Node {
            schema,
            is_resource: context.is_root || is_true(schema, "x-kubernetes-embedded-resource"),
            is_uncorrelatable: context.is_uncorrelatable,
            can_compile: can_compile && !context.in_junctor,
            max_cardinality: context.max_cardinality,
        };
        expressions::check(&mut self.rule_errors, &mut self.total, path, &node);
    }

    fn visit_children(&mut self, path: &Path<'_>, schema: &Value, context: NodeContext) {
        let is_resource = context.is_root || is_true(schema, "x-kubernetes-embedded-resource");
        let inner = NodeContext { is_root: false, ..context };
        let junctor_context = NodeContext { in_junctor: true, ..inner };
        let scaled_cardinality = |key: &str| Some(context.max_cardinality?.saturating_mul(cost::bound(schema, key)?));
        if let Some(additional) = additional_properties(schema) {
            let reason = context.in_metadata.then_some("inside additionalProperties in object metadata");
            let entry = NodeContext {
                default_forbidden_reason: reason.or(context.default_forbidden_reason),
                max_cardinality: scaled_cardinality("maxProperties"),
                ..inner
            };
            self.visit(&path.child("additionalProperties"), additional, entry);
        }
        let properties_path = path.child("properties");
        for (name, field) in fields(schema) {
            let is_meta_field = is_resource && META_FIELDS.contains(&name.as_str());
            let reason = (context.is_root && is_meta_field).then_some("in top-level apiVersion, kind or metadata");
            let default_forbidden_reason = reason.or(context.default_forbidden_reason);
            let inner =
                NodeContext { in_metadata: context.in_metadata || is_meta_field, default_forbidden_reason, ..inner };
            self.visit(&properties_path.key(name), field, inner);
        }
        for (key, context) in
            [("allOf", junctor_context), ("anyOf", junctor_context), ("oneOf", junctor_context), ("items", inner)]
        {
            let list = path.child(key);
            for (index, item) in items(schema, key).iter().enumerate() {
                self.visit(&list.index(index), item, context);
            }
        }
        if let Some(not) = schema.get("not") {
            self.visit(&path.child("not"), not, junctor_context);
        }
        if let Some(item) = schema.get("items").filter(|item| item.is_object()) {
            let is_uncorrelatable = context.is_uncorrelatable || str_field(schema, "x-kubernetes-list-type") != "map";
            self.visit(
                &path.child("items"),
                item,
                NodeContext { is_uncorrelatable, max_cardinality: scaled_cardinality("maxItems"), ..inner },
            );
        }
        for key in ["definitions", "dependencies"] {
            let map = path.child(key);
            for (name, schema) in schema.get(key).and_then(Value::as_object).into_iter().flatten() {
                self.visit(&map.key(name), schema, junctor_context);
            }
        }
    }
}

fn validate_keywords(errors: &mut Errors, path: &Path<'_>, schema: &Value, context: NodeContext) {
    errors.one_of(&path.child("type"), non_empty_str(schema, "type"), &TYPES);
    if str_field(schema, "type") == "null" {
        errors.forbidden(&path.child("type"), "type cannot be set to null, use nullable as an alternative");
    }
    if let Some(reason) = context.default_forbidden_reason.filter(|_| schema.get("default").is_some()) {
        errors.forbidden(&path.child("default"), &format!("must not be set {reason}"));
    }
    for key in UNSUPPORTED.iter().filter(|key| schema.get(key).is_some()) {
        errors.forbidden(&path.child(key), "is not supported in CustomResourceDefinition schemas");
    }
    if schema.get("items").is_some_and(Value::is_array) {
        errors.forbidden(&path.child("items"), "items must be a schema object and not an array");
    }
    if context.in_metadata && is_true(schema, "x-kubernetes-embedded-resource") {
        errors.forbidden(&path.child("x-kubernetes-embedded-resource"), "must not be used inside of resource meta");
    }
    if is_true(schema, "uniqueItems") {
        errors.forbidden(
            &path.child("uniqueItems"),
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        );
    }
    let restricts_additional = schema.get("additionalProperties").is_some_and(|additional| *additional != true);
    if restricts_additional && fields(schema).next().is_some() {
        errors.forbidden(
            &path.child("additionalProperties"),
            "additionalProperties and properties are mutually exclusive",
        );
    }
    if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
        errors.invalid(&path.child("x-kubernetes-preserve-unknown-fields"), &false.into(), "must be true or undefined");
    }
}

/// Validates `x-kubernetes-list-type` and `x-kubernetes-map-type`.
fn validate_list_and_map_types(errors: &mut Errors, path: &Path<'_>, schema: &Value) {
    for (key, ty, allowed) in [
        ("x-kubernetes-map-type", "object", &["atomic", "granular"][..]),
        ("x-kubernetes-list-type", "array", &["atomic", "map", "set"][..]),
    ] {
        let Some(declared) = schema.get(key).and_then(Value::as_str) else { continue };
        let reason = format!("must be {ty} if {key} is specified");
        match non_empty_str(schema, "type") {
            None => errors.required(&path.child("type"), &reason),
            Some(other) if other != ty => errors.invalid_str(&path.child("type"), other, &reason),
            Some(_) => {}
        }
        errors.one_of(&path.child(key), Some(declared), allowed);
    }
    let (kind, keys) = (schema.get("x-kubernetes-list-type"), items(schema, "x-kubernetes-list-map-keys"));
    let kind = kind.and_then(Value::as_str);
    if !keys.is_empty() && kind != Some("map") {
        let (path, reason) =
            (path.child("x-kubernetes-list-type"), "must be map if x-kubernetes-list-map-keys is non-empty");
        match kind {
            None => errors.required(&path, reason),
            Some(other) => errors.invalid_str(&path, other, reason),
        }
    }
    let (items_path, item) = (path.child("items"), schema.get("items").filter(|item| item.is_object()));
    if kind == Some("map") {
        if keys.is_empty() {
            errors.required(
                &path.child("x-kubernetes-list-map-keys"),
                "must not be empty if x-kubernetes-list-type is map",
            );
        }
        let reason = "must have a single schema if x-kubernetes-list-type is map";
        match (item, schema.get("items")) {
            (Some(item), _) => validate_list_map_keys(errors, path, item, keys),
            (None, None) => errors.required(&items_path, reason),
            (None, Some(several)) => errors.invalid(&items_path, several, reason),
        }
    }
    let Some(item) = item else { return };
    if matches!(kind, Some("map" | "set")) && is_true(item, "nullable") {
        errors.forbidden(&items_path.child("nullable"), "cannot be nullable when x-kubernetes-list-type is map or set");
    }
    if kind == Some("set") && str_field(schema, "type") == "array" {
        let (key, is_atomic) = match str_field(item, "type") {
            "array" => {
                ("x-kubernetes-list-type", item.get("x-kubernetes-list-type").is_none_or(|kind| kind == "atomic"))
            }
            "object" => ("x-kubernetes-map-type", str_field(item, "x-kubernetes-map-type") == "atomic"),
            _ => return,
        };
        if !is_atomic {
            errors.invalid_str(
                &items_path.child(key),
                str_field(item, key),
                "must be atomic as item of a list with x-kubernetes-list-type=set",
            );
        }
    }
}

/// Checks that list map keys are scalar and always present.
fn validate_list_map_keys(errors: &mut Errors, path: &Path<'_>, item: &Value, keys: &[Value]) {
    let (items_path, keys_path) = (path.child("items"), path.child("x-kubernetes-list-map-keys"));
    if str_field(item, "type") != "object" {
        errors.invalid_str(
            &items_path.child("type"),
            str_field(item, "type"),
            "must be object if parent array's x-kubernetes-list-type is map",
        );
    }
    let (properties_path, required, mut seen) = (items_path.child("properties"), required(item), HashSet::new());
    for key in keys.iter().filter_map(Value::as_str) {
        let path = properties_path.key(key);
        let field = item.get("properties").and_then(|fields| fields.get(key));
        if str_field(item, "type") == "object" {
            match field {
                None => errors.invalid(&keys_path, &keys.into(), "entries must all be names of item properties"),
                Some(field) if ["array", "object"].contains(&str_field(field, "type")) => {
                    errors.invalid_str(
                        &path.child("type"),
                        str_field(field, "type"),
                        "must be a scalar type if parent array's x-kubernetes-list-type is map",
                    );
                }
                Some(_) => {}
            }
            if !seen.insert(key) {
                errors.invalid(&keys_path, &keys.into(), "must not contain duplicate entries");
            }
        }
        let Some(field) = field else { continue };
        if field.get("default").is_none() && !required.contains(key) {
            let reason =
                "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(&path.child("default"), reason);
        }
        if is_true(field, "nullable") {
            errors.forbidden(
                &path.child("nullable"),
                "this property is in x-kubernetes-list-map-keys, so it cannot be nullable",
            );
        }
    }
}

/// Returns the schema at a JSONPath, if there is one.
pub fn schema_at_path<'s>(schema: &'s Value, path: &str) -> Option<&'s Value> {
    let path = JsonPath::parse(path).filter(|_| path.starts_with(['.', '[']))?;
    path.fields()?.into_iter().try_fold(schema, |schema, name| match schema.get("properties") {
        Some(properties) => properties.get(name),
        None => schema.get("additionalProperties").filter(|additional| additional.is_object()),
    })
}
