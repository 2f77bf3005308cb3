//! Decodes Kubernetes protobuf request bodies, which typed Go clients send for built-in kinds: the magic bytes `k8s\0`,
//! then a `runtime.Unknown` envelope with the kind and the object. The `codec` crate encodes responses.
//!
//! The result is the JSON that the same client would have sent. Go writes empty non-pointer fields in protobuf but
//! omits them in JSON; [`crate::schema`] says which fields those are.

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use serde_json::{Map, Number, Value};

use crate::{
    schema::{self, Field, Form, Message, Presence, Type},
    tree_size,
};

pub mod encode;
pub mod wire;

use wire::{Reader, Wire};

/// The first bytes of every body in this format.
pub const MAGIC: &[u8] = b"k8s\0";
/// Below `serde_json`'s nesting limit of 128, because the decoded object is stored as JSON and parsed again.
const MAX_DEPTH: usize = 100;
/// Limits memory: two bytes on the wire can decode to a value of 32 bytes or more. Real objects take about ten bytes
/// per value, so a 3 MiB body stays below this limit.
const MAX_VALUES: usize = 400_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("body does not begin with the protobuf prefix k8s\\0")]
    NoMagic,
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind { api_version: String, kind: String },
    #[error("body is encoded as {0:?}, which is not supported")]
    Encoding(String),
    #[error("malformed protobuf in {location}: {detail}")]
    Malformed { location: String, detail: &'static str },
    #[error("protobuf in {location} exceeds the limit of {limit} {detail}")]
    TooLarge { location: String, limit: usize, detail: &'static str },
    #[error("the decoded object takes too much memory")]
    TreeTooLarge,
}

/// Returns whether a body has the protobuf prefix.
pub fn is_protobuf(body: &[u8]) -> bool {
    body.starts_with(MAGIC)
}

/// Decodes a body. `apiVersion` and `kind` come from the envelope.
pub fn decode(body: &[u8]) -> Result<Value, Error> {
    decode_within(body, usize::MAX)
}

/// Like [`decode`], but stops when the result's [`tree_size`] exceeds a limit.
pub fn decode_within(body: &[u8], max_tree_bytes: usize) -> Result<Value, Error> {
    Decoder { remaining_values: MAX_VALUES, remaining_tree_bytes: max_tree_bytes }.envelope(body, 0)
}

struct Decoder {
    /// What is left of `MAX_VALUES`.
    remaining_values: usize,
    remaining_tree_bytes: usize,
}

/// `runtime.Unknown`.
#[derive(Default)]
struct Unknown<'a> {
    api_version: String,
    kind: String,
    raw: &'a [u8],
    content_encoding: String,
    content_type: String,
}

impl<'a> Unknown<'a> {
    fn read(body: &'a [u8]) -> Result<Self, wire::Error> {
        let mut unknown = Unknown::default();
        let mut reader = Reader::new(body);
        while let Some((number, wire)) = reader.next_field()? {
            match number {
                1 => {
                    let mut reader = Reader::new(wire.bytes()?);
                    while let Some((number, wire)) = reader.next_field()? {
                        match number {
                            1 => unknown.api_version = wire.text()?.to_owned(),
                            2 => unknown.kind = wire.text()?.to_owned(),
                            _ => {}
                        }
                    }
                }
                2 => unknown.raw = wire.bytes()?,
                3 => unknown.content_encoding = wire.text()?.to_owned(),
                4 => unknown.content_type = wire.text()?.to_owned(),
                _ => {}
            }
        }
        Ok(unknown)
    }
}

impl Decoder {
    fn charge(&mut self, tree_bytes: usize) -> Result<(), Error> {
        self.remaining_tree_bytes = self.remaining_tree_bytes.checked_sub(tree_bytes).ok_or(Error::TreeTooLarge)?;
        Ok(())
    }

