//! Decodes client JSON against the field table: rejects wrong types, drops and reports unknown fields, and
//! canonicalizes the rest.

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use serde_json::{Map, Value};

use super::{CowStr, Field, Form, Message, Presence, Type, numbers::normalize_numbers, structural::PruneVisitor};
use crate::{meta::quantity, validation::field::Path};

/// A value of the wrong type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot unmarshal {found} into field {path} of type {expected}")]
pub struct Mismatch {
    /// `spec.containers[0].image`
    pub path: String,
    pub expected: &'static str,
    /// The JSON type found, and its value if that is short and not in a Secret.
    pub found: String,
}

impl Mismatch {
    /// Keeps only the type of what was found.
    fn without_value(mut self) -> Mismatch {
        self.found.truncate(self.found.find(' ').unwrap_or(self.found.len()));
        self
    }
}

/// The type whose values never appear in an error.
const SECRET: &str = "io.k8s.api.core.v1.Secret";

/// Canonicalizes an object: drops nulls and empty values that the server would omit, and normalizes times and
/// quantities. Also drops unknown fields and returns their paths (`spec.containers[0].imagee`) for the caller to
/// reject, warn about or ignore.
pub fn decode(message: &Message, value: &mut Value) -> Result<Vec<String>, Mismatch> {
    decode_keeping(message, value, |_, _| false)
}

/// Like [`decode`], but keeps an empty list if `is_required` returns true for its struct type and field name.
pub fn decode_keeping(
    message: &Message,
    value: &mut Value,
    is_required: fn(&Message, &str) -> bool,
) -> Result<Vec<String>, Mismatch> {
    let mut decoder = Decoder { unknown: Vec::new(), embedded_error: None, is_required };
    let redact = |error: Mismatch| if message.name() == SECRET { error.without_value() } else { error };
    decoder.message(&Path::whole(), message, value).map_err(redact)?;
    decoder.embedded_error.map_or(Ok(decoder.unknown), Err)
}

/// Go's zero time: the first second of year one.
const ZERO_SECOND: i64 = -62_135_596_800;

/// Bounds the unknown fields reported, so a hostile body cannot inflate the response.
const MAX_UNKNOWN_FIELDS: usize = 100;
/// Bounds their total length, since paths can be long.
const MAX_UNKNOWN_BYTES: usize = 64 << 10;

struct Decoder {
    /// The paths of the unknown fields that were dropped.
    unknown: Vec<String>,
    /// The first error in an embedded resource's metadata.
    embedded_error: Option<Mismatch>,
    is_required: fn(&Message, &str) -> bool,
}

impl Decoder {
    fn message(&mut self, field_path: &Path<'_>, message: &Message, value: &mut Value) -> Result<(), Mismatch> {
        match message.form {
            Form::List => self.value(field_path, &message.fields()[0].ty, value),
            Form::Union => match message.fields().iter().find(|f| f.name == "schema") {
                Some(f) if value.is_object() => self.value(field_path, &f.ty, value),
                _ => Ok(()),
            },
            Form::Object => {
                let Value::Object(object) = value else { return Err(mismatch(field_path, "object", value)) };
                self.object(field_path, message, object)
            }
        }
    }

    fn object(
        &mut self,
        field_path: &Path<'_>,
        message: &Message,
        object: &mut Map<String, Value>,
    ) -> Result<(), Mismatch> {
        let mut to_remove = Vec::new();
        for (name, value) in object.iter_mut() {
            let Some(field) = message.field(name) else {
                let is_type_field = message.is_kind && (name == "apiVersion" || name == "kind");
                if is_type_field && !field_path.is_whole() && !value.is_null() {
                    self.scalar(&field_path.child(name), &Type::String, value)?;
                }
                // A custom resource's other fields are pruned below, by its structural schema.
                if message.crd_schema.is_some() || is_type_field {
                    continue;
                }
                if self.can_record() {
                    self.unknown.push(field_path.child(name).to_string());
                }
                to_remove.push(name.clone());
                continue;
            };
            if !value.is_null() {
                self.value(&field_path.child(name), &field.ty, value)?;
            }
            let is_omitted = field.presence == Presence::UnlessEmpty && is_empty(&field.ty, value);
            // Keep an empty required list, so that validation rejects it instead of defaulting filling it in.
            if value.is_null() || is_omitted && !(value.is_array() && (self.is_required)(message, name)) {
                to_remove.push(name.clone());
            }
        }
        for name in to_remove {
            object.remove(&name);
        }
        if let Some(structure) = message.structure() {
            structure.prune(object, self);
            object.iter_mut().filter(|(name, _)| *name != "metadata").for_each(|(_, value)| normalize_numbers(value));
        }
        for (name, value) in message.always_serialized() {
            if !object.contains_key(&**name) {
                object.insert(name.to_string(), value.clone());
            }
        }
        Ok(())
    }

