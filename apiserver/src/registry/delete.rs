//! Graceful deletion: grace periods, finalizers, preconditions and propagation policies. Pure.

use api::meta::{self, time};
use kinds::{
    kind::{GarbageCollection, Kind},
    status::Status,
};
use serde::Deserialize;
use serde_json::Value;

use crate::request::{info::RequestInfo, options::DryRun};

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    pub propagation_policy: Option<Propagation>,
    /// The deprecated form of `propagationPolicy`.
    pub orphan_dependents: Option<bool>,
    pub preconditions: Option<Preconditions>,
    pub dry_run: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preconditions {
    pub uid: Option<String>,
    pub resource_version: Option<String>,
}

impl DeleteOptions {
    /// Dry run may be requested in the query or in the options.
    pub fn dry_run(&self, from_query: DryRun) -> DryRun {
        if self.dry_run.iter().any(|d| d == "All") { DryRun::All } else { from_query }
    }

    /// The propagation policy, if specified.
    fn policy(&self) -> Option<Propagation> {
        let from_orphan_dependents = |orphan| if orphan { Propagation::Orphan } else { Propagation::Background };
        self.propagation_policy.or(self.orphan_dependents.map(from_orphan_dependents))
    }

    /// Warns about dependents that are orphaned by default.
    pub fn warning(&self, kind: &Kind) -> Option<String> {
        (kind.garbage_collection == GarbageCollection::OrphanAndWarn && self.policy().is_none()).then(|| {
            format!(
                "dependents are preserved by default when {} are deleted; set propagationPolicy=Background to delete them too, or \
                 propagationPolicy=Orphan to suppress this warning",
                kind.plural
            )
        })
    }
}

/// Whether a delete removes the object at once, without marking it.
pub fn is_immediate(kind: &Kind, old: &Value, options: &DeleteOptions) -> Result<bool, Status> {
    check_preconditions(kind, old, options.preconditions.as_ref())?;
    // Some kinds add a finalizer on deletion. Running the strategy on an empty object reveals it without a copy.
    let mut empty_object = Value::Null;
    kind.strategy.prepare_delete(&mut empty_object);
    let is_blocked =
        |object: &Value| meta::finalizers(object).next().is_some() || kind.strategy.blocks_deletion(object);
    let is_marked = meta::deletion_timestamp(old).is_some();
    let waits = is_marked || is_blocked(&empty_object) || is_blocked(old) || grace_period(kind, old, options) != 0;
    Ok(!waits && finalizers(kind, old, options).is_empty())
}

/// Returns the grace period in seconds.
fn grace_period(kind: &Kind, old: &Value, options: &DeleteOptions) -> i64 {
    // A negative period means one second, as in Kubernetes.
    let requested = options.grace_period_seconds.map(|s| if s < 0 { 1 } else { s });
    kind.strategy.grace_period(old, requested)
}

/// Returns the object marked for deletion.
pub fn mark(kind: &Kind, old: &Value, options: &DeleteOptions, now: i64) -> Result<Value, Status> {
    check_preconditions(kind, old, options.preconditions.as_ref())?;
    let mut new = old.clone();
    meta::set_finalizers(&mut new, finalizers(kind, old, options));
    let grace = grace_period(kind, old, options);

    let deletion_time = meta::deletion_timestamp(old).and_then(time::parse);
    let current_grace = meta::deletion_grace_period(old).unwrap_or(0);
    match deletion_time {
        // A later request can only shorten the grace period.
        Some(_) if grace >= current_grace => {}
        previous => {
            // Saturating, because the client may send any grace period.
            let end = now.saturating_add(grace);
            meta::set(&mut new, "deletionTimestamp", time::rfc3339(previous.map_or(end, |deadline| deadline.min(end))));
            meta::set(&mut new, "deletionGracePeriodSeconds", grace);
            let generation = meta::generation(old);
            if previous.is_none() && generation > 0 {
                meta::set_generation(&mut new, generation.saturating_add(1));
            }
        }
    }
    kind.strategy.prepare_delete(&mut new);
    Ok(new)
}