    fn envelope(&mut self, body: &[u8], depth: usize) -> Result<Value, Error> {
        let body = body.strip_prefix(MAGIC).ok_or(Error::NoMagic)?;
        let unknown = Unknown::read(body).map_err(|e| e.with_location("runtime.Unknown"))?;
        if !unknown.content_encoding.is_empty() {
            return Err(Error::Encoding(unknown.content_encoding));
        }
        if !matches!(&*unknown.content_type, "" | "application/vnd.kubernetes.protobuf") {
            return Err(Error::Encoding(unknown.content_type));
        }
        let Unknown { mut api_version, kind, raw, .. } = unknown;
        // kube-apiserver still accepts this version, which has the same fields.
        if (&*api_version, &*kind) == ("policy/v1beta1", "Eviction") {
            api_version = "policy/v1".to_owned();
        }
        let Some(message) = schema::by_kind(&api_version, &kind) else {
            return Err(Error::UnknownKind { api_version, kind });
        };
        let mut object = Map::new();
        self.fields(message, raw, &mut object, depth)?;
        object.insert("apiVersion".to_owned(), api_version.into());
        object.insert("kind".to_owned(), kind.into());
        Ok(Value::Object(object))
    }

    /// Merges the fields in `bytes` into `object`. A message may occur several times.
    fn fields(
        &mut self,
        message: &Message,
        bytes: &[u8],
        object: &mut Map<String, Value>,
        depth: usize,
    ) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            return Err(Error::TooLarge { location: message.name(), limit: MAX_DEPTH, detail: "levels" });
        }
        let mut reader = Reader::new(bytes);
        // A field with a higher number than any so far cannot be in `object` yet. Clients write fields in order, so
        // this saves most lookups.
        let mut highest_number = if object.is_empty() { 0 } else { u32::MAX };
        while let Some((number, wire)) = reader.next_field().map_err(|e| e.with_location(&*message.short_name))? {
            // Skip fields from newer API versions.
            let Some(field) = message.field_by_number(number) else { continue };
            if let (true, Type::Message(inner)) = (field.is_inline(), &field.ty) {
                self.fields(
                    inner,
                    wire.bytes().map_err(|e| e.with_location(&*message.short_name))?,
                    object,
                    depth + 1,
                )?;
                continue;
            }
            let existing = if number > highest_number { None } else { object.get_mut(&*field.name) };
            highest_number = highest_number.max(number);
            match existing {
                Some(existing) => match self.field(message, field, wire, Some(existing.take()), depth)? {
                    Some(value) => *existing = value,
                    None => drop(object.remove(&*field.name)),
                },
                // A skipped field counts as a value too. With none left, the next arm reports the limit.
                None if is_unset(field, wire) && self.remaining_values > 0 => self.remaining_values -= 1,
                None => {
                    if let Some(value) = self.field(message, field, wire, None, depth)? {
                        object.insert(String::from(&*field.name), value);
                    }
                }
            }
        }
        Ok(())
    }

    /// Merges one occurrence of a field into earlier ones. Returns `None` if JSON would omit it.
    fn field(
        &mut self,
        message: &Message,
        field: &Field,
        wire: Wire<'_>,
        old: Option<Value>,
        depth: usize,
    ) -> Result<Option<Value>, Error> {
        let location = || format!("{}.{}", message.short_name, field.name);
        let value = match (&field.ty, old) {
            (Type::List(ty), old) => {
                let mut items = match old {
                    Some(Value::Array(items)) => items,
                    _ => Vec::new(),
                };
                match (packed_reader(ty), wire) {
                    (Some(read), Wire::Bytes(bytes)) => {
                        let mut reader = Reader::new(bytes);
                        while let Some(wire) = read(&mut reader).map_err(|e| e.with_location(location()))? {
                            items.push(self.value(ty, wire, None, depth, &location)?);
                        }
                    }
                    (_, wire) => items.push(self.value(ty, wire, None, depth, &location)?),
                }
                Value::Array(items)
            }
            (Type::Map(ty), old) => {
                let mut entries = match old {
                    Some(Value::Object(entries)) => entries,
                    _ => Map::new(),
                };
                let (key, value) = self.entry(ty, wire, depth, &location)?;
                entries.insert(key, value);
                Value::Object(entries)
            }
            (ty, old) => self.value(ty, wire, old, depth, &location)?,
        };
        let empty = value.is_null()
            || (field.presence == Presence::UnlessEmpty
                && (schema::is_empty(&field.ty, &value) || is_empty_struct(&field.ty, &value)));
        Ok((!empty).then_some(value))
    }

    fn entry(
        &mut self,
        ty: &Type,
        wire: Wire<'_>,
        depth: usize,
        location: &dyn Fn() -> String,
    ) -> Result<(String, Value), Error> {
        let (mut key, mut value) = (String::new(), None);
        let mut reader = Reader::new(wire.bytes().map_err(|e| e.with_location(location()))?);
        while let Some((number, wire)) = reader.next_field().map_err(|e| e.with_location(location()))? {
            match number {
                1 => key = wire.text().map_err(|e| e.with_location(location()))?.to_owned(),
                2 => value = Some(self.value(ty, wire, None, depth, location)?),
                _ => {}
            }
        }
        Ok((key, value.unwrap_or_else(|| schema::zero(ty))))
    }

    fn value(
        &mut self,
        ty: &Type,
        wire: Wire<'_>,
        old: Option<Value>,
        depth: usize,
        location: &dyn Fn() -> String,
    ) -> Result<Value, Error> {
        self.remaining_values = self.remaining_values.checked_sub(1).ok_or_else(|| Error::TooLarge {
            location: location(),
            limit: MAX_VALUES,
            detail: "values",
        })?;
        self.charge(tree_size::VALUE_BYTES)?;
        match ty {
            Type::Message(message) => {
                let mut object = match old {
                    Some(Value::Object(object)) => object,
                    _ => Map::new(),
                };
                self.fields(message, wire.bytes().map_err(|e| e.with_location(location()))?, &mut object, depth + 1)?;
                if !object.is_empty() {
                    self.charge(tree_size::MAP_BYTES)?;
                }
                Ok(to_json_form(message, object))
            }
            Type::Raw => self.raw(wire, depth, location),
            _ => scalar(ty, wire).map_err(|e| e.with_location(location())),
        }
    }

    /// Decodes a raw field, such as a `RawExtension`: a message whose field 1 holds either JSON or a whole protobuf
    /// body.
    fn raw(&mut self, wire: Wire<'_>, depth: usize, location: &dyn Fn() -> String) -> Result<Value, Error> {
        let mut raw: &[u8] = &[];
        let mut reader = Reader::new(wire.bytes().map_err(|e| e.with_location(location()))?);
        while let Some((number, wire)) = reader.next_field().map_err(|e| e.with_location(location()))? {
            if number == 1 {
                raw = wire.bytes().map_err(|e| e.with_location(location()))?;
            }
        }
        if raw.is_empty() {
            return Ok(Value::Null);
        }
        if is_protobuf(raw) {
            if depth >= MAX_DEPTH {
                return Err(Error::TooLarge { location: location(), limit: MAX_DEPTH, detail: "levels" });
            }
            return self.envelope(raw, depth + 1);
        }
        self.charge(tree_size::of_json(raw))?;
        let value =
            serde_json::from_slice(raw).map_err(|_| Error::Malformed { location: location(), detail: "not JSON" })?;
        if depth + schema::depth(&value, MAX_DEPTH + 1) > MAX_DEPTH {
            return Err(Error::TooLarge { location: location(), limit: MAX_DEPTH, detail: "levels" });
        }
        Ok(value)
    }
}

