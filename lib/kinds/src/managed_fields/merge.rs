//! Structured merge and diff: compares objects, extracts applied fields, merges and prunes.

use std::{
    cmp::Ordering,
    collections::{HashMap, HashSet},
    iter,
};

use serde_json::{Map, Value};

use super::{
    field_set::{self, FieldNode, FieldSet, MEMBER, is_member},
    merge_type::{ChildValue, ChildValues, MergeType, PathElement},
};

/// The difference between two objects.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Added and modified fields.
    pub changed: FieldSet,
    pub removed: FieldSet,
}

pub fn compare(merge_type: MergeType<'_>, old: &Value, new: &Value) -> Difference {
    let parts = if old == new { None } else { merge_type.children(old).zip(merge_type.children(new)) };
    let (changed, removed) = parts.map(|(before, after)| compare_children(before, after)).unwrap_or_default();
    Difference { changed: FieldSet(changed), removed: FieldSet(removed) }
}

/// Returns the changed and the removed children.
fn compare_children(before: ChildValues<'_, '_>, after: ChildValues<'_, '_>) -> (FieldNode, FieldNode) {
    let (mut changed, mut removed) = (FieldNode::new(), FieldNode::new());
    for (step, old, new) in pair_by_step(before, after) {
        let Some(ChildValue { merge_type, is_always_serialized: always, .. }) = new.or(old) else { continue };
        // For an always-serialized field, absent and zero are the same value, so both become null.
        let absent = always.then_some(&Value::Null);
        let [old, new] = [old, new].map(|part| part.map(|part| part.value));
        let [old, new] = [old, new].map(|value| value.filter(|value| !always || !is_zero_value(value)).or(absent));
        for (field_node, node) in [&mut changed, &mut removed].into_iter().zip(compare_value(merge_type, old, new)) {
            if let Some(node) = node {
                field_node.insert(step.clone().into_key(), node);
            }
        }
    }
    (changed, removed)
}

/// Returns whether a scalar is its type's zero value.
fn is_zero_value(value: &Value) -> bool {
    *value == "" || *value == false || *value == 0
}

/// Returns the changed and the removed node for one value.
fn compare_value(merge_type: MergeType<'_>, old: Option<&Value>, new: Option<&Value>) -> [Option<Value>; 2] {
    let (old, new) = match (old, new) {
        (None, None) => return [None, None],
        (None, Some(new)) => return [Some(all_fields_node(merge_type, new)), None],
        (Some(old), None) => return [None, Some(all_fields_node(merge_type, old))],
        (Some(old), Some(new)) if old == new => return [None, None],
        (Some(old), Some(new)) => (old, new),
    };
    let Some((before, after)) = merge_type.children(old).zip(merge_type.children(new)) else {
        return [Some(field_set::new_node(true, FieldNode::new())), None];
    };
    let (changed, removed) = compare_children(before, after);
    [changed, removed].map(|child_nodes| (!child_nodes.is_empty()).then(|| field_set::new_node(false, child_nodes)))
}

