//! Event: a report of something that happened to an object.

use std::time::Duration;

use api::{
    json::{int, non_empty_str, set_default, str_field},
    meta::{self, time},
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::{
    kind::{FinalizerNames, GarbageCollection, GenerateNameCheck, Kind, Strategy, cow_strs},
    table::Column,
};

mod alias;

pub use alias::kind as event_v1;

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["ev"]),
        columns: columns(),
        selectable_fields: cow_strs(&[
            "involvedObject.kind",
            "involvedObject.namespace",
            "involvedObject.name",
            "involvedObject.uid",
            "involvedObject.apiVersion",
            "involvedObject.resourceVersion",
            "involvedObject.fieldPath",
            "reason",
            "type",
            "reportingComponent",
        ]),
        strategy: &Events,
        create_on_update: true,
        name_rule: names::path_segment,
        generate_name_check: GenerateNameCheck::Never,
        finalizers: FinalizerNames::Unrestricted,
        garbage_collection: GarbageCollection::Unsupported,
        ..Kind::built_in("", "Event", "events")
    }
}

fn columns() -> Vec<Column> {
    vec![
        Column::string("Last Seen", "Time since it last happened."),
        Column::string("Type", "Normal or Warning.").string_at("/type"),
        Column::string("Reason", "A short, machine-readable reason.").string_at("/reason"),
        Column::string("Object", "The object that the event is about."),
        Column::string("Subobject", "The part of the object.").string_at("/involvedObject/fieldPath").wide(),
        Column::string("Source", "The reporting component.").wide(),
        Column::string("Message", "What happened."),
        Column::string("First Seen", "Time since it first happened.").wide(),
        Column::string("Count", "How often it happened.").wide(),
        Column::name().wide(),
    ]
}

struct Events;

impl Strategy for Events {
    /// Kubernetes' default event TTL.
    fn ttl(&self, _object: &Value) -> Option<Duration> {
        Some(Duration::from_secs(3600))
    }

