//! StorageVersionMigration: rewrites all objects of a resource in the current storage version and with the current
//! encryption key, then trims the CRD's `storedVersions`. Pure.

pub mod controller;

use std::{sync::Arc, time::Duration};

use api::conditions;
use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::storagemigration::v1::{StorageVersionMigration as Migration, StorageVersionMigrationStatus as Status},
    apimachinery::pkg::apis::meta::v1::{Condition, GroupResource, Time},
};

use crate::{
    crd::{ConditionUpdate, Crd, MIGRATING},
    framework::{
        plan::{Plan, Step, Write, value},
        pod_util::remaining,
    },
};

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// How long to wait for the resource, whose CRD may be created after the migration.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The result of one migration pass.
#[derive(Clone, Debug, PartialEq)]
pub enum Progress {
    /// The resource is not served.
    NotServed,
    /// Not started yet. All objects written up to this revision will be rewritten.
    Starting(u64),
    /// All of them have been rewritten.
    Done,
    Failed(String),
}

pub struct Input<'a> {
    pub migration: &'a Migration,
    pub progress: Progress,
    /// The resource's CRD, if any, with its storage version.
    pub crd: Option<(&'a Crd, &'a str)>,
    pub now: Timestamp,
}

pub fn resource(migration: &Migration) -> GroupResource {
    migration.spec.as_ref().map(|spec| spec.resource.clone()).unwrap_or_default()
}

fn has_condition(migration: &Migration, kind: &str) -> bool {
    let conditions = migration.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|condition| condition.type_ == kind && condition.status == "True")
}

/// Whether there is nothing left to do for a migration.
pub fn is_finished(migration: &Migration) -> bool {
    has_condition(migration, SUCCEEDED) || has_condition(migration, FAILED)
}

/// Returns whether a migration may run: one at a time per resource, a running one first, then the oldest.
pub fn is_next(migration: &Migration, migrations: &[Arc<Migration>]) -> bool {
    let rank = |candidate: &Migration| {
        let since = candidate.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (!has_condition(candidate, RUNNING), since, object::name(candidate).to_owned())
    };
    let competing =
        migrations.iter().filter(|candidate| !is_finished(candidate) && resource(candidate) == resource(migration));
    competing.map(|candidate| rank(candidate)).min().is_none_or(|first| first >= rank(migration))
}

/// Reports a migration's progress.
pub fn plan(input: &Input<'_>) -> Plan {
    let mut status = input.migration.status.clone().unwrap_or_default();
    let mut record = |kind: &str, is_true: bool, reason: &str, message: &str| {
        set_condition(&mut status, condition(input, kind, is_true, reason, message));
    };
    let (reason, message, is_running) = match &input.progress {
        Progress::NotServed => {
            let since = input.migration.metadata.creation_timestamp.as_ref().map_or(input.now, |time| time.0);
            if remaining(since, DISCOVERY_TIMEOUT, input.now).is_some() {
                return Plan::nothing().requeue_after(Some(POLL_INTERVAL));
            }
            record(FAILED, true, "MigrationFailed", "the resource does not exist or does not support list and patch");
            ("MigrationFailed", "there is nothing to migrate", false)
        }
        Progress::Starting(revision) => {
            record(RUNNING, true, "MigrationRunning", "objects are being migrated");
            status.resource_version = Some(revision.to_string());
            ("MigrationRunning", "objects are being migrated", true)
        }
        Progress::Done => {
            record(RUNNING, false, "MigrationCompleted", "all objects have been migrated");
            record(SUCCEEDED, true, "MigrationSucceeded", "all objects have been migrated");
            ("MigrationSucceeded", "all objects have been migrated", false)
        }
        Progress::Failed(error) => {
            record(RUNNING, false, "MigrationCompleted", "an object could not be migrated");
            record(FAILED, true, "MigrationFailed", error);
            ("MigrationFailed", "an object could not be migrated", false)
        }
    };
    let crd_write = input.crd.and_then(|(crd, stored)| {
        let mut status = crd.status.clone();
        // Trim `storedVersions` only if the CRD has not changed since the migration started, which `is_migrating`
        // checks. Otherwise some objects may be stored in yet another version.
        if input.progress == Progress::Done && crd.is_migrating() {
            status.stored_versions = Some(vec![stored.to_owned()]);
        }
        let update = ConditionUpdate { type_: MIGRATING, is_true: is_running, reason, message: message.to_owned() };
        crd.update_status(status, vec![update], input.now)
    });
    let old = value(&input.migration.status.clone().unwrap_or_default());
    let migration_write = Write::status(input.migration, &old, &value(&status));
    Plan::nothing()
        .then(Step::parallel(crd_write.into_iter().collect()))
        .then(Step::parallel(migration_write.into_iter().collect()))
}

