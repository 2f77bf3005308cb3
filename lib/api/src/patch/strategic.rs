//! Strategic merge patch: a merge patch whose lists merge too, by the keys and strategies that the type's fields have.
//!
//! Besides the fields, a patch may carry directives: `$patch` (`replace` or `delete` the object, list or element it
//! stands in; `merge` is what happens anyway), `$retainKeys` (drop every other field), `$setElementOrder/<list>` (the
//! order of a list, by its elements' keys) and `$deleteFromPrimitiveList/<list>` (values to take out).

use std::{
    collections::{HashMap, HashSet},
    fmt::Write,
};

use serde_json::{Map, Value};

use super::Error;
use crate::schema::{Field, Message, Type};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const SET_ORDER: &str = "$setElementOrder/";
const DELETE_VALUES: &str = "$deleteFromPrimitiveList/";

type Object = Map<String, Value>;

/// Applies a strategic merge patch.
pub fn apply(message: &Message, current: Value, patch: &Value) -> Result<Value, Error> {
    let mut merge = Merge { path: String::new() };
    let (Value::Object(current), Value::Object(patch)) = (current, patch) else {
        return Err(merge.malformed("a strategic merge patch must be an object"));
    };
    merge.merge_object(Some(message), current, patch).map(Value::Object)
}

/// A `$patch` directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directive {
    Merge,
    Replace,
    Delete,
}

struct Merge {
    /// The field path being merged, for error messages.
    path: String,
}

impl Merge {
    fn merge_object(
        &mut self,
        message: Option<&Message>,
        mut current: Object,
        patch: &Object,
    ) -> Result<Object, Error> {
        match self.directive(patch)? {
            Directive::Merge => {}
            Directive::Replace => return Ok(new_object(patch)),
            Directive::Delete => return Ok(Object::new()),
        }
        self.retain_keys(&mut current, patch)?;
        for (name, order) in patch {
            if let Some(list) = name.strip_prefix(SET_ORDER) {
                self.with_path_segment(list, |this| {
                    this.merge_ordered_list(message, &mut current, patch, list, order)
                })?;
            }
        }
        for (name, value) in patch {
            if let Some(list) = name.strip_prefix(DELETE_VALUES) {
                self.with_path_segment(list, |this| this.delete_values(&mut current, list, value))?;
            } else if !is_directive(name) && !patch.contains_key(&format!("{SET_ORDER}{name}")) {
                let field = message.and_then(|m| m.field(name));
                self.with_path_segment(name, |this| this.merge_field(field, &mut current, name, value))?;
            }
        }
        Ok(current)
    }

    fn merge_field(
        &mut self,
        field: Option<&Field>,
        current: &mut Object,
        name: &str,
        patch: &Value,
    ) -> Result<(), Error> {
        let old = current.remove(name);
        let new = match (old, patch) {
            (_, Value::Null) => return Ok(()),
            (Some(Value::Object(old)), Value::Object(patch)) if !replaces(field) => {
                let message = field.and_then(|f| object_type(&f.ty));
                Value::Object(self.merge_object(message, old, patch)?)
            }
            (Some(Value::Array(old)), Value::Array(patch)) if merges(field) => {
                Value::Array(self.merge_list(field, old, patch)?)
            }
            // A `$patch: delete` or `replace` with no existing object to act on leaves the field unset.
            (_, patch) if deletes_or_replaces(patch) => return Ok(()),
            // A replacement is taken verbatim, including its nulls.
            (Some(Value::Array(_)), Value::Array(_)) | (Some(Value::Object(_)), Value::Object(_)) => patch.clone(),
            (_, patch) => new_value(patch),
        };
        current.insert(name.to_owned(), new);
        Ok(())
    }

    /// Merges a list that has a `$setElementOrder` directive.
    fn merge_ordered_list(
        &mut self,
        message: Option<&Message>,
        current: &mut Object,
        patch: &Object,
        name: &str,
        order: &Value,
    ) -> Result<(), Error> {
        let field = message.and_then(|m| m.field(name));
        let Value::Array(order) = order else { return Err(self.malformed("$setElementOrder must be a list")) };
        let changes = match patch.get(name) {
            None => None,
            Some(Value::Array(changes)) => Some(changes),
            // Null removes the list regardless of the order.
            Some(Value::Null) => {
                current.remove(name);
                return Ok(());
            }
            Some(_) => return Err(self.malformed("expected a list")),
        };
        let old = match current.remove(name) {
            Some(Value::Array(old)) => Some(old),
            _ => None,
        };
        let key = field.and_then(|f| f.patch_merge_key.as_deref());
        if let Some(changes) = changes {
            self.check_order(key, changes, order)?;
        }
        let merged = match (old.clone(), changes) {
            (None, None) => return Ok(()),
            (Some(old), None) => old,
            (old, Some(changes)) if merges(field) => self.merge_list(field, old.unwrap_or_default(), changes)?,
            (_, Some(changes)) => changes.iter().map(new_value).collect(),
        };
        let sorted = sort_by_patch_order(key, merged, order, &old.unwrap_or_default());
        current.insert(name.to_owned(), Value::Array(sorted));
        Ok(())
    }