    fn value(&mut self, field_path: &Path<'_>, ty: &Type, value: &mut Value) -> Result<(), Mismatch> {
        match ty {
            Type::Message(message) => self.message(field_path, message, value),
            Type::List(inner) => {
                let Value::Array(items) = value else { return Err(mismatch(field_path, "array", value)) };
                for (i, item) in items.iter_mut().enumerate() {
                    self.element(&field_path.index(i), inner, item)?;
                }
                Ok(())
            }
            Type::Map(inner) => {
                let Value::Object(entries) = value else { return Err(mismatch(field_path, "map", value)) };
                for (name, item) in entries {
                    self.element(&field_path.child(name), inner, item)?;
                }
                Ok(())
            }
            _ => self.scalar(field_path, ty, value),
        }
    }

    fn can_record(&self) -> bool {
        self.unknown.len() < MAX_UNKNOWN_FIELDS
            && self.unknown.iter().map(String::len).sum::<usize>() < MAX_UNKNOWN_BYTES
    }

    /// A null within a list or map is its type's empty value.
    fn element(&mut self, field_path: &Path<'_>, ty: &Type, value: &mut Value) -> Result<(), Mismatch> {
        if value.is_null() {
            *value = zero(ty);
            // An empty struct still gets the fields that are always serialized.
            if !matches!(ty, Type::Message(message) if matches!(message.form, Form::Object)) {
                return Ok(());
            }
        }
        self.value(field_path, ty, value)
    }

    fn scalar(&mut self, field_path: &Path<'_>, ty: &Type, value: &mut Value) -> Result<(), Mismatch> {
        let expected = match (ty, &*value) {
            (Type::String, Value::String(_)) | (Type::Bool, Value::Bool(_)) | (Type::Double, Value::Number(_)) => {
                return Ok(());
            }
            (Type::Raw, _) | (Type::IntOrString, Value::String(_)) => return Ok(()),
            (Type::Duration, Value::String(_)) => return Ok(()),
            (Type::Int64, Value::Number(n)) if n.as_i64().is_some() => return Ok(()),
            (Type::Int32 | Type::IntOrString, Value::Number(n)) if is_i32(n) => return Ok(()),
            (Type::Quantity, Value::Number(_) | Value::String(_)) => match quantity::canonicalize(value) {
                Ok(()) => return Ok(()),
                Err(_) => "quantity",
            },
            (Type::Bytes, Value::String(s)) if BASE64_STANDARD.decode(s).is_ok() => return Ok(()),
            (Type::Bytes, Value::String(s)) if s.contains(['\r', '\n']) => {
                // Line breaks in base64 are ignored.
                *value = s.replace(['\r', '\n'], "").into();
                return self.scalar(field_path, ty, value);
            }
            (Type::Time | Type::MicroTime, Value::String(s)) => match s.parse::<Timestamp>() {
                // Typed clients send the zero time for an unset one.
                Ok(time) if time.as_second() == ZERO_SECOND && time.subsec_nanosecond() == 0 => {
                    *value = Value::Null;
                    return Ok(());
                }
                Ok(_) if matches!(ty, Type::Time) && is_canonical_time(s) => return Ok(()),
                // MicroTime needs exactly six decimals, including trailing zeros.
                Ok(_) if matches!(ty, Type::MicroTime) && decimal_places(s) != 6 => "RFC 3339 time with six decimals",
                Ok(time) => {
                    *value = Value::String(write_time(ty, time));
                    return Ok(());
                }
                Err(_) => "RFC 3339 time",
            },
            (Type::String, _) => "string",
            (Type::Bool, _) => "bool",
            (Type::Double, _) => "float64",
            (Type::Int64, _) => "int64",
            (Type::Int32, _) => "int32",
            (Type::IntOrString, _) => "int32 or string",
            (Type::Quantity, _) => "quantity",
            (Type::Bytes, _) => "base64 string",
            _ => "string",
        };
        Err(mismatch(field_path, expected, value))
    }
}

