//! Transcodes stored JSON to protobuf responses in one pass, without building a value tree.
//!
//! An inline message (a Go struct embedded in its parent's JSON) is written once for each of its fields, in JSON
//! order; protobuf decoders merge the occurrences.

use api::{
    meta::time,
    protobuf::{MAGIC, encode},
    schema::{self, Field, Form, Message, Type},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::fmt::temporal::DateTimeParser;
use serde_json::Value;

use crate::{
    Error,
    chunk::{References, Source},
    field_cache::{CachedField, FieldCache, Hit, Position},
    json,
    list::Part,
    projection,
    scan::{Scanner, ShortString},
};

/// Encodes an object in its envelope. Returns `None` if its kind has no protobuf form.
pub fn encode(object: &Value) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    json::value(&mut text, object);
    transcode(&text)
}

/// Like [`encode`], from the object's JSON.
pub fn transcode(object: &[u8]) -> Option<Vec<u8>> {
    let text = |key| projection::find(object, [key]).and_then(|json| serde_json::from_slice(json).ok());
    let [api_version, kind]: [&str; 2] = ["apiVersion", "kind"].map(|key| text(key).unwrap_or_default());
    let message = schema::by_kind(api_version, kind)?;
    let (mut out, start) = begin(api_version, kind);
    fields(message, object, &mut out).ok()?;
    encode::end(&mut out, start);
    Some(out)
}

/// The envelope's field number for the object.
pub const OBJECT_FIELD_NUMBER: u32 = 2;
/// The same in every kind.
pub const METADATA_FIELD_NUMBER: u32 = 1;
const ITEMS_FIELD_NUMBER: u32 = 2;
/// The largest varint of two bytes.
pub(crate) const MAX_PADDED_LENGTH: usize = (1 << 14) - 1;

/// Returns the magic bytes and the envelope's `TypeMeta`.
pub fn envelope_header(api_version: &str, kind: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(MAGIC.len() + api_version.len() + kind.len() + 16);
    out.extend_from_slice(MAGIC);
    encode::nested(&mut out, 1, |out| {
        encode::bytes(out, 1, api_version.as_bytes());
        encode::bytes(out, 2, kind.as_bytes());
    });
    out
}

/// Starts a response. Write the object's fields next, then pass the offset to [`encode::end`].
pub fn begin(api_version: &str, kind: &str) -> (Vec<u8>, usize) {
    let mut out = envelope_header(api_version, kind);
    let start = encode::begin(&mut out, OBJECT_FIELD_NUMBER);
    (out, start)
}

/// Appends the fields of a JSON object.
pub fn fields(message: &Message, object: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    // Protobuf is rarely longer than the JSON.
    out.reserve(object.len());
    Writer::new(out, None).members(message, &mut Scanner::new(object))
}

pub(crate) struct Writer<'a, 't> {
    out: &'a mut Vec<u8>,
    history: Option<History<'a, 't>>,
    position: Position,
}

/// Lets a writer refer to fields that it wrote before. Those must never move, so every message's length is padded to
/// two bytes, which protobuf allows. The caller discards an item that is longer than [`MAX_PADDED_LENGTH`].
pub(crate) struct History<'a, 't> {
    pub cache: &'a mut FieldCache<'t>,
    pub references: &'a mut References,
    /// The current object's index in the chunk.
    pub object_index: u32,
}

impl<'a, 't> Writer<'a, 't> {
    pub fn new(out: &'a mut Vec<u8>, history: Option<History<'a, 't>>) -> Self {
        Writer { out, history, position: Position::default() }
    }

