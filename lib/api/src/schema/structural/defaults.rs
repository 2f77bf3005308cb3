//! Validates a CRD schema's defaults against that schema.

use serde_json::Value;

use super::{StructuralSchema, prune::PruneVisitor};
use crate::validation::field::{Errors, Path};

impl StructuralSchema {
    /// Validates a node's default, reporting errors at `field_path`. `check_rules` runs the CEL rules on a valid one.
    pub fn check_default(
        &self,
        errors: &mut Errors,
        field_path: &Path<'_>,
        check_rules: impl FnOnce(&mut Errors, &Value),
    ) {
        let Some(default) = &self.default else { return };
        let mut pruned = default.clone();
        self.prune_value(&mut pruned, &mut String::new(), &mut NoopVisitor);
        if pruned != *default {
            errors.invalid(field_path, default, "must not have unknown fields");
        }
        let mut default_errors = Errors::new();
        self.check_value(&mut default_errors, field_path, default, None);
        if default_errors.causes.is_empty() {
            check_rules(&mut default_errors, default);
        }
        // Errors about the root have no path, so give them the default's.
        let root_path = Path::whole().to_string();
        default_errors
            .causes
            .iter_mut()
            .filter(|cause| cause.field == root_path)
            .for_each(|cause| cause.field = field_path.to_string());
        errors.extend(default_errors.causes);
    }
}

/// Ignores pruning events.
struct NoopVisitor;

impl PruneVisitor for NoopVisitor {
    fn unknown(&mut self, _path: &str) {}

    fn metadata(&mut self, _path: &str, _value: &mut Value) {}
}
