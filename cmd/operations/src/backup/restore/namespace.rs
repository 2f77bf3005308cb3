//! Restores a namespace or one of its claims into a running cluster. Workloads are created after their volumes.

mod saved;

use std::sync::Arc;

use api::{
    json::str_field,
    meta,
    well_known::{DIRECTORY_ANNOTATION, DIRECTORY_PENDING},
};
use backup::Reader;
use reporting::{Cause, Context, Reporter, Result, ensure};
use serde_json::{Value, json};
use utils::text::size;

use self::saved::Saved;
use super::{external, report_volumes, volumes::Restorer};
use crate::{
    backup::{
        external::path_of,
        manifest::{CLAIM, Manifest, SavedVolume, VOLUME},
        objects,
    },
    cluster::reference,
    local_volume::is_ephemeral,
    migration::{
        clean, group_kind,
        missing::{FIELD_MANAGER, get_unless_deleting},
        select,
    },
};

#[derive(Clone)]
pub struct Scope {
    pub namespace: String,
    pub claim: Option<String>,
    pub to_claim: Option<String>,
    pub overwrite: bool,
    pub dry_run: bool,
}

impl Scope {
    /// Whether a backup has the namespace or the claim, from before its deletion began. Blocks.
    pub(super) fn is_in(&self, reader: &Reader, manifest: &Manifest) -> Result<bool> {
        let has_data = |volume: &SavedVolume| {
            (&volume.namespace, Some(&volume.claim)) == (&self.namespace, self.claim.as_ref())
                && (volume.path.is_some() || volume.needs_earlier_data())
        };
        if self.claim.is_some() && !manifest.volumes.iter().any(has_data) {
            return Ok(false);
        }
        let mut is_in = false;
        objects::visit(reader, |object| {
            is_in |= group_kind(&object) == ("", "Namespace")
                && meta::name(&object) == self.namespace
                && meta::deletion_timestamp(&object).is_none();
        })?;
        Ok(is_in)
    }
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.claim {
            Some(claim) => write!(f, "data of the claim {}/{claim}", self.namespace),
            None => write!(f, "namespace {}", self.namespace),
        }
    }
}