/// Pairs up the old and new children that have the same path element.
fn pair_by_step<'s, 'v>(
    mut before: ChildValues<'s, 'v>,
    mut after: ChildValues<'s, 'v>,
) -> impl Iterator<Item = (PathElement<'v>, Option<ChildValue<'s, 'v>>, Option<ChildValue<'s, 'v>>)> {
    for parts in [&mut before, &mut after] {
        // Object entries are already sorted.
        if let Some((PathElement::Item(_), _)) = parts.first() {
            parts.sort_by(|(lhs, _), (rhs, _)| lhs.cmp(rhs));
        }
    }
    let (mut before, mut after) = (before.into_iter().peekable(), after.into_iter().peekable());
    iter::from_fn(move || {
        let order = match (before.peek(), after.peek()) {
            (Some((old, _)), Some((new, _))) => old.cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let old = before.next_if(|_| order.is_le());
        let new = after.next_if(|_| order.is_ge());
        match (old, new) {
            (Some((step, old)), new) => Some((step, Some(old), new.map(|(_, part)| part))),
            (None, Some((step, new))) => Some((step, None, Some(new))),
            (None, None) => None,
        }
    })
}

/// Returns every field of an added or removed value.
fn all_fields_node(merge_type: MergeType<'_>, value: &Value) -> Value {
    let mut node = FieldNode::new();
    let Some(parts) = merge_type.children(value) else { return node.into() };
    for (step, part) in parts {
        // Insert in sorted order, so the map never shifts entries.
        if node.is_empty() {
            node.insert(MEMBER.to_owned(), FieldNode::new().into());
        }
        node.insert(step.into_key(), all_fields_node(part.merge_type, part.value));
    }
    node.into()
}

/// Returns the fields that an apply configuration specifies.
pub fn specified_fields(merge_type: MergeType<'_>, value: &Value) -> FieldSet {
    FieldSet(specified_children(merge_type, value))
}

fn specified_children(merge_type: MergeType<'_>, value: &Value) -> FieldNode {
    let is_struct = merge_type.is_struct();
    let child_nodes = merge_type.children(value).unwrap_or_default().into_iter().map(|(step, part)| {
        let child_nodes = specified_children(part.merge_type, part.value);
        // Setting a struct's fields does not claim the struct itself, so a child of a struct is a member only if it is
        // a leaf. Map entries and list items are always members.
        (step.into_key(), field_set::new_node(is_member(&child_nodes) || !is_struct, child_nodes))
    });
    child_nodes.collect()
}

/// Describes the first list item with a duplicate or missing key.
pub fn list_key_error(merge_type: MergeType<'_>, value: &Value) -> Option<String> {
    let mut seen = HashSet::new();
    for (index, (step, part)) in merge_type.children(value).unwrap_or_default().into_iter().enumerate() {
        if let Some(keys) = merge_type.missing_keys(part.value) {
            return Some(format!("[{index}]: associative list has an element that omits key field {keys}"));
        }
        let formatted_step = || field_set::format_step(&step.clone().into_key());
        if let Some(child_error) = list_key_error(part.merge_type, part.value) {
            return Some(formatted_step() + &child_error);
        }
        if !seen.insert(step.clone()) {
            return Some(formatted_step() + ": duplicate entries for key");
        }
    }
    None
}

/// Returns the path of the first atomic list, map or struct.
pub fn first_atomic_path(merge_type: MergeType<'_>, value: &Value) -> Option<String> {
    if matches!(merge_type, MergeType::Atomic) {
        return (value.is_array() || value.is_object()).then(String::new);
    }
    let mut parts = merge_type.children(value).unwrap_or_default().into_iter();
    parts.find_map(|(step, part)| {
        Some(field_set::format_step(&step.into_key()) + &first_atomic_path(part.merge_type, part.value)?)
    })
}

/// Merges an apply configuration into the live value.
pub fn merge(merge_type: MergeType<'_>, live: &Value, config: &Value) -> Value {
    match (merge_type, live, config) {
        (MergeType::Atomic, ..) => config.clone(),
        // Null leaves a granular value unchanged.
        (_, live, Value::Null) if merge_type.children(live).is_some_and(|parts| !parts.is_empty()) => live.clone(),
        (_, Value::Object(live), Value::Object(config_fields)) => {
            let kept = live.iter().filter(|(name, _)| !config_fields.contains_key(*name));
            let mut merged: Map<String, Value> = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
            for (name, value) in config_fields {
                let new = match (merge_type.field(name, value), live.get(name)) {
                    (Some(part), Some(old)) => merge(part.merge_type, old, value),
                    _ => value.clone(),
                };
                merged.insert(name.clone(), new);
            }
            merged.into()
        }
        (MergeType::Items(..) | MergeType::Set | MergeType::Custom(_), Value::Array(_), Value::Array(_)) => {
            let (live, config) =
                (merge_type.children(live).unwrap_or_default(), merge_type.children(config).unwrap_or_default());
            let merged = |(old, new): (Option<&ChildValue<'_, '_>>, Option<&ChildValue<'_, '_>>)| match (old, new) {
                (Some(old), Some(new)) => merge(new.merge_type, old.value, new.value),
                (lhs, rhs) => lhs.or(rhs).map(|part| part.value.clone()).unwrap_or_default(),
            };
            merge_order(&live, &config).into_iter().map(merged).collect()
        }
        _ => config.clone(),
    }
}

/// Orders merged items as in `config`, keeping live-only items in place. Returns pairs of live and applied item.
fn merge_order<'a, T>(
    live: &'a [(PathElement<'_>, T)],
    config: &'a [(PathElement<'_>, T)],
) -> Vec<(Option<&'a T>, Option<&'a T>)> {
    let live_items: HashMap<&PathElement<'_>, &T> = live.iter().map(|(step, item)| (step, item)).collect();
    let applied: HashSet<&PathElement<'_>> = config.iter().map(|(step, _)| step).collect();
    let (mut out, mut live) = (Vec::new(), live.iter().peekable());
    for (step, item) in config {
        let is_live = live_items.contains_key(step);
        while let Some((before, old)) = live.next_if(|(before, _)| {
            // Live-only items stay in place; applied items are emitted in the order of `config`.
            !applied.contains(before) || is_live && before != step
        }) {
            if !applied.contains(before) {
                out.push((Some(old), None));
            }
        }
        if is_live {
            live.next_if(|(next, _)| next == step);
        }
        out.push((live_items.get(step).copied(), Some(item)));
    }
    out.extend(live.filter(|(step, _)| !applied.contains(step)).map(|(_, old)| (Some(old), None)));
    out
}

