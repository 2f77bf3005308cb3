//! Refuses the names of built-in resources and kinds. New names in a built-in group are allowed.

use api::{
    json::str_field,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::catalog::{is_built_in_kind, is_built_in_resource};

/// Checks the names that a write sets. Those of `old` may stay, so that a stored CRD can be finalized.
pub fn check(errors: &mut Errors, new: &Value, old: &Value) {
    let group = str_field(&new["spec"], "group");
    let is_built_in = |key: &str, name: &str| match key {
        "plural" => is_built_in_resource(group, name),
        _ => is_built_in_kind(group, name),
    };
    let detail = format!("is already in use by a built-in resource of the group {group}");
    for key in ["plural", "kind"] {
        let requested = str_field(&new["spec"]["names"], key);
        if requested != str_field(&old["spec"]["names"], key) && is_built_in(key, requested) {
            errors.invalid_str(&Path::root("spec").child("names").child(key), requested, &detail);
        }
        // The accepted names are the ones that are served.
        let accepted = str_field(&new["status"]["acceptedNames"], key);
        let is_new = accepted != requested && accepted != str_field(&old["status"]["acceptedNames"], key);
        if is_new && is_built_in(key, accepted) {
            errors.invalid_str(&Path::root("status").child("acceptedNames").child(key), accepted, &detail);
        }
    }
}
