//! IPAddress: an allocated Service IP and its owner.

use api::json::{non_empty_str, str_field};
use serde_json::Value;

use crate::{
    built_in::{addresses, printer},
    kind::{Kind, Scope, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ip"]),
        scope: Scope::Cluster,
        name_rule: addresses::canonical_ip,
        columns: vec![Column::name(), Column::string("ParentRef", "The object that holds the address.")],
        generation_fields: &[],
        strategy: &IpAddresses,
        ..Kind::built_in("networking.k8s.io", "IPAddress", "ipaddresses")
    }
}

struct IpAddresses;

impl Strategy for IpAddresses {
    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let parent = object.pointer("/spec/parentRef").map(|parent| {
            let group = non_empty_str(parent, "group").map(|group| format!(".{group}")).unwrap_or_default();
            let namespace =
                non_empty_str(parent, "namespace").map(|namespace| format!("/{namespace}")).unwrap_or_default();
            let resource = format!("{}{group}", str_field(parent, "resource")).to_lowercase();
            format!("{resource}{namespace}/{}", str_field(parent, "name"))
        });
        vec![printer::or_none(parent.unwrap_or_default()).into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn name_is_a_canonical_ip() {
        let parent = json!({"resource": "services", "name": "s", "namespace": "n"});
        let table = [
            ("10.96.0.7", parent.clone(), ""),
            ("fd00::1", parent.clone(), ""),
            ("FD00::1", parent.clone(), "metadata.name"),
            ("a", parent.clone(), "metadata.name"),
            ("10.96.0.7", json!({"resource": "a/b"}), "spec.parentRef.resource spec.parentRef.name"),
        ];
        for (name, parent, expected) in table {
            let object = json!({"metadata": {"name": name}, "spec": {"parentRef": parent}});
            let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{object}");
        }
        let object = json!({"metadata": {"name": "::1"}, "spec": {"parentRef": parent}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["::1", "services/n/s"]));
    }
}