/// Returns whether this is an empty scalar that JSON would omit. Go writes these in protobuf, where they are more than
/// half of all fields, so they are skipped without decoding.
fn is_unset(field: &Field, wire: Wire<'_>) -> bool {
    field.presence == Presence::UnlessEmpty
        && matches!(
            (&field.ty, wire),
            (Type::String, Wire::Bytes([])) | (Type::Bool | Type::Int32 | Type::Int64, Wire::Varint(0))
        )
}

/// Returns whether a value is an empty struct. Go writes non-pointer structs even when they are unset.
fn is_empty_struct(ty: &Type, value: &Value) -> bool {
    matches!(ty, Type::Message(_)) && value.as_object().is_some_and(Map::is_empty)
}

/// Converts a message to its JSON form, which is not always an object.
fn to_json_form(message: &Message, mut object: Map<String, Value>) -> Value {
    let mut take = |f: &Field| object.remove(&*f.name);
    match message.form {
        Form::Object => Value::Object(object),
        Form::List => take(&message.fields()[0]).unwrap_or_else(|| Value::Array(Vec::new())),
        Form::Union => {
            let (schema, others): (Vec<_>, Vec<_>) = message.fields().iter().partition(|f| f.name == "schema");
            schema.into_iter().chain(others).find_map(take).unwrap_or(Value::Null)
        }
    }
}

