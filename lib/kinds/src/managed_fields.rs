//! Field ownership (`metadata.managedFields`) and server-side apply.
//!
//! An update takes ownership of the fields it changes. An apply states the manager's full intent: changing another
//! manager's field is a conflict, and a field it no longer mentions is removed unless another manager owns it too.

use std::mem;

use api::{
    json::{get, items, member, str_field},
    meta,
    schema::Message,
};
use serde_json::{Map, Value, json};

use crate::rules;

mod field_set;
mod merge;
mod merge_type;
mod versions;

pub use field_set::FieldSet;
pub use versions::{VersionDiffs, other_versions, restore};

use field_set::MEMBER;
use merge::{Difference, compare, merge, prune, specified_fields};
use merge_type::MergeType;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Apply,
    Update,
}

/// A field manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manager {
    pub name: String,
    pub operation: Operation,
    pub api_version: String,
    /// Empty for the object itself.
    pub subresource: String,
}

impl Manager {
    /// Compares identities. An applier is the same manager in every API version.
    fn is_same_manager(&self, rhs: &Manager) -> bool {
        let is_same_version = self.operation == Operation::Apply || self.api_version == rhs.api_version;
        is_same_version
            && (&self.name, self.operation, &self.subresource) == (&rhs.name, rhs.operation, &rhs.subresource)
    }
}

impl std::fmt::Display for Manager {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.name)?;
        if !self.subresource.is_empty() {
            write!(f, " with subresource {:?}", self.subresource)?;
        }
        if self.operation == Operation::Update {
            write!(f, " using {}", self.api_version)?;
        }
        Ok(())
    }
}

/// One `managedFields` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    manager: Manager,
    time: Option<String>,
    fields: FieldSet,
}

/// Fields that an apply would take from another manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub manager: Manager,
    pub fields: FieldSet,
}

/// Owns the fields of an object that had no `managedFields` before its first apply.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Owns the merged fields of the oldest `Update` entries once there are more than [`MAX_UPDATERS`].
const ANCIENT_CHANGES: &str = "ancient-changes";
/// The limit on `Update` entries. `Apply` entries are not limited.
const MAX_UPDATERS: usize = 10;

/// Server-set metadata, which is never owned.
const SERVER_FIELDS: [&str; 9] = [
    "f:name",
    "f:namespace",
    "f:uid",
    "f:resourceVersion",
    "f:generation",
    "f:creationTimestamp",
    "f:selfLink",
    "f:managedFields",
    "f:deletionTimestamp",
];

/// Records in `new` the ownership after `manager` updated `old`, which is null on create. `now` is an RFC 3339
/// timestamp.
pub fn update(message: &Message, old: &Value, new: &mut Value, manager: &Manager, now: &str) {
    update_across_versions(message, old, new, manager, now, &VersionDiffs::default());
}

/// Like [`update`], with managers that own fields in other API versions.
pub fn update_across_versions(
    message: &Message,
    old: &Value,
    new: &mut Value,
    manager: &Manager,
    now: &str,
    version_diffs: &VersionDiffs,
) {
    // Use the client's entries, or else the old ones.
    let submitted =
        new.get_mut("metadata").and_then(Value::as_object_mut).and_then(|metadata| metadata.remove(MANAGED_FIELDS));
    let submitted = submitted.unwrap_or_default();
    if is_reset(&submitted) {
        return;
    }
    let mut entries = read_entries(submitted);
    if entries.is_empty() {
        entries = read_entries(managed_fields_of(old));
    }
    // An existing object without entries stays untracked until its first apply.
    if entries.is_empty() && !old.is_null() {
        return;
    }
    let Difference { changed, removed } = compare(MergeType::Struct(message), old, new);
    let changed = without_server_fields(changed);
    for entry in entries.iter_mut().filter(|entry| !entry.manager.is_same_manager(manager)) {
        let diff = version_diffs.for_manager(&entry.manager);
        entry.fields.remove(diff.map_or(&changed, |diff| &diff.changed));
        entry.fields.remove(diff.map_or(&removed, |diff| &diff.removed));
    }
    let own_entry = entry_for(&mut entries, manager);
    // As in Kubernetes, scaling records no time.
    if manager.subresource != "scale"
        && (!own_entry.fields.is_superset(&changed) || !own_entry.fields.intersection(&removed).is_empty())
    {
        own_entry.time = Some(now.to_owned());
    }
    own_entry.fields.remove(&removed);
    own_entry.fields.add(changed);
    write_entries(new, entries);
}

