//! Pairs the values of an updated custom resource with the stored ones, for ratcheting and transition rules.
//!
//! Fields correlate by name, and the items of a map list by their keys. Items of other lists have no old value.

use std::collections::HashMap;

use serde_json::Value;

use super::StructuralSchema;
use crate::schema::ListType;

impl StructuralSchema {
    /// Returns each item of a list with its old value.
    pub fn correlate_items<'v>(
        &self,
        items: &'v [Value],
        old: Option<&'v Value>,
    ) -> impl Iterator<Item = (&'v Value, Option<&'v Value>)> {
        let mut old_items = HashMap::new();
        for old in old.and_then(Value::as_array).into_iter().flatten() {
            if let Some(key) = self.item_key(old) {
                old_items.entry(key).or_insert(old);
            }
        }
        items.iter().map(move |item| (item, old.and_then(|_| old_items.get(&self.item_key(item)?).copied())))
    }

    /// Whether a value equals its old value. The order of a map list does not count.
    pub fn is_unchanged(&self, value: &Value, old: Option<&Value>) -> bool {
        match (value, old, self.item()) {
            (Value::Object(fields), Some(Value::Object(old_fields)), _) => {
                fields.len() == old_fields.len()
                    && fields.iter().all(|(name, value)| match self.field(name) {
                        Some(field) => field.is_unchanged(value, old_fields.get(name)),
                        None => old_fields.get(name) == Some(value),
                    })
            }
            (Value::Array(items), Some(Value::Array(old_items)), Some(schema)) if self.list == Some(ListType::Map) => {
                items == old_items
                    || items.len() == old_items.len()
                        && self.correlate_items(items, old).all(|(item, old)| schema.is_unchanged(item, old))
            }
            _ => old == Some(value),
        }
    }
}
