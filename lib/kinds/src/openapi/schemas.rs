//! The `components.schemas` of a document.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    io,
    sync::{Arc, LazyLock},
};

use api::schema::{self, Field, Form, ListType, Message, Presence, Type};
use serde_json::{Map, Value, json};

use super::{
    Emit, META_PACKAGE, SCHEMA_REF_PREFIX,
    crd::{self, MetaSchemas, OpenApiVersion},
    group_version_kind, reference,
};
use crate::{
    kind::{Body, Kind, Subresource, SubresourceAction},
    rules::{Rules, UnionRole},
};

/// The JSON schemas of the built-in types, by name. `make openapi-schemas` generates the file.
static BUILT_IN_SCHEMAS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    include_str!("../../data/openapi/schemas.txt").lines().filter_map(|line| line.split_once(' ')).collect()
});

/// The type that supplies generic `apiVersion`, `kind` and `metadata` schemas.
const META_SCHEMA_SOURCE: &str = "io.k8s.api.core.v1.ConfigMap";

/// Emits the named schemas and all they reference, for a document about these kinds.
pub fn emit_all(
    mut pending: BTreeSet<String>,
    kinds: &[&Arc<Kind>],
    openapi_version: OpenApiVersion,
    emit: &mut Emit<'_>,
) -> io::Result<()> {
    let mut meta_source = built_in_schema(META_SCHEMA_SOURCE).unwrap_or_default();
    let meta_schemas = ["apiVersion", "kind", "metadata"].map(|name| (name, meta_source["properties"][name].take()));
    let mut emitted = HashSet::new();
    // If names collide, the last kind wins.
    for kind in kinds.iter().rev() {
        let list = kind.verbs.contains(&"list").then(|| list_schema(kind, openapi_version, &meta_schemas));
        let crd_schema = kind.schema.crd_schema.as_ref();
        let custom = crd_schema.map(|crd_schema| crd::schema(kind, crd_schema, openapi_version, &meta_schemas));
        for (name, schema) in [(list_name(kind), list), (kind.schema.name(), custom)] {
            if let Some(schema) = schema
                && emitted.insert(name.clone())
            {
                collect_refs(&schema, &mut pending);
                emit(&name, schema)?;
            }
        }
    }
    while let Some(name) = pending.pop_first() {
        if !emitted.insert(name.clone()) {
            continue;
        }
        let Some(mut schema) = built_in_schema(&name) else { continue };
        collect_refs(&schema, &mut pending);
        if let (Some(message), Some(schema)) = (schema::message(&name), schema.as_object_mut()) {
            annotate(message, schema, kinds, openapi_version);
        }
        emit(&name, schema)?;
    }
    Ok(())
}

fn built_in_schema(name: &str) -> Option<Value> {
    Some(serde_json::from_str(BUILT_IN_SCHEMAS.get(name)?).expect("the generated schemas are valid JSON"))
}

/// Collects the names of all referenced schemas.
pub fn collect_refs(value: &Value, names: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            let reference = fields.get("$ref").and_then(Value::as_str).and_then(|r| r.strip_prefix(SCHEMA_REF_PREFIX));
            if let Some(name) = reference.filter(|name| !names.contains(*name)) {
                names.insert(name.to_owned());
            }
            fields.values().for_each(|value| collect_refs(value, names));
        }
        Value::Array(items) => items.iter().for_each(|item| collect_refs(item, names)),
        _ => {}
    }
}

/// Returns a subresource's body type. Streaming and proxy subresources have none.
pub fn subresource_schema(kind: &Kind, subresource: &Subresource) -> Option<String> {
    if matches!(
        subresource.action,
        SubresourceAction::Log
            | SubresourceAction::Exec
            | SubresourceAction::Attach
            | SubresourceAction::PortForward
            | SubresourceAction::Proxy
    ) {
        return None;
    }
    match subresource.body {
        Body::Object => Some(kind.schema.name()),
        Body::Type { group: "", version, kind } => Some(schema::by_kind(version, kind)?.name()),
        Body::Type { group, version, kind } => Some(schema::by_kind(&format!("{group}/{version}"), kind)?.name()),
    }
}

/// Returns the schema name of a kind's list type.
pub fn list_name(kind: &Kind) -> String {
    let name = kind.schema.name();
    let (package, _) = name.rsplit_once('.').unwrap_or_default();
    format!("{package}.{}", kind.list_kind())
}

fn list_schema(kind: &Kind, openapi_version: OpenApiVersion, meta_schemas: &MetaSchemas) -> Value {
    let name = kind.list_kind();
    let [(_, api_version), (_, kind_schema), _] = meta_schemas;
    let mut list = json!({
        "description": format!("{name} is a list of {} objects.", kind.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "apiVersion": api_version,
            "kind": kind_schema,
            "metadata": { "allOf": [{ "$ref": reference(&format!("{META_PACKAGE}.ListMeta")) }] },
            "items": { "type": "array", "items": { "$ref": reference(&kind.schema.name()) } },
        },
        "x-kubernetes-group-version-kind": [group_version_kind(&kind.api_version(), &name)],
    });
    if openapi_version == OpenApiVersion::V3 {
        list["properties"]["metadata"]["default"] = json!({});
    }
    list
}

