//! Deserializes a [`Node`] into a typed configuration.
//!
//! A string field takes any scalar as written, so the password `0123` stays `0123`. A null field counts as absent, as
//! in Kubernetes.

use std::{fmt::Display, iter::Enumerate, slice::Iter};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Expected, IntoDeserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};

use crate::{
    error::{Cause, Error, redacted_key},
    node::{Content, Node, as_exact_integer},
    scalar::Scalar,
};

impl Node {
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, Error> {
        T::deserialize(Deserializer(self)).map_err(|error| error.or_at_line(self.line))
    }
}

/// serde's own messages quote values and name Rust types, so each is replaced.
impl de::Error for Error {
    fn custom<T: Display>(_: T) -> Error {
        Cause::Invalid("invalid value").into()
    }

    fn invalid_value(found: Unexpected<'_>, _: &dyn Expected) -> Error {
        let is_integer = matches!(found, Unexpected::Signed(_) | Unexpected::Unsigned(_));
        Cause::Invalid(if is_integer { "the number is out of range" } else { "invalid value" }).into()
    }

    fn unknown_variant(_: &str, known: &'static [&'static str]) -> Error {
        Cause::NotOneOf(known).into()
    }

    fn unknown_field(name: &str, known: &'static [&'static str]) -> Error {
        Cause::UnknownField { name: Some(redacted_key(name)), known }.into()
    }

    fn missing_field(name: &'static str) -> Error {
        Cause::MissingField(name).into()
    }
}

#[derive(Clone, Copy)]
struct Deserializer<'a>(&'a Node);

impl<'a> Deserializer<'a> {
    fn expected(self, expected: &'static str) -> Error {
        Cause::Type { expected, found: self.0.type_name() }.into()
    }

    /// Null is the empty value of every type.
    fn or_empty<T: Default>(self, value: Option<T>, expected: &'static str) -> Result<T, Error> {
        value.or_else(|| self.0.is_null().then(T::default)).ok_or_else(|| self.expected(expected))
    }

    fn text(self) -> Result<&'a str, Error> {
        self.or_empty(self.0.as_text(), "a string")
    }
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.deserialize_i64(visitor)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Deserializer<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.0.content {
            Content::Scalar(Scalar::Null, _) => visitor.visit_unit(),
            Content::Scalar(Scalar::Bool(value), _) => visitor.visit_bool(*value),
            Content::Scalar(Scalar::Int(value), _) => visitor.visit_i64(*value),
            Content::Scalar(Scalar::Uint(value), _) => visitor.visit_u64(*value),
            Content::Scalar(Scalar::Float(value), _) => visitor.visit_f64(*value),
            Content::Scalar(Scalar::String, text) => visitor.visit_str(text),
            Content::List(_) => self.deserialize_seq(visitor),
            Content::Map(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.or_empty(self.0.as_bool(), "true or false")?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let integer = match self.0.content {
            Content::Scalar(Scalar::Uint(value), _) => return visitor.visit_u64(value),
            Content::Scalar(Scalar::Float(value), _) => as_exact_integer(value),
            _ => self.0.as_i64(),
        };
        visitor.visit_i64(self.or_empty(integer, "an integer")?)
    }

    integers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items(self.or_empty(self.0.as_list(), "a list")?.iter().enumerate()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(Entries { rest: self.or_empty(self.0.as_map(), "a map")?.iter(), current: None, fields })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(IntoDeserializer::<Error>::into_deserializer(self.text()?))
    }

    serde::forward_to_deserialize_any! {
        f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

struct Items<'a>(Enumerate<Iter<'a, Node>>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(Deserializer(item)).map(Some).map_err(|error| error.within(&format!("[{index}]"), item.line))
    }
}

struct Entries<'a> {
    rest: Iter<'a, (Node, Node)>,
    current: Option<&'a (Node, Node)>,
    /// Empty for a map that is not a struct.
    fields: &'static [&'static str],
}

impl<'de> MapAccess<'de> for Entries<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let fields = self.fields;
        // Skip a struct's known fields that are null, so that they count as absent.
        self.current = self.rest.find(|(key, value)| !value.is_null() || !fields.contains(&key.spelling()));
        let Some((key, value)) = self.current else { return Ok(None) };
        seed.deserialize(IntoDeserializer::<Error>::into_deserializer(key.spelling())).map(Some).map_err(|mut error| {
            // Do not show an unknown key that has no value, since it may be part of a secret: `{password: abc,def}`
            // parses `def` as such a key.
            if let (Cause::UnknownField { name, .. }, true) = (&mut error.cause, value.is_null()) {
                *name = None;
            }
            error.or_at_line(key.line)
        })
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (key, value) = self.current.take().ok_or(Cause::Invalid("a value has no key"))?;
        seed.deserialize(Deserializer(value)).map_err(|error| error.within(&key.redacted_key(), key.line))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use crate::document;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Config {
        password: String,
        port: u16,
        verify: bool,
        rules: Vec<Rule>,
        hosts: BTreeMap<String, Config>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Rule {
        level: Level,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Level {
        Low,
        High,
    }

    fn read(text: &str) -> Result<Config, String> {
        document(text).and_then(|node| node.deserialize()).map_err(|error| error.to_string())
    }

    #[test]
    fn strings_stay_as_written() {
        for password in ["0123", "1e3", "1.10", "0x1F", "1_000", "no", ".inf", "123456789012345678901234567890"] {
            assert_eq!(read(&format!("password: {password}")).unwrap().password, password);
        }
    }

    #[test]
    fn null_is_the_empty_value() {
        assert_eq!(read(""), Ok(Config::default()));
        assert_eq!(read("password:\nport:\nverify:\nrules:\nhosts:\n"), Ok(Config::default()));
        assert_eq!(read("hosts:\n  no:\n").unwrap().hosts["no"], Config::default());
    }

    #[test]
    fn errors_give_line_and_field_but_no_value() {
        for (text, expected) in [
            ("port: 1\nrules: hunter2", "line 2: rules: expected a list, got a string"),
            (
                "hosts:\n  a.example:5000:\n    port: hunter2",
                "line 3: hosts.a.example:5000.port: expected an integer, got a string",
            ),
            ("port: 70000", "line 1: port: the number is out of range"),
            ("verify: hunter2", "line 1: verify: expected true or false, got a string"),
            ("rules:\n- level: Low\n- level: hunter2", "line 3: rules[1].level: must be one of Low, High"),
            ("rules:\n- level: High\n- level:\n", "line 3: rules[1]: missing field `level`"),
            ("port: 1\npasword: hunter2", "line 2: unknown field `pasword`; the known fields are password, port"),
            ("{password:hunter2: 1}", "line 1: unknown field `password...`;"),
            ("{password: abc,hunter2}", "line 1: unknown field;"),
            ("hunter2", "line 1: expected a map, got a string"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{text:?}: {error}");
        }
    }
}