fn check_preconditions(kind: &Kind, old: &Value, preconditions: Option<&Preconditions>) -> Result<(), Status> {
    let Some(preconditions) = preconditions else { return Ok(()) };
    let fail = |field: &str, expected: &str, found: &str| {
        let message =
            format!("Precondition failed: {field} in precondition: {expected}, {field} in object meta: {found}");
        Status::conflict_because(kind, meta::name(old), &message)
    };
    match &preconditions.uid {
        Some(uid) if uid != meta::uid(old) => return Err(fail("UID", uid, meta::uid(old))),
        _ => {}
    }
    match &preconditions.resource_version {
        Some(version) if version != meta::resource_version(old) => {
            Err(fail("ResourceVersion", version, meta::resource_version(old)))
        }
        _ => Ok(()),
    }
}

/// Encodes the propagation policy as a finalizer for the garbage collector.
fn finalizers(kind: &Kind, old: &Value, options: &DeleteOptions) -> Vec<String> {
    let has_gc_finalizer = meta::has_finalizer(old, ORPHAN) || meta::has_finalizer(old, FOREGROUND);
    let policy = match (kind.garbage_collection, options.policy()) {
        (GarbageCollection::Unsupported, _) => Some(Propagation::Background),
        (GarbageCollection::OrphanDependents | GarbageCollection::OrphanAndWarn, None) if !has_gc_finalizer => {
            Some(Propagation::Orphan)
        }
        (_, policy) => policy,
    };
    let mut list: Vec<String> = meta::finalizers(old).map(str::to_owned).collect();
    let Some(policy) = policy else { return list };
    list.retain(|f| f != ORPHAN && f != FOREGROUND);
    match policy {
        Propagation::Orphan => list.push(ORPHAN.into()),
        Propagation::Foreground => list.push(FOREGROUND.into()),
        Propagation::Background => {}
    }
    list
}