fn scalar(ty: &Type, wire: Wire<'_>) -> Result<Value, wire::Error> {
    Ok(match ty {
        Type::String => Value::from(wire.text()?),
        // A 32-bit number keeps its low bits, as every reader of protobuf does.
        Type::Int32 => Value::from(wire.varint()? as i32),
        Type::Int64 => Value::from(wire.varint()? as i64),
        Type::Bool => Value::from(wire.varint()? != 0),
        Type::Double => {
            Number::from_f64(wire.double()?).map(Value::Number).ok_or(wire::Error("not a finite number"))?
        }
        Type::Bytes => Value::from(BASE64_STANDARD.encode(wire.bytes()?)),
        Type::Time | Type::MicroTime => time(ty, wire.bytes()?)?,
        Type::Duration => duration(wire.bytes()?)?,
        Type::Quantity => {
            let mut text = "0";
            let mut reader = Reader::new(wire.bytes()?);
            while let Some((number, wire)) = reader.next_field()? {
                if number == 1 {
                    text = wire.text()?;
                }
            }
            Value::from(text)
        }
        Type::IntOrString => int_or_string(wire.bytes()?)?,
        Type::Raw | Type::Message(_) | Type::List(_) | Type::Map(_) => return Err(wire::Error("nested list")),
    })
}

/// Zero time is an empty message, and null in JSON.
fn time(ty: &Type, bytes: &[u8]) -> Result<Value, wire::Error> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let (mut seconds, mut nanos) = (0, 0);
    let mut reader = Reader::new(bytes);
    while let Some((number, wire)) = reader.next_field()? {
        match number {
            1 => seconds = wire.varint()? as i64,
            2 => nanos = wire.varint()? as i32,
            _ => {}
        }
    }
    // Years outside 0 to 9999 have no RFC 3339 form.
    const YEAR_0: i64 = -62_167_219_200;
    const YEAR_10000: i64 = 253_402_300_800;
    let out_of_range = wire::Error("time out of range");
    if !(YEAR_0..YEAR_10000).contains(&seconds) || !(0..1_000_000_000).contains(&nanos) {
        return Err(out_of_range);
    }
    let time = Timestamp::new(seconds, nanos).map_err(|_| out_of_range)?;
    Ok(Value::from(schema::write_time(ty, time)))
}

fn duration(bytes: &[u8]) -> Result<Value, wire::Error> {
    let mut nanos = 0;
    let mut reader = Reader::new(bytes);
    while let Some((number, wire)) = reader.next_field()? {
        if number == 1 {
            nanos = wire.varint()? as i64;
        }
    }
    Ok(Value::from(crate::meta::time::format_duration(nanos)))
}

