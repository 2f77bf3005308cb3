//! Prunes unknown fields from custom resources and applies their defaults.

use serde_json::{Map, Value};

use super::StructuralSchema;

/// Fields of every resource, which are never pruned.
const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Bounds the bytes of defaults added to an object. An object that needs more would be too large to store anyway.
const MAX_DEFAULTED_BYTES: usize = 8 << 20;

/// Receives events during pruning.
pub trait PruneVisitor {
    /// Called for each pruned field.
    fn unknown(&mut self, path: &str);
    /// Called for an embedded resource's metadata.
    fn metadata(&mut self, path: &str, value: &mut Value);
}

impl StructuralSchema {
    /// Removes unknown fields from a resource.
    pub fn prune(&self, object: &mut Map<String, Value>, visitor: &mut dyn PruneVisitor) {
        self.prune_fields(object, &META_FIELDS, &mut String::new(), visitor);
    }

    pub(super) fn prune_value(&self, value: &mut Value, path: &mut String, visitor: &mut dyn PruneVisitor) {
        match value {
            Value::Object(fields) => {
                if self.embedded
                    && let Some(metadata) = fields.get_mut("metadata")
                {
                    visitor.metadata(&join(path, "metadata"), metadata);
                }
                let exempt_fields = if self.embedded { &META_FIELDS[..] } else { &[] };
                self.prune_fields(fields, exempt_fields, path, visitor);
            }
            Value::Array(values) => {
                let Some(items) = &self.items else { return };
                for (index, value) in values.iter_mut().enumerate() {
                    let length = path.len();
                    path.push_str(&format!("[{index}]"));
                    items.prune_value(value, path, visitor);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }

    fn prune_fields(
        &self,
        fields: &mut Map<String, Value>,
        exempt_fields: &[&str],
        path: &mut String,
        visitor: &mut dyn PruneVisitor,
    ) {
        fields.retain(|name, value| {
            if exempt_fields.contains(&name.as_str()) {
                return true;
            }
            let length = path.len();
            if length > 0 {
                path.push('.');
            }
            path.push_str(name);
            let is_kept = match self.field(name) {
                Some(field) => {
                    field.prune_value(value, path, visitor);
                    true
                }
                None => self.preserve_unknown,
            };
            if !is_kept {
                visitor.unknown(path);
            }
            path.truncate(length);
            is_kept
        });
    }

    pub fn preserves_unknown_fields(&self) -> bool {
        self.preserve_unknown
    }

    pub fn is_embedded_resource(&self) -> bool {
        self.embedded
    }

    pub fn item_schema(&self) -> Option<&StructuralSchema> {
        self.items.as_deref()
    }

    /// Whether defaulting adds this field to an object that lacks it.
    pub fn has_default_for(&self, name: &str) -> bool {
        self.fields.get(name).is_some_and(|field| field.default.is_some())
    }

    pub fn defaulted_field_count(&self) -> usize {
        self.fields.values().filter(|field| field.default.is_some()).count()
    }

    /// Applies defaults, up to [`MAX_DEFAULTED_BYTES`]. A non-nullable null counts as absent.
    pub fn apply_defaults(&self, value: &mut Value) {
        self.apply_defaults_within(value, &mut { MAX_DEFAULTED_BYTES });
    }

    fn apply_defaults_within(&self, value: &mut Value, remaining_bytes: &mut usize) {
        match value {
            Value::Object(fields) => {
                for (name, field) in &self.fields {
                    let is_null = fields.get(name).is_some_and(Value::is_null) && !field.nullable;
                    match &field.default {
                        Some(default) if *remaining_bytes > 0 && (is_null || !fields.contains_key(name)) => {
                            *remaining_bytes = remaining_bytes.saturating_sub(name.len() + field.default_bytes);
                            fields.insert(name.clone(), default.clone());
                        }
                        None if is_null => drop(fields.remove(name)),
                        _ => {}
                    }
                }
                // Also drop non-nullable nulls in maps.
                fields.retain(|name, value| !value.is_null() || self.field(name).is_none_or(|field| field.nullable));
                for (name, value) in fields {
                    if let Some(field) = self.field(name) {
                        field.apply_defaults_within(value, remaining_bytes);
                    }
                }
            }
            Value::Array(values) => {
                if let Some(items) = &self.items {
                    values.iter_mut().for_each(|value| items.apply_defaults_within(value, remaining_bytes));
                }
            }
            _ => {}
        }
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}