    pub fn item(
        &mut self,
        message: &'t Message,
        part: Part,
        object: &'t [u8],
        extra_fields: &[u8],
    ) -> Result<(), Error> {
        let scanner = &mut Scanner::new(object);
        self.nested(ITEMS_FIELD_NUMBER, |writer| {
            match part {
                Part::Object => writer.members(message, scanner)?,
                Part::Metadata => {
                    let field = scanner.seek(b"metadata").and(message.field("metadata"));
                    let field = field.ok_or_else(|| scanner.expected("metadata"))?;
                    writer.value(&field.ty, METADATA_FIELD_NUMBER, scanner)?;
                }
            }
            writer.out.extend_from_slice(extra_fields);
            Ok(())
        })
    }

    /// The hot loop. A field's position derives from the field before it, so a cached one is found without parsing.
    fn members(&mut self, message: &'t Message, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        let (parent, mut number, mut long_key) = (self.position, 0, None);
        scanner.members(
            #[inline(always)]
            |scanner| {
                let (text, start, position) = (scanner.rest(), self.expanded_bytes() as u32, parent.child(number));
                let hit = self.history.as_mut().and_then(
                    #[inline(always)]
                    |history| Some((history.cache.get(position, message, text)?, &mut history.references)),
                );
                let (name, field) = match hit {
                    Some((Hit::KeyAndValue(cached), references)) => {
                        let source = Source::Earlier { distance: start - cached.start };
                        references.push(self.out.len() as u32, cached.length, source);
                        scanner.advance(cached.value_end.into());
                        (cached.start, number) = (start, cached.number);
                        return Ok(());
                    }
                    Some((Hit::Key { field, value_start }, _)) => {
                        scanner.advance(value_start.into());
                        (field.name.as_bytes(), Some(field))
                    }
                    None => {
                        let name = scanner.key(&mut long_key)?;
                        (name, message.own_field(name))
                    }
                };
                let value_start = (text.len() - scanner.rest().len()) as u16;
                // Any number that differs from its neighbors' serves for an inline field.
                number = field.map_or(!(name.len() as u32), |field| field.number);
                self.position = parent.child(number);
                match field {
                    Some(field) => self.field(field, scanner)?,
                    None => self.member(message, name, scanner)?,
                }
                let end = self.expanded_bytes();
                if let Some(history) = &mut self.history {
                    let (value_end, length) = ((text.len() - scanner.rest().len()) as u16, end as u32 - start);
                    let cached = CachedField { message, field, text, value_start, value_end, number, start, length };
                    history.cache.set(position, cached);
                }
                Ok(())
            },
        )
    }

    /// Handles the most common values itself, since a call would cost as much as the work.
    #[inline(always)]
    pub fn field(&mut self, field: &'t Field, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        if let Type::String = field.ty
            && let Some(ShortString { window, length }) = scanner.short_string()
        {
            encode::length_prefix(self.out, field.number, length);
            let end = self.out.len() + length;
            self.out.extend_from_slice(window);
            self.out.truncate(end);
        } else if let Type::Int32 | Type::Int64 = field.ty
            && let Some(integer) = scanner.small_integer()
        {
            encode::varint(self.out, field.number, integer);
        } else if scanner.peek() == b'n' {
            scanner.skip()?;
        } else {
            self.value(&field.ty, field.number, scanner)?;
        }
        Ok(())
    }

    /// Encodes any member, including one of an inline field's type.
    #[inline(never)]
    fn member(&mut self, message: &'t Message, name: &[u8], scanner: &mut Scanner<'t>) -> Result<(), Error> {
        match (message.field_or_inline_parent(name), scanner.peek()) {
            (Some(inline @ Field { ty: Type::Message(inner), .. }), _) if inline.is_inline() => {
                self.nested(inline.number, |writer| writer.member(inner, name, scanner))
            }
            // Skip nulls, and `apiVersion` and `kind`, which are in the envelope.
            (None, _) | (_, b'n') => scanner.skip().map(drop),
            (Some(field), _) => self.value(&field.ty, field.number, scanner),
        }
    }