    /// Checks that the patch's list follows its `$setElementOrder`.
    fn check_order(&self, key: Option<&str>, changes: &[Value], order: &[Value]) -> Result<(), Error> {
        let mut rest = order.iter();
        for change in changes {
            if change.get(PATCH).is_some() {
                continue;
            }
            if !rest.any(|o| identity(key, o) == identity(key, change)) {
                return Err(self.malformed("the list's elements do not match the order in $setElementOrder"));
            }
        }
        Ok(())
    }

    fn merge_list(&mut self, field: Option<&Field>, mut old: Vec<Value>, patch: &[Value]) -> Result<Vec<Value>, Error> {
        let Some(key) = field.and_then(|f| f.patch_merge_key.as_deref()) else {
            return self.merge_primitive_list(old, patch);
        };
        let message = field.and_then(|f| f.ty.message());
        let mut replace = false;
        let mut deleted = HashSet::new();
        let mut changes = Vec::new();
        for (i, change) in patch.iter().enumerate() {
            let Value::Object(change) = change else {
                return Err(self.malformed(format!("element {i} is not an object")));
            };
            let directive = self.directive(change)?;
            match (directive, change.get(key)) {
                (Directive::Replace, _) => replace = true,
                (_, None) => return Err(self.malformed(format!("element {i} lacks its merge key {key:?}"))),
                (Directive::Delete, Some(id)) => {
                    deleted.insert(id);
                }
                (Directive::Merge, Some(id)) => changes.push((id, change)),
            }
        }
        if replace {
            return Ok(changes.into_iter().map(|(_, change)| Value::Object(new_object(change))).collect());
        }
        old.retain(|v| v.get(key).is_none_or(|id| !deleted.contains(id)));
        let mut merged = old.clone();
        let mut positions: HashMap<Value, usize> = HashMap::new();
        for (i, element) in merged.iter().enumerate() {
            if let Some(id) = element.get(key) {
                positions.entry(id.clone()).or_insert(i);
            }
        }
        for (id, change) in &changes {
            let position = positions.get(*id).copied();
            match position.map(|i| (i, merged[i].take())) {
                Some((i, Value::Object(old))) => {
                    let new = self.with_path_segment(&element_path_segment(key, id), |this| {
                        this.merge_object(message, old, change)
                    })?;
                    merged[i] = Value::Object(new);
                }
                _ => {
                    positions.insert((*id).clone(), merged.len());
                    merged.push(Value::Object(new_object(change)));
                }
            }
        }
        let order: Vec<Value> = changes.iter().map(|(_, change)| Value::Object((*change).clone())).collect();
        Ok(sort_by_patch_order(Some(key), merged, &order, &old))
    }

    /// Merges a list of primitives as a set.
    fn merge_primitive_list(&mut self, old: Vec<Value>, patch: &[Value]) -> Result<Vec<Value>, Error> {
        if patch.iter().any(|v| v.is_object() || v.is_array()) {
            return Err(self.malformed("the list's elements must be plain values"));
        }
        let mut seen = HashSet::new();
        let merged = old.iter().chain(patch).filter(|v| seen.insert(*v)).cloned().collect();
        Ok(sort_by_patch_order(None, merged, patch, &old))
    }

    fn delete_values(&mut self, current: &mut Object, name: &str, values: &Value) -> Result<(), Error> {
        let Value::Array(values) = values else {
            return Err(self.malformed("$deleteFromPrimitiveList must be a list"));
        };
        if let Some(Value::Array(list)) = current.get_mut(name) {
            let values: HashSet<&Value> = values.iter().collect();
            list.retain(|v| !values.contains(v));
        }
        Ok(())
    }

    fn retain_keys(&self, current: &mut Object, patch: &Object) -> Result<(), Error> {
        let Some(keys) = patch.get(RETAIN_KEYS) else { return Ok(()) };
        let Value::Array(keys) = keys else { return Err(self.malformed("$retainKeys must be a list")) };
        let keys: HashSet<&str> = keys.iter().filter_map(Value::as_str).collect();
        let is_retained = |name: &str| keys.contains(name);
        if let Some((name, _)) = patch.iter().find(|(n, v)| !v.is_null() && !is_directive(n) && !is_retained(n)) {
            return Err(self.malformed(format!("field {name:?} is set, but not in $retainKeys")));
        }
        current.retain(|name, _| is_retained(name));
        Ok(())
    }