#[cold]
fn mismatch(field_path: &Path<'_>, expected: &'static str, value: &Value) -> Mismatch {
    let found = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(b) => format!("bool {b}"),
        Value::Number(n) => format!("number {n}"),
        Value::String(s) if s.len() <= 64 => format!("string {s:?}"),
        Value::String(_) => "string".to_owned(),
        Value::Array(_) => "array".to_owned(),
        Value::Object(_) => "object".to_owned(),
    };
    let path = if field_path.is_whole() { "(root)".to_owned() } else { field_path.to_string() };
    Mismatch { path, expected, found }
}

impl PruneVisitor for Decoder {
    fn unknown(&mut self, path: &str) {
        if self.can_record() {
            self.unknown.push(path.to_owned());
        }
    }

    fn metadata(&mut self, path: &str, value: &mut Value) {
        // Null is the same as absent.
        let Some(message) = super::message(super::OBJECT_META).filter(|_| !value.is_null()) else { return };
        if let Err(error) = self.message(&Path::root(path), message, value) {
            self.embedded_error.get_or_insert(error);
        }
    }
}

/// Formats a time as `2024-01-02T03:04:05Z`, or a `MicroTime` with exactly six decimals.
pub(crate) fn write_time(ty: &Type, time: Timestamp) -> String {
    let format = if matches!(ty, Type::MicroTime) { "%Y-%m-%dT%H:%M:%S.%6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    time.strftime(format).to_string()
}

/// Returns whether a value is empty in the sense of Go's `omitempty`.
pub fn is_empty(ty: &Type, value: &Value) -> bool {
    match value {
        Value::Null => true,
        _ if matches!(ty, Type::Raw) => false,
        Value::Bool(b) => !b,
        Value::Number(n) => n.as_i64() == Some(0) || n.as_f64() == Some(0.0),
        Value::String(s) => s.is_empty(),
        Value::Array(items) => items.is_empty(),
        // Keep an explicit empty struct, so that applying the same manifest twice is a no-op.
        Value::Object(fields) => fields.is_empty() && matches!(ty, Type::Map(_)),
    }
}

pub fn zero(ty: &Type) -> Value {
    match ty {
        Type::String | Type::Bytes => Value::String(String::new()),
        Type::Int32 | Type::Int64 | Type::Double | Type::IntOrString => Value::from(0),
        Type::Bool => Value::Bool(false),
        Type::Quantity => Value::from("0"),
        Type::Duration => Value::from("0s"),
        Type::Time | Type::MicroTime | Type::Raw => Value::Null,
        Type::Message(m) if m.form == Form::Object => Value::Object(Map::new()),
        Type::Message(_) => Value::Array(Vec::new()),
        Type::List(_) => Value::Array(Vec::new()),
        Type::Map(_) => Value::Object(Map::new()),
    }
}

/// Returns the field's struct type if it is a non-pointer struct in Go, and therefore always present.
fn value_struct(ty: &Type, presence: Presence) -> Option<&Message> {
    match ty {
        Type::Message(inner) if inner.form == Form::Object && presence != Presence::Optional => Some(inner),
        _ => None,
    }
}

impl Message {
    /// Returns the fields that Go serializes even when they are unset, each with its zero value.
    fn always_serialized(&self) -> &[(CowStr, Value)] {
        let value = |field: &Field| match &field.ty {
            // Kubernetes writes an unset required time as null.
            Type::Time => (field.presence == Presence::Always).then_some(Value::Null),
            Type::String | Type::Bool | Type::Int32 | Type::Int64 => {
                (field.presence == Presence::Always).then(|| zero(&field.ty))
            }
            ty => value_struct(ty, field.presence).map(zero_object),
        };
        let entry = |field: &Field| Some((field.name.clone(), value(field)?));
        self.always_serialized.get_or_init(|| self.json_fields().into_iter().filter_map(entry).collect())
    }
}

/// Returns a type's zero value: the fields that are always serialized.
pub fn zero_object(message: &Message) -> Value {
    let zero_value = |field: &Field| match value_struct(&field.ty, field.presence) {
        Some(inner) => Some(zero_object(inner)),
        None => (field.presence == Presence::Always).then(|| zero(&field.ty)),
    };
    message.json_fields().into_iter().filter_map(|field| Some((&*field.name, zero_value(field)?))).collect()
}

/// Returns whether a valid time is already as [`write_time`] writes it: UTC, whole seconds, no leap second.
fn is_canonical_time(time: &str) -> bool {
    matches!(time.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _, b'T', _, _, b':', _, _, b':', b'0'..=b'5', _, b'Z'])
}

