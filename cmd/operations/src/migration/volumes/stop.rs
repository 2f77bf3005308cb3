//! Stops the source's workloads that use the copied claims, and starts them again.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::{json::items, meta};
use reporting::{Context, Error, Reporter, Result, bail, ensure, one_line};
use reqwest::StatusCode;
use serde_json::{Value, json};

use super::{plan::VolumePlan, reader_pod, workloads};
use crate::{
    cluster::Cluster,
    migration::{ObjectId, object::GroupKind, plan::FIELD_MANAGER, served_kind, source::namespace},
};

/// Added to the longest grace period. It also lets a short Job of a CronJob finish.
const STOP_MARGIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const NOTABLE_WAIT: Duration = Duration::from_secs(3);
const SUSPEND_ADVICE: &str = "suspend the GitOps controller, autoscaler or operator that manages it";
const POD: GroupKind<'static> = ("", "Pod");

/// The users of the claims, when none of them ran.
pub(super) struct Stopped(BTreeMap<ObjectId, (String, i64)>);

/// Returns once no pod uses the claims.
pub(super) async fn stop(source: &Cluster, plan: &VolumePlan, reporter: &Reporter) -> Result<Stopped> {
    for workload in &plan.stops {
        retry(RETRY_PERIOD, reporter, || stop_workload(source, workload)).await?;
        reporter.info(format!("stopped {} in the source", ObjectId::of(workload)));
    }
    let started = Instant::now();
    let mut is_reported = false;
    loop {
        let objects = list_users(source, plan).await?;
        let users = workloads::users(&objects, &plan.claims());
        if let Some(workload) = users.workloads.first() {
            bail!("{} was started again in the source: {SUSPEND_ADVICE}", ObjectId::of(workload));
        }
        let grace_period = |pod: &Value| pod["spec"]["terminationGracePeriodSeconds"].as_u64().unwrap_or_default();
        let Some(pod) = users.pods.into_iter().max_by_key(|pod| grace_period(pod)) else {
            return Ok(Stopped(workloads::generations(&objects, &plan.claims())));
        };
        let timeout = Duration::from_secs(grace_period(pod)).saturating_add(STOP_MARGIN);
        let pod = ObjectId::of(pod);
        ensure!(started.elapsed() < timeout, "{pod} still runs in the source: wait for it, or {SUSPEND_ADVICE}");
        if !is_reported && started.elapsed() >= NOTABLE_WAIT {
            is_reported = true;
            reporter.info(format!("waiting up to {} s for {pod} to end in the source", timeout.as_secs()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fails if another client has started a user of the claims since the stop, even if that has ended again.
pub(super) async fn check_still_stopped(source: &Cluster, plan: &VolumePlan, before: &Stopped) -> Result<()> {
    let now = workloads::generations(&list_users(source, plan).await?, &plan.claims());
    match now.iter().find(|(id, generation)| before.0.get(id) != Some(generation)) {
        Some((id, _)) => bail!("{id} was changed in the source during the copy: {SUSPEND_ADVICE}"),
        None => Ok(()),
    }
}

async fn list_users(source: &Cluster, plan: &VolumePlan) -> Result<Vec<Value>> {
    list(source, &[&workloads::KINDS[..], &[POD]].concat(), plan.namespaces()).await
}

/// Starts every workload that an import has stopped, in `namespaces` or else in all. Returns their number.
pub async fn start(source: AdminClient, namespaces: &[String], reporter: &Reporter) -> Result<usize> {
    let source = Cluster::connect(source).await?;
    for name in namespaces {
        ensure!(source.get(&namespace(name)).await?.is_some(), "--namespace: the source has no namespace {name}");
    }
    let namespaces = if namespaces.is_empty() { vec![""] } else { namespaces.iter().map(String::as_str).collect() };
    // They could keep a disk attached to another node.
    for namespace in &namespaces {
        if let Err(error) = reader_pod::remove_all(&source, namespace).await {
            reporter.warning(one_line(&error));
        }
    }
    let mut started = 0;
    let mut failed = 0;
    for workload in list(&source, &workloads::KINDS, namespaces).await? {
        let Some(patch) = workloads::start_patch(&workload) else { continue };
        if let Err(error) = source.merge_patch_as(&workload, &patch, FIELD_MANAGER).await {
            reporter.failure(format!("error: {}", one_line(&error)));
            failed += 1;
            continue;
        }
        reporter.info(format!("started {}", ObjectId::of(&workload)));
        started += 1;
        if let Err(error) = retry(RETRY_PERIOD, reporter, || release_fields(&source, &workload)).await {
            reporter.warning(one_line(&error));
        }
    }
    ensure!(failed == 0, "not all workloads have started: fix the causes above, and run this again");
    Ok(started)
}

async fn stop_workload(source: &Cluster, planned: &Value) -> Result<()> {
    let Some(workload) = source.get(planned).await?.filter(workloads::is_running) else { return Ok(()) };
    let patch = workloads::stop_patch(&workload);
    source.merge_patch_as(&workload, &patch, FIELD_MANAGER).await.map_err(retry_conflict)
}

/// The next server-side apply, as by Helm, would conflict with the import about the fields that it has set.
async fn release_fields(source: &Cluster, workload: &Value) -> Result<()> {
    let workload = source.get(workload).await?.context("the workload was deleted")?;
    let mut managers = items(&workload["metadata"], "managedFields").to_vec();
    managers.retain(|entry| entry["manager"] != FIELD_MANAGER);
    let patch = json!({"metadata": {"resourceVersion": meta::resource_version(&workload), "managedFields": managers}});
    source.merge_patch(&workload, &patch).await.map_err(retry_conflict)
}

fn retry_conflict(error: Error) -> Error {
    if error.status() == Some(StatusCode::CONFLICT) { error.into_temporary() } else { error }
}

async fn list<'a>(
    source: &Cluster,
    kinds: &[GroupKind<'_>],
    namespaces: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for namespace in namespaces {
        for kind in kinds {
            if let Some(resource) = source.resources.iter().find(|resource| served_kind(resource) == *kind) {
                objects.extend(source.list(resource, namespace).await?);
            }
        }
    }
    Ok(objects)
}
