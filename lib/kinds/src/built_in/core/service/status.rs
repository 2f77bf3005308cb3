//! Validates the load balancer status of a Service.

use api::{
    json::{non_empty_str, str_field},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use super::LOAD_BALANCER;
use crate::built_in::{addresses, printer::load_balancer_ingress};

pub fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    let list_path = Path::root("status.loadBalancer.ingress");
    for (index, entry) in load_balancer_ingress(new).iter().enumerate() {
        if load_balancer_ingress(old).get(index) == Some(entry) {
            continue;
        }
        if str_field(&new["spec"], "type") != LOAD_BALANCER {
            return errors.forbidden(&list_path, "may only be set on a Service of type LoadBalancer");
        }
        let path = list_path.index(index);
        if let Some(ip) = non_empty_str(entry, "ip") {
            errors.invalid_each(&path.child("ip"), ip, names::ip(ip));
            errors.one_of(&path.child("ipMode"), entry["ipMode"].as_str(), &["Proxy", "VIP"]);
        } else if entry.get("ipMode").is_some() {
            errors.forbidden(&path.child("ipMode"), "requires `ip`");
        }
        if let Some(name) = non_empty_str(entry, "hostname") {
            errors.invalid_each(&path.child("hostname"), name, names::dns1123_subdomain(name));
            errors.invalid_each(&path.child("hostname"), name, addresses::not_ip(name));
        }
    }
}
