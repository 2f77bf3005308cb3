//! ServiceCIDR: an IP range for Service cluster IPs.

use api::{
    json::items,
    net::cidr,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use ipnet::IpNet;
use serde_json::Value;

use crate::{
    kind::{GenerateNameCheck, Kind, Scope, Strategy, Subresource, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![Column::name(), Column::string("CIDRs", "One network for each family."), Column::age()],
        generation_fields: &[],
        strategy: &ServiceCidrs,
        generate_name_check: GenerateNameCheck::OnCreate,
        status_metadata_fields: &[],
        ..Kind::built_in("networking.k8s.io", "ServiceCIDR", "servicecidrs")
    }
}

struct ServiceCidrs;

impl Strategy for ServiceCidrs {
    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        validate_cidrs(errors, items(&object["spec"], "cidrs"));
    }

    /// Allows only the addition of a second family.
    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, _scope: UpdateScope) {
        let path = Path::root("spec.cidrs");
        let (new, old) = (items(&new["spec"], "cidrs"), items(&old["spec"], "cidrs"));
        let adds_second_family = (old.len(), new.len()) == (1, 2);
        if new.len() != old.len() && !adds_second_family {
            return errors.immutable(&path, Some(&new.into()), Some(&old.into()));
        }
        for (index, (new, old)) in new.iter().zip(old).enumerate() {
            errors.immutable(&path.index(index), Some(new), Some(old));
        }
        if adds_second_family {
            validate_cidrs(errors, new);
        }
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let networks: Vec<&str> = items(&object["spec"], "cidrs").iter().filter_map(Value::as_str).collect();
        vec![networks.join(",").into()]
    }
}

fn validate_cidrs(errors: &mut Errors, cidrs: &[Value]) {
    let path = Path::root("spec.cidrs");
    match cidrs.len() {
        0 => return errors.required(&path, ""),
        1 | 2 => {}
        _ => return errors.invalid(&path, &cidrs.into(), "may only hold up to 2 values"),
    }
    let texts = || cidrs.iter().filter_map(Value::as_str);
    for (index, text) in texts().enumerate() {
        let item_path = path.index(index);
        let mut messages = names::cidr(text);
        if let Some(network) = cidr::parse_strict(text)
            && messages.is_empty()
            && network.to_string() != text
        {
            messages.push(format!("must be written as {network}"));
        }
        errors.invalid_each(&item_path, text, messages);
    }
    let is_ipv4: Vec<bool> =
        texts().filter_map(cidr::parse_strict).map(|network| matches!(network, IpNet::V4(_))).collect();
    if let [first, second] = is_ipv4[..]
        && first == second
    {
        errors.invalid(&path, &cidrs.into(), "must be one of each family");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn error_fields(causes: Vec<api::meta::cause::Cause>) -> String {
        causes.into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn allows_at_most_one_cidr_per_family() {
        let table = [
            (json!(["10.0.0.0/24"]), ""),
            (json!(["10.0.0.0/24", "fd00::/64"]), ""),
            (json!([]), "spec.cidrs"),
            (json!(["10.0.0.0/24", "10.1.0.0/24"]), "spec.cidrs"),
            (json!(["10.0.0.0/24", "fd00::/64", "a"]), "spec.cidrs"),
            (json!(["10.0.0.1/24", "FD00::/64"]), "spec.cidrs[0] spec.cidrs[1]"),
        ];
        for (networks, expected) in table {
            let object = json!({"metadata": {"name": "a"}, "spec": {"cidrs": networks}});
            assert_eq!(error_fields(kind().validate_create(&object)), expected, "{networks}");
        }
    }

    #[test]
    fn update_may_add_second_family() {
        let table = [
            (json!(["10.0.0.0/24"]), json!(["10.0.0.0/24", "fd00::/64"]), ""),
            (json!(["10.0.0.0/24"]), json!(["fd00::/64", "10.0.0.0/24"]), "spec.cidrs[0]"),
            (json!(["10.0.0.0/24"]), json!(["10.0.0.0/24", "10.1.0.0/24"]), "spec.cidrs"),
            (json!(["10.0.0.0/24"]), json!(["10.1.0.0/24"]), "spec.cidrs[0]"),
            (json!(["10.0.0.0/24", "fd00::/64"]), json!(["10.0.0.0/24"]), "spec.cidrs"),
        ];
        for (old, new, expected) in table {
            let with_cidrs = |networks: &Value| json!({"spec": {"cidrs": networks}});
            assert_eq!(
                error_fields(kind().validate_update(&with_cidrs(&new), &with_cidrs(&old), UpdateScope::Main)),
                expected,
                "{old} {new}"
            );
        }
    }
}
