//! ComponentStatus: the deprecated API for control plane health.

use api::json::{items, str_field};
use serde_json::Value;

use crate::{
    kind::{Kind, Scope, Strategy, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["cs"]),
        scope: Scope::Cluster,
        columns: vec![
            Column::name(),
            Column::string("Status", "Whether the component is healthy."),
            Column::string("Message", "The health check message."),
            Column::string("Error", "The health check error."),
        ],
        strategy: &ComponentStatuses,
        verbs: &["get", "list"],
        deprecation_warning: "v1 ComponentStatus is deprecated in v1.19+".into(),
        is_computed: true,
        ..Kind::built_in("", "ComponentStatus", "componentstatuses")
    }
}

struct ComponentStatuses;

impl Strategy for ComponentStatuses {
    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let health = items(object, "conditions").iter().find(|condition| str_field(condition, "type") == "Healthy");
        let health_field = |key: &str| health.map(|health| str_field(health, key)).unwrap_or_default();
        let status = if health_field("status") == "True" { "Healthy" } else { "Unhealthy" };
        vec![status.into(), health_field("message").into(), health_field("error").into()]
    }
}