/// Rejects the deletion of system objects.
pub fn reject_protected(target: &RequestInfo) -> Result<(), Status> {
    if target.kind.protected_names.contains(&target.name.as_str()) {
        let message = format!("this {} may not be deleted", target.kind.singular);
        return Err(Status::forbidden(&target.kind, &target.name, &message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kinds::catalog::{built_in, core};
    use serde_json::json;

    use super::*;
    use crate::registry::prepare::is_finished;

    const NOW: i64 = 1_700_000_000;

    fn stored(mut object: Value) -> Value {
        let metadata = json!({"uid": "u", "resourceVersion": "7", "name": "a", "namespace": "n"});
        for (key, value) in metadata.as_object().unwrap() {
            object["metadata"].as_object_mut().unwrap().entry(key).or_insert(value.clone());
        }
        object
    }

    /// Returns `None` if the object is removed at once.
    fn run(plural: &str, object: &Value, options: DeleteOptions) -> Option<Value> {
        let marked = mark(core(plural), object, &options, NOW).unwrap();
        (!is_finished(core(plural), &marked)).then_some(marked)
    }

    #[test]
    fn only_finalizers_delay_deletion() {
        let plain = stored(json!({"metadata": {}}));
        let with_finalizer = stored(json!({"metadata": {"finalizers": ["x"]}}));
        assert_eq!(run("configmaps", &plain, DeleteOptions::default()), None);
        let marked = run("configmaps", &with_finalizer, DeleteOptions::default()).expect("a finalizer holds it");
        assert_eq!(meta::deletion_timestamp(&marked), Some("2023-11-14T22:13:20Z"));
        assert_eq!(run("configmaps", &marked, DeleteOptions::default()), Some(marked), "a second one changes nothing");
        for (policy, want) in [(Propagation::Foreground, FOREGROUND), (Propagation::Orphan, ORPHAN)] {
            let options = DeleteOptions { propagation_policy: Some(policy), ..DeleteOptions::default() };
            let marked = run("configmaps", &plain, options).expect("the garbage collector's finalizer delays deletion");
            assert!(meta::has_finalizer(&marked, want));
        }
    }

    #[test]
    fn immediate_deletion_agrees_with_marking() {
        let crd_kind = built_in().by_plural("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        let on_a_node = json!({"metadata": {}, "spec": {"nodeName": "a", "terminationGracePeriodSeconds": 30}});
        for (kind, object, propagation_policy, is_removed) in [
            (core("configmaps"), json!({"metadata": {}}), None, true),
            (core("configmaps"), json!({"metadata": {"finalizers": ["x"]}}), None, false),
            (core("configmaps"), json!({"metadata": {}}), Some(Propagation::Foreground), false),
            (core("pods"), json!({"metadata": {}}), None, true),
            (core("pods"), on_a_node, None, false),
            (core("namespaces"), json!({"metadata": {}, "spec": {"finalizers": ["kubernetes"]}}), None, false),
            (crd_kind.expect("definitions are served"), json!({"metadata": {}}), None, false),
        ] {
            let (object, options) = (stored(object), DeleteOptions { propagation_policy, ..DeleteOptions::default() });
            let remains = !is_finished(kind, &mark(kind, &object, &options, NOW).unwrap());
            assert_eq!(
                (is_immediate(kind, &object, &options).unwrap(), remains),
                (is_removed, !is_removed),
                "{object}"
            );
        }
    }

    #[test]
    fn job_pods_are_orphaned_by_default() {
        let jobs = built_in().by_plural("batch", "v1", "jobs").expect("jobs are served");
        let object = stored(json!({"metadata": {}}));
        for (propagation_policy, is_orphaned) in [(None, true), (Some(Propagation::Background), false)] {
            let options = DeleteOptions { propagation_policy, ..DeleteOptions::default() };
            let marked = mark(jobs, &object, &options, NOW).unwrap();
            assert_eq!(
                (meta::has_finalizer(&marked, ORPHAN), options.warning(jobs).is_some()),
                (is_orphaned, is_orphaned)
            );
        }
    }

    #[test]
    fn checks_preconditions() {
        let object = stored(json!({"metadata": {}}));
        for (uid, version, ok) in [("u", "7", true), ("v", "7", false), ("u", "8", false)] {
            let preconditions = Preconditions { uid: Some(uid.into()), resource_version: Some(version.into()) };
            let options = DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() };
            assert_eq!(mark(core("configmaps"), &object, &options, NOW).is_ok(), ok, "{uid} {version}");
        }
    }

    #[test]
    fn scheduled_pods_get_grace_period() {
        let pod = |node: &str| {
            stored(
                json!({"metadata": {"generation": 1}, "spec": {"nodeName": node, "terminationGracePeriodSeconds": 30}, "status": {"phase": "Running"}}),
            )
        };
        let run = |object: &Value, grace: Option<i64>| {
            run("pods", object, DeleteOptions { grace_period_seconds: grace, ..DeleteOptions::default() })
        };
        assert_eq!(run(&pod(""), None), None);
        assert_eq!(run(&pod("a"), Some(0)), None);
        let marked = run(&pod("a"), None).expect("a scheduled pod terminates gracefully");
        assert_eq!(meta::deletion_timestamp(&marked), Some("2023-11-14T22:13:50Z"));
        assert_eq!((meta::deletion_grace_period(&marked), meta::generation(&marked)), (Some(30), 2));
        assert_eq!(run(&marked, None).as_ref(), Some(&marked));
        assert_eq!(run(&marked, Some(60)).as_ref(), Some(&marked));
        let shorter = run(&marked, Some(5)).expect("a shorter period counts");
        assert_eq!(meta::deletion_grace_period(&shorter), Some(5));
        assert_eq!(run(&marked, Some(0)), None);
        for endless in [999_999_999_999, i64::MAX] {
            let marked = run(&pod("a"), Some(endless)).expect("a scheduled pod terminates gracefully");
            assert!(meta::deletion_timestamp(&marked).and_then(time::parse).is_some_and(|end| end > NOW), "{marked}");
        }
    }
}
