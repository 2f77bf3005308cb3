//! DeviceTaintRule: taints the DRA devices that match a selector.

use api::{json::str_field, meta::time};
use serde_json::Value;

use crate::{
    built_in::resource::common,
    kind::{Context, GenerateNameCheck, Kind, Scope, Strategy, Subresource, UpdateScope},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Key", "The key of the taint.").string_at("/spec/taint/key"),
            Column::string("Value", "The value of the taint.").string_at("/spec/taint/value"),
            Column::string("Effect", "The effect of the taint.").string_at("/spec/taint/effect"),
            Column::string("TimeAdded", "When the taint was added."),
            Column::age(),
        ],
        strategy: &DeviceTaintRules,
        requires_resource_version: true,
        generate_name_check: GenerateNameCheck::OnCreate,
        status_metadata_fields: &[],
        ..Kind::built_in("resource.k8s.io", "DeviceTaintRule", "devicetaintrules")
    }
}

struct DeviceTaintRules;

impl Strategy for DeviceTaintRules {
    fn prepare_create(&self, object: &mut Value, context: &Context<'_>) {
        if let Some(taint) = object.pointer_mut("/spec/taint") {
            common::default_time_added(taint, context.now);
        }
    }

    /// Resets `timeAdded` when the effect changes.
    fn prepare_update(&self, new: &mut Value, old: &Value, _scope: UpdateScope, context: &Context<'_>) {
        let (Some(new), Some(old)) = (new.pointer_mut("/spec/taint"), old.pointer("/spec/taint")) else { return };
        if new.get("effect") != old.get("effect")
            && new.get("timeAdded") == old.get("timeAdded")
            && let Some(fields) = new.as_object_mut()
        {
            fields.remove("timeAdded");
        }
        common::default_time_added(new, context.now);
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        vec![time::age(str_field(&object["spec"]["taint"], "timeAdded"), now).into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    const NOW: i64 = 1_700_000_000;
    const CONTEXT: Context<'static> = Context { now: NOW, user: "", uid: "", groups: &[], extra: &[] };

    fn rule(spec: Value) -> Value {
        json!({"metadata": {"name": "a"}, "spec": spec})
    }

    #[test]
    fn validates_rules() {
        let taint = json!({"key": "a", "effect": "NoExecute"});
        let table = [
            (json!({"taint": taint}), ""),
            (json!({"taint": taint, "deviceSelector": {"driver": "d", "pool": "a/b", "device": "c"}}), ""),
            (
                json!({"taint": taint, "deviceSelector": {"driver": "", "pool": "A"}}),
                "spec.deviceSelector.driver spec.deviceSelector.pool",
            ),
            (json!({"taint": {"effect": "Some", "value": "-"}}), "spec.taint.key spec.taint.value spec.taint.effect"),
        ];
        for (spec, expected) in table {
            let mut fields: Vec<String> = kind().validate(&rule(spec)).into_iter().map(|cause| cause.field).collect();
            fields.dedup();
            assert_eq!(fields.join(" "), expected);
        }
    }

    #[test]
    fn effect_change_resets_time_added() {
        let mut old = rule(json!({"taint": {"key": "a", "effect": "None"}}));
        DeviceTaintRules.prepare_create(&mut old, &CONTEXT);
        assert_eq!(json!(table::cells(&kind(), &old, NOW + 5)[1..5]), json!(["a", "", "None", "5s"]));
        let later = Context { now: NOW + 60, ..CONTEXT };
        for (effect, age) in [("None", "60s"), ("NoSchedule", "0s")] {
            let mut new = old.clone();
            new["spec"]["taint"]["effect"] = effect.into();
            DeviceTaintRules.prepare_update(&mut new, &old, UpdateScope::Main, &later);
            assert_eq!(table::cells(&kind(), &new, later.now)[4], age);
        }
    }
}
