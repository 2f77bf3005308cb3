//! ResourceClaim: a request for DRA devices, and their allocation.

use api::{
    json::{int, items, items_mut, str_field},
    meta,
    validation::field::{Errors, Path},
};
use serde_json::Value;

use crate::{
    built_in::resource::common,
    kind::{Context, Kind, Strategy, Subresource, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        subresources: vec![Subresource::status()],
        columns: vec![Column::name(), Column::string("State", "The allocation and reservation state."), Column::age()],
        generation_fields: &[],
        strategy: &ResourceClaims,
        create_only_fields: &["spec"],
        returns_deleted_object: true,
        status_metadata_fields: &[],
        ..Kind::built_in("resource.k8s.io", "ResourceClaim", "resourceclaims")
    }
}

struct ResourceClaims;

impl Strategy for ResourceClaims {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            default(spec);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Status {
            drop_deallocated_devices(new, old);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, status) = (Path::root("status"), &object["status"]);
        if let Some(allocation) = status.get("allocation") {
            let requests = items(&object["spec"]["devices"], "requests");
            let field_path = path.child("allocation");
            validate_results(errors, &field_path.child("devices"), &allocation["devices"], requests);
        } else if !items(status, "reservedFor").is_empty() {
            errors.forbidden(&path.child("reservedFor"), "may not be specified when `allocated` is not set");
        }
        let list_path = path.child("devices");
        let results = items(&status["allocation"]["devices"], "results");
        for (index, device) in items(status, "devices").iter().enumerate() {
            if !results.iter().any(|result| device_id(result) == device_id(device)) {
                errors.invalid(&list_path.index(index), device, "must be an allocated device in the claim");
            }
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        let (path, is_deleting) = (Path::root("status"), meta::deletion_timestamp(new).is_some());
        let (new, old) = (&new["status"], &old["status"]);
        if let (Some(new_allocation), Some(old_allocation)) = (new.get("allocation"), old.get("allocation")) {
            errors.immutable(&path.child("allocation"), Some(new_allocation), Some(old_allocation));
        }
        let mut consumers = items(new, "reservedFor").iter();
        if is_deleting && consumers.any(|consumer| !items(old, "reservedFor").contains(consumer)) {
            errors
                .forbidden(&path.child("reservedFor"), "new entries may not be added while `deletionTimestamp` is set");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (is_deleting, status) = (meta::deletion_timestamp(object).is_some(), &object["status"]);
        let is_allocated = status.get("allocation").is_some();
        let states = [
            ("deleted", is_deleting),
            ("allocated", is_allocated),
            ("reserved", is_allocated && !items(status, "reservedFor").is_empty()),
            ("pending", !is_allocated && !is_deleting),
        ];
        let states: Vec<&str> = states.into_iter().filter(|(_, applies)| *applies).map(|(state, _)| state).collect();
        vec![states.join(",").into()]
    }
}

/// Defaults each request's count to one.
pub fn default(spec: &mut Value) {
    let Some(devices) = spec.get_mut("devices") else { return };
    for request in items_mut(devices, "requests") {
        request.get_mut("exactly").into_iter().for_each(default_count);
        items_mut(request, "firstAvailable").iter_mut().for_each(default_count);
    }
}

fn default_count(request: &mut Value) {
    if str_field(request, "allocationMode") == "ExactCount" && int(request, "count").unwrap_or_default() == 0 {
        request["count"] = 1.into();
    }
}

/// Returns a device's identity.
fn device_id(device: &Value) -> [&str; 4] {
    ["driver", "pool", "device", "shareID"].map(|key| str_field(device, key))
}

/// Drops the status of deallocated devices.
fn drop_deallocated_devices(new: &mut Value, old: &Value) {
    let results = |claim: &Value| items(&claim["status"]["allocation"]["devices"], "results").to_vec();
    let (new_results, old_results) = (results(new), results(old));
    let contains_device = |allocated: &[Value], device: &Value| {
        // Compare driver, pool and device, but not `shareID`.
        allocated.iter().any(|result| device_id(result)[..3] == device_id(device)[..3])
    };
    let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) else { return };
    if let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) {
        devices.retain(|device| contains_device(&new_results, device) || !contains_device(&old_results, device));
        if devices.is_empty() {
            status.remove("devices");
        }
    }
}