    /// Encodes the next value as field `number`. Null list items and map values are still written.
    #[inline(always)]
    fn value(&mut self, ty: &'t Type, number: u32, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        match ty {
            Type::Message(message) if message.form == Form::Object && scanner.peek() == b'{' => {
                self.nested(number, |writer| writer.members(message, scanner))
            }
            _ => self.non_struct_value(ty, number, scanner),
        }
    }

    #[inline(never)]
    fn non_struct_value(&mut self, ty: &'t Type, number: u32, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        match (ty, scanner.peek()) {
            (Type::Raw, _) => self.raw_json(number, scanner)?,
            (Type::String, b'"') => encode::bytes(self.out, number, &scanner.string()?),
            (_, b'"') => {
                let written = encode_string(ty, number, &scanner.string()?, self.out);
                written.ok_or_else(|| scanner.expected("a string of the field's format"))?;
            }
            (Type::Map(inner), b'{') => scanner.object(|scanner, key| {
                self.nested(number, |writer| {
                    encode::bytes(writer.out, 1, key);
                    writer.value(inner, 2, scanner)
                })
            })?,
            (Type::List(inner), b'[') => {
                let (parent, mut index) = (self.position, 0);
                scanner.array(|scanner| {
                    (self.position, index) = (parent.child(index), index + 1);
                    self.value(inner, number, scanner)
                })?;
            }
            (_, b'n') => scanner.skip().map(|_| encode::bytes(self.out, number, &[]))?,
            (Type::Message(message), _) => self.nested(number, |writer| writer.one_field(message, scanner))?,
            _ => {
                let written = encode_scalar(ty, number, scanner.skip()?, self.out);
                written.ok_or_else(|| scanner.expected("a value of the field's type"))?;
            }
        }
        Ok(())
    }

    /// Encodes a value that stays JSON, such as `fieldsV1`, which is half of a typical pod.
    fn raw_json(&mut self, number: u32, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        let (start, json) = (scanner.position(), scanner.skip()?);
        self.nested(number, |writer| {
            encode::length_prefix(writer.out, 1, json.len());
            match &mut writer.history {
                Some(History { references, object_index, .. }) => {
                    let source = Source::Object { index: *object_index, start: start as u16 };
                    references.push(writer.out.len() as u32, json.len() as u32, source);
                }
                None => writer.out.extend_from_slice(json),
            }
            Ok(())
        })
    }

    /// Encodes a message whose JSON form is just one of its fields: either a wrapper around a list, or a union such as
    /// `JSONSchemaPropsOrBool`. In a union, a JSON object is the field `schema` and a boolean is the field `allows`.
    fn one_field(&mut self, message: &'t Message, scanner: &mut Scanner<'t>) -> Result<(), Error> {
        let field = match scanner.peek() {
            b'{' => {
                // If the union has an `allows` field, giving a schema also sets it to true.
                message.field("allows").iter().for_each(|allows| encode::varint(self.out, allows.number, 1));
                message.field("schema")
            }
            b'[' => message.fields().iter().find(|field| matches!(field.ty, Type::List(_))),
            _ => message.field("allows"),
        };
        let field = field.filter(|_| message.form != Form::Object).ok_or_else(|| scanner.expected("an object"))?;
        self.value(&field.ty, field.number, scanner)
    }

    #[inline(always)]
    fn nested(&mut self, number: u32, fill: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        let start = encode::begin(self.out, number);
        if self.history.is_some() {
            self.out.push(0);
        }
        let expanded_start = self.expanded_bytes();
        fill(self)?;
        let content = expanded_start..self.expanded_bytes();
        if self.history.is_some() {
            [self.out[start - 1], self.out[start]] = padded_length(content.end - content.start);
        } else {
            encode::end(self.out, start);
        }
        Ok(())
    }

    #[inline(always)]
    fn expanded_bytes(&self) -> usize {
        self.out.len() + self.history.as_ref().map_or(0, |history| history.references.bytes())
    }
}

