//! LimitRange: per-namespace resource bounds and defaults for pods, containers and claims.

use std::collections::BTreeSet;

use api::{
    json::{items, items_mut, object_mut, set_default, str_field},
    meta::{
        self,
        quantity::{Notation, Quantity},
    },
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::resource_names::{amount, amounts, check_name, is_container_resource, is_extended};
use crate::{
    kind::{Context, Kind, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["limits"]),
        columns: vec![Column::name(), Column::created()],
        generation_fields: &[],
        strategy: &LimitRanges,
        create_on_update: true,
        ..Kind::built_in("", "LimitRange", "limitranges")
    }
}

/// The resource lists of a limit item.
const LIMIT_FIELDS: [&str; 5] = ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"];
/// Forbidden in items of type `Pod`.
const DEFAULT_FIELDS: [&str; 2] = [LIMIT_FIELDS[2], LIMIT_FIELDS[3]];

struct LimitRanges;

impl Strategy for LimitRanges {
    /// Derives missing container defaults from `max`, `default` and `min`.
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec") else { return };
        for item in items_mut(spec, "limits").iter_mut().filter(|item| str_field(item, "type") == "Container") {
            for (from, to) in [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")] {
                for (name, amount) in item.get(from).and_then(Value::as_object).cloned().into_iter().flatten() {
                    set_default(object_mut(item, to), &name, amount);
                }
            }
        }
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        // Nothing refers to a LimitRange by name, so the name is optional.
        if meta::name(object).is_empty() {
            let name = meta::uid(object).to_owned();
            meta::set_name(object, &name);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("spec");
        let list_path = path.child("limits");
        for (index, item) in items(&object["spec"], "limits").iter().enumerate() {
            validate_limit(errors, &list_path.index(index), item);
        }
    }
}

fn validate_limit(errors: &mut Errors, item_path: &Path<'_>, item: &Value) {
    let (kind, path) = (str_field(item, "type"), item_path.child("type"));
    let messages = names::qualified_name(kind);
    if messages.is_empty() && !kind.contains('/') && !["Pod", "Container", "PersistentVolumeClaim"].contains(&kind) {
        errors.invalid_str(
            &path,
            kind,
            "must be Pod, Container or PersistentVolumeClaim, or have a domain before a '/'",
        );
    }
    errors.invalid_each(&path, kind, messages);
    if kind == "PersistentVolumeClaim" && ["min", "max"].iter().all(|field| amount(item, field, "storage").is_none()) {
        errors.required(
            &item_path.child("limits"),
            "either minimum or maximum storage value is required, but neither was provided",
        );
    }
    let is_known = if ["Pod", "Container"].contains(&kind) { is_container_resource } else { |_: &str| true };
    let mut resources = BTreeSet::new();
    for field in LIMIT_FIELDS {
        let item_path = item_path.child(field);
        if kind == "Pod" && DEFAULT_FIELDS.contains(&field) {
            if item.get(field).is_some() {
                errors.forbidden(&item_path, "may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for (name, _) in amounts(item, field) {
            check_name(errors, &item_path.key(name), name, is_known);
            resources.insert(name);
        }
    }
    resources.into_iter().for_each(|name| check_consistency(errors, item_path, item, name));
}

/// Checks that a resource's bounds and defaults are consistent.
fn check_consistency(errors: &mut Errors, item_path: &Path<'_>, item: &Value, name: &str) {
    let find = |field: &str| amount(item, field, name).map(|amount| (field.to_owned(), amount));
    let [min, max, limit, request, ratio] = LIMIT_FIELDS.map(find);
    let mut reject = |field: &str, detail: &str| {
        let item_path = item_path.child(field);
        errors.invalid(&item_path.key(name), &item[field][name], detail);
    };
    // Each row has the field to report, and two values of which the first may not exceed the second.
    for (field, lower_entry, upper_entry) in [
        ("min", &min, &max),
        ("defaultRequest", &min, &request),
        ("defaultRequest", &request, &max),
        ("defaultRequest", &request, &limit),
        ("default", &min, &limit),
        ("default", &limit, &max),
    ] {
        if let (Some((lower_field, lower)), Some((upper_field, upper))) = (lower_entry, upper_entry)
            && lower > upper
        {
            reject(field, &format!("{lower_field} value {lower} is greater than {upper_field} value {upper}"));
        }
    }
    if let (Some((_, limit)), Some((_, request))) = (&limit, &request)
        && (is_extended(name) || name.starts_with("hugepages-"))
        && limit != request
    {
        reject("defaultRequest", "must equal `default`, because this resource cannot be overcommitted");
    }
    let Some((field, ratio)) = ratio else { return };
    if ratio < Quantity::from_units(1, Notation::Decimal) {
        reject(&field, "must be 1 or more");
    }
    if let (Some((_, min)), Some((_, max))) = (min, max)
        && i128::from(ratio.milli()) * i128::from(min.milli()) > i128::from(max.milli()) * 1000
    {
        reject(&field, "must not be greater than max/min");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn limit_range(item: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"limits": [item]}});
        kind().default(&mut object);
        object
    }

    #[test]
    fn derives_container_defaults() {
        let object = limit_range(json!({"type": "Container", "max": {"cpu": "2"}, "min": {"memory": "1Mi"}}));
        let item = &object["spec"]["limits"][0];
        assert_eq!(
            (&item["default"], &item["defaultRequest"]),
            (&json!({"cpu": "2"}), &json!({"cpu": "2", "memory": "1Mi"}))
        );
        assert_eq!(limit_range(json!({"type": "Pod", "max": {"cpu": "2"}}))["spec"]["limits"][0].get("default"), None);
    }

    #[test]
    fn validates_limit_consistency() {
        let table = [
            (
                json!({"type": "Pod", "max": {"cpu": "2"}, "min": {"cpu": "1"}, "maxLimitRequestRatio": {"cpu": "2"}}),
                "",
            ),
            (
                json!({"type": "Pod", "max": {"cpu": "2"}, "min": {"cpu": "1"}, "maxLimitRequestRatio": {"cpu": "2500m"}}),
                "maxLimitRequestRatio[cpu]",
            ),
            (json!({"type": "Pod", "max": {"cpu": "1"}, "min": {"cpu": "2"}}), "min[cpu]"),
            (json!({"type": "Pod", "default": {"cpu": "1"}}), "default"),
            (json!({"type": "Pod", "max": {"storage": "1"}}), "max[storage]"),
            (
                json!({"type": "Container", "default": {"x.io/y": "2"}, "defaultRequest": {"x.io/y": "1"}}),
                "defaultRequest[x.io/y]",
            ),
            (json!({"type": "PersistentVolumeClaim", "max": {"storage": "1"}}), ""),
            (json!({"type": "PersistentVolumeClaim"}), "limits"),
            (json!({"type": "Job"}), "type"),
        ];
        for (item, expected) in table {
            let fields: Vec<String> =
                kind().validate(&limit_range(item.clone())).into_iter().map(|c| c.field).collect();
            assert_eq!(fields.join(" ").replace("spec.limits[0].", ""), expected, "{item}");
        }
    }
}
