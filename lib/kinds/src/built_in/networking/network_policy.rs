//! NetworkPolicy: the allowed ingress and egress traffic of pods.

use api::{
    json::{int, items, object_mut, str_field},
    net::cidr,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["netpol"]),
        columns: vec![
            Column::name(),
            Column::string("Pod-Selector", "The pods that the policy applies to."),
            Column::age(),
        ],
        strategy: &NetworkPolicies,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("networking.k8s.io", "NetworkPolicy", "networkpolicies")
    }
}

const INGRESS: &str = "ingress";
/// The rule lists and their policy types.
const DIRECTIONS: [(&str, &str); 2] = [(INGRESS, "Ingress"), ("egress", "Egress")];
/// The peer field of each direction.
const PEERS: [&str; 2] = ["from", "to"];

struct NetworkPolicies;

impl Strategy for NetworkPolicies {
    fn default(&self, object: &mut Value) {
        let spec = object_mut(object, "spec");
        if items(spec, "policyTypes").is_empty() {
            // Ingress is always included; Egress only if there are egress rules.
            let types = DIRECTIONS.iter().filter(|(rules, _)| *rules == INGRESS || !items(spec, rules).is_empty());
            spec["policyTypes"] = types.map(|(_, kind)| *kind).collect();
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("spec"), &object["spec"]);
        let (field_path, types) = (path.child("policyTypes"), items(spec, "policyTypes"));
        if types.len() > DIRECTIONS.len() {
            errors.invalid(&field_path, &json!(types), "may not specify more than two policyTypes");
        } else {
            for (index, kind) in types.iter().enumerate() {
                errors.one_of(&field_path.index(index), kind.as_str(), &DIRECTIONS.map(|(_, kind)| kind));
            }
        }
        for_each_rule_item(spec, ["ports"; 2], &mut |field_path, port| self::validate_port(errors, field_path, port));
        for_each_rule_item(spec, PEERS, &mut |field_path, peer| self::validate_peer(errors, field_path, peer));
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut out = Vec::new();
        for_each_rule_item(&object["spec"], PEERS, &mut |field_path, peer| {
            let (field_path, block) = (field_path.child("ipBlock"), &peer["ipBlock"]);
            let mut visit = |field_path: &Path<'_>, value: &str| {
                if let Some(IpNet::V6(network)) = cidr::parse_strict(value)
                    && network.to_string() != value
                {
                    out.push(format!(
                        "{field_path}: IPv6 CIDR value {value:?} should be in RFC 5952 canonical format (\"{network}\")"
                    ));
                }
            };
            visit(&field_path.child("cidr"), str_field(block, "cidr"));
            for (index, except) in items(block, "except").iter().filter_map(Value::as_str).enumerate() {
                visit(&field_path.child("except").index(index), except);
            }
        });
        out
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        vec![printer::selector(&object["spec"]["podSelector"]).into()]
    }
}

