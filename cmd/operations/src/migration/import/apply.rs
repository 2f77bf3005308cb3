//! Makes the writes of an import. An object that fails does not stop the others, except that a NetworkPolicy holds
//! back the workloads of its namespace, and the Ingress of an IngressRoute those of a lower priority.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use admin_client::{RETRY_PERIOD, retry};
use api::meta;
use reporting::{Cause, Context, Event, Reporter, Result, bail, one_line};
use reqwest::StatusCode;
use serde_json::Value;
use utils::text::escape;

use crate::{
    cluster::{Cluster, reference},
    migration::{
        CRD, definition, group_kind,
        order::{self, Stage},
        ownership,
        plan::{Action, FIELD_MANAGER, Step},
    },
};

/// Enough for a leader election, or for a controller to catch up.
const RETRY_PERIOD_PER_OBJECT: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL_OBJECTS: usize = 200;

#[derive(Clone, Copy)]
enum Operation {
    Create,
    AwaitDefinition,
    RestoreOwnership,
}

struct Importer {
    cluster: Cluster,
    reporter: Reporter,
    /// Keeps a lasting failure, such as a webhook that is down, from delaying every object.
    retry_time_left: Duration,
    failures: usize,
    /// The namespaces in which a NetworkPolicy failed.
    unprotected: BTreeSet<String>,
    has_conversion_failed: bool,
}

/// Returns the number of objects that failed. Fails if the server stops responding.
pub async fn apply(target: &Cluster, steps: &[&Step], reporter: &Reporter) -> Result<usize> {
    let cluster = Cluster { admin: target.admin.clone(), resources: target.resources.clone(), unavailable: Vec::new() };
    let mut importer = Importer {
        cluster,
        reporter: reporter.clone(),
        retry_time_left: RETRY_PERIOD,
        failures: 0,
        unprotected: BTreeSet::new(),
        has_conversion_failed: false,
    };
    let mut done = 0_usize;
    // Dependents are updated after their owners exist, but before a new webhook can refuse that.
    let (early, late) = steps.split_at(steps.partition_point(|step| order::stage(&step.object) < Stage::Admission));
    for batch in [early, late] {
        let mut dependents = Vec::new();
        for step in batch {
            let exists = importer.create_unless_held_back(step).await?
                && (group_kind(&step.object) != CRD || importer.run(Operation::AwaitDefinition, step).await?);
            if exists && step.owners.is_empty() {
                importer.run(Operation::RestoreOwnership, step).await?;
            } else if exists {
                dependents.push(step);
            }
            done += 1;
            if done.is_multiple_of(PROGRESS_INTERVAL_OBJECTS) {
                reporter.report(Event::ObjectsCopied { done, total: steps.len() });
            }
        }
        // Their owners may be held back. The next run resumes the objects that are left unfinished here.
        dependents.retain(|step| !importer.unprotected.contains(&step.id.namespace));
        for step in dependents {
            importer.run(Operation::RestoreOwnership, step).await?;
        }
    }
    Ok(importer.failures)
}

impl Importer {
    /// Returns whether the object exists, and reports the cause if not.
    async fn create_unless_held_back(&mut self, step: &Step) -> Result<bool> {
        let blocker = if is_held_back(&step.object, &self.unprotected) {
            Some("a NetworkPolicy of its namespace")
        } else {
            (step.is_converted && self.has_conversion_failed).then_some("a route of a higher priority")
        };
        let exists = match blocker.filter(|_| step.action == Action::Create) {
            Some(blocker) => {
                let id = escape(&step.id.to_string());
                self.reporter.failure(format!("error: {id} is not created, since {blocker} failed"));
                self.failures += 1;
                false
            }
            None => self.run(Operation::Create, step).await?,
        };
        self.has_conversion_failed |= step.is_converted && !exists;
        if !exists && group_kind(&step.object) == ("networking.k8s.io", "NetworkPolicy") {
            self.unprotected.insert(step.id.namespace.clone());
        }
        Ok(exists)
    }

    /// Returns whether the operation succeeded, and reports the cause if not.
    async fn run(&mut self, operation: Operation, step: &Step) -> Result<bool> {
        let started = Instant::now();
        let period = RETRY_PERIOD_PER_OBJECT.min(self.retry_time_left);
        match retry(period, &self.reporter, || self.attempt(operation, step)).await {
            Ok(Some(cluster)) => self.cluster = cluster,
            Ok(None) => {}
            Err(error) if error.connection_failure().is_some() || matches!(error.kind(), Cause::Credentials(_)) => {
                return Err(error);
            }
            Err(error) => {
                self.reporter.failure(format!("error: {}", one_line(&error)));
                // Only retries that did not help count towards the total.
                self.retry_time_left = self.retry_time_left.saturating_sub(started.elapsed());
                self.failures += 1;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the cluster if it has gained resources.
    async fn attempt(&self, operation: Operation, step: &Step) -> Result<Option<Cluster>> {
        // A pod is refused until a controller has given its new namespace a default ServiceAccount.
        let lacks_account = matches!(operation, Operation::Create) && self.lacks_service_account(&step.object).await;
        let result = match operation {
            Operation::Create => self.create(step).await.map(|()| None),
            Operation::AwaitDefinition => definition::discover(&self.cluster, &step.object).await,
            Operation::RestoreOwnership => {
                ownership::restore(&self.cluster, &step.object, &step.owners, &step.managers).await.map(|()| None)
            }
        };
        result.map_err(|error| match error.status() {
            Some(StatusCode::CONFLICT) => error.into_temporary(),
            Some(StatusCode::FORBIDDEN) if lacks_account => error.into_temporary(),
            _ => error,
        })
    }

    async fn lacks_service_account(&self, object: &Value) -> bool {
        let name = api::json::non_empty_str(&object["spec"], "serviceAccountName").unwrap_or("default");
        let account = reference("ServiceAccount", meta::namespace(object), name);
        group_kind(object) == ("", "Pod") && matches!(self.cluster.get(&account).await, Ok(None))
    }

    async fn create(&self, step: &Step) -> Result<()> {
        if step.action == Action::Create && self.cluster.create_as(&step.object, FIELD_MANAGER).await? {
            return Ok(());
        }
        // A controller may have created it since the plan was made.
        let existing = self.cluster.get(&step.object).await?;
        let existing = existing.with_context(|| format!("{} was deleted during the import", step.id))?;
        match step.action_for(&existing) {
            Action::Configure => {
                let mut patch = step.object.clone();
                meta::set(&mut patch, "resourceVersion", meta::resource_version(&existing));
                self.cluster.merge_patch(&step.object, &patch).await
            }
            Action::Conflict => bail!("{} was written by another client during the import, and was kept", step.id),
            _ => Ok(()),
        }
    }
}

/// Custom resources count as workloads, because their operators start pods.
fn is_held_back(object: &Value, unprotected: &BTreeSet<String>) -> bool {
    unprotected.contains(meta::namespace(object)) && matches!(order::stage(object), Stage::Workloads | Stage::Custom)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_network_policy_holds_back_the_workloads_of_its_namespace() {
        let unprotected = BTreeSet::from(["shop".to_owned()]);
        for (api_version, kind, namespace, expected) in [
            ("v1", "Pod", "shop", true),
            ("apps/v1", "Deployment", "shop", true),
            ("example.org/v1", "Database", "shop", true),
            ("apps/v1", "Deployment", "other", false),
            ("networking.k8s.io/v1", "NetworkPolicy", "shop", false),
        ] {
            let object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace}});
            assert_eq!(is_held_back(&object, &unprotected), expected, "{kind} in {namespace}");
        }
    }
}