/// How many decimals the seconds of a time have.
fn decimal_places(time: &str) -> usize {
    let decimals = time.split_once('.').map_or("", |(_, rest)| rest);
    decimals.bytes().take_while(u8::is_ascii_digit).count()
}

/// Returns a value's nesting depth. Stops just past `limit`, which bounds the recursion.
pub fn depth(value: &Value, limit: usize) -> usize {
    let Some(limit) = limit.checked_sub(1) else { return 1 };
    let max_depth = |deepest: usize, inner: &Value| match inner {
        // Fast path for `managedFields`, whose leaves are all empty objects.
        Value::Object(fields) if fields.is_empty() => deepest.max(1),
        Value::Array(_) | Value::Object(_) => deepest.max(depth(inner, limit)),
        _ => deepest,
    };
    match value {
        Value::Array(items) => 1 + items.iter().fold(0, max_depth),
        Value::Object(fields) => 1 + fields.values().fold(0, max_depth),
        _ => 0,
    }
}

fn is_i32(n: &serde_json::Number) -> bool {
    n.as_i64().is_some_and(|n| i32::try_from(n).is_ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema;

    fn decode_pod_spec(mut spec: Value) -> Result<(Value, Vec<String>), Mismatch> {
        let unknown = decode(schema::message("io.k8s.api.core.v1.PodSpec").unwrap(), &mut spec)?;
        Ok((spec, unknown))
    }

    #[test]
    fn canonical_form() {
        let cases = [
            (json!({"nodeName": "", "hostNetwork": false, "hostname": null}), json!({}), &[][..]),
            // Kept although empty: a pointer field's zero value, a required field, and a struct.
            (
                json!({"terminationGracePeriodSeconds": 0, "enableServiceLinks": false, "containers": []}),
                json!({"terminationGracePeriodSeconds": 0, "enableServiceLinks": false, "containers": []}),
                &[],
            ),
            (
                json!({"volumes": [{"name": "a", "emptyDir": {}, "x": {"y": 1}}], "nodeSelector": {}}),
                json!({"volumes": [{"name": "a", "emptyDir": {}}]}),
                &["volumes[0].x"],
            ),
            (
                json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": 2, "memory": "0.5Gi"}}, "imagee": "x"}], "zz": 1}),
                json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": "2", "memory": "512Mi"}}}]}),
                &["containers[0].imagee", "zz"],
            ),
        ];
        for (input, output, unknown) in cases {
            let (value, found) = decode_pod_spec(input.clone()).unwrap();
            assert_eq!((value, found.iter().map(String::as_str).collect()), (output, unknown.to_vec()), "{input}");
        }
        let mut meta = json!({"creationTimestamp": "2024-01-02T04:04:05.9+01:00", "labels": {"a": null}});
        decode(schema::message("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").unwrap(), &mut meta).unwrap();
        assert_eq!(meta, json!({"creationTimestamp": "2024-01-02T03:04:05Z", "labels": {"a": ""}}));
        for (raw, expected) in [
            ("2024-01-02T03:04:05Z", "2024-01-02T03:04:05Z"),
            ("2024-01-02T03:04:05.5Z", "2024-01-02T03:04:05Z"),
            ("2024-01-02T03:04:05+00:00", "2024-01-02T03:04:05Z"),
        ] {
            let mut meta = json!({"creationTimestamp": raw});
            decode(schema::message("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").unwrap(), &mut meta).unwrap();
            assert_eq!(meta, json!({"creationTimestamp": expected}));
        }
        let mut secret = json!({"data": {"a": "aG\r\nk=\n"}});
        decode(schema::message("io.k8s.api.core.v1.Secret").unwrap(), &mut secret).unwrap();
        assert_eq!(secret, json!({"metadata": {}, "data": {"a": "aGk="}}));
    }

    /// As in Kubernetes, an unset required time is null; typed clients send the zero time.
    #[test]
    fn absent_times_are_null() {
        let condition = schema::message("io.k8s.apimachinery.pkg.apis.meta.v1.Condition").unwrap();
        for raw in [json!({}), json!({"lastTransitionTime": null}), json!({"lastTransitionTime": schema::ZERO_TIME})] {
            let mut value = raw;
            decode(condition, &mut value).unwrap();
            let expected = json!({"lastTransitionTime": null, "message": "", "reason": "", "status": "", "type": ""});
            assert_eq!(value, expected);
        }
        let mut node = json!({"type": "Ready", "lastHeartbeatTime": schema::ZERO_TIME});
        decode(schema::message("io.k8s.api.core.v1.NodeCondition").unwrap(), &mut node).unwrap();
        assert_eq!(node, json!({"type": "Ready", "status": ""}));
    }

    /// Removes empty structs and lists, which not every client writes.
    fn without_empty(value: Value) -> Value {
        match value {
            Value::Object(fields) => {
                let fields = fields.into_iter().map(|(name, value)| (name, without_empty(value)));
                fields.filter(|(_, value)| *value != json!({}) && *value != json!([])).collect()
            }
            Value::Array(items) => items.into_iter().map(without_empty).collect(),
            other => other,
        }
    }

    /// A Go client's output has no unknown fields and is already canonical.
    #[test]
    fn golden_bodies_are_canonical() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/protobuf");
        let mut count = 0;
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|e| e != "json") {
                continue;
            }
            let golden: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
            let text = |name: &str| golden[name].as_str().unwrap_or_default();
            let message = schema::by_kind(text("apiVersion"), text("kind")).unwrap();
            let mut value = golden.clone();
            assert_eq!(decode(message, &mut value), Ok(Vec::new()), "{}", path.display());
            assert_eq!(without_empty(value), without_empty(golden), "{} changed", path.display());
            count += 1;
        }
        assert!(count >= 20, "{count}");
    }

    #[test]
    fn mismatches_name_their_field() {
        let cases = [
            (json!([]), "cannot unmarshal array into field (root) of type object"),
            (json!({"nodeName": 1}), "cannot unmarshal number 1 into field nodeName of type string"),
            (json!({"priority": "high"}), "cannot unmarshal string \"high\" into field priority of type int32"),
            (
                json!({"priority": 3_000_000_000_i64}),
                "cannot unmarshal number 3000000000 into field priority of type int32",
            ),
            (
                json!({"containers": [{"ports": [{"containerPort": 1.5}]}]}),
                "cannot unmarshal number 1.5 into field containers[0].ports[0].containerPort of type int32",
            ),
            (
                json!({"overhead": {"cpu": "much"}}),
                "cannot unmarshal string \"much\" into field overhead.cpu of type quantity",
            ),
            (json!({"containers": {}}), "cannot unmarshal object into field containers of type array"),
            (
                json!({"nodeSelector": {"a": true}}),
                "cannot unmarshal bool true into field nodeSelector.a of type string",
            ),
        ];
        for (input, message) in cases {
            assert_eq!(decode_pod_spec(input).unwrap_err().to_string(), message);
        }
    }
}