/// Removes previously applied fields that no manager owns now.
pub fn prune(merge_type: MergeType<'_>, value: &mut Value, before: &FieldSet, owned: &FieldSet) {
    prune_children(merge_type, value, &before.0, &owned.0);
}

fn prune_children(merge_type: MergeType<'_>, value: &mut Value, before: &FieldNode, owned: &FieldNode) {
    let (is_struct, empty) = (merge_type.is_struct(), FieldNode::new());
    let keep = |step: &str, part: Option<MergeType<'_>>, value: &mut Value| {
        let Some(before) = before.get(step).and_then(Value::as_object) else { return true };
        let owned = owned.get(step).and_then(Value::as_object);
        // A struct's field counts as owned if anything below it is. A map entry or list item counts only if it is
        // itself a member.
        let is_owned = |node: &FieldNode| is_struct || is_member(node);
        if is_owned(before) && !owned.is_some_and(is_owned) {
            return false;
        }
        if let Some(merge_type) = part {
            prune_children(merge_type, value, before, owned.unwrap_or(&empty));
        }
        true
    };
    let items = if value.is_array() { merge_type.children(value).unwrap_or_default() } else { Vec::new() };
    let items: Vec<(String, MergeType<'_>)> =
        items.into_iter().map(|(step, part)| (step.into_key(), part.merge_type)).collect();
    match value {
        Value::Object(entries) => {
            let retained = std::mem::take(entries).into_iter().filter_map(|(name, mut value)| {
                let part = merge_type.field(&name, &value).map(|part| part.merge_type);
                keep(&PathElement::Entry(&name).into_key(), part, &mut value).then_some((name, value))
            });
            *entries = retained.collect::<Map<_, _>>();
        }
        Value::Array(values) => {
            let mut items = items.into_iter();
            values
                .retain_mut(|value| items.next().is_none_or(|(step, merge_type)| keep(&step, Some(merge_type), value)));
        }
        _ => {}
    }
}
