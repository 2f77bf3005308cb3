//! DeviceClass: selectors and configuration for a category of DRA devices.

use crate::kind::{GenerateNameCheck, Kind, Scope};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        generate_name_check: GenerateNameCheck::Never,
        returns_deleted_object: true,
        ..Kind::built_in("resource.k8s.io", "DeviceClass", "deviceclasses")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validates_classes() {
        let opaque =
            |parameters| json!({"config": [{"opaque": {"driver": "d.example.com", "parameters": parameters}}]});
        let table = [
            (json!({"selectors": [{"cel": {"expression": "true"}}], "extendedResourceName": "example.com/gpu"}), ""),
            (json!({"selectors": [{}]}), "spec.selectors[0].cel"),
            (json!({"extendedResourceName": "gpu"}), "spec.extendedResourceName"),
            (opaque(json!({"a": 1})), ""),
            (opaque(json!([])), "spec.config[0].opaque.parameters"),
            // Exceeds the 10 KiB limit on opaque parameters.
            (opaque(json!({"a": "b".repeat(10_240)})), "spec.config[0].opaque.parameters"),
            (json!({"config": [{}]}), "spec.config[0].opaque"),
        ];
        for (spec, expected) in table {
            let object = json!({"metadata": {"name": "a"}, "spec": spec});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected);
        }
    }
}
