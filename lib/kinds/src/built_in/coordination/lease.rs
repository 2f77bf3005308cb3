//! Lease: node heartbeats and leader election.

use crate::{
    kind::{FinalizerNames, GenerateNameCheck, Kind},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![
            Column::name(),
            Column::string("Holder", "The identity of the lease holder.").string_at("/spec/holderIdentity"),
            Column::age(),
        ],
        generation_fields: &[],
        requires_resource_version: true,
        finalizers: FinalizerNames::Unrestricted,
        generate_name_check: GenerateNameCheck::OnCreate,
        create_on_update: true,
        ..Kind::built_in("coordination.k8s.io", "Lease", "leases")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn durations_are_positive() {
        let table = [
            (json!({"leaseDurationSeconds": 40, "holderIdentity": "n"}), ""),
            (json!({"leaseDurationSeconds": 0}), "spec.leaseDurationSeconds"),
            (json!({"leaseTransitions": -1}), "spec.leaseTransitions"),
        ];
        for (spec, expected) in table {
            let object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected);
        }
        let object = json!({"metadata": {"name": "a"}, "spec": {"holderIdentity": "n"}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "n", "<unknown>"]));
    }
}
