//! ResourceSlice: devices that a DRA driver publishes.

use api::{
    json::{is_true, items, items_mut, str_field},
    meta::quantity::Quantity,
    validation::field::{Errors, NestedErrors, Path},
};
use serde_json::Value;

use crate::{
    built_in::resource::common,
    kind::{Context, GenerateNameCheck, Kind, Scope, Strategy, UpdateScope, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::string("Node", "The node that provides the devices, if there is only one.")
                .string_at("/spec/nodeName"),
            Column::string("Driver", "The driver that provides the devices.").string_at("/spec/driver"),
            Column::string("Pool", "The name of the resource pool.").string_at("/spec/pool/name"),
            Column::age(),
        ],
        selectable_fields: cow_strs(&["spec.driver", "spec.nodeName", "spec.pool.name"]),
        strategy: &ResourceSlices,
        generate_name_check: GenerateNameCheck::OnCreate,
        returns_deleted_object: true,
        ..Kind::built_in("resource.k8s.io", "ResourceSlice", "resourceslices")
    }
}

const MAX_DEVICES: usize = 128;
/// The limit if any device has taints or consumes counters.
const MAX_DEVICES_WITH_ADVANCED_FEATURES: usize = 64;
const MAX_ATTRIBUTES_AND_CAPACITIES: usize = 32;
const MAX_ATTRIBUTES: usize = 48;
const MAX_VALID_VALUES: usize = 10;

struct ResourceSlices;

impl Strategy for ResourceSlices {
    fn prepare_create(&self, object: &mut Value, context: &Context<'_>) {
        for device in object.get_mut("spec").map(|spec| items_mut(spec, "devices")).unwrap_or_default() {
            items_mut(device, "taints").iter_mut().for_each(|taint| common::default_time_added(taint, context.now));
        }
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value, _scope: UpdateScope, context: &Context<'_>) {
        self.prepare_create(new, context);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        validate_node_selection(
            errors,
            &path,
            spec,
            &["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"],
        );
        if let Some(selector) = spec.get("nodeSelector")
            && items(selector, "nodeSelectorTerms").len() != 1
        {
            let field_path = path.child("nodeSelector");
            errors.invalid(&field_path.child("nodeSelectorTerms"), selector, "must have one term");
        }
        if spec.get("sharedCounters").is_some() && spec.get("devices").is_some() {
            errors.invalid_str(&path, "", "only one of `sharedCounters` or `devices` is allowed");
        }
        let (list_path, devices) = (path.child("devices"), items(spec, "devices"));
        let is_advanced =
            |device: &Value| ["taints", "consumesCounters"].iter().any(|key| !items(device, key).is_empty());
        let limit = if devices.iter().any(is_advanced) { MAX_DEVICES_WITH_ADVANCED_FEATURES } else { MAX_DEVICES };
        if devices.len() > limit {
            return errors.too_many(&list_path, devices.len(), limit);
        }
        for (index, device) in devices.iter().enumerate() {
            let field_path = list_path.index(index);
            let selection_keys = ["nodeName", "nodeSelector", "allNodes"];
            if is_true(spec, "perDeviceNodeSelection") {
                validate_node_selection(errors, &field_path, device, &selection_keys);
            } else if selection_keys.iter().any(|key| device.get(key).is_some()) {
                errors.invalid_str(&field_path, "", "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true");
                selection_keys
                    .iter()
                    .for_each(|key| errors.nested_errors(&field_path.child(key), NestedErrors::Suppress));
            }
            validate_device(errors, &field_path, device);
        }
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        validate_request_policies(errors, object, &Value::Null);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        validate_request_policies(errors, new, old);
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let driver = str_field(&object["spec"], "driver");
        let is_upper = driver.contains(|letter: char| letter.is_ascii_uppercase());
        let warning = || format!("spec.driver: the names of drivers should be in lower case, unlike {driver:?}");
        is_upper.then(warning).into_iter().collect()
    }
}

/// Requires exactly one of the node selection fields.
fn validate_node_selection(errors: &mut Errors, field_path: &Path<'_>, value: &Value, keys: &[&str]) {
    let mut count = 0;
    for key in keys {
        match value.get(key) {
            None => continue,
            Some(Value::Bool(false)) => {
                errors.invalid(&field_path.child(key), &false.into(), "must be either unset or set to true")
            }
            Some(Value::String(name)) if name.is_empty() => {}
            Some(_) => count += 1,
        }
    }
    match count {
        0 => errors.required(field_path, &format!("exactly one of {} is required", keys.join(", "))),
        1 => {}
        _ => errors.invalid_str(field_path, "", &format!("only one of {} may be set", keys.join(", "))),
    }
}