/// Applies `config` to `live`, which is null if the object does not exist.
pub fn apply(
    message: &Message,
    live: &Value,
    config: &Value,
    manager: &Manager,
    force: Force,
    now: &str,
) -> Result<Value, Vec<Conflict>> {
    let (state, mut merged) = ApplyState::begin(message, live, config, manager, now);
    if state.releases_fields() {
        state.prune(message, &mut merged, &state.owned(|_| true));
    }
    state.end(merged, force, &VersionDiffs::default())
}

/// The steps of [`apply`], for callers that must convert the object between them.
#[derive(Clone)]
pub struct ApplyState<'a> {
    message: &'a Message,
    live: &'a Value,
    manager: &'a Manager,
    now: &'a str,
    /// Includes the manager's new field set.
    entries: Vec<Entry>,
    /// The manager's previous field set and its version.
    previous_fields: FieldSet,
    last_version: String,
}

impl<'a> ApplyState<'a> {
    /// Starts an apply. Also returns the merged object, not yet pruned.
    pub fn begin(
        message: &'a Message,
        live: &'a Value,
        config: &Value,
        manager: &'a Manager,
        now: &'a str,
    ) -> (ApplyState<'a>, Value) {
        let merge_type = MergeType::Struct(message);
        let mut entries = read_entries(managed_fields_of(live));
        if entries.is_empty() && !live.is_null() {
            let first =
                Manager { name: BEFORE_FIRST_APPLY.to_owned(), operation: Operation::Update, ..manager.clone() };
            let fields = without_server_fields(compare(merge_type, &Value::Null, live).changed);
            entries.push(Entry { manager: first, time: Some(now.to_owned()), fields });
        }
        let last = entries.iter().map(|entry| &entry.manager).find(|last| last.is_same_manager(manager));
        let last_version = last.unwrap_or(manager).api_version.clone();
        let previous_fields = mem::replace(
            &mut entry_for(&mut entries, manager).fields,
            without_server_fields(specified_fields(merge_type, config)),
        );
        (
            ApplyState { message, live, manager, now, entries, previous_fields, last_version },
            merge(merge_type, live, config),
        )
    }

    /// Returns the `apiVersion` of the manager's previous apply.
    pub fn last_version(&self) -> &str {
        &self.last_version
    }

    /// Whether the manager omits a field that it applied before.
    fn releases_fields(&self) -> bool {
        let own = self.entries.iter().find(|entry| entry.manager.is_same_manager(self.manager));
        own.is_none_or(|entry| !entry.fields.is_superset(&self.previous_fields))
    }

    /// Returns all fields owned by managers whose `apiVersion` satisfies `includes`.
    pub fn owned(&self, includes: impl Fn(&str) -> bool) -> FieldSet {
        // Count `metadata.name` as owned, although no manager owns it, so that pruning never removes `metadata` as a
        // whole.
        let mut owned = FieldSet::read(json!({"f:metadata": {"f:name": {}}}));
        for entry in self.entries.iter().filter(|entry| includes(&entry.manager.api_version)) {
            owned.add(entry.fields.clone());
        }
        owned
    }

    /// Removes previously applied fields that are not in `keep`. The object must be in the previous apply's version.
    pub fn prune(&self, message: &Message, object: &mut Value, keep: &FieldSet) {
        prune(MergeType::Struct(message), object, &self.previous_fields, keep);
    }

    /// Detects conflicts and records ownership in the final object.
    pub fn end(self, mut new: Value, force: Force, version_diffs: &VersionDiffs) -> Result<Value, Vec<Conflict>> {
        let ApplyState { message, live, manager, now, mut entries, .. } = self;
        // Like Kubernetes, compare before canonicalizing, so another spelling of the same value (`1000m` for `1`)
        // counts as a change.
        let difference = compare(MergeType::Struct(message), live, &new);
        let (mut conflicts, is_no_op) = (Vec::new(), difference == Difference::default());
        for entry in &mut entries {
            if entry.manager.is_same_manager(manager) {
                // A no-op apply keeps its timestamp.
                entry.time = if is_no_op { entry.time.take() } else { Some(now.to_owned()) };
                continue;
            }
            let difference = version_diffs.for_manager(&entry.manager).unwrap_or(&difference);
            let fields = entry.fields.affected_by(&difference.changed);
            entry.fields.remove(&difference.removed);
            if !fields.is_empty() {
                entry.fields.remove(&fields);
                conflicts.push(Conflict { manager: entry.manager.clone(), fields });
            }
        }
        if force == Force::No && !conflicts.is_empty() {
            conflicts.sort_by_cached_key(|conflict| conflict.manager.to_string());
            return Err(conflicts);
        }
        // Canonicalize the object. Ignore decoding errors, which were reported earlier.
        let _ = rules::decode(message, &mut new);
        write_entries(&mut new, entries);
        Ok(new)
    }
}

