//! Restores a namespace or one of its claims into a running cluster. Workloads are created after their volumes.

use std::{path::Path, sync::Arc, time::Duration};

use api::{json::str_field, meta};
use backup::Reader;
use reporting::{Cause, Context, Reporter, Result, ensure};
use serde_json::{Value, json};
use utils::text::escape;

use super::{report, report_volumes, volumes::Restorer};
use crate::{
    backup::manifest::{CLAIM, OBJECTS_FILE, SavedVolume},
    cluster::Cluster,
    local_volume::is_ephemeral,
    migration::{
        ObjectId, clean, group_kind,
        node_ports::PortUsers,
        select::{self, Reason},
    },
};

/// An object may need what a controller is about to create, such as the default ServiceAccount.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub struct Scope {
    pub namespace: String,
    pub claim: Option<String>,
    pub to_claim: Option<String>,
    pub overwrite: bool,
}

pub async fn restore(restorer: &Restorer, scope: &Scope, reporter: &Reporter) -> Result<()> {
    let (source, name) = (&restorer.source, &scope.namespace);
    let (reader, owned_name) = (Arc::clone(&source.reader), name.clone());
    let objects = tokio::task::spawn_blocking(move || read_objects(&reader, &owned_name)).await??;
    let find =
        |kind: &str, name: &str| objects.iter().find(|it| group_kind(it) == ("", kind) && meta::name(it) == name);
    let namespace = find("Namespace", name).with_context(|| {
        format!("backup {} has no namespace {name}: choose another from `minik8s backup ls`", source.id)
    })?;
    let volumes = source.manifest.volumes.iter().filter(|volume| volume.namespace == *name);
    let volumes = volumes.filter(|it| scope.claim.as_ref().is_none_or(|claim| it.claim == *claim && it.path.is_some()));
    let claims = volumes.filter_map(|volume| Some((find(CLAIM, &volume.claim)?, volume)));
    let claims: Vec<_> = claims.filter(|(claim, _)| !is_ephemeral(claim)).collect();
    if let Some(claim) = &scope.claim {
        ensure!(!claims.is_empty(), "backup {} has no data of the claim {name}/{claim}", source.id);
    }
    if get_unless_deleting(&restorer.cluster, namespace).await?.is_none() {
        restorer.cluster.create(&cleaned(namespace)).await?;
    }
    let mut missing = Vec::new();
    for (claim, saved) in claims {
        match restore_claim(restorer, scope, claim, saved, reporter)
            .await
            .with_context(|| format!("cannot restore {saved}"))
        {
            // The claim's volume keeps its data, or has no directory, so that its pods wait. The others can start.
            Err(error) if scope.claim.is_none() && matches!(error.kind(), Cause::MissingVolume(_)) => {
                missing.push(error)
            }
            restored => restored?,
        }
    }
    if scope.claim.is_some() {
        return Ok(());
    }
    for kind in &source.manifest.unlisted {
        reporter.warning(format!("objects of {kind} are not restored, since the backup could not list them"));
    }
    let created = create_missing(&restorer.cluster, objects, reporter).await;
    created.and(report_volumes(&missing, reporter))
}

fn read_objects(reader: &Reader, namespace: &str) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for line in reader.read(Path::new(OBJECTS_FILE))?.split_inclusive(|byte| *byte == b'\n') {
        let object: Value = serde_json::from_slice(line).with_context(|| format!("cannot read {OBJECTS_FILE}"))?;
        let is_namespace = group_kind(&object) == ("", "Namespace");
        if namespace == if is_namespace { meta::name(&object) } else { meta::namespace(&object) } {
            objects.push(object);
        }
    }
    Ok(objects)
}