/// Validates a device's attributes and capacities.
fn validate_device(errors: &mut Errors, field_path: &Path<'_>, device: &Value) {
    let count = |key| device.get(key).and_then(Value::as_object).map_or(0, serde_json::Map::len);
    let (attributes, capacities) = (count("attributes"), count("capacity"));
    for (count, limit, description) in [
        (attributes + capacities, MAX_ATTRIBUTES_AND_CAPACITIES, "attributes and capacities"),
        (attributes, MAX_ATTRIBUTES, "attributes"),
    ] {
        if count > limit {
            errors.invalid(field_path, &count.into(), &format!("must have at most {limit} {description}"));
        }
    }
    for key in ["attributes", "capacity"] {
        for name in device.get(key).and_then(Value::as_object).into_iter().flat_map(|entries| entries.keys()) {
            common::validate_qualified_name(errors, &field_path.child(key), name);
        }
    }
    common::validate_binding_conditions(errors, field_path, device);
}

/// Validates capacity request policies, for new devices and those whose capacity changed.
fn validate_request_policies(errors: &mut Errors, new: &Value, old: &Value) {
    let path = Path::root("spec");
    let list_path = path.child("devices");
    for (index, device) in items(&new["spec"], "devices").iter().enumerate() {
        let old_device = items(&old["spec"], "devices").iter().find(|old_device| old_device["name"] == device["name"]);
        if old_device.is_none_or(|old_device| old_device["capacity"] != device["capacity"]) {
            validate_device_policies(errors, &list_path.index(index), device);
        }
    }
}

fn validate_device_policies(errors: &mut Errors, field_path: &Path<'_>, device: &Value) {
    let list_path = field_path.child("capacity");
    for (name, capacity) in device.get("capacity").and_then(Value::as_object).into_iter().flatten() {
        let Some(policy) = capacity.get("requestPolicy") else { continue };
        let field_path = list_path.key(name);
        let field_path = field_path.child("requestPolicy");
        if is_true(device, "allowMultipleAllocations") {
            self::validate_policy(errors, &field_path, policy, quantity(&capacity["value"]));
        } else {
            errors.forbidden(&field_path, "allowMultipleAllocations must be true");
        }
    }
}

fn quantity(value: &Value) -> Quantity {
    Quantity::from_value(value).unwrap_or_default()
}

/// Validates a `requestPolicy`.
fn validate_policy(errors: &mut Errors, field_path: &Path<'_>, policy: &Value, capacity: Quantity) {
    let (values, range) = (items(policy, "validValues"), policy.get("validRange"));
    match (values.is_empty(), range, policy.get("default")) {
        (true, None, _) => {}
        (false, Some(_), _) => errors.forbidden(field_path, "only one of `validValues` and `validRange` may be set"),
        (_, _, None) => {
            errors.required(&field_path.child("default"), "required when `validValues` or `validRange` is defined")
        }
        (false, None, Some(default)) => {
            self::validate_valid_values(errors, &field_path.child("validValues"), values, quantity(default), capacity);
        }
        (true, Some(range), Some(default)) => {
            self::validate_valid_range(errors, &field_path.child("validRange"), range, quantity(default), capacity);
        }
    }
}

fn validate_valid_values(
    errors: &mut Errors,
    list_path: &Path<'_>,
    raw: &[Value],
    default: Quantity,
    capacity: Quantity,
) {
    if raw.len() > MAX_VALID_VALUES {
        // Like Kubernetes, do not search an oversized list.
        errors.invalid_str(list_path, &default.to_string(), "is too long to be checked for `default`");
        return errors.too_many(list_path, raw.len(), MAX_VALID_VALUES);
    }
    let values: Vec<Quantity> = raw.iter().map(quantity).collect();
    for (index, value) in values.iter().enumerate() {
        let (field_path, raw) = (list_path.index(index), &raw[index]);
        if *value > capacity {
            errors.invalid(&field_path, raw, "must not be larger than the capacity value");
        }
        if index > 0 && *value < values[index - 1] {
            errors.invalid(&field_path, raw, "must not be less than the one before");
        }
        if values[..index].iter().any(|earlier| earlier.units() == value.units()) {
            errors.duplicate(&field_path, raw);
        }
    }
    if !values.contains(&default) {
        errors.invalid_str(list_path, &default.to_string(), "must contain `default`");
    }
}