/// Returns whether only managers' timestamps changed. That happens when defaulting, canonicalization or a webhook turns
/// an apply into a no-op.
pub fn differs_only_in_timestamps(old: &Value, new: &Value) -> bool {
    let (before, after) = (raw_entries(old), raw_entries(new));
    // Fast path: most writes change no timestamp.
    if before.len() != after.len() || before.iter().zip(after).all(|(old, new)| get(old, "time") == get(new, "time")) {
        return false;
    }
    if !is_equal_except(member(old, "metadata"), member(new, "metadata"), MANAGED_FIELDS)
        || !is_equal_except(old, new, "metadata")
    {
        return false;
    }
    // Entries are ordered by time, so re-sort them by identity.
    let [before, after] = [before, after].map(|entries| {
        let mut entries: Vec<&Value> = entries.iter().collect();
        entries.sort_by_key(|&entry| {
            ["manager", "operation", "subresource", "apiVersion"].map(|key| str_field(entry, key))
        });
        entries
    });
    before.into_iter().zip(after).all(|(old, new)| is_equal_except(old, new, "time"))
}

/// Returns whether two objects are equal apart from the top-level field `key`.
pub fn is_equal_except(lhs: &Value, rhs: &Value, key: &str) -> bool {
    let [lhs, rhs] = [lhs, rhs].map(|object| object.as_object().into_iter().flatten().filter(|(name, _)| *name != key));
    lhs.eq(rhs)
}

/// Drops conflicts on fields that still match the last-applied configuration, to allow upgrading from client-side
/// apply.
pub fn without_last_applied(
    message: &Message,
    live: &Value,
    last_applied: &Value,
    mut conflicts: Vec<Conflict>,
) -> Vec<Conflict> {
    let merge_type = MergeType::Struct(message);
    let (mut unchanged, drift) = (specified_fields(merge_type, last_applied), compare(merge_type, last_applied, live));
    unchanged.remove(&drift.changed);
    unchanged.remove(&drift.removed);
    conflicts.iter_mut().for_each(|conflict| conflict.fields.remove(&unchanged));
    conflicts.retain(|conflict| !conflict.fields.is_empty());
    conflicts
}

/// Returns the set of all fields in an object.
pub fn all_fields(message: &Message, object: &Value) -> FieldSet {
    specified_fields(MergeType::Struct(message), object)
}

/// Merges `config` into an object without tracking ownership. Fails with the path of an atomic list, map or struct that
/// it sets.
pub fn merge_untracked(message: &Message, object: &Value, config: &Value) -> Result<Value, String> {
    let merge_type = MergeType::Struct(message);
    match merge::first_atomic_path(merge_type, config) {
        Some(atomic_path) => Err(atomic_path),
        None => Ok(merge::merge(merge_type, object, config)),
    }
}

/// Returns an error if list items in `config` have missing or duplicate keys.
pub fn list_key_error(message: &Message, config: &Value) -> Option<String> {
    merge::list_key_error(MergeType::Struct(message), config)
}

/// Converts a path such as `spec.containers[0].image` to the form in conflict messages:
/// `.spec.containers[name="a"].image`.
pub fn managed_path(message: &Message, object: &Value, path: &str) -> String {
    let (mut out, mut merge_type, mut value) = (String::new(), MergeType::Struct(message), object);
    for field in path.split('.') {
        let (name, indexes) = field.split_once('[').unwrap_or((field, ""));
        out += &format!(".{name}");
        value = &value[name];
        merge_type = merge_type.field(name, value).map_or(MergeType::Atomic, |part| part.merge_type);
        for index in indexes.split('[').filter_map(|index| index.trim_end_matches(']').parse::<usize>().ok()) {
            let item = merge_type.children(value).and_then(|parts| parts.into_iter().nth(index));
            out += &item
                .as_ref()
                .map_or_else(|| format!("[{index}]"), |(step, _)| field_set::format_step(&step.clone().into_key()));
            merge_type = item.map_or(MergeType::Atomic, |(_, part)| part.merge_type);
            value = &value[index];
        }
    }
    out
}

/// Whether an apply takes over conflicting fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    Yes,
    No,
}

