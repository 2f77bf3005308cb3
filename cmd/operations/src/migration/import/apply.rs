//! Makes the writes of an import. An object that fails does not stop the others, except that a NetworkPolicy holds
//! back the workloads of its namespace.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use api::{
    json::{items, str_field},
    meta,
};
use reqwest::StatusCode;
use serde_json::{Value, json};
use utils::text::escape;

use crate::{
    admin_client::{RequestError, status_of},
    operations::{
        cluster::Cluster,
        migration::{
            CRD, group_kind, order,
            order::Stage,
            plan::{Action, FIELD_MANAGER, Step},
            report::count,
        },
    },
    reporting::one_line::one_line,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Enough for a leader election, or for a controller to catch up.
const MAX_RETRIES_PER_OBJECT: usize = 20;
/// Keeps a lasting failure, such as a webhook that is down, from delaying every object.
const MAX_RETRIES: usize = 120;
const PROGRESS_INTERVAL_OBJECTS: usize = 200;

#[derive(Debug, thiserror::Error)]
#[error("CustomResourceDefinition {0} is not established: see its conditions")]
struct NotEstablished(String);

#[derive(Clone, Copy)]
enum Operation {
    Create,
    AwaitDefinition,
    RestoreOwnership,
}

struct Importer {
    cluster: Cluster,
    retries: usize,
    failures: usize,
    /// The namespaces in which a NetworkPolicy failed.
    unprotected: BTreeSet<String>,
}

/// Returns the number of objects that failed. Fails if the server stops responding.
pub async fn apply(cluster: Cluster, steps: &[&Step]) -> Result<usize> {
    let mut importer = Importer { cluster, retries: 0, failures: 0, unprotected: BTreeSet::new() };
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
                eprintln!("{done} of {}", count(steps.len()));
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
    /// Returns whether the object exists, and prints the cause if not.
    async fn create_unless_held_back(&mut self, step: &Step) -> Result<bool> {
        if step.action == Action::Create && is_held_back(&step.object, &self.unprotected) {
            let id = escape(&step.id.to_string());
            eprintln!("error: {id} is not created, since a NetworkPolicy of its namespace failed");
            self.failures += 1;
            return Ok(false);
        }
        let exists = self.run(Operation::Create, step).await?;
        if !exists && group_kind(&step.object) == ("networking.k8s.io", "NetworkPolicy") {
            self.unprotected.insert(step.id.namespace.clone());
        }
        Ok(exists)
    }

    /// Returns whether the operation succeeded, and prints the cause if not.
    async fn run(&mut self, operation: Operation, step: &Step) -> Result<bool> {
        let limit = MAX_RETRIES.min(self.retries + MAX_RETRIES_PER_OBJECT);
        let mut retries = self.retries;
        loop {
            let result = match operation {
                Operation::Create => self.create(step).await,
                Operation::AwaitDefinition => self.discover_definition(&step.object).await,
                Operation::RestoreOwnership => self.restore_ownership(step).await,
            };
            match result {
                Ok(()) => return Ok(true),
                Err(error) if is_disconnected(&error) => return Err(error),
                Err(error) if is_transient(&error) && retries < limit => retries += 1,
                Err(error) => {
                    eprintln!("error: {}", one_line(&error));
                    // Only retries that did not help count towards the total.
                    self.retries = retries;
                    self.failures += 1;
                    return Ok(false);
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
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

    async fn discover_definition(&mut self, crd: &Value) -> Result<()> {
        let current = self.cluster.get(crd).await?.unwrap_or_default();
        let is_established = |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";
        let pending = || NotEstablished(meta::name(crd).to_owned());
        ensure!(items(&current["status"], "conditions").iter().any(is_established), pending());
        for version in items(&crd["spec"], "versions").iter().filter(|version| version["served"] == true) {
            let api_version = api::resource::api_version(str_field(&crd["spec"], "group"), str_field(version, "name"));
            self.cluster.discover(&api_version).await.with_context(pending)?;
            let instance = json!({"apiVersion": api_version, "kind": crd["spec"]["names"]["kind"]});
            ensure!(self.cluster.resource(&instance).is_ok(), pending());
        }
        Ok(())
    }

    /// Restores the owner references and the field managers. Without its fields, the next server-side apply by Helm or
    /// a GitOps controller would conflict with the import.
    async fn restore_ownership(&self, step: &Step) -> Result<()> {
        let mut owners = Vec::new();
        for reference in step.owners.iter().filter(|reference| self.cluster.resource(reference).is_ok()) {
            let metadata = json!({"namespace": step.id.namespace, "name": reference["name"]});
            let owner = json!({"apiVersion": reference["apiVersion"], "kind": reference["kind"], "metadata": metadata});
            // With a missing or terminating owner, the garbage collector would delete the copy.
            if let Some(owner) = self.cluster.get(&owner).await?.filter(|it| meta::deletion_timestamp(it).is_none()) {
                let mut reference = reference.clone();
                reference["uid"] = meta::uid(&owner).into();
                owners.push(reference);
            }
        }
        // An empty list would leave the managers as they are. One empty entry clears them.
        let managers = if step.managers.is_empty() { json!([{}]) } else { json!(step.managers) };
        let mut patch = json!({"metadata": {"managedFields": managers}});
        if !owners.is_empty() {
            meta::set(&mut patch, "ownerReferences", owners);
        }
        self.cluster.merge_patch(&step.object, &patch).await
    }
}

/// Custom resources count as workloads, because their operators start pods.
fn is_held_back(object: &Value, unprotected: &BTreeSet<String>) -> bool {
    unprotected.contains(meta::namespace(object)) && matches!(order::stage(object), Stage::Workloads | Stage::Custom)
}

fn is_disconnected(error: &anyhow::Error) -> bool {
    error.is::<reqwest::Error>() || error.downcast_ref::<RequestError>().is_some_and(|error| error.status.is_none())
}

fn is_transient(error: &anyhow::Error) -> bool {
    error.is::<NotEstablished>()
        || status_of(error).is_some_and(|status| match status {
            // A pod is refused until its new namespace has a default ServiceAccount.
            StatusCode::FORBIDDEN => error.to_string().contains("service account"),
            status => status == StatusCode::CONFLICT || status.is_server_error(),
        })
}

#[cfg(test)]
mod tests {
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
