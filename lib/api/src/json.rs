//! Reads and edits the fields of objects that are JSON values.

use serde_json::Value;

/// Like [`Value::get`] with a string key, but without the function calls of its generic `Index` dispatch.
pub fn get<'v>(value: &'v Value, key: &str) -> Option<&'v Value> {
    value.as_object()?.get(key)
}

fn get_mut<'v>(value: &'v mut Value, key: &str) -> Option<&'v mut Value> {
    value.as_object_mut()?.get_mut(key)
}

/// Returns a field, or null if it is unset.
pub fn member<'v>(value: &'v Value, key: &str) -> &'v Value {
    get(value, key).unwrap_or(&Value::Null)
}

/// Returns a string field, or an empty string if it is unset or has another type.
pub fn str_field<'v>(value: &'v Value, key: &str) -> &'v str {
    get(value, key).and_then(Value::as_str).unwrap_or_default()
}

/// Returns a string field that is set and not empty.
pub fn non_empty_str<'v>(value: &'v Value, key: &str) -> Option<&'v str> {
    get(value, key).and_then(Value::as_str).filter(|text| !text.is_empty())
}

pub fn int(value: &Value, key: &str) -> Option<i64> {
    get(value, key).and_then(Value::as_i64)
}

/// Whether a boolean field is set to true.
pub fn is_true(value: &Value, key: &str) -> bool {
    get(value, key).and_then(Value::as_bool).unwrap_or_default()
}

/// Returns a list field's items, or none if it is unset.
pub fn items<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    get(value, key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

pub fn items_mut<'v>(value: &'v mut Value, key: &str) -> &'v mut [Value] {
    get_mut(value, key).and_then(Value::as_array_mut).map(Vec::as_mut_slice).unwrap_or_default()
}

/// Iterates over a string map field in key order.
pub fn entries<'v>(value: &'v Value, key: &str) -> impl Iterator<Item = (&'v str, &'v str)> {
    let map = get(value, key).and_then(Value::as_object);
    map.into_iter().flatten().map(|(key, text)| (key.as_str(), text.as_str().unwrap_or_default()))
}

/// Sets a field that is unset.
pub fn set_default(value: &mut Value, key: &str, default: impl Into<Value>) {
    if let Some(fields) = value.as_object_mut()
        && !fields.contains_key(key)
    {
        fields.insert(key.to_owned(), default.into());
    }
}

/// Sets a string field that is unset or empty.
pub fn set_default_str(value: &mut Value, key: &str, default: &str) {
    if str_field(value, key).is_empty()
        && let Some(fields) = value.as_object_mut()
    {
        fields.insert(key.to_owned(), default.into());
    }
}

/// Returns an object field, creating it if it is unset.
pub fn object_mut<'v>(value: &'v mut Value, key: &str) -> &'v mut Value {
    if !value.is_object() {
        *value = Value::Object(serde_json::Map::new());
    }
    if member(value, key).is_null() {
        value[key] = Value::Object(serde_json::Map::new());
    }
    get_mut(value, key).expect("the field was just inserted")
}

/// Appends to a list field, creating it if it is unset.
pub fn push(value: &mut Value, key: &str, item: Value) {
    match get_mut(value, key) {
        Some(Value::Array(items)) => items.push(item),
        _ => value[key] = vec![item].into(),
    }
}

/// Syncs a singular field with the first item of its plural, such as `podCIDR` and `podCIDRs`. If both are set and
/// differ, the singular replaces the whole list.
pub fn sync_singular_field(object: &mut Value, single: &str, list: &str) {
    let first = items(object, list).first().and_then(Value::as_str).unwrap_or_default().to_owned();
    match non_empty_str(object, single).map(str::to_owned) {
        Some(singular_value) if singular_value != first => object[list] = [singular_value].as_slice().into(),
        None if !first.is_empty() => object[single] = first.into(),
        _ => {}
    }
}

/// Copies a field, or its absence.
pub fn copy_field(to: &mut Value, from: &Value, key: &str) {
    match (to.as_object_mut(), get(from, key)) {
        (Some(fields), Some(value)) => {
            fields.insert(key.to_owned(), value.clone());
        }
        (Some(fields), None) => {
            fields.remove(key);
        }
        (None, _) => {}
    }
}