fn int_or_string(bytes: &[u8]) -> Result<Value, wire::Error> {
    let (mut is_string, mut int, mut text) = (false, 0, "");
    let mut reader = Reader::new(bytes);
    while let Some((number, wire)) = reader.next_field()? {
        match number {
            1 => is_string = wire.varint()? != 0,
            2 => int = wire.varint()? as i32,
            3 => text = wire.text()?,
            _ => {}
        }
    }
    Ok(if is_string { Value::from(text) } else { Value::from(int) })
}

type PackedReader = for<'a> fn(&mut Reader<'a>) -> Result<Option<Wire<'a>>, wire::Error>;

/// Returns the reader for a packed repeated field of this type.
fn packed_reader(ty: &Type) -> Option<PackedReader> {
    match ty {
        Type::Int32 | Type::Int64 | Type::Bool => Some(|r| r.packed_varint()),
        Type::Double => Some(|r| r.packed_double()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use serde_json::json;

    use super::*;

    /// `testdata/protobuf/<name>.pb` was encoded by a Go client. `<name>.json` is the same client's JSON without nulls
    /// and empty non-pointer structs.
    #[test]
    fn decodes_go_client_messages() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/protobuf");
        let mut count = 0;
        for entry in fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|e| e != "pb") {
                continue;
            }
            count += 1;
            let decoded = decode(&fs::read(&path).unwrap()).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            let expected: Value = serde_json::from_slice(&fs::read(path.with_extension("json")).unwrap()).unwrap();
            let (got, want) = (pretty(&decoded), pretty(&expected));
            let differs = got.lines().zip(want.lines()).enumerate().find(|(_, (a, b))| a != b);
            assert!(got == want, "{}: first difference: {differs:?}", path.display());
        }
        assert!(count >= 20, "only {count} bodies in {}", dir.display());
    }

    fn pretty(value: &Value) -> String {
        serde_json::to_string_pretty(value).unwrap()
    }

    /// Encodes a length-delimited field, to build unusual bodies.
    fn field(number: u8, content: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2];
        let mut length = content.len();
        while length > 0x7f {
            out.push(length as u8 | 0x80);
            length >>= 7;
        }
        out.push(length as u8);
        out.extend(content);
        out
    }

    fn body(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
        let meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
        [MAGIC.to_vec(), field(1, &meta), field(2, raw)].concat()
    }

    fn read(kind: &str, raw: &[u8]) -> Result<Value, String> {
        decode(&body("v1", kind, raw)).map_err(|e| e.to_string())
    }

    #[test]
    fn merges_repeated_messages() {
        // `metadata` (field 1) occurs twice: its labels (11) are merged, and the last name (1) wins. `a0 06 07` is the
        // unknown field 100, which is skipped.
        let label = |k: &[u8], v: &[u8]| field(11, &[field(1, k), field(2, v)].concat());
        let first = field(1, &[field(1, b"old"), label(b"a", b"1")].concat());
        let second = field(1, &[field(1, b"new"), label(b"b", b"2"), vec![0xa0, 0x06, 0x07]].concat());
        let value = read("ConfigMap", &[first, second].concat()).unwrap();
        assert_eq!(value["metadata"], json!({"name": "new", "labels": {"a": "1", "b": "2"}}));
        // A map's entry without a value has the type's empty one.
        assert_eq!(read("ConfigMap", &field(2, &field(1, b"k"))).unwrap()["data"], json!({"k": ""}));
    }

    #[test]
    fn packed_numbers() {
        // `spec` (field 2), `securityContext` (14), `supplementalGroups` (4): 1 and 300 packed, then 7 unpacked.
        let groups = [field(4, &[1, 0xac, 0x02]), vec![4 << 3, 7]].concat();
        let pod = field(2, &[field(14, &groups)].concat());
        assert_eq!(read("Pod", &pod).unwrap()["spec"]["securityContext"]["supplementalGroups"], json!([1, 300, 7]));
    }

    #[test]
    fn numbers_that_are_negative_or_too_wide() {
        let minus_two = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
        // `c8 01` is the tag of `priority` (field 25); field 4 is `terminationGracePeriodSeconds`.
        let spec = [&[0xc8, 0x01][..], &minus_two, &[4 << 3], &minus_two].concat();
        let value = read("Pod", &field(2, &spec)).unwrap();
        assert_eq!(
            (&value["spec"]["priority"], &value["spec"]["terminationGracePeriodSeconds"]),
            (&json!(-2), &json!(-2))
        );
    }

    #[test]
    fn formats_durations_like_go() {
        let cases: [(i64, &str); 9] = [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1µs"),
            (2_200_000, "2.2ms"),
            (3_300_000_000, "3.3s"),
            (245_000_000_000, "4m5s"),
            (18_367_001_000_000, "5h6m7.001s"),
            (3_600_000_000_000, "1h0m0s"),
            (-1_500_000_000, "-1.5s"),
        ];
        for (nanos, text) in cases {
            // The tag of field 1, a varint.
            let mut bytes = vec![8];
            let mut rest = nanos as u64;
            while rest > 0x7f {
                bytes.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            bytes.push(rest as u8);
            assert_eq!(duration(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn malformed_bodies_are_clean_errors() {
        let not_utf8 = field(1, &field(1, &[0xff]));
        let cases = [
            (b"{}".to_vec(), "body does not begin with the protobuf prefix k8s\\0"),
            (b"k8s\0\x0a\x05abc".to_vec(), "malformed protobuf in runtime.Unknown: ends too early"),
            (
                b"k8s\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff".to_vec(),
                "malformed protobuf in runtime.Unknown: number is too long",
            ),
            (b"k8s\0\x0b".to_vec(), "malformed protobuf in runtime.Unknown: unsupported wire type"),
            (b"k8s\0\x00\x00".to_vec(), "malformed protobuf in runtime.Unknown: bad field number"),
            (body("v1", "Nope", b""), "no kind \"Nope\" is registered for version \"v1\""),
            (body("v1", "ConfigMap", &not_utf8), "malformed protobuf in ObjectMeta.name: string is not UTF-8"),
            (
                body("v1", "ConfigMap", &[8, 1]),
                "malformed protobuf in ConfigMap.metadata: expected a string, bytes or a message",
            ),
            (
                [body("v1", "Pod", b""), field(3, b"gzip")].concat(),
                "body is encoded as \"gzip\", which is not supported",
            ),
        ];
        for (body, message) in cases {
            assert_eq!(decode(&body).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn hostile_bodies_are_bounded() {
        // Each level of v1.List holds a whole body with the next one.
        let mut nested = body("v1", "Pod", b"");
        for _ in 0..1_000 {
            nested = body("v1", "List", &field(2, &field(1, &nested)));
        }
        let error = decode(&nested).unwrap_err();
        assert!(matches!(error, Error::TooLarge { detail: "levels", .. }), "{error}");
        // Deep JSON inside.
        let deep = format!("{}{}", "[".repeat(110), "]".repeat(110));
        let error = decode(&body("v1", "List", &field(2, &field(1, deep.as_bytes())))).unwrap_err();
        assert!(matches!(error, Error::TooLarge { detail: "levels", .. }), "{error}");
        // A million empty containers in two megabytes.
        let spec = field(2, &[2 << 3 | 2, 0].repeat(1_000_000));
        let error = decode(&body("v1", "Pod", &spec)).unwrap_err();
        assert!(matches!(error, Error::TooLarge { detail: "values", .. }), "{error}");
    }

    /// Truncating a real body or flipping any bit must not panic or hang.
    #[test]
    fn damaged_bodies_never_panic() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/protobuf/core.v1.Service.full.pb");
        let good = fs::read(path).unwrap();
        let mut rejected = 0;
        for i in 0..good.len() {
            rejected += usize::from(decode(&good[..i]).is_err());
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[i] ^= 1 << bit;
                rejected += usize::from(decode(&bad).is_err());
            }
        }
        assert!(rejected > good.len(), "{rejected}");
    }
}
