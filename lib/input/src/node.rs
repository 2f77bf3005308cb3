//! A parsed YAML value that keeps its line and its spelling.

use std::sync::Arc;

use serde_json::{Map, Value};

use crate::{
    error::{Cause, Error, redacted_key},
    scalar::Scalar,
};

/// A scalar, list or map. Clones share their content. It has no `Debug`, because it may hold passwords.
#[derive(Clone)]
pub struct Node {
    pub(crate) line: usize,
    pub(crate) content: Content,
}

#[derive(Clone)]
pub(crate) enum Content {
    /// The resolved value and its text as written.
    Scalar(Scalar, Arc<str>),
    List(Arc<[Node]>),
    /// Invariant: the keys are scalars, and no two have the same text.
    Map(Arc<[(Node, Node)]>),
}

/// How unquoted numbers are converted to JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbers {
    /// As kubectl does: `0644` is 420, and `1.0` is 1.
    Kubectl,
    /// The same, but `1.0` stays a float.
    KeepFloats,
    /// Each is a string, as written. For files without numeric fields, where a token may look like a number.
    Strings,
    /// A number whose spelling would change is a string. For files that are written back.
    KeepSpelling,
}

impl Node {
    pub(crate) fn null(line: usize) -> Node {
        Node { line, content: Content::Scalar(Scalar::Null, Arc::default()) }
    }

    /// The line on which the value starts, counted from 1.
    pub fn line(&self) -> usize {
        self.line
    }

    pub fn is_null(&self) -> bool {
        matches!(self.content, Content::Scalar(Scalar::Null, _))
    }

    /// A scalar other than null, as written: `0123` and `no` stay text.
    pub fn as_text(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar(scalar, text) if *scalar != Scalar::Null => Some(text),
            _ => None,
        }
    }

    /// A YAML boolean in any case, quoted or not.
    pub fn as_bool(&self) -> Option<bool> {
        match crate::scalar::resolve(&self.as_text()?.to_ascii_lowercase()) {
            Scalar::Bool(value) => Some(value),
            _ => None,
        }
    }

    pub fn as_i64(&self) -> Option<i64> {
        match self.content {
            Content::Scalar(Scalar::Int(value), _) => Some(value),
            _ => None,
        }
    }

    pub fn as_list(&self) -> Option<&[Node]> {
        match &self.content {
            Content::List(items) => Some(items),
            _ => None,
        }
    }

    /// The keys and values of a map.
    pub fn as_map(&self) -> Option<&[(Node, Node)]> {
        match &self.content {
            Content::Map(entries) => Some(entries),
            _ => None,
        }
    }

    /// The value of a key in a map, unless it is null.
    pub fn get(&self, name: &str) -> Option<&Node> {
        self.as_map()?.iter().find(|(key, value)| key.spelling() == name && !value.is_null()).map(|(_, value)| value)
    }

    /// A map without these keys.
    pub fn without(&self, names: &[&str]) -> Node {
        let Some(entries) = self.as_map() else { return self.clone() };
        let remaining = entries.iter().filter(|(key, _)| !names.contains(&key.spelling()));
        Node { line: self.line, content: Content::Map(remaining.cloned().collect()) }
    }

    /// The part of a key that an error may show.
    pub fn redacted_key(&self) -> String {
        redacted_key(self.spelling())
    }

    /// Prepends `line N: ` to a message that starts with the path of a field, such as `rules[0].level: ...`. If the
    /// field is absent, the line is that of its nearest parent.
    pub fn locate(&self, message: &str) -> String {
        let (mut node, mut rest, mut line) = (self, message, None);
        while let Some((child, child_line, after)) = node.step(rest) {
            (node, rest, line) = (child, after, Some(child_line));
        }
        line.map_or_else(|| message.to_owned(), |line| format!("line {line}: {message}"))
    }

    /// Follows the first segment of a path. Returns the child, its line and the rest of the path.
    fn step<'a>(&self, path: &'a str) -> Option<(&Node, usize, &'a str)> {
        if let Some(items) = self.as_list() {
            let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
            let item = items.get(index.parse::<usize>().ok()?)?;
            return Some((item, item.line, rest));
        }
        // Keys may contain dots, so the longest match wins.
        let path = path.strip_prefix('.').unwrap_or(path);
        let matches = self.as_map()?.iter().filter_map(|(key, value)| {
            let rest = path.strip_prefix(key.spelling()).filter(|rest| rest.starts_with(['.', '[', ':']))?;
            Some((value, key.line, rest))
        });
        matches.min_by_key(|(.., rest)| rest.len())
    }

    /// Converts to the JSON that kubectl sends for this YAML, except that keys stay as written. kubectl turns the keys
    /// `y` and `on` into "true", which would rename them in objects that are already stored.
    pub fn to_value(&self) -> Result<Value, Error> {
        self.to_value_with(Numbers::Kubectl)
    }

    pub fn to_value_with(&self, numbers: Numbers) -> Result<Value, Error> {
        match &self.content {
            Content::Scalar(scalar, text) => {
                scalar_value(*scalar, text, numbers).map_err(|cause| cause.at_line(self.line))
            }
            Content::List(items) => {
                let convert = |(index, item): (usize, &Node)| {
                    item.to_value_with(numbers).map_err(|error| error.within(&format!("[{index}]"), item.line))
                };
                items.iter().enumerate().map(convert).collect()
            }
            Content::Map(entries) => {
                let mut object = Map::new();
                for (key, value) in entries.iter() {
                    let value =
                        value.to_value_with(numbers).map_err(|error| error.within(&key.redacted_key(), key.line))?;
                    object.insert(key.spelling().to_owned(), value);
                }
                Ok(Value::Object(object))
            }
        }
    }

    /// The text of a scalar. Empty for a list or a map.
    pub(crate) fn spelling(&self) -> &str {
        match &self.content {
            Content::Scalar(_, text) => text,
            _ => "",
        }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.content {
            Content::Scalar(Scalar::Null, _) => "no value",
            Content::Scalar(Scalar::Bool(_), _) => "a boolean",
            Content::Scalar(Scalar::Int(_) | Scalar::Uint(_), _) => "an integer",
            Content::Scalar(Scalar::Float(_), _) => "a decimal number",
            Content::Scalar(Scalar::String, _) => "a string",
            Content::List(_) => "a list",
            Content::Map(_) => "a map",
        }
    }
}