    fn directive(&self, patch: &Object) -> Result<Directive, Error> {
        match patch.get(PATCH) {
            None => Ok(Directive::Merge),
            Some(Value::String(s)) if s == "merge" => Ok(Directive::Merge),
            Some(Value::String(s)) if s == "replace" => Ok(Directive::Replace),
            Some(Value::String(s)) if s == "delete" => Ok(Directive::Delete),
            Some(other) => Err(self.malformed(format!("unknown directive $patch: {other}"))),
        }
    }

    fn with_path_segment<T>(&mut self, name: &str, f: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let length = self.path.len();
        if length > 0 && !name.starts_with('[') {
            self.path.push('.');
        }
        self.path.push_str(name);
        let result = f(self)?;
        self.path.truncate(length);
        Ok(result)
    }

    fn malformed(&self, detail: impl Into<String>) -> Error {
        let path = if self.path.is_empty() { "(root)".to_owned() } else { self.path.clone() };
        Error::Malformed { path, detail: detail.into() }
    }
}

fn is_directive(name: &str) -> bool {
    name == PATCH || name == RETAIN_KEYS || name.starts_with(SET_ORDER) || name.starts_with(DELETE_VALUES)
}

fn merges(field: Option<&Field>) -> bool {
    field.is_some_and(|f| f.patch_strategies.merge)
}

fn replaces(field: Option<&Field>) -> bool {
    field.is_some_and(|f| f.patch_strategies.replace)
}

/// The type of a field that is one object.
fn object_type(ty: &Type) -> Option<&Message> {
    if matches!(ty, Type::Message(_)) { ty.message() } else { None }
}

/// Returns whether a value is a `$patch: delete` or `$patch: replace`.
fn deletes_or_replaces(patch: &Value) -> bool {
    patch.get(PATCH).is_some_and(|directive| directive != "merge")
}

/// Converts a patch value for a new field, dropping nulls and directives.
fn new_value(patch: &Value) -> Value {
    match patch {
        Value::Object(fields) => Value::Object(new_object(fields)),
        Value::Array(items) => items.iter().filter(|item| !deletes_or_replaces(item)).map(new_value).collect(),
        other => other.clone(),
    }
}

fn new_object(patch: &Object) -> Object {
    let fields =
        patch.iter().filter(|(name, value)| !value.is_null() && !is_directive(name) && !deletes_or_replaces(value));
    fields.map(|(name, value)| (name.clone(), new_value(value))).collect()
}

/// Returns a list element's identity: its merge key, or the whole value.
fn identity<'a>(key: Option<&str>, value: &'a Value) -> Option<&'a Value> {
    match key {
        Some(key) => value.get(key),
        None => Some(value),
    }
}

/// Maps each element to its first index, to avoid quadratic searches in long lists.
fn positions<'a>(key: Option<&str>, list: &'a [Value]) -> HashMap<Option<&'a Value>, usize> {
    let mut positions = HashMap::with_capacity(list.len());
    for (i, element) in list.iter().enumerate() {
        positions.entry(identity(key, element)).or_insert(i);
    }
    positions
}

/// Formats a list element's path segment, such as `[name=web]`.
fn element_path_segment(key: &str, id: &Value) -> String {
    let mut text = format!("[{key}=");
    let _ = match id {
        Value::String(s) => text.write_str(s),
        other => write!(text, "{other}"),
    };
    text.push(']');
    text
}

/// Sorts a merged list in the patch's order, keeping other elements in their old relative positions where possible.
fn sort_by_patch_order(key: Option<&str>, merged: Vec<Value>, order: &[Value], old: &[Value]) -> Vec<Value> {
    let (order, old) = (positions(key, order), positions(key, old));
    let position = |list: &HashMap<_, usize>, v: &Value| list.get(&identity(key, v)).copied();
    let (mut ordered, mut others): (Vec<_>, Vec<_>) = merged.into_iter().partition(|v| position(&order, v).is_some());
    ordered.sort_by_key(|v| position(&order, v));
    others.sort_by_key(|v| position(&old, v));
    let (mut ordered, mut others) = (ordered.into_iter().peekable(), others.into_iter().peekable());
    let mut sorted = Vec::with_capacity(ordered.len() + others.len());
    loop {
        let next = match (others.peek(), ordered.peek()) {
            (None, None) => return sorted,
            (Some(other), Some(first)) => match (position(&old, other), position(&old, first)) {
                (Some(a), Some(b)) if a < b => others.next(),
                _ => ordered.next(),
            },
            (Some(_), None) => others.next(),
            (None, Some(_)) => ordered.next(),
        };
        sorted.extend(next);
    }
}
