//! PodDisruptionBudget (PDB): limits voluntary pod disruptions.

use api::validation::{
    field::{Errors, Path},
    names,
};
use serde_json::{Value, json};

use crate::{
    kind::{FinalizerNames, Kind, Strategy, Subresource, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["pdb"]),
        name_rule: names::path_segment,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Min Available", "The minimum number of pods that must be available."),
            Column::string("Max Unavailable", "The maximum number of pods that may be unavailable."),
            Column::integer("Allowed Disruptions", "The number of pods that may be disrupted now.")
                .integer_at("/status/disruptionsAllowed"),
            Column::age(),
        ],
        strategy: &PodDisruptionBudgets,
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        ..Kind::built_in("policy", "PodDisruptionBudget", "poddisruptionbudgets")
    }
}

const LIMITS: [&str; 2] = ["minAvailable", "maxUnavailable"];

struct PodDisruptionBudgets;

impl Strategy for PodDisruptionBudgets {
    fn validate(&self, errors: &mut Errors, object: &Value) {
        let spec = &object["spec"];
        if LIMITS.into_iter().all(|limit| spec.get(limit).is_some()) {
            errors.invalid(&Path::root("spec"), spec, "minAvailable and maxUnavailable exclude each other");
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let cell = |limit| match object["spec"].get(limit) {
            None => json!("N/A"),
            Some(Value::String(percent)) => json!(percent),
            Some(number) => json!(number.to_string()),
        };
        LIMITS.map(cell).to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    #[test]
    fn limits_are_mutually_exclusive() {
        let table = [
            (json!({}), ""),
            (json!({"minAvailable": "50%"}), ""),
            (json!({"maxUnavailable": 0, "minAvailable": 1}), "spec"),
            (json!({"maxUnavailable": -1}), "spec.maxUnavailable"),
            (json!({"minAvailable": "101%"}), "spec.minAvailable"),
            (json!({"unhealthyPodEvictionPolicy": "Never"}), "spec.unhealthyPodEvictionPolicy"),
        ];
        for (spec, expected) in table {
            let object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
        let object =
            json!({"metadata": {"name": "a"}, "spec": {"minAvailable": 2}, "status": {"disruptionsAllowed": 1}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "2", "N/A", 1, "<unknown>"]));
    }
}