fn scalar_value(scalar: Scalar, text: &str, numbers: Numbers) -> Result<Value, Cause> {
    let number: Value = match scalar {
        Scalar::Null => return Ok(Value::Null),
        Scalar::Bool(value) => return Ok(value.into()),
        Scalar::String => return Ok(text.into()),
        Scalar::Int(value) => value.into(),
        Scalar::Uint(value) => value.into(),
        Scalar::Float(value) => match as_exact_integer(value) {
            Some(value) if numbers == Numbers::Kubectl => value.into(),
            // Null if it is not finite.
            _ => value.into(),
        },
    };
    match numbers {
        Numbers::Strings => Ok(text.into()),
        Numbers::KeepSpelling if serde_json::to_string(&number).ok().as_deref() != Some(text) => Ok(text.into()),
        _ if number.is_null() => {
            Err(Cause::Invalid("JSON has no infinity or NaN; quote the value to make it a string"))
        }
        _ => Ok(number),
    }
}

/// A float that has no fraction and fits an integer.
pub(crate) fn as_exact_integer(value: f64) -> Option<i64> {
    (value.fract() == 0.0 && value.abs() < i64::MAX as f64).then_some(value as i64)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::document;

    #[test]
    fn scalars_resolve_as_for_kubectl() {
        for (yaml, expected) in [
            (
                "[0644, 0400, 0o644, -010, 0, 00, 0x1F, 0b101, 1_000, +7]",
                json!([420, 256, 420, -8, 0, 0, 31, 5, 1000, 7]),
            ),
            ("[089, 1.0, 1e3, 1., .5, -1.50, 1e30]", json!([89, 1, 1000, 1, 0.5, -1.5, 1e30])),
            ("[18446744073709551615, -9223372036854775808]", json!([u64::MAX, i64::MIN])),
            ("[yes, N, On, OFF, tRuE, ~, Null, nULL]", json!([true, false, true, false, "tRuE", null, null, "nULL"])),
            (
                "[12e45678, 1.2.3, '0644', 12:30, 2001-01-02, +inf]",
                json!(["12e45678", "1.2.3", "0644", "12:30", "2001-01-02", "+inf"]),
            ),
            ("[0x, 0x+1, _1, 1Gi, --1, ., +]", json!(["0x", "0x+1", "_1", "1Gi", "--1", ".", "+"])),
            ("[!!str 1, !!int '2', !!float 3, !!binary aGk=, !custom 4]", json!(["1", 2, 3, "hi", "4"])),
            (
                "{on: a, 010: b, 1.50: c, 'no': d, 9000: e}",
                json!({"on": "a", "010": "b", "1.50": "c", "no": "d", "9000": "e"}),
            ),
        ] {
            assert_eq!(document(yaml).and_then(|node| node.to_value()), Ok(expected), "{yaml}");
        }
        let error = document("a:\n- .inf").unwrap().to_value().unwrap_err();
        assert!(error.to_string().starts_with("line 2: a[0]: JSON has no infinity"), "{error}");
    }

    #[test]
    fn numbers_can_keep_their_spelling() {
        let node = document("[0123, 7, 1.0, true]").unwrap();
        for (numbers, expected) in [
            (Numbers::KeepFloats, json!([83, 7, 1.0, true])),
            (Numbers::Strings, json!(["0123", "7", "1.0", true])),
            (Numbers::KeepSpelling, json!(["0123", 7, 1.0, true])),
        ] {
            assert_eq!(node.to_value_with(numbers), Ok(expected), "{numbers:?}");
        }
    }

    #[test]
    fn locates_field_from_error_message() {
        let node = document("a: 1\na.b:\n  list:\n  - x: 1\n  - x: 2\n    z: 3\n").unwrap();
        for (message, line) in [
            ("a: bad", "line 1: "),
            ("a.b.list[1].z: bad", "line 6: "),
            ("a.b.list[1].w: bad", "line 5: "),
            ("a bad file", ""),
        ] {
            assert_eq!(node.locate(message), format!("{line}{message}"));
        }
    }
}