/// Validates the allocation results against the requests.
fn validate_results(errors: &mut Errors, field_path: &Path<'_>, allocation: &Value, requests: &[Value]) {
    let list_path = field_path.child("results");
    for (index, result) in items(allocation, "results").iter().enumerate() {
        let field_path = list_path.index(index);
        common::validate_request_ref(errors, &field_path.child("request"), str_field(result, "request"), requests);
        common::validate_binding_conditions(errors, &field_path, result);
    }
    let list_path = field_path.child("config");
    for (index, config) in items(allocation, "config").iter().enumerate() {
        common::validate_request_refs(errors, &list_path.index(index), config, requests);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    fn claim(requests: Value, status: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"devices": {"requests": requests}},
            "status": status});
        kind().default(&mut object);
        object
    }

    fn error_fields(object: &Value) -> String {
        let fields: Vec<String> = kind().validate(object).into_iter().map(|cause| cause.field).collect();
        fields.join(" ")
    }

    #[test]
    fn validates_requests() {
        let exactly = |overrides: Value| {
            let mut exactly = json!({"deviceClassName": "c"});
            exactly.as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
            json!([{"name": "r", "exactly": exactly}])
        };
        let object = claim(exactly(json!({})), json!({}));
        assert_eq!(object["spec"]["devices"]["requests"][0]["exactly"]["count"], 1);
        let table = [
            (exactly(json!({})), ""),
            (exactly(json!({"allocationMode": "All"})), ""),
            (exactly(json!({"allocationMode": "All", "count": 1})), "spec.devices.requests[0].exactly.count"),
            (
                exactly(json!({"tolerations": [{"operator": "Exists", "value": "v"}]})),
                "spec.devices.requests[0].exactly.tolerations[0].value",
            ),
            (json!([{"name": "r"}]), "spec.devices.requests[0]"),
            (
                json!([{"name": "r", "firstAvailable": [{"name": "a"}]}]),
                "spec.devices.requests[0].firstAvailable[0].deviceClassName",
            ),
            (
                json!([{"name": "r", "exactly": {"count": -1}, "firstAvailable": [{"selectors": [{}]}]}]),
                "spec.devices.requests[0] spec.devices.requests[0].firstAvailable[0].deviceClassName",
            ),
        ];
        for (requests, expected) in table {
            assert_eq!(error_fields(&claim(requests.clone(), json!({}))), expected, "{requests}");
        }
    }

    #[test]
    fn validates_allocation_status() {
        let device = json!({"driver": "d", "pool": "p", "device": "d0"});
        let allocation = |request: &str| {
            let mut result = device.clone();
            result["request"] = request.into();
            json!({"devices": {"results": [result]}})
        };
        let consumer = json!({"resource": "pods", "name": "a", "uid": "1"});
        let requests = json!([{"name": "r", "exactly": {"deviceClassName": "c"}}]);
        let table = [
            (json!({}), "", "pending"),
            (json!({"allocation": allocation("r"), "devices": [device]}), "", "allocated"),
            (json!({"allocation": allocation("r"), "reservedFor": [consumer]}), "", "allocated,reserved"),
            (json!({"allocation": allocation("x")}), "status.allocation.devices.results[0].request", "allocated"),
            (json!({"reservedFor": [consumer]}), "status.reservedFor", "pending"),
            (json!({"devices": [device]}), "status.devices[0]", "pending"),
        ];
        for (status, expected, state) in table {
            let object = claim(requests.clone(), status);
            assert_eq!(error_fields(&object), expected, "{object}");
            assert_eq!(table::cells(&kind(), &object, 0)[1], state);
        }
        let old = claim(requests.clone(), json!({"allocation": allocation("r"), "devices": [device]}));
        let mut new = claim(requests, json!({"devices": [device]}));
        drop_deallocated_devices(&mut new, &old);
        assert_eq!(new["status"], json!({}), "a deallocated device's status is dropped");
        new["status"]["allocation"] = json!({"devices": {}});
        assert_eq!(kind().validate_update(&new, &old, UpdateScope::Status)[0].field, "status.allocation");
    }
}
