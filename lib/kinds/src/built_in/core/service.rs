//! Service: one address for many pods.

use api::{
    json::{entries, items, str_field},
    validation::{field::Errors, names},
};
use serde_json::Value;

use crate::kind::{Claim, Context, GenerateNameCheck, Kind, Strategy, Subresource, UpdateScope, cow_strs};

mod defaults;
pub mod families;
pub mod port_grant;
mod printer;
mod status;
mod validate;

/// On the EndpointSlice of the `kubernetes` Service: the addresses of `--api-vip`, separated by commas.
pub const API_VIP_ANNOTATION: &str = "minik8s.io/api-vip";

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["svc"]),
        categories: cow_strs(&["all"]),
        name_rule: names::dns1123_label,
        subresources: vec![Subresource::proxy("ServiceProxyOptions"), Subresource::status()],
        columns: printer::columns(),
        selectable_fields: cow_strs(&["spec.clusterIP", "spec.type"]),
        generation_fields: &[],
        strategy: &Services,
        claim: Some(Claim::Addresses),
        generate_name_check: GenerateNameCheck::OnCreate,
        returns_deleted_object: true,
        create_on_update: true,
        ..Kind::built_in("", "Service", "services")
    }
}

const CLUSTER_IP: &str = "ClusterIP";
const NODE_PORT: &str = "NodePort";
const LOAD_BALANCER: &str = "LoadBalancer";
const EXTERNAL_NAME: &str = "ExternalName";
/// The `clusterIP` of a headless service.
const HEADLESS: &str = "None";

/// Returns whether the service type has a `clusterIP` field. True for headless services too.
fn has_cluster_ip(spec: &Value) -> bool {
    str_field(spec, "type") != EXTERNAL_NAME
}

/// The endpoints of a headless service without a selector are managed manually and may be of any IP family.
fn is_headless_without_selector(spec: &Value) -> bool {
    str_field(spec, "clusterIP") == HEADLESS && entries(spec, "selector").next().is_none()
}

fn externally_accessible(spec: &Value) -> bool {
    match str_field(spec, "type") {
        NODE_PORT | LOAD_BALANCER => true,
        CLUSTER_IP => !items(spec, "externalIPs").is_empty(),
        _ => false,
    }
}

struct Services;

impl Strategy for Services {
    fn default(&self, object: &mut Value) {
        defaults::service(object);
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        object["status"] = serde_json::json!({"loadBalancer": {}});
    }

    fn prepare_update(&self, new: &mut Value, old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Main {
            defaults::carry_over(new, old);
            if str_field(&new["spec"], "type") != LOAD_BALANCER {
                new["status"]["loadBalancer"] = serde_json::json!({});
            }
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate::service(errors, object);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        if scope == UpdateScope::Main {
            validate::update(errors, new, old);
        } else {
            status::validate(errors, new, old);
        }
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        validate::warnings(object)
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::CELL_FIELDS)
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        printer::cells(object)
    }
}