/// The claim names its volume before that exists, so that no empty volume is provisioned for it.
async fn restore_claim(
    restorer: &Restorer,
    scope: &Scope,
    saved_claim: &Value,
    saved: &SavedVolume,
    reporter: &Reporter,
) -> Result<()> {
    let (cluster, name) = (&restorer.cluster, scope.to_claim.as_ref().unwrap_or(&saved.claim));
    let mut new_claim = cleaned(saved_claim);
    meta::set_name(&mut new_claim, name);
    let current = get_unless_deleting(cluster, &new_claim).await?;
    let claim = match current {
        Some(claim) if !str_field(&claim["spec"], "volumeName").is_empty() => claim,
        current => {
            restorer.placement.choose(saved.node())?;
            let volume_name = format!("pvc-restored-{:016x}", fastrand::u64(..));
            let mut claim = current.unwrap_or(new_claim);
            claim["spec"]["volumeName"] = volume_name.as_str().into();
            if meta::uid(&claim).is_empty() {
                ensure!(cluster.create(&claim).await?, "the claim was created meanwhile: run this again");
            } else {
                cluster.merge_patch(&claim, &json!({"spec": {"volumeName": volume_name}})).await?;
            }
            claim
        }
    };
    let persistent_volume = restorer.volume_for(&claim, saved).await?;
    let target = SavedVolume { claim: name.clone(), persistent_volume, ..saved.clone() };
    let target = restorer.follow_move(target).await?;
    if !restorer.fill(&target, scope.overwrite).await? && saved.path.is_some() {
        ensure!(
            scope.claim.is_none(),
            "{name} already has a volume: replace its data with --overwrite, or restore a copy with --to-claim NAME"
        );
        reporter.info(format!("{target}: not restored, since it has a volume; --overwrite replaces its data"));
    }
    // The volume exists, and would otherwise pass for overwritten.
    if scope.overwrite && saved.missing.is_some() {
        reporter.info(format!("{target}: kept its data, since no backup has any"));
    }
    Ok(())
}

async fn create_missing(cluster: &Cluster, objects: Vec<Value>, reporter: &Reporter) -> Result<()> {
    let selection = select::select_with_add_ons(objects);
    for (id, reason) in &selection.skipped {
        if matches!(reason, Reason::Terminating | Reason::Storage) {
            reporter.info(format!("{}: skipped ({reason})", escape(&id.to_string())));
        }
    }
    let port_users = cluster.port_users().await?;
    let (mut created, mut errors) = (0, Vec::new());
    for object in &selection.kept {
        let mut result = create_if_missing(cluster, object, &port_users, reporter).await;
        if result.is_err() && errors.is_empty() {
            tokio::time::sleep(RETRY_DELAY).await;
            result = create_if_missing(cluster, object, &port_users, reporter).await;
        }
        match result {
            Ok(is_created) => created += usize::from(is_created),
            Err(error) if group_kind(object) == ("networking.k8s.io", "NetworkPolicy") => {
                errors.push(error.context("stopped, so that no workload starts without its NetworkPolicy"));
                return report(&errors, "objects", reporter);
            }
            Err(error) => errors.push(error),
        }
    }
    let existing = selection.kept.len() - created - errors.len();
    reporter.info(format!("created {created} objects, and left {existing} existing ones unchanged"));
    report(&errors, "objects", reporter)
}

async fn create_if_missing(
    cluster: &Cluster,
    saved: &Value,
    port_users: &PortUsers,
    reporter: &Reporter,
) -> Result<bool> {
    let (mut object, id) = (cleaned(saved), ObjectId::of(saved));
    if let Some(current) = get_unless_deleting(cluster, saved).await? {
        // A controller creates the default ServiceAccount before the saved one, which may have pull secrets.
        if group_kind(saved) != ("", "ServiceAccount") || !select::is_unmodified_default(&current) {
            return Ok(false);
        }
        return cluster.merge_patch(&object, &object).await.map(|()| true);
    }
    let is_taken = |port: u64| port_users.is_taken(saved, port);
    for port in clean::release_node_ports(&mut object, &is_taken) {
        reporter.warning(format!("{id} gets another node port, since {port} is in use"));
    }
    if group_kind(saved) == ("", CLAIM) && saved["status"]["phase"] == "Bound" {
        reporter.warning(format!("{id} is created without its data: its volume was not of the local provisioner"));
    }
    cluster.create(&object).await
}

async fn get_unless_deleting(cluster: &Cluster, object: &Value) -> Result<Option<Value>> {
    let current = cluster.get(object).await?;
    let is_deleting = current.as_ref().and_then(meta::deletion_timestamp).is_some();
    ensure!(!is_deleting, "{} is being deleted: wait until it is gone", ObjectId::of(object));
    Ok(current)
}

fn cleaned(object: &Value) -> Value {
    let mut object = object.clone();
    clean::clean(&mut object);
    object
}