/// Adds the extensions and defaults from the field table of [`api::schema`].
fn annotate(message: &Message, schema: &mut Map<String, Value>, kinds: &[&Arc<Kind>], openapi_version: OpenApiVersion) {
    if message.is_kind || TYPES_IN_ALL_GROUPS.contains(&&*message.short_name) {
        schema.insert("x-kubernetes-group-version-kind".to_owned(), group_version_kinds(message, kinds));
    }
    // The `k8s-openapi` schemas mark some fields as required that clients may leave out. Remove those from `required`.
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        let inline = message.fields().iter().filter(|field| field.is_inline()).filter_map(|field| field.ty.message());
        let may_lack_name = message.may_lack_name() || inline.into_iter().any(Message::may_lack_name);
        required.retain(|name| !(message.is_kind && name == "metadata" || may_lack_name && name == "name"));
        if required.is_empty() {
            schema.remove("required");
        }
    }
    if message.atomic {
        schema.insert("x-kubernetes-map-type".to_owned(), json!("atomic"));
    }
    if let Some(union_entry) = union_extension(message) {
        schema.insert("x-kubernetes-unions".to_owned(), json!([union_entry]));
    }
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    for field in message.json_fields() {
        if let Some(Value::Object(property)) = properties.get_mut(&*field.name) {
            annotate_field(field, property);
            // v2 has no defaults.
            if let Some(default) = default(field).filter(|_| openapi_version == OpenApiVersion::V3) {
                // `$ref` allows no siblings.
                if let Some(reference) = property.remove("$ref") {
                    property.insert("allOf".to_owned(), json!([{ "$ref": reference }]));
                }
                property.insert("default".to_owned(), default);
            }
        }
    }
}

/// Builds an `x-kubernetes-unions` entry: the discriminator and its members.
fn union_extension(message: &Message) -> Option<Value> {
    let fields = message.json_fields();
    let fields_with_role = |role: UnionRole| {
        fields.iter().filter(move |field| Rules::declared(field).union_role == Some(role)).map(|field| &*field.name)
    };
    let capitalized = |name: &str| name[..1].to_uppercase() + &name[1..];
    let members: Map<String, Value> =
        fields_with_role(UnionRole::Member).map(|name| (name.to_owned(), capitalized(name).into())).collect();
    let mut union_entry = json!({ "fields-to-discriminateBy": members });
    if let Some(name) = fields_with_role(UnionRole::Discriminator).next() {
        union_entry["discriminator"] = name.into();
    }
    (!members.is_empty()).then_some(union_entry)
}

/// Returns a field's default: the declared one, or the zero value of a field that is always serialized.
fn default(field: &Field) -> Option<Value> {
    let is_always_set = match &field.ty {
        Type::String | Type::Bool | Type::Int32 | Type::Int64 | Type::Double => field.presence == Presence::Always,
        Type::Message(message) => message.form == Form::Object && field.presence != Presence::Optional,
        _ => false,
    };
    Rules::declared(field).default.or_else(|| is_always_set.then(|| schema::zero(&field.ty)))
}

fn annotate_field(field: &Field, property: &mut Map<String, Value>) {
    let mut add = |name: &str, value: Value| {
        property.insert(format!("x-kubernetes-{name}"), value);
    };
    let declared = field.patch_strategies;
    let strategies = [(declared.merge, "merge"), (declared.replace, "replace"), (declared.retain_keys, "retainKeys")];
    let strategies: Vec<&str> = strategies.iter().filter(|(enabled, _)| *enabled).map(|(_, name)| *name).collect();
    if !strategies.is_empty() {
        add("patch-strategy", json!(strategies.join(",")));
    }
    if let Some(key) = &field.patch_merge_key {
        add("patch-merge-key", json!(key));
    }
    match field.list_type {
        Some(ListType::Atomic) => add("list-type", json!("atomic")),
        Some(ListType::Set) => add("list-type", json!("set")),
        Some(ListType::Map) => {
            add("list-type", json!("map"));
            add("list-map-keys", json!(field.list_map_keys));
        }
        None => {}
    }
    if field.atomic || field.granular {
        add("map-type", json!(if field.atomic { "atomic" } else { "granular" }));
    }
    let mut values = Rules::declared(field).enum_values.into_vec();
    if !values.is_empty() {
        values.sort_unstable();
        element_schema(property).insert("enum".to_owned(), json!(values));
    }
}

/// Returns the schema of a list's items or a map's values, or else the field's own.
fn element_schema(property: &mut Map<String, Value>) -> &mut Map<String, Value> {
    let inner =
        ["items", "additionalProperties"].into_iter().find(|key| property.get(*key).is_some_and(Value::is_object));
    match inner {
        Some(inner) => property[inner].as_object_mut().expect("checked above"),
        None => property,
    }
}

/// Types registered under every built-in group version.
const TYPES_IN_ALL_GROUPS: [&str; 2] = ["DeleteOptions", "WatchEvent"];

fn group_version_kinds(message: &Message, kinds: &[&Arc<Kind>]) -> Value {
    if !message.name().starts_with(META_PACKAGE) {
        return json!([group_version_kind(message.api_version(), &message.short_name)]);
    }
    let mut versions = vec!["v1".to_owned()];
    let is_in_all_groups = TYPES_IN_ALL_GROUPS.contains(&&*message.short_name);
    for version in kinds.iter().filter(|kind| kind.schema.crd_schema.is_none()).map(|kind| kind.api_version()) {
        if is_in_all_groups && !versions.contains(&version) {
            versions.push(version);
        }
    }
    versions.iter().map(|v| group_version_kind(v, &message.short_name)).collect()
}
