//! FlowSchema status (API Priority and Fairness): sets `Dangling` if the priority level does not exist. Pure.

pub mod controller;

use api::conditions;
use jiff::Timestamp;
use k8s_openapi::{
    api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, FlowSchemaStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};

use crate::framework::plan::{Plan, Step, Write, value};

const DANGLING: &str = "Dangling";

pub fn priority_level_name(schema: &FlowSchema) -> &str {
    &schema.spec.priority_level_configuration.name
}

pub fn plan(schema: &FlowSchema, has_level: bool, now: Timestamp) -> Plan {
    let old = schema.status.clone().unwrap_or_default();
    let (status, reason, suffix) = if has_level {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };
    let mut new = FlowSchemaStatus { conditions: old.conditions.clone() };
    let conditions = new.conditions.get_or_insert_default();
    let name = priority_level_name(schema);
    let condition = FlowSchemaCondition {
        type_: DANGLING.to_owned(),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(format!(
            "This FlowSchema references the PriorityLevelConfiguration object named {name:?} {suffix}"
        )),
        last_transition_time: Some(Time(now)),
    };
    conditions::set_last(conditions, condition);
    Plan::nothing().then(Step::parallel(Write::status(schema, &value(&old), &value(&new)).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{TestCluster, at};

    #[test]
    fn sets_dangling_condition() {
        let spec = json!({"matchingPrecedence": 1, "priorityLevelConfiguration": {"name": "p"}});
        let schema = json!({"metadata": {"name": "a"}, "spec": spec});
        let mut cluster = TestCluster::with(&serde_json::from_value::<FlowSchema>(schema).expect("a schema"));
        for (has_level, expected) in [(false, "True"), (true, "False")] {
            cluster.settle(|cluster| plan(&cluster.one(), has_level, at(60)));
            let schema = cluster.one::<FlowSchema>();
            let conditions = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let statuses: Vec<_> = conditions.map(|condition| condition.status.as_deref()).collect();
            assert_eq!(statuses, [Some(expected)]);
        }
    }
}