    fn default(&self, object: &mut Value) {
        for key in ["reportingComponent", "reportingInstance"] {
            set_default(object, key, "");
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        validate_involved_namespace(errors, object);
        if has_event_time(object) {
            validate_reporting_fields(errors, object);
        }
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let first = non_empty_str(object, "firstTimestamp").unwrap_or_else(|| str_field(object, "eventTime"));
        let first = time::age(first, now);
        let (last, count) = last_seen(object, &first, now);
        let involved = &object["involvedObject"];
        let target = format!("{}/{}", str_field(involved, "kind").to_lowercase(), str_field(involved, "name"));
        vec![
            last.into(),
            target.into(),
            source(object).into(),
            str_field(object, "message").trim().into(),
            first.into(),
            count.into(),
        ]
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        let component =
            || non_empty_str(&object["source"], "component").unwrap_or_else(|| str_field(object, "reportingComponent"));
        (path == "source").then(|| component().to_owned())
    }
}

/// Returns whether this is a new-style event, with an `eventTime`.
fn has_event_time(object: &Value) -> bool {
    !str_field(object, "eventTime").is_empty()
}

/// Length limits of a new-style event's machine-readable fields and its message.
const MAX_FIELD_LEN: usize = 128;
const MAX_MESSAGE_LEN: usize = 1024;

fn validate_reporting_fields(errors: &mut Errors, object: &Value) {
    const DETAIL: &str = "the event has an `eventTime`";
    let path = Path::root("reportingComponent");
    let name = str_field(object, "reportingComponent");
    if name.is_empty() {
        errors.required(&path, DETAIL);
    }
    errors.invalid_each(&path, name, names::qualified_name(name));
    const MESSAGE: &str = "message";
    for key in ["reportingInstance", "action", "reason", MESSAGE] {
        let (path, value) = (Path::root(key), str_field(object, key));
        let limit = if key == MESSAGE { MAX_MESSAGE_LEN } else { MAX_FIELD_LEN };
        if value.is_empty() && key != MESSAGE {
            errors.required(&path, DETAIL);
        } else if value.len() > limit {
            errors.invalid_str(&path, value, &format!("can have at most {limit} bytes"));
        }
    }
}

/// An event must be in its object's namespace, or in `default` for cluster-scoped objects. New-style events may also be
/// in `kube-system`, and those about namespaced objects anywhere.
fn validate_involved_namespace(errors: &mut Errors, object: &Value) {
    let path = Path::root("involvedObject");
    let involved = str_field(&object["involvedObject"], "namespace");
    let event_namespace = meta::namespace(object);
    let is_valid = match involved {
        "" => matches!(event_namespace, "default" | "") || event_namespace == "kube-system" && has_event_time(object),
        _ => involved == event_namespace || has_event_time(object),
    };
    if !is_valid {
        errors.invalid_str(&path.child("namespace"), involved, "does not match event.namespace");
    }
}

/// Returns the last-seen age and the count, preferring the series over the legacy fields.
fn last_seen(object: &Value, first: &str, now: i64) -> (String, i64) {
    if let Some(series) = object.get("series").filter(|series| series.is_object()) {
        return (time::age(str_field(series, "lastObservedTime"), now), int(series, "count").unwrap_or_default());
    }
    let last = match non_empty_str(object, "lastTimestamp") {
        Some(last) => time::age(last, now),
        None => first.to_owned(),
    };
    // An event without a count happened once.
    (last, int(object, "count").filter(|count| *count > 0).unwrap_or(1))
}

/// `kubelet, node-1`
fn source(object: &Value) -> String {
    let component =
        non_empty_str(&object["source"], "component").unwrap_or_else(|| str_field(object, "reportingComponent"));
    let instance = non_empty_str(&object["source"], "host").unwrap_or_else(|| str_field(object, "reportingInstance"));
    if instance.is_empty() { component.to_owned() } else { format!("{component}, {instance}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn table_shows_times_object_and_source() {
        let object = json!({"metadata": {"name": "e"}, "type": "Normal", "reason": "Pulled", "message": "done \n",
            "involvedObject": {"kind": "Pod", "name": "p", "fieldPath": "spec.containers{c}"}, "count": 3,
            "firstTimestamp": time::rfc3339(0), "lastTimestamp": time::rfc3339(60),
            "source": {"component": "kubelet", "host": "n"}});
        let cells: Vec<String> =
            table::cells(&kind(), &object, 90).iter().map(|v| v.to_string().replace('"', "")).collect();
        assert_eq!(
            cells,
            ["30s", "Normal", "Pulled", "pod/p", "spec.containers{c}", "kubelet, n", "done", "90s", "3", "e"]
        );
        assert_eq!(kind().field(&object, "involvedObject.name").as_deref(), Some("p"));
        assert_eq!(kind().field(&object, "source").as_deref(), Some("kubelet"));
        assert_eq!(kind().field(&object, "spec.x"), None);
    }

    #[test]
    fn namespace_must_match_object() {
        for (namespace, involved, error_count) in [("a", "a", 0), ("default", "", 0), ("a", "b", 1), ("a", "", 1)] {
            let object = json!({"metadata": {"name": "e", "namespace": namespace},
                "involvedObject": {"namespace": involved}});
            assert_eq!(kind().validate(&object).len(), error_count, "{namespace} {involved}");
        }
    }

    #[test]
    fn validates_new_style_events() {
        let (long, longer) = ("a".repeat(MAX_FIELD_LEN + 1), "a".repeat(MAX_MESSAGE_LEN + 1));
        for (key, value, expected) in [
            ("reportingComponent", "", "reportingComponent"),
            ("reportingComponent", "A b", "reportingComponent"),
            ("reportingInstance", long.as_str(), "reportingInstance"),
            ("action", "", "action"),
            ("reason", long.as_str(), "reason"),
            ("message", long.as_str(), ""),
            ("message", longer.as_str(), "message"),
        ] {
            let mut object = json!({"metadata": {"name": "e", "namespace": "a"}, "involvedObject": {"namespace": "b"},
                "eventTime": time::rfc3339_micro(0), "reportingComponent": "a.io/b", "reportingInstance": "c",
                "action": "Pull", "reason": "Pulled"});
            object[key] = value.into();
            let mut fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
            fields.dedup();
            assert_eq!(fields.join(" "), expected, "{key} {value}");
        }
    }

    #[test]
    fn table_uses_series_count() {
        let object = json!({"eventTime": time::rfc3339_micro(0),
            "series": {"count": 7, "lastObservedTime": time::rfc3339_micro(80_000_000)}});
        let row = table::cells(&kind(), &object, 90);
        assert_eq!((&row[0], &row[7], &row[8]), (&json!("10s"), &json!("90s"), &json!(7)));
    }
}