pub async fn restore(restorer: &Restorer, scope: &Scope, reporter: &Reporter) -> Result<()> {
    let (source, name) = (&restorer.source, &scope.namespace);
    let (reader, owned_name) = (Arc::clone(&source.reader), name.clone());
    let Saved { objects, bulk } = utils::spawn_blocking(move || saved::read(reader, owned_name)).await??;
    let find =
        |kind: &str, name: &str| objects.iter().find(|it| group_kind(it) == ("", kind) && meta::name(it) == name);
    let lacks = || format!("backup {} has no {scope}: without an ID, the newest backup that has it is used", source.id);
    let namespace = find("Namespace", name).with_context(lacks)?;
    let unlisted = external::unlisted(&objects, &source.manifest);
    let volumes = source.manifest.volumes.iter().chain(&unlisted).filter(|volume| volume.namespace == *name);
    let volumes = volumes.filter(|it| scope.claim.as_ref().is_none_or(|claim| it.claim == *claim && it.path.is_some()));
    let claims = volumes.filter_map(|volume| Some((find(CLAIM, &volume.claim)?, volume)));
    let claims: Vec<_> = claims.filter(|(claim, _)| !is_ephemeral(claim)).collect();
    ensure!(scope.claim.is_none() || !claims.is_empty(), lacks());
    if get_unless_deleting(&restorer.cluster, namespace).await?.is_none() && !scope.dry_run {
        reporter.record_change();
        restorer.cluster.create_as(&cleaned(namespace), FIELD_MANAGER).await?;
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
    let mut selection = select::select_with_add_ons(objects);
    if scope.dry_run {
        // These have been reported with their volumes.
        let has_volume = |claim: &Value| {
            source.manifest.volumes.iter().any(|volume| volume.namespace == *name && volume.claim == meta::name(claim))
        };
        selection.kept.retain(|object| group_kind(object) != ("", CLAIM) || !has_volume(object));
    }
    let created = bulk.create_with(&selection, &restorer.cluster, scope.dry_run, reporter).await;
    created.and(report_volumes(&missing, reporter)).and(require_all_kinds(&source.manifest.unlisted))
}

fn require_all_kinds(unlisted: &[String]) -> Result<()> {
    ensure!(
        unlisted.is_empty(),
        "the backup could not list {}, so it has all but those objects; if the namespace had any, also restore it \
         from another backup of `minik8s backup ls`",
        unlisted.join(", ")
    );
    Ok(())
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
    if scope.dry_run {
        let volume_name = current.as_ref().map_or("", |claim| str_field(&claim["spec"], "volumeName"));
        let has_volume = !volume_name.is_empty();
        if has_volume
            && !scope.overwrite
            && scope.to_claim.is_none()
            && let Some(volume) = cluster.get(&reference(VOLUME, "", volume_name)).await?
            // An empty `local` or `hostPath` volume would be filled.
            && path_of(&volume).is_none()
            && meta::annotation(&volume, DIRECTORY_ANNOTATION) != Some(DIRECTORY_PENDING)
        {
            restorer.check_origin(&volume, saved)?;
        }
        let outcome = match (has_volume, saved.path.is_some()) {
            (true, true) if scope.overwrite => format!("its data would be replaced with {}", size(saved.bytes)),
            (true, _) => "exists, and would keep the data that it has".to_owned(),
            (false, true) => {
                let node = meta::name(restorer.placement.choose(saved.node())?);
                format!("would get {} on node {node}", size(saved.bytes))
            }
            (false, false) => {
                external::check_has_data(saved)?;
                restorer.source.reader_of(saved)?;
                "would be created empty, since the backup has no data of it".to_owned()
            }
        };
        if !has_volume || scope.overwrite && saved.path.is_some() {
            reporter.record_change();
        }
        reporter.info(format!("claim {}/{name}: {outcome}", saved.namespace));
        return Ok(());
    }
    if external::restore_claim(restorer, scope, (&new_claim, current.as_ref()), saved, reporter).await? {
        return Ok(());
    }
    let claim = match current {
        Some(claim) if !str_field(&claim["spec"], "volumeName").is_empty() => claim,
        current => {
            restorer.placement.choose(saved.node())?;
            reporter.record_change();
            let volume_name = format!("pvc-restored-{:016x}", fastrand::u64(..));
            let mut claim = current.unwrap_or(new_claim);
            claim["spec"]["volumeName"] = volume_name.as_str().into();
            if meta::uid(&claim).is_empty() {
                let is_created = cluster.create_as(&claim, FIELD_MANAGER).await?;
                ensure!(is_created, "the claim was created meanwhile: run this again");
            } else {
                cluster.merge_patch(&claim, &json!({"spec": {"volumeName": volume_name}})).await?;
            }
            claim
        }
    };
    let persistent_volume = restorer.volume_for(&claim, saved).await?;
    let target = SavedVolume { claim: name.clone(), persistent_volume, ..saved.clone() };
    let target = restorer.follow_move(target).await?;
    if restorer.fill(&target, scope.overwrite).await? {
        restorer.mark_restored(&target.persistent_volume, saved).await?;
    } else if saved.path.is_some() {
        ensure!(
            scope.claim.is_none(),
            "{name} already has a volume: replace its data with --overwrite, or restore a copy with --to-claim NAME"
        );
        restorer.check_origin(&target.persistent_volume, saved)?;
        reporter.info(format!("{target}: not restored, since it has a volume; --overwrite replaces its data"));
    }
    // The volume exists, and would otherwise pass for overwritten.
    if scope.overwrite && saved.missing.is_some() {
        reporter.info(format!("{target}: kept its data, since no backup has any"));
    }
    Ok(())
}

fn cleaned(object: &Value) -> Value {
    let mut object = object.clone();
    clean::clean(&mut object);
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_without_a_kind_fails_the_restore() {
        assert!(require_all_kinds(&[]).is_ok());
        let error = require_all_kinds(&["Widget.example.org".to_owned()]).unwrap_err();
        assert!(error.to_string().contains("could not list Widget.example.org"), "{error}");
    }
}