#[inline(always)]
pub(crate) fn padded_length(length: usize) -> [u8; 2] {
    [length as u8 | 0x80, (length >> 7) as u8]
}

/// Encodes a JSON string. Returns `None` if it is invalid for the type.
fn encode_string(ty: &Type, number: u32, text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    match ty {
        Type::Bytes => {
            let digits = text.len() - text.iter().rev().take_while(|byte| **byte == b'=').count();
            encode::length_prefix(out, number, digits * 3 / 4);
            BASE64_STANDARD.decode_vec(text, out).ok()?;
        }
        Type::Time | Type::MicroTime => {
            let time = DateTimeParser::new().parse_timestamp(text).ok()?;
            encode::nested(out, number, |out| {
                encode::varint(out, 1, time.as_second() as u64);
                encode::varint(out, 2, time.subsec_nanosecond() as u64);
            });
        }
        Type::Duration => {
            let nanos = time::duration(str::from_utf8(text).ok()?).unwrap_or_default();
            encode::nested(out, number, |out| encode::varint(out, 1, nanos as u64));
        }
        Type::Quantity => encode::wrapped(out, number, text),
        // Field 1 is the type (1 for a string), field 2 the integer and field 3 the string.
        Type::IntOrString => encode::nested(out, number, |out| {
            encode::varint(out, 1, 1);
            encode::bytes(out, 3, text);
        }),
        _ => encode::bytes(out, number, text),
    }
    Some(())
}

/// Encodes a number or boolean. Returns `None` if it is neither.
fn encode_scalar(ty: &Type, number: u32, token: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let as_float = || serde_json::from_slice::<f64>(token).ok();
    let as_integer = || match token {
        b"true" => Some(1),
        b"false" => Some(0),
        _ => str::from_utf8(token).ok()?.parse::<i64>().ok().or_else(|| Some(as_float()? as i64)),
    };
    match ty {
        Type::Double => encode::double(out, number, as_float()?),
        Type::Quantity => encode::wrapped(out, number, token),
        Type::IntOrString => {
            let integer = as_integer()?;
            encode::nested(out, number, |out| encode::varint(out, 2, integer as u64));
        }
        _ => encode::varint(out, number, as_integer()? as u64),
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use api::protobuf::decode;
    use serde_json::json;

    use super::*;

    /// Decoding the output gives back every field.
    #[test]
    fn round_trips_through_decode() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../api/testdata/protobuf");
        let mut count = 0;
        for entry in fs::read_dir(&dir).expect("the test data directory exists") {
            let path = entry.expect("a file").path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            let object: Value = serde_json::from_slice(&fs::read(&path).expect("a case")).expect("JSON");
            let decoded = decode(&encode(&object).expect("the kind has a protobuf form"))
                .unwrap_or_else(|e| panic!("{}: {e}", path.display()));
            assert!(decoded == object, "{}:\n{decoded:#}\n{object:#}", path.display());
            count += 1;
        }
        assert!(count >= 20, "{count}");
    }

    #[test]
    fn rejects_type_mismatches() {
        let pod = schema::by_kind("v1", "Pod").expect("a built-in kind");
        for (text, expected) in [
            (r#"{"spec":[]}"#, "an object is expected at byte 8"),
            (r#"{"spec":{"priority":{}}}"#, "a value of the field's type is expected at byte 22"),
            (r#"{"metadata":{"creationTimestamp":"now"}}"#, "a string of the field's format is expected at byte 38"),
            (r#"{"spec":{}"#, "a closing bracket is expected at byte 10"),
        ] {
            let error = fields(pod, text.as_bytes(), &mut Vec::new()).expect_err(text);
            assert_eq!(error.to_string(), format!("{expected} of the object's JSON"));
        }
    }

    #[test]
    fn custom_resources_have_no_protobuf_form() {
        assert_eq!(encode(&json!({"apiVersion": "example.org/v1", "kind": "Widget"})), None);
    }
}
