//! Records events for the settings of programs that are not installed. Pure, except for `controller`.

pub mod controller;

use std::{collections::BTreeSet, time::Duration};

use api::json::str_field;
use client::object;
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::ObjectReference, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kinds::kind::Kind;
use serde_json::Value;
use shared::foreign::{Consumer, IGNORED_REASON, Subject};

use crate::framework::{
    plan::{EventNote, Plan},
    pod_util::remaining,
};

/// A new object gets no warning for this long, because Helm creates a program's settings before its workloads.
const CREATION_GRACE: Duration = Duration::from_secs(5);

fn plan(kind: &Kind, found: &Value, installed: &BTreeSet<Consumer>, now: Timestamp) -> Plan {
    let metadata: ObjectMeta = object::from_value(&found["metadata"]).unwrap_or_default();
    let parameters = object::from_value(&found["parameters"]).ok();
    let controllers = [&found["provisioner"], &found["spec"]["controller"], &found["spec"]["controllerName"]];
    let subject = Subject {
        controller: controllers.into_iter().find_map(Value::as_str).unwrap_or_default(),
        parameters: parameters.as_ref(),
        ..subject(&kind.group, &kind.kind, &metadata)
    };
    let mut ignored = subject.foreign_settings();
    ignored.retain(|setting| !installed.contains(&setting.consumer));
    if ignored.is_empty() || metadata.deletion_timestamp.is_some() {
        return Plan::nothing();
    }
    let grace_left = metadata.creation_timestamp.and_then(|created| remaining(created.0, CREATION_GRACE, now));
    if grace_left.is_some() {
        return Plan::nothing().requeue_after(grace_left);
    }
    let regarding = ObjectReference {
        api_version: Some(str_field(found, "apiVersion").to_owned()),
        kind: Some(kind.kind.to_string()),
        namespace: metadata.namespace,
        name: metadata.name,
        uid: metadata.uid,
        ..ObjectReference::default()
    };
    ignored.iter().fold(Plan::nothing(), |plan, setting| {
        let message = format!("{}. {}", setting.cause(), setting.equivalent);
        plan.with_event(regarding.clone(), EventNote::warning(IGNORED_REASON, message))
    })
}

fn subject<'a>(group: &'a str, kind: &'a str, metadata: &'a ObjectMeta) -> Subject<'a> {
    Subject {
        group,
        kind,
        namespace: metadata.namespace.as_deref().unwrap_or_default(),
        name: metadata.name.as_deref().unwrap_or_default(),
        annotations: metadata.annotations.as_ref(),
        labels: metadata.labels.as_ref(),
        ..Subject::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, time};

    #[test]
    fn warns_after_the_grace_period_unless_the_program_is_installed() {
        let map = json!({"metadata": {"name": "tcp-services", "creationTimestamp": time(100)}});
        for (second, image, events, is_requeued) in
            [(101, "web", 0, true), (110, "web", 1, false), (110, "ingress-nginx/controller", 0, false)]
        {
            let installed = BTreeSet::from_iter(Consumer::of_image(image));
            let plan = plan(kinds::catalog::core("configmaps"), &map, &installed, at(second));
            assert_eq!((plan.events.len(), plan.after.is_some()), (events, is_requeued), "{second} {image}");
        }
    }
}
