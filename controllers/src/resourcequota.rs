//! ResourceQuota usage. Admission in the API server charges new objects; this recomputes usage when limits change,
//! objects are deleted, or pods end or are resized. Pure.

pub(crate) mod controller;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::meta::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use kinds::{
    kind::Kind,
    policy::quota::{
        Amounts, DEVICE_CLASSES, RESOURCE_CLAIMS, amounts, consumer_of, extended_resource_usage, grace_period_end,
        matches_scopes, usage,
    },
};
use serde_json::{Map, Value, json};

use crate::framework::plan::{Plan, Step, Write, value};

/// The observed state of one ResourceQuota.
pub struct Input<'a> {
    pub quota: &'a ResourceQuota,
    /// The counted objects, listed after the quota was read. An object admitted in between updates the quota, so the
    /// status write conflicts.
    pub objects: &'a [(Arc<Kind>, Vec<Value>)],
    pub now: Timestamp,
}

impl Input<'_> {
    fn objects_of(&self, resource: (&str, &str)) -> &[Value] {
        self.objects
            .iter()
            .find(|(kind, _)| (&*kind.group, &*kind.plural) == resource)
            .map_or(&[], |(_, objects)| objects)
    }
}

/// Returns whether `spec.hard` differs from `status.hard`.
pub fn needs_sync(quota: &ResourceQuota) -> bool {
    let limits = |hard: Option<&_>| amounts(&json!({"hard": hard.map(value)}), "hard");
    let desired = limits(quota.spec.as_ref().and_then(|spec| spec.hard.as_ref()));
    desired != limits(quota.status.as_ref().and_then(|status| status.hard.as_ref()))
}

/// Returns the group and plural of each resource that a quota counts.
pub fn counted_resources(quota: &ResourceQuota) -> BTreeSet<(&str, &str)> {
    let mut hard = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    let mut counted: BTreeSet<_> = hard.clone().map(|(resource, _)| consumer_of(resource)).collect();
    if hard.any(|(resource, _)| resource.starts_with("requests.") && resource.contains('/')) {
        counted.extend([RESOURCE_CLAIMS, DEVICE_CLASSES]);
    }
    counted
}

/// Whether the objects of a kind can change a quota's usage.
pub fn counts(quota: &ResourceQuota, kind: &Kind) -> bool {
    counted_resources(quota).contains(&(&*kind.group, &*kind.plural))
}

pub fn plan(input: &Input<'_>) -> Plan {
    let (spec, old) = (value(&input.quota.spec), value(&input.quota.status));
    let (hard, now) = (amounts(&spec, "hard"), input.now.as_second());
    let mut used: Amounts = hard.keys().map(|resource| (resource.clone(), Quantity::ZERO)).collect();
    // A terminating pod stops counting when its grace period ends, so requeue for the earliest such time.
    let mut next_expiry: Option<i64> = None;
    for (kind, objects) in input.objects {
        for object in objects.iter().filter(|object| matches_scopes(&spec, kind, object)) {
            let mut amounts = usage(kind, object, now);
            if (&*kind.group, &*kind.plural) == RESOURCE_CLAIMS {
                amounts.extend(extended_resource_usage(
                    object,
                    input.objects_of(DEVICE_CLASSES),
                    input.objects_of(("", "pods")),
                    now,
                ));
            }
            for (resource, amount) in amounts {
                if let Some(sum) = used.get_mut(&resource) {
                    *sum = *sum + amount;
                }
            }
            next_expiry = next_expiry.into_iter().chain(grace_period_end(object).filter(|end| *end > now)).min();
        }
    }
    let wait = next_expiry.and_then(|end| u64::try_from(end - now).ok()).map(Duration::from_secs);
    let plan = Plan::nothing().requeue_after(wait);
    if amounts(&old, "hard") == hard && amounts(&old, "used") == used {
        return plan;
    }
    let used: Map<String, Value> = used.into_iter().map(|(name, amount)| (name, amount.to_string().into())).collect();
    let new = json!({"hard": spec["hard"], "used": used});
    plan.then(Step::parallel(Write::status(input.quota, &old, &new).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use kinds::catalog::core;

    use super::*;
    use crate::{framework::plan::Action, testing::at};

    fn quota(status: Value) -> ResourceQuota {
        let quota = json!({"metadata": {"name": "q", "namespace": "n", "resourceVersion": "7"},
            "spec": {"hard": {"pods": "2", "requests.cpu": "1", "secrets": "5"}}, "status": status});
        serde_json::from_value(quota).expect("a quota")
    }

    #[test]
    fn only_counted_kinds_need_a_recount() {
        let quota = quota(json!({}));
        assert_eq!(["pods", "secrets", "configmaps"].map(|plural| counts(&quota, core(plural))), [true, true, false]);
    }

    #[test]
    fn computes_usage() {
        let uncounted = quota(json!({}));
        assert!(needs_sync(&uncounted));
        assert_eq!(counted_resources(&uncounted), BTreeSet::from([("", "pods"), ("", "secrets")]));
        let pod = json!({"spec": {"containers": [{"resources": {"requests": {"cpu": "300m"}}}]}});
        let mut terminating = pod.clone();
        terminating["metadata"] =
            json!({"deletionTimestamp": "1970-01-01T00:01:00Z", "deletionGracePeriodSeconds": 30});
        let objects = [(core("pods").clone(), vec![pod, terminating]), (core("secrets").clone(), vec![Value::Null])];
        let plan = |quota: &ResourceQuota, now| plan(&Input { quota, objects: &objects, now: at(now) });

        // The terminating pod stops counting at second 91, just after its deletion time (60) plus its grace period.
        let first = plan(&uncounted, 80);
        let Some(Action::Merge { patch, .. }) = first.writes().next().map(|write| &write.action) else {
            panic!("a patch: {first:?}")
        };
        assert_eq!(patch["status"]["used"], json!({"pods": "2", "requests.cpu": "600m", "secrets": "1"}));
        assert_eq!((&patch["metadata"]["resourceVersion"], first.after), (&json!("7"), Some(Duration::from_secs(11))));

        let counted = quota(patch["status"].clone());
        assert!(!needs_sync(&counted));
        assert_eq!(plan(&counted, 80).writes().count(), 0);
        let later = plan(&counted, 91);
        assert_eq!((later.writes().count(), later.after), (1, None), "a pod that should be gone is not counted");
    }
}
