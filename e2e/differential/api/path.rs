//! Field paths in JSON objects. Pure.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Segment {
    /// A field, or the key of a map.
    Field(String),
    Item(usize),
}

pub type FieldPath = Vec<Segment>;

pub fn child(path: &[Segment], name: &str) -> FieldPath {
    [path, &[Segment::Field(name.to_owned())]].concat()
}

pub fn item(path: &[Segment], index: usize) -> FieldPath {
    [path, &[Segment::Item(index)]].concat()
}

pub fn parent(path: &[Segment]) -> &[Segment] {
    &path[..path.len().saturating_sub(1)]
}

/// Parses a path as a validation error spells it: `spec.ports[0].name` or `data[tls.key]`.
pub fn parse(text: &str) -> FieldPath {
    let mut path = Vec::new();
    for part in text.split(']') {
        let (fields, key) = part.split_once('[').map_or((part, None), |(fields, key)| (fields, Some(key)));
        path.extend(fields.split('.').filter(|name| !name.is_empty()).map(|name| Segment::Field(name.to_owned())));
        path.extend(key.map(|key| key.parse().map_or_else(|_| Segment::Field(key.to_owned()), Segment::Item)));
    }
    path
}

pub fn get<'v>(object: &'v Value, path: &[Segment]) -> Option<&'v Value> {
    path.iter().try_fold(object, |value, segment| match segment {
        Segment::Field(name) => value.get(name),
        Segment::Item(index) => value.get(index),
    })
}

/// Returns a copy of `object` with a value set. Creates missing parents; an index past the end appends.
pub fn with(object: &Value, path: &[Segment], value: Value) -> Value {
    let mut object = object.clone();
    let slot = path.iter().fold(&mut object, |slot, segment| match segment {
        Segment::Field(name) => {
            if !slot.is_object() {
                *slot = json!({});
            }
            &mut slot[name]
        }
        Segment::Item(index) => {
            let mut items = slot.as_array_mut().map(std::mem::take).unwrap_or_default();
            let index = items.len().min(*index);
            items.resize(items.len().max(index + 1), Value::Null);
            *slot = items.into();
            &mut slot[index]
        }
    });
    *slot = value;
    object
}

/// Returns a copy of `object` without a field.
pub fn without(object: &Value, path: &[Segment]) -> Value {
    let mut object = object.clone();
    if let (Some(Segment::Field(name)), Some(Value::Object(fields))) =
        (path.last(), object.pointer_mut(&pointer(parent(path))))
    {
        fields.remove(name);
    }
    object
}

/// Returns `path` and the paths of all values below it. Of a list, only the first two items count.
pub fn descendants(object: &Value, path: &[Segment]) -> Vec<FieldPath> {
    let children: Vec<FieldPath> = match get(object, path) {
        None => return Vec::new(),
        Some(Value::Object(fields)) => fields.keys().map(|name| child(path, name)).collect(),
        Some(Value::Array(items)) => (0..items.len().min(2)).map(|index| item(path, index)).collect(),
        Some(_) => Vec::new(),
    };
    std::iter::once(path.to_vec()).chain(children.iter().flat_map(|path| descendants(object, path))).collect()
}

/// Formats a path without indices: `spec.ports[].port`.
pub fn display(path: &[Segment]) -> String {
    let mut text = String::new();
    for segment in path {
        match segment {
            Segment::Field(name) if text.is_empty() => text.push_str(name),
            Segment::Field(name) => text.extend([".", name]),
            Segment::Item(_) => text.push_str("[]"),
        }
    }
    text
}

pub fn pointer(path: &[Segment]) -> String {
    let token = |segment: &Segment| match segment {
        Segment::Field(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
        Segment::Item(index) => format!("/{index}"),
    };
    path.iter().map(token).collect()
}

/// Prunes `value` to one path, for use as a patch. List items are kept whole, because they contain their merge keys.
pub fn prune(value: &Value, path: &[Segment]) -> Value {
    match path.split_first() {
        Some((Segment::Field(name), rest)) => json!({ name: prune(&value[name], rest) }),
        Some((Segment::Item(index), _)) => json!([value[*index]]),
        None => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_and_removes_the_field_that_an_error_names() {
        let path = parse("spec.items[0].data[tls.key]");
        let object = with(&json!({}), &path, 1.into());
        assert_eq!(object, json!({"spec": {"items": [{"data": {"tls.key": 1}}]}}));
        assert_eq!(without(&object, &path), json!({"spec": {"items": [{"data": {}}]}}));
    }
}
