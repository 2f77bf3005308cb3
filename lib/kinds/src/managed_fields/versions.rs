//! Field ownership across API versions. A manager owns fields in the version it wrote, so a write must be compared in
//! that version.

use api::{json::str_field, schema::Message};
use serde_json::Value;

use super::{
    FieldSet, Manager, all_fields,
    merge::{Difference, compare, prune},
    merge_type::MergeType,
    raw_entries,
};

/// A write's differences in other API versions, by `apiVersion`. Managers of an unlisted version are treated as using
/// the write's version.
#[derive(Debug, Default)]
pub struct VersionDiffs(Vec<(String, Difference)>);

impl VersionDiffs {
    /// Adds the difference between two objects in `message`'s version.
    pub fn add(&mut self, message: &Message, old: &Value, new: &Value) {
        self.0.push((str_field(old, "apiVersion").to_owned(), compare(MergeType::Struct(message), old, new)));
    }

    pub(super) fn for_manager(&self, manager: &Manager) -> Option<&Difference> {
        self.0.iter().find(|(version, _)| *version == manager.api_version).map(|(_, difference)| difference)
    }
}

/// Iterates over the managers' versions that differ from the object's.
pub fn other_versions(object: &Value) -> impl Iterator<Item = &str> {
    let versions = raw_entries(object).iter().map(|entry| str_field(entry, "apiVersion"));
    versions.filter(|version| *version != str_field(object, "apiVersion"))
}

/// Returns `pruned` plus the owned fields of `full`.
pub fn restore(message: &Message, mut full: Value, pruned: &Value, mut owned: FieldSet) -> Value {
    let full_fields = all_fields(message, &full);
    owned.add(all_fields(message, pruned));
    prune(MergeType::Struct(message), &mut full, &full_fields, &owned);
    full
}