fn condition(input: &Input<'_>, kind: &str, is_true: bool, reason: &str, message: &str) -> Condition {
    Condition {
        type_: kind.to_owned(),
        status: conditions::status(is_true).to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: input.migration.metadata.generation,
        last_transition_time: Time(input.now),
    }
}

fn set_condition(status: &mut Status, condition: Condition) {
    conditions::set_last(status.conditions.get_or_insert_default(), condition);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::testing::{TestCluster, at, time};

    fn migration(name: &str, created_at: i64, conditions: Value) -> Migration {
        let metadata = json!({"name": name, "generation": 1, "creationTimestamp": time(created_at)});
        let resource = json!({"group": "example.org", "resource": "widgets"});
        let status = json!({"conditions": conditions});
        from_value(json!({"metadata": metadata, "spec": {"resource": resource}, "status": status}))
            .expect("a migration")
    }

    #[test]
    fn runs_one_migration_at_a_time() {
        let is_true = |kind: &str| json!([{"type": kind, "status": "True", "reason": "R", "message": "", "lastTransitionTime": time(1)}]);
        let next = |migrations: &[Migration]| {
            let migrations: Vec<Arc<Migration>> = migrations.iter().cloned().map(Arc::new).collect();
            let next = migrations.iter().filter(|candidate| !is_finished(candidate) && is_next(candidate, &migrations));
            next.map(|candidate| object::name(&**candidate).to_owned()).collect::<Vec<_>>().join(" ")
        };
        let (old, new) = (migration("z", 1, json!([])), migration("a", 2, json!([])));
        assert_eq!(next(&[new.clone(), old.clone()]), "z");
        assert_eq!(next(&[migration("b", 3, is_true(RUNNING)), old.clone()]), "b");
        assert_eq!(next(&[migration("b", 0, is_true(SUCCEEDED)), new, old]), "z");
    }

    #[test]
    fn migration_trims_stored_versions() {
        let mut cluster = TestCluster::with(&migration("m", 1, json!([])));
        let spec = json!({"group": "example.org", "names": {"plural": "widgets", "kind": "Widget"}});
        let crd = json!({"metadata": {"name": "widgets.example.org", "generation": 2}, "spec": spec,
            "status": {"storedVersions": ["v1", "v2"]}});
        cluster.add(&from_value::<Crd>(crd).expect("a definition"));
        let settle = |cluster: &mut TestCluster, progress: Progress| {
            cluster.settle(|cluster| {
                let (migration, crd) = (cluster.one::<Migration>(), cluster.one::<Crd>());
                plan(&Input { migration: &migration, progress: progress.clone(), crd: Some((&crd, "v2")), now: at(9) })
            });
            (cluster.one::<Migration>(), cluster.one::<Crd>())
        };
        let (running, crd) = settle(&mut cluster, Progress::Starting(7));
        assert!(has_condition(&running, RUNNING) && crd.is_migrating());
        assert_eq!(running.status.as_ref().and_then(|status| status.resource_version.as_deref()), Some("7"));
        let (done, crd) = settle(&mut cluster, Progress::Done);
        assert!(is_finished(&done) && !has_condition(&done, RUNNING) && !crd.is_migrating());
        assert_eq!(crd.status.stored_versions, Some(vec!["v2".to_owned()]));
    }

    #[test]
    fn waits_for_resource_until_timeout() {
        for (now, expected) in [(30, (0, Some(POLL_INTERVAL))), (90, (1, None))] {
            let input = Input {
                migration: &migration("m", 1, json!([])),
                progress: Progress::NotServed,
                crd: None,
                now: at(now),
            };
            let plan = plan(&input);
            assert_eq!((plan.steps.len(), plan.after), expected);
        }
    }
}