fn validate_valid_range(
    errors: &mut Errors,
    field_path: &Path<'_>,
    range: &Value,
    default: Quantity,
    capacity: Quantity,
) {
    let bound = |key| range.get(key).map(quantity);
    let Some(min) = bound("min") else { return errors.required(&field_path.child("min"), "") };
    let (max, step) = (bound("max"), bound("step"));
    let mut reject =
        |key, value: Quantity, detail| errors.invalid_str(&field_path.child(key), &value.to_string(), detail);
    if min > capacity {
        reject("min", min, "must not be larger than the capacity value");
    }
    if default < min {
        reject("default", default, "must not be less than `min`");
    }
    if let Some(max) = max {
        if min > max {
            reject("max", max, "must not be less than `min`");
        }
        if max > capacity {
            reject("max", max, "must not be larger than the capacity value");
        }
        if default > max {
            reject("default", default, "must not be more than `max`");
        }
    }
    let Some(step) = step else { return };
    if step.is_negative() || step.is_zero() {
        return reject("step", step, "must be greater than zero");
    }
    if min + step > capacity {
        reject("step", step, "`min` plus one step must not be larger than the capacity value");
    }
    let bounds = [("default", Some(default)), ("min", Some(min)), ("max", max)];
    let bounds = || bounds.into_iter().filter_map(|(key, value)| Some((key, value?)));
    if bounds().any(|(_, value)| value.is_negative()) {
        bounds()
            .filter(|(_, value)| value.is_negative())
            .for_each(|(key, value)| reject(key, value, "must not be negative"));
        return;
    }
    for (_, value) in bounds().filter(|(key, _)| *key != "min") {
        if (value.units() - min.units()) % step.units() != 0 {
            reject("step", value, "must be `min` plus a multiple of `step`");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_fields(overrides: Value) -> String {
        let mut object =
            json!({"metadata": {"name": "a"}, "spec": {"driver": "d", "pool": {"name": "p", "resourceSliceCount": 1}}});
        object["spec"].as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
        kind().default(&mut object);
        let causes = kind().validate(&object).into_iter().chain(kind().validate_create(&object));
        causes.map(|cause| cause.field).collect::<Vec<String>>().join(" ")
    }

    #[test]
    fn requires_one_node_selection() {
        let table = [
            (json!({"nodeName": "n"}), ""),
            (json!({}), "spec"),
            (json!({"nodeName": "n", "allNodes": true}), "spec"),
            (json!({"nodeName": "n", "allNodes": false}), "spec.allNodes"),
            (json!({"allNodes": true, "devices": [{"name": "d", "nodeName": "n"}]}), "spec.devices[0]"),
            (json!({"perDeviceNodeSelection": true, "devices": [{"name": "d", "nodeName": "n"}]}), ""),
            (json!({"perDeviceNodeSelection": true, "devices": [{"name": "d"}]}), "spec.devices[0]"),
        ];
        for (spec, expected) in table {
            assert_eq!(error_fields(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn validates_devices() {
        let taint = json!({"key": "k", "effect": "None"});
        let many = |overrides: Value| {
            (0..65).map(|i| json!({"name": format!("d{i}"), "taints": overrides})).collect::<Vec<Value>>()
        };
        let policy = |policy| json!([{"name": "d", "allowMultipleAllocations": true, "capacity": {"m": {"value": "9", "requestPolicy": policy}}}]);
        let field_path = |rest: &str| format!("spec.devices[0].capacity[m].requestPolicy.{rest}");
        let table = [
            (json!(many(json!([]))), String::new()),
            (json!(many(json!([taint]))), "spec.devices".to_owned()),
            (
                json!([{"name": "d", "attributes": {"a-b": {"int": 1}, "v": {"version": "1"}}}]),
                "spec.devices[0].attributes spec.devices[0].attributes[v].version".to_owned(),
            ),
            (json!([{"name": "d", "bindingConditions": ["a"]}]), "spec.devices[0].bindingFailureConditions".to_owned()),
            (policy(json!({"default": "2", "validValues": ["1", "2"]})), String::new()),
            (policy(json!({"default": "3", "validValues": ["1", "2"]})), field_path("validValues")),
            (policy(json!({"default": "3", "validRange": {"min": "1", "step": "2"}})), String::new()),
            (policy(json!({"default": "4", "validRange": {"min": "1", "step": "2"}})), field_path("validRange.step")),
        ];
        for (devices, expected) in table {
            assert_eq!(error_fields(json!({"allNodes": true, "devices": devices})), expected);
        }
    }

    #[test]
    fn unchanged_capacity_is_not_revalidated() {
        let slice = |shared: bool, value: &str| {
            json!({"spec": {"devices": [{"name": "d", "allowMultipleAllocations": shared,
            "capacity": {"m": {"value": value, "requestPolicy": {"default": "1", "validValues": ["1"]}}}}]}})
        };
        for (value, expected) in [("9", 0), ("8", 1)] {
            let mut errors = Errors::new();
            validate_request_policies(&mut errors, &slice(false, value), &slice(true, "9"));
            assert_eq!(errors.causes.len(), expected, "{value}");
        }
    }
}
