//! Decodes JSON into structs by the rules of Go's `encoding/json`, which the tools that write images rely on. Pure.
//!
//! A key matches a field in any case. Of repeated keys the last value counts, and repeated objects are merged. `null`
//! leaves a field at its default. Keys of maps are kept as written.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, Error as _, IntoDeserializer, MapAccess, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Error, value::RawValue};

/// Bounds memory: an item of three bytes decodes to a struct of hundreds.
pub(super) const MAX_LIST_ITEMS: usize = 20_000;

pub(super) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = String::from_utf8_lossy(bytes);
    T::deserialize(Node::new("the document", serde_json::from_str(&text)?))
}

/// All values that a document has for one field, in order and without nulls.
struct Node<'a> {
    field: &'static str,
    values: Vec<&'a RawValue>,
}

impl<'a> Node<'a> {
    fn new(field: &'static str, value: &'a RawValue) -> Node<'a> {
        Node { field, values: Vec::from_iter(Some(value).filter(|value| !is_null(value))) }
    }

    fn invalid(&self, expected: &str) -> Error {
        Error::custom(format_args!("{} is not {expected}", self.field))
    }

    /// Returns the members of all its objects.
    fn members(&self) -> Result<Vec<(String, &'a RawValue)>, Error> {
        let mut members = Vec::new();
        for value in &self.values {
            members.extend(Members::deserialize(*value).map_err(|_| self.invalid("an object"))?.0);
        }
        Ok(members)
    }
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}

/// Go folds case by Unicode's rules, under which the long s equals `s` and the Kelvin sign equals `k`.
fn is_same_name(key: &str, field: &str) -> bool {
    let fold = |letter: char| match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        letter => letter.to_ascii_lowercase(),
    };
    key.chars().map(fold).eq(field.chars().map(fold))
}

impl<'de> Deserializer<'de> for Node<'de> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let members = self.members()?;
        let nodes = fields.iter().filter_map(|&field| {
            let matching = members.iter().filter(|(key, value)| is_same_name(key, field) && !is_null(value));
            let values: Vec<&'de RawValue> = matching.map(|(_, value)| *value).collect();
            (!values.is_empty()).then_some((field, Node { field, values }))
        });
        visitor.visit_map(MapDeserializer::<_, Error>::new(nodes))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let nodes = self.members()?.into_iter().map(|(key, value)| (key, Node::new(self.field, value)));
        visitor.visit_map(MapDeserializer::<_, Error>::new(nodes))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let items: Vec<&'de RawValue> = match self.values.last().copied() {
            Some(value) => serde_json::from_str(value.get()).map_err(|_| self.invalid("a list"))?,
            None => Vec::new(),
        };
        if items.len() > MAX_LIST_ITEMS {
            return Err(Error::custom(format_args!("{} has more than {MAX_LIST_ITEMS} items", self.field)));
        }
        visitor.visit_seq(SeqDeserializer::<_, Error>::new(items.into_iter().map(|item| Node::new(self.field, item))))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.values.is_empty() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.values.last().copied() {
            Some(value) => value.deserialize_string(visitor).map_err(|_| self.invalid("a string")),
            None => visitor.visit_str(""),
        }
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.values.last().copied() {
            Some(value) => value.deserialize_any(visitor).map_err(|_| self.invalid("valid")),
            None => visitor.visit_unit(),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct enum identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for Node<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// An object's members in the order of the document, repeated keys included.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