fn entry_for<'e>(entries: &'e mut Vec<Entry>, manager: &Manager) -> &'e mut Entry {
    let index = entries.iter().position(|entry| entry.manager.is_same_manager(manager)).unwrap_or_else(|| {
        entries.push(Entry { manager: manager.clone(), time: None, fields: FieldSet::default() });
        entries.len() - 1
    });
    entries[index].manager.api_version.clone_from(&manager.api_version);
    &mut entries[index]
}

/// Removes server-set fields, which no manager owns.
fn without_server_fields(mut fields: FieldSet) -> FieldSet {
    let steps = &mut fields.0;
    let metadata = steps.get_mut("f:metadata").and_then(Value::as_object_mut);
    let is_empty = metadata.is_some_and(|metadata| {
        metadata.retain(|step, _| step != MEMBER && !SERVER_FIELDS.contains(&step.as_str()));
        metadata.is_empty()
    });
    for step in ["f:apiVersion", "f:kind"].into_iter().chain(is_empty.then_some("f:metadata")) {
        steps.remove(step);
    }
    fields
}

const MANAGED_FIELDS: &str = "managedFields";

fn managed_fields_of(object: &Value) -> Value {
    object.get("metadata").and_then(|metadata| metadata.get(MANAGED_FIELDS)).cloned().unwrap_or_default()
}

/// Returns an object's raw entries.
fn raw_entries(object: &Value) -> &[Value] {
    items(member(object, "metadata"), MANAGED_FIELDS)
}

/// Returns whether the client resets `managedFields` with `[{}]`.
fn is_reset(submitted: &Value) -> bool {
    submitted.as_array().is_some_and(|submitted| matches!(&**submitted, [Value::Object(entry)] if entry.is_empty()))
}

fn read_entries(managed: Value) -> Vec<Entry> {
    let Value::Array(entries) = managed else { return Vec::new() };
    entries.into_iter().filter_map(read_entry).collect()
}

fn read_entry(mut entry: Value) -> Option<Entry> {
    let entry = entry.as_object_mut()?;
    let mut text = |key: &str| match entry.remove(key) {
        Some(Value::String(text)) => Some(text),
        _ => None,
    };
    let operation = match text("operation")?.as_str() {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return None,
    };
    let (time, name) = (text("time"), text("manager").unwrap_or_default());
    let (api_version, subresource) = (text("apiVersion").unwrap_or_default(), text("subresource").unwrap_or_default());
    let fields = FieldSet::read(entry.remove("fieldsV1").unwrap_or_default());
    Some(Entry { manager: Manager { name, operation, api_version, subresource }, time, fields })
}

/// Writes the non-empty entries: appliers first, then by time.
fn write_entries(object: &mut Value, mut entries: Vec<Entry>) {
    entries.retain(|entry| !entry.fields.is_empty());
    entries.sort_by(|lhs, rhs| lhs.order().cmp(&rhs.order()));
    let first_updater = entries.partition_point(|entry| entry.manager.operation == Operation::Apply);
    while entries.len() - first_updater > MAX_UPDATERS {
        // Too many `Update` entries: merge the two oldest into one.
        let oldest = entries.remove(first_updater);
        let next = &mut entries[first_updater];
        next.fields.add(oldest.fields);
        next.manager = Manager { name: ANCIENT_CHANGES.to_owned(), subresource: String::new(), ..oldest.manager };
    }
    if entries.is_empty() {
        return meta::unset(object, MANAGED_FIELDS);
    }
    meta::set(object, MANAGED_FIELDS, entries.into_iter().map(Entry::into_json).collect::<Value>());
}

impl Entry {
    fn order(&self) -> (Operation, Option<&str>, &str) {
        (self.manager.operation, self.time.as_deref(), &self.manager.name)
    }

    fn into_json(self) -> Value {
        let Manager { name, operation, api_version, subresource } = self.manager;
        let operation = if operation == Operation::Apply { "Apply" } else { "Update" };
        let mut entry = Map::new();
        let mut set = |key: &str, value: Value| drop(entry.insert(key.to_owned(), value));
        set("apiVersion", api_version.into());
        set("fieldsType", "FieldsV1".into());
        set("fieldsV1", self.fields.0.into());
        set("manager", name.into());
        set("operation", operation.into());
        if !subresource.is_empty() {
            set("subresource", subresource.into());
        }
        if let Some(time) = self.time {
            set("time", time.into());
        }
        entry.into()
    }
}

#[cfg(test)]
mod tests;
