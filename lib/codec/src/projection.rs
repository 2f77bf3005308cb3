//! Parses only some fields of stored JSON, for selectors and table cells.

use serde_json::{Map, Value};

use crate::{Error, scan::Scanner};

/// A tree of field names. A node without fields selects its whole value, and a node applies to each item of an array.
#[derive(Default)]
pub struct Projection {
    fields: Vec<(&'static str, Projection)>,
}

impl Projection {
    /// Selects paths such as `spec.containers.name`. No path may be a prefix of another.
    pub fn new(paths: impl IntoIterator<Item = &'static str>) -> Projection {
        let mut root = Projection::default();
        for path in paths {
            path.split('.').fold(&mut root, Projection::child);
        }
        root
    }

    pub fn parse(&self, text: &[u8]) -> Result<Value, Error> {
        self.read(&mut Scanner::new(text))
    }

    fn child(&mut self, name: &'static str) -> &mut Projection {
        let index = self.fields.iter().position(|(known, _)| *known == name).unwrap_or_else(|| {
            self.fields.push((name, Projection::default()));
            self.fields.len() - 1
        });
        &mut self.fields[index].1
    }

    fn read(&self, scanner: &mut Scanner<'_>) -> Result<Value, Error> {
        match scanner.peek() {
            b'{' if !self.fields.is_empty() => {
                let mut object = Map::new();
                scanner.object(|scanner, name| {
                    match self.fields.iter().find(|(known, _)| known.as_bytes() == name) {
                        Some((name, field)) => {
                            field.read(scanner).map(|value| drop(object.insert((*name).into(), value)))
                        }
                        None => scanner.skip().map(drop),
                    }
                })?;
                Ok(object.into())
            }
            b'[' => {
                let mut items = Vec::new();
                scanner.array(|scanner| self.read(scanner).map(|item| items.push(item)))?;
                Ok(Value::Array(items))
            }
            _ => read_whole(scanner),
        }
    }
}

/// Returns the JSON of the field at a path, without reading what follows it.
pub fn find<'t, 'p>(text: &'t [u8], path: impl IntoIterator<Item = &'p str>) -> Option<&'t [u8]> {
    let mut scanner = Scanner::new(text);
    path.into_iter().try_for_each(|name| scanner.seek(name.as_bytes()))?;
    scanner.skip().ok()
}

/// Parses an object down to a depth. Arrays and deeper objects become null.
pub fn parse_shallow(text: &[u8], levels: usize) -> Result<Value, Error> {
    read_shallow(&mut Scanner::new(text), levels)
}

fn read_shallow(scanner: &mut Scanner<'_>, levels: usize) -> Result<Value, Error> {
    match scanner.peek() {
        b'{' if levels > 0 => {
            let mut object = Map::new();
            scanner.object(|scanner, name| {
                object.insert(String::from_utf8_lossy(name).into(), read_shallow(scanner, levels - 1)?);
                Ok(())
            })?;
            Ok(object.into())
        }
        b'{' | b'[' => scanner.skip().map(|_| Value::Null),
        _ => read_whole(scanner),
    }
}

fn read_whole(scanner: &mut Scanner<'_>) -> Result<Value, Error> {
    let value = match scanner.peek() {
        b'"' => String::from_utf8(scanner.string()?.into_owned()).ok().map(Value::String),
        _ => serde_json::from_slice(scanner.skip()?).ok(),
    };
    value.ok_or_else(|| scanner.expected("a value"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const POD: &[u8] = br#"{"metadata":{"name":"a\"b","labels":{"x":"y"}},
        "spec":{"priority":7,"containers":[{"name":"c","image":"i"},{"image":"j"}]}}"#;

    #[test]
    fn keeps_selected_paths() {
        let projection = Projection::new(["metadata.labels", "spec.containers.name", "spec.priority", "status"]);
        let expected = json!({"metadata": {"labels": {"x": "y"}},
            "spec": {"priority": 7, "containers": [{"name": "c"}, {}]}});
        assert_eq!(projection.parse(POD), Ok(expected));
    }

    #[test]
    fn finds_only_direct_members() {
        assert_eq!(find(POD, ["metadata", "labels"]), Some(&br#"{"x":"y"}"#[..]));
        for path in [&["name"][..], &["metadata", "spec"], &["spec", "priority", "x"]] {
            assert_eq!(find(POD, path.iter().copied()), None, "{path:?}");
        }
    }

    #[test]
    fn parse_shallow_keeps_top_levels() {
        let expected =
            json!({"metadata": {"name": "a\"b", "labels": null}, "spec": {"priority": 7, "containers": null}});
        assert_eq!(parse_shallow(POD, 2), Ok(expected));
        assert!(parse_shallow(b"{\"a\":", 2).is_err());
    }
}