/// Visits the items of one list in every rule. `lists` names that list for ingress and for egress rules.
fn for_each_rule_item(spec: &Value, lists: [&str; 2], visit: &mut dyn FnMut(&Path<'_>, &Value)) {
    let path = Path::root("spec");
    for ((direction, _), list) in DIRECTIONS.iter().zip(lists) {
        let path = path.child(direction);
        for (index, rule) in items(spec, direction).iter().enumerate() {
            let field_path = path.index(index);
            let field_path = field_path.child(list);
            items(rule, list).iter().enumerate().for_each(|(index, item)| visit(&field_path.index(index), item));
        }
    }
}

fn validate_port(errors: &mut Errors, field_path: &Path<'_>, port: &Value) {
    let Some(end) = int(port, "endPort") else { return };
    let field_path = field_path.child("endPort");
    let Some(first) = int(port, "port") else {
        return errors.invalid(&field_path, &end.into(), "needs a number in `port`");
    };
    if end < first {
        errors.invalid(&field_path, &end.into(), "must not be less than `port`");
    }
    for message in names::port_number(end) {
        errors.invalid(&field_path, &end.into(), &message);
    }
}

fn validate_peer(errors: &mut Errors, field_path: &Path<'_>, peer: &Value) {
    let has_selector = ["podSelector", "namespaceSelector"].iter().any(|selector| peer.get(selector).is_some());
    let Some(block) = peer.get("ipBlock") else {
        if !has_selector {
            errors.required(field_path, "must specify a peer");
        }
        return;
    };
    if has_selector {
        errors.forbidden(field_path, "may not specify both ipBlock and another peer");
        errors.nested_errors(field_path, NestedErrors::Report);
    }
    self::validate_ip_block(errors, &field_path.child("ipBlock"), block);
}

fn validate_ip_block(errors: &mut Errors, field_path: &Path<'_>, block: &Value) {
    let block_cidr = str_field(block, "cidr");
    if block_cidr.is_empty() {
        return;
    }
    errors.invalid_each(&field_path.child("cidr"), block_cidr, names::cidr(block_cidr));
    let Some(block_cidr) = cidr::parse_strict(block_cidr) else { return };
    for (index, except) in items(block, "except").iter().filter_map(Value::as_str).enumerate() {
        let field_path = field_path.child("except");
        let field_path = field_path.index(index);
        errors.invalid_each(&field_path, except, names::cidr(except));
        if let Some(excluded) = cidr::parse_strict(except)
            && (excluded.prefix_len() <= block_cidr.prefix_len() || !block_cidr.contains(&excluded.trunc()))
        {
            errors.invalid_str(&field_path, except, "must be a strict subset of `cidr`");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    fn policy(spec: Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": spec});
        kind().default(&mut object);
        object
    }

    #[test]
    fn defaults_policy_types() {
        let table = [
            (json!({}), json!(["Ingress"])),
            (json!({"egress": [{}]}), json!(["Ingress", "Egress"])),
            (json!({"egress": [{}], "policyTypes": ["Egress"]}), json!(["Egress"])),
        ];
        for (spec, types) in table {
            assert_eq!(policy(spec)["spec"]["policyTypes"], types);
        }
        let object =
            policy(json!({"ingress": [{"ports": [{"port": 80}]}], "podSelector": {"matchLabels": {"a": "b"}}}));
        assert_eq!(object["spec"]["ingress"][0]["ports"][0]["protocol"], "TCP");
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "a=b", "<unknown>"]));
    }

    #[test]
    fn validates_rules() {
        let port = |port: Value| (json!({"ingress": [{"ports": [port]}]}), "spec.ingress[0].ports[0].");
        let peer = |peer: Value| (json!({"egress": [{"to": [peer]}]}), "spec.egress[0].to[0].");
        let except = |cidr: &str, except: &str| peer(json!({"ipBlock": {"cidr": cidr, "except": [except]}}));
        let table = [
            (port(json!({"port": 1, "endPort": 2})), ""),
            (port(json!({"port": 2, "endPort": 1})), "endPort"),
            (port(json!({"port": "http", "endPort": 1})), "endPort"),
            (port(json!({"port": 65536, "protocol": "x"})), "port protocol"),
            (peer(json!({"podSelector": {}, "namespaceSelector": {}})), ""),
            (peer(json!({"ipBlock": {}})), "ipBlock.cidr"),
            (except("10.0.0.0/8", "10.1.0.0/16"), ""),
            (except("10.0.0.0/8", "10.0.0.0/8"), "ipBlock.except[0]"),
            (except("10.0.0.0/8", "11.1.0.0/16"), "ipBlock.except[0]"),
            (except("10.0.0.1/8", "10.1.0.0/16"), "ipBlock.cidr"),
            (except("fd00::/8", "fd00::/16"), ""),
            (except("::/0", "10.0.0.0/8"), "ipBlock.except[0]"),
            ((json!({"policyTypes": ["a", "b"]}), "spec."), "policyTypes[0] policyTypes[1]"),
            ((json!({"policyTypes": ["a", "b", "c"]}), "spec."), "policyTypes"),
            ((json!({"ingress": [{"from": [{}]}]}), "spec.ingress[0]."), "from[0]"),
            (
                (json!({"ingress": [{"from": [{"podSelector": {}, "ipBlock": {"cidr": "::/0"}}]}]}), "spec."),
                "ingress[0].from[0]",
            ),
        ];
        for ((spec, path), expected) in table {
            let mut fields: Vec<String> =
                kind().validate(&policy(spec.clone())).into_iter().map(|cause| cause.field.replace(path, "")).collect();
            fields.sort();
            assert_eq!(fields.join(" "), expected, "{spec}");
        }
        let non_canonical = policy(json!({"ingress": [{"from": [{"ipBlock": {"cidr": "FD00::/8"}}]}]}));
        let warnings = kind().warnings(&non_canonical, Some(&non_canonical));
        assert!(
            warnings.len() == 1 && warnings[0].starts_with("spec.ingress[0].from[0].ipBlock.cidr: "),
            "{warnings:?}"
        );
    }
}
