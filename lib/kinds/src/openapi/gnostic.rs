//! A Swagger document as the protobuf message `openapi.v2.Document` of gnostic: the only form in which clients older
//! than 1.27 ask for it.
//!
//! The field numbers are those of
//! [OpenAPIv2.proto](https://github.com/google/gnostic-models/blob/main/openapiv2/OpenAPIv2.proto); of its messages
//! only what our own documents use is here.

use api::protobuf::encode;
use serde_json::Value;

/// Encodes a document, or some of its fields. Keys missing from the tables are a bug, and are omitted.
pub fn encode(document: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    encode_message(&mut out, &DOCUMENT, document);
    out
}

/// Maps JSON keys to a message's fields.
struct Message {
    fields: &'static [(&'static str, u32, FieldEncoding)],
    /// The field number for `x-` extensions.
    extensions: u32,
}

/// How a JSON value becomes a field.
enum FieldEncoding {
    Text,
    Bool,
    Integer,
    Number,
    /// Any value at all, as YAML.
    Any,
    Message(&'static Message),
    /// A list: one field for each item.
    Repeated(&'static FieldEncoding),
    /// A map: for each entry one message of a name and a value.
    NamedEntries(&'static FieldEncoding),
    /// A wrapper message with no JSON counterpart, and the value's field number in it.
    Wrapped(u32, &'static FieldEncoding),
    /// A parameter or a reference to one. The message type depends on the parameter's `in`: body, path or query.
    Parameter,
    /// A parameter itself, as in the document's shared `parameters`, which references point to.
    SharedParameter,
    /// `additionalProperties`: a schema or a bool.
    SchemaOrBool,
}

use FieldEncoding::{
    Any, Bool, Integer, NamedEntries, Number, Parameter, Repeated, SchemaOrBool, SharedParameter, Text, Wrapped,
};

static DOCUMENT: Message = Message {
    fields: &[
        ("swagger", 1, Text),
        ("info", 2, FieldEncoding::Message(&INFO)),
        ("schemes", 5, Repeated(&Text)),
        ("paths", 8, Wrapped(2, &NamedEntries(&FieldEncoding::Message(&PATH_ITEM)))),
        ("definitions", 9, Wrapped(1, &NamedEntries(&FieldEncoding::Message(&SCHEMA)))),
        ("parameters", 10, Wrapped(1, &NamedEntries(&SharedParameter))),
        ("security", 12, Repeated(&Wrapped(1, &NamedEntries(&Wrapped(1, &Repeated(&Text)))))),
        ("securityDefinitions", 13, Wrapped(1, &NamedEntries(&Wrapped(2, &FieldEncoding::Message(&API_KEY))))),
    ],
    extensions: 16,
};

static INFO: Message =
    Message { fields: &[("title", 1, Text), ("version", 2, Text), ("description", 3, Text)], extensions: 7 };

/// An API key security scheme.
static API_KEY: Message = Message {
    fields: &[("type", 1, Text), ("name", 2, Text), ("in", 3, Text), ("description", 4, Text)],
    extensions: 5,
};

static PATH_ITEM: Message = Message {
    fields: &[
        ("get", 2, FieldEncoding::Message(&OPERATION)),
        ("put", 3, FieldEncoding::Message(&OPERATION)),
        ("post", 4, FieldEncoding::Message(&OPERATION)),
        ("delete", 5, FieldEncoding::Message(&OPERATION)),
        ("options", 6, FieldEncoding::Message(&OPERATION)),
        ("head", 7, FieldEncoding::Message(&OPERATION)),
        ("patch", 8, FieldEncoding::Message(&OPERATION)),
        ("parameters", 9, Repeated(&Parameter)),
    ],
    extensions: 10,
};

static OPERATION: Message = Message {
    fields: &[
        ("tags", 1, Repeated(&Text)),
        ("operationId", 5, Text),
        ("produces", 6, Repeated(&Text)),
        ("consumes", 7, Repeated(&Text)),
        ("parameters", 8, Repeated(&Parameter)),
        ("responses", 9, Wrapped(1, &NamedEntries(&Wrapped(1, &FieldEncoding::Message(&RESPONSE))))),
    ],
    extensions: 13,
};

static RESPONSE: Message = Message {
    fields: &[("description", 1, Text), ("schema", 2, Wrapped(1, &FieldEncoding::Message(&SCHEMA)))],
    extensions: 5,
};

static BODY_PARAMETER: Message = Message {
    fields: &[
        ("description", 1, Text),
        ("name", 2, Text),
        ("in", 3, Text),
        ("required", 4, Bool),
        ("schema", 5, FieldEncoding::Message(&SCHEMA)),
    ],
    extensions: 6,
};

static QUERY_PARAMETER: Message =
    Message { fields: &[("required", 1, Bool), ("in", 2, Text), ("name", 4, Text), ("type", 6, Text)], extensions: 23 };

static PATH_PARAMETER: Message =
    Message { fields: &[("required", 1, Bool), ("in", 2, Text), ("name", 4, Text), ("type", 5, Text)], extensions: 22 };

static REFERENCE: Message = Message { fields: &[("$ref", 1, Text)], extensions: 0 };

static SCHEMA: Message = Message {
    fields: &[
        ("$ref", 1, Text),
        ("format", 2, Text),
        ("title", 3, Text),
        ("description", 4, Text),
        ("default", 5, Any),
        ("multipleOf", 6, Number),
        ("maximum", 7, Number),
        ("exclusiveMaximum", 8, Bool),
        ("minimum", 9, Number),
        ("exclusiveMinimum", 10, Bool),
        ("maxLength", 11, Integer),
        ("minLength", 12, Integer),
        ("pattern", 13, Text),
        ("maxItems", 14, Integer),
        ("minItems", 15, Integer),
        ("uniqueItems", 16, Bool),
        ("maxProperties", 17, Integer),
        ("minProperties", 18, Integer),
        ("required", 19, Repeated(&Text)),
        ("enum", 20, Repeated(&Any)),
        ("additionalProperties", 21, SchemaOrBool),
        ("type", 22, Wrapped(1, &Text)),
        ("items", 23, Wrapped(1, &FieldEncoding::Message(&SCHEMA))),
        ("properties", 25, Wrapped(1, &NamedEntries(&FieldEncoding::Message(&SCHEMA)))),
    ],
    extensions: 31,
};

fn encode_message(out: &mut Vec<u8>, message: &Message, value: &Value) {
    let Some(object) = value.as_object() else { return };
    for (key, number, encoding) in message.fields {
        if let Some(value) = object.get(*key) {
            encode_field(out, *number, encoding, value);
        }
    }
    for (key, value) in object.iter().filter(|(key, _)| key.starts_with("x-")) {
        encode_named(out, message.extensions, key, &Any, value);
    }
    let is_known = |key: &String| key.starts_with("x-") || message.fields.iter().any(|(name, ..)| name == key);
    debug_assert!(object.keys().all(is_known), "no table has all of {:?}", object.keys());
}

fn encode_field(out: &mut Vec<u8>, number: u32, encoding: &FieldEncoding, value: &Value) {
    match encoding {
        Text => encode::bytes(out, number, value.as_str().unwrap_or_default().as_bytes()),
        Bool => encode::varint(out, number, value.as_bool().unwrap_or_default().into()),
        // Lengths and counts: never negative.
        Integer => encode::varint(out, number, value.as_u64().unwrap_or_default()),
        Number => encode::double(out, number, value.as_f64().unwrap_or_default()),
        // gnostic's `Any` holds YAML text in field 2, and JSON is valid YAML.
        Any => encode::nested(out, number, |out| encode::bytes(out, 2, value.to_string().as_bytes())),
        FieldEncoding::Message(message_type) => {
            encode::nested(out, number, |out| encode_message(out, message_type, value))
        }
        Repeated(encoding) => {
            value.as_array().into_iter().flatten().for_each(|item| encode_field(out, number, encoding, item))
        }
        NamedEntries(encoding) => {
            value
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(name, value)| encode_named(out, number, name, encoding, value));
        }
        Wrapped(inner, encoding) => encode::nested(out, number, |out| encode_field(out, *inner, encoding, value)),
        Parameter if value["$ref"].is_string() => {
            encode::nested(out, number, |out| encode_field(out, 2, &FieldEncoding::Message(&REFERENCE), value));
        }
        Parameter => encode::nested(out, number, |out| encode_field(out, 1, &SharedParameter, value)),
        SharedParameter => encode::nested(out, number, |out| encode_parameter(out, value)),
        SchemaOrBool => {
            let (inner, encoding) = if value.is_boolean() { (2, Bool) } else { (1, FieldEncoding::Message(&SCHEMA)) };
            encode::nested(out, number, |out| encode_field(out, inner, &encoding, value));
        }
    }
}

fn encode_named(out: &mut Vec<u8>, number: u32, name: &str, encoding: &FieldEncoding, value: &Value) {
    encode::nested(out, number, |out| {
        encode::bytes(out, 1, name.as_bytes());
        encode_field(out, 2, encoding, value);
    });
}

/// Wraps a parameter in the one or two `oneof` messages for its location.
fn encode_parameter(out: &mut Vec<u8>, value: &Value) {
    let (path, message_type): (&[u32], _) = match value["in"].as_str() {
        Some("body") => (&[1], &BODY_PARAMETER),
        Some("path") => (&[2, 4], &PATH_PARAMETER),
        _ => (&[2, 3], &QUERY_PARAMETER),
    };
    encode_nested(out, path, &|out| encode_message(out, message_type, value));
}

fn encode_nested(out: &mut Vec<u8>, path: &[u32], fill: &dyn Fn(&mut Vec<u8>)) {
    match path {
        [] => fill(out),
        [number, rest @ ..] => encode::nested(out, *number, |out| encode_nested(out, rest, fill)),
    }
}

#[cfg(test)]
mod tests {
    use api::protobuf::wire::Reader;
    use serde_json::json;

    use super::*;
    use crate::openapi::swagger;

    /// The contents of all fields that are reached by these numbers.
    fn fields_at<'a>(bytes: &'a [u8], path: &[u32]) -> Vec<&'a [u8]> {
        let [number, rest @ ..] = path else { return vec![bytes] };
        let (mut reader, mut found) = (Reader::new(bytes), Vec::new());
        while let Some((n, wire)) = reader.next_field().unwrap() {
            if n == *number {
                found.extend(fields_at(wire.bytes().unwrap(), rest));
            }
        }
        found
    }

    fn strings_at(bytes: &[u8], path: &[u32]) -> Vec<String> {
        let fields = fields_at(bytes, path).into_iter();
        let mut strings = Vec::from_iter(fields.map(|text| String::from_utf8(text.to_vec()).unwrap()));
        strings.sort();
        strings
    }

    #[test]
    fn encodes_whole_document() {
        let document = swagger::document(crate::catalog::built_in());
        let mut bytes = Vec::new();
        swagger::write(crate::catalog::built_in(), swagger::Encoding::Protobuf, &mut bytes).unwrap();
        assert_eq!(strings_at(&bytes, &[1]), ["2.0"]);
        assert_eq!(strings_at(&bytes, &[2, 1]), ["Kubernetes"]);
        let keys = |v: &Value| -> Vec<String> { v.as_object().unwrap().keys().cloned().collect() };
        assert_eq!(strings_at(&bytes, &[8, 2, 1]), keys(&document["paths"]));
        assert_eq!(strings_at(&bytes, &[9, 1, 1]), keys(&document["definitions"]));
        // The paths of field numbers lead to the inline query parameters and the parameter references of PATCH
        // operations.
        let names = strings_at(&bytes, &[8, 2, 2, 8, 8, 1, 2, 3, 4]);
        let patches = document["paths"].as_object().unwrap().values().map(|path| &path["patch"]);
        let patches = patches.filter(|patch| patch["x-kubernetes-action"] == "patch").count();
        assert_eq!(names.iter().filter(|n| *n == "dryRun").count(), patches);
        let references = strings_at(&bytes, &[8, 2, 2, 8, 8, 2, 1]);
        assert_eq!(references.iter().filter(|reference| *reference == "#/parameters/force").count(), patches);
        assert_eq!(strings_at(&bytes, &[10, 1, 1]), keys(&document["parameters"]));
        assert_eq!(strings_at(&bytes, &[12, 1, 1]), strings_at(&bytes, &[13, 1, 1]), "security schemes");
    }

    #[test]
    fn encodes_each_field_shape() {
        for (property, want) in [
            (json!({ "$ref": "x" }), b"\x0a\x01x".to_vec()),
            (json!({ "type": "y" }), b"\xb2\x01\x03\x0a\x01y".to_vec()),
            (json!({ "uniqueItems": true }), b"\x80\x01\x01".to_vec()),
            (json!({ "maxItems": 300 }), b"\x70\xac\x02".to_vec()),
            (json!({ "minimum": 1.0 }), b"\x49\0\0\0\0\0\0\xf0\x3f".to_vec()),
            (json!({ "required": ["a", "b"] }), b"\x9a\x01\x01a\x9a\x01\x01b".to_vec()),
            (json!({ "default": {} }), b"\x2a\x04\x12\x02{}".to_vec()),
            (json!({ "additionalProperties": true }), b"\xaa\x01\x02\x10\x01".to_vec()),
            (json!({ "additionalProperties": { "$ref": "x" } }), b"\xaa\x01\x05\x0a\x03\x0a\x01x".to_vec()),
            (json!({ "items": { "$ref": "x" } }), b"\xba\x01\x05\x0a\x03\x0a\x01x".to_vec()),
            (json!({ "x-a": 1 }), b"\xfa\x01\x0a\x0a\x03x-a\x12\x03\x12\x011".to_vec()),
        ] {
            // Document.definitions, Definitions.additional_properties, NamedSchema.value
            let bytes = encode(&json!({ "definitions": { "d": property } }));
            assert_eq!(fields_at(&bytes, &[9, 1, 2]), [&want[..]], "{property}");
        }
    }
}
