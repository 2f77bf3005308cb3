//! Restores volumes onto the nodes of a running cluster.

use admin_client::AdminClient;
use api::{
    json::{items, str_field},
    meta,
    validation::names,
    well_known::{DIRECTORY_ANNOTATION, DIRECTORY_PENDING, USED_ON_ANNOTATION},
};
use node::volumes::pending_restore;
use reporting::{Cause, Context, Error, Reporter, Result, bail, ensure};
use reqwest::Method;
use serde_json::Value;
use utils::text::escape;
use volume_protocol::{Summary, handle::Handle};

use super::{
    Source,
    down_node::{self, DownNode},
    external, moved,
    placement::{Placement, volume_on},
    replacement::{self, delete},
    report_restored, report_volumes,
    source::MissingVolumeError,
};
use crate::{
    backup::{
        grouping::{self, was_created},
        manifest::{CLAIM, RESTORED_FROM_ANNOTATION, SavedVolume, VOLUME},
        node_dirs, server_dirs,
    },
    cluster::{Cluster, reference},
    local_volume::{is_reclaimed, local_handle, node_of},
    node_client::NodeClient,
};

pub struct Restorer {
    pub cluster: Cluster,
    pub(super) source: Source,
    pub placement: Placement,
    reporter: Reporter,
}

/// A volume of the cluster that the backup does not know.
struct UnsavedVolume {
    volume: SavedVolume,
    /// No later backup has its data either.
    starts_empty: bool,
}

impl UnsavedVolume {
    fn new(volume: SavedVolume, is_excluded: bool) -> UnsavedVolume {
        // A stored volume may lack the annotation, and still have data.
        let is_pending = meta::annotation(&volume.persistent_volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
        UnsavedVolume { volume, starts_empty: is_excluded || is_pending }
    }
}

impl Restorer {
    pub(super) async fn new(
        server: AdminClient,
        source: Source,
        mapping: Vec<(String, String)>,
        reporter: &Reporter,
    ) -> Result<Restorer> {
        let cluster = Cluster::connect(server).await?;
        let nodes = cluster.list(cluster.resource(&reference("Node", "", ""))?, "").await?;
        let placement = Placement::new(nodes, mapping)?;
        for old in placement.mapping.keys() {
            let is_known = placement.node(old).is_some() || source.manifest.volumes.iter().any(|it| it.node() == old);
            ensure!(is_known, "--map-node: neither the cluster nor the backup's volumes have a node {old}");
        }
        Ok(Restorer { cluster, source, placement, reporter: reporter.clone() })
    }

    /// Restores the data that existing volumes lack, and deletes the nodes that `--map-node` replaces.
    pub async fn restore_missing(&self) -> Result<()> {
        replacement::resume(&self.cluster, &self.reporter).await?;
        let mut plan = self.current_plan().await?;
        let excluded_dirs = std::mem::take(&mut plan.excluded_dirs);
        let unsaved = self.unsaved_volumes(plan);
        for volume in
            unsaved.iter().map(|it| &it.volume).filter(|volume| self.placement.mapped(volume.node()).is_some())
        {
            let id = &self.source.id;
            self.reporter
                .warning(format!("{volume}: backup {id} does not have it: keep the disk of node {}", volume.node()));
        }
        self.check_mapped_nodes_down().await.context("--map-node")?;
        let mut errors = Vec::new();
        for unsaved in &unsaved {
            let volume = &unsaved.volume;
            errors.extend(self.handle_unsaved(unsaved).await.with_context(|| format!("cannot restore {volume}")).err());
        }
        for saved in &self.source.manifest.volumes {
            errors
                .extend(self.restore_if_missing(saved).await.with_context(|| format!("cannot restore {saved}")).err());
        }
        // A volume that was excluded only after the backup waits for its saved data.
        for name in excluded_dirs.iter().filter(|name| self.source.manifest.volumes.iter().all(|it| it.name() != *name))
        {
            errors.extend(self.allow_empty(name).await.with_context(|| format!("cannot restore volume {name}")).err());
        }
        for saved in &self.source.manifest.node_dirs {
            let failed = || format!("cannot restore the {saved} of node {}", saved.node());
            errors.extend(self.restore_node_dir(saved).await.with_context(failed).err());
        }
        for saved in &self.source.manifest.server_dirs {
            errors
                .extend(self.restore_server_dir(saved).await.with_context(|| format!("cannot restore {saved}")).err());
        }
        // A claim that cannot be restored must not keep the pods of others on a node that is gone.
        for old in self.placement.mapping.keys() {
            errors.extend(self.delete_node(old).await.err());
        }
        report_volumes(&errors, &self.reporter)
    }

    /// Returns the PersistentVolume that a claim names. Creates it if it is missing.
    pub async fn volume_for(&self, claim: &Value, saved: &SavedVolume) -> Result<Value> {
        let name = str_field(&claim["spec"], "volumeName");
        if let Some(volume) = self.cluster.get(&reference(VOLUME, "", name)).await? {
            // Anybody who can create a claim can make it name the volume of another.
            let owner = &volume["spec"]["claimRef"];
            let is_own = owner["namespace"] == meta::namespace(claim) && owner["name"] == meta::name(claim);
            ensure!(is_own, "its volume {name} is not bound to it");
            return Ok(volume);
        }
        check_new_name(name, saved, &self.source.manifest.volumes)?;
        let volume = volume_on(self.placement.choose(saved.node())?, &saved.persistent_volume, name, Some(claim));
        // The name also selects a directory, which may have outlived another volume.
        let target = SavedVolume { persistent_volume: volume, ..saved.clone() };
        let is_foreign =
            name != meta::name(&saved.persistent_volume) && self.client(&target).status(&target).await?.exists;
        ensure!(!is_foreign, "it names the missing volume {name}, whose directory exists: delete the claim");
        ensure!(self.cluster.create(&target.persistent_volume).await?, "its volume {name} was created meanwhile");
        self.reporter.record_change();
        Ok(target.persistent_volume)
    }

    /// Must precede [`Restorer::fill`]: see [`moved::follow`].
    pub async fn follow_move(&self, volume: SavedVolume) -> Result<SavedVolume> {
        moved::follow(&self.cluster, &self.placement.remaining_nodes(), volume, &self.reporter).await
    }

    /// Writes saved data to `target`'s PersistentVolume. Returns `false` if that has data, which is kept.
    pub async fn fill(&self, target: &SavedVolume, overwrite: bool) -> Result<bool> {
        ensure!(local_handle(&target.persistent_volume).is_some(), "its volume is not of the local provisioner");
        let (client, node) = (self.client(target), target.node());
        let hint = || format!("join node {node}, or replace it with --volumes --map-node {node}=NODE");
        let status = client.status(target).await.map_err(|error| Error::message(format!("{error:#}; {}", hint())))?;
        if status.exists && !(overwrite && target.path.is_some()) {
            return Ok(false);
        }
        if let Some(earlier) = target.earlier_backup.clone().filter(|_| status.exists) {
            bail!(MissingVolumeError::OnlyEarlierData { backup: self.source.id.clone(), earlier });
        }
        let reader = self.source.reader_of(target)?;
        let is_overwrite = status.exists;
        if is_overwrite {
            moved::check_not_moving(&self.cluster, target).await?;
            self.reporter.info(format!(
                "{target}: trying to replace its data on node {node} with that of backup {}",
                self.source.id
            ));
        }
        let summary = client.restore(reader, target, status, &self.reporter).await?;
        if is_overwrite {
            moved::check_not_moving(&self.cluster, target).await?;
        }
        report_restored(target, &self.reporter);
        self.report_replaced(target, summary);
        Ok(true)
    }

    /// Notes on `volume` that it has got the data of `saved`, so that the restore can be repeated.
    pub(super) async fn mark_restored(&self, volume: &Value, saved: &SavedVolume) -> Result<()> {
        if saved.path.is_some() && !saved.is_origin_of(volume) {
            let patch = serde_json::json!({"metadata": {"annotations": {RESTORED_FROM_ANNOTATION: saved.name()}}});
            self.cluster.merge_patch(&reference(VOLUME, "", meta::name(volume)), &patch).await?;
        }
        Ok(())
    }

    /// Fails if a claim keeps `volume`, and that is neither `saved` nor one whose data the user has restored.
    pub(super) fn check_origin(&self, volume: &Value, saved: &SavedVolume) -> Result<()> {
        let is_restored = meta::annotation(volume, RESTORED_FROM_ANNOTATION).is_some();
        if saved.path.is_none() || is_restored || meta::name(volume) == saved.name() {
            return Ok(());
        }
        bail!(MissingVolumeError::OtherVolume {
            backup: saved.earlier_backup.as_ref().unwrap_or(&self.source.id).clone(),
            namespace: saved.namespace.clone(),
            claim: saved.claim.clone(),
        })
    }

    pub(super) fn report_replaced(&self, target: &SavedVolume, summary: Summary) {
        if let Some(dir) = summary.replaced {
            let (dir, node) = (escape(&dir), target.node());
            self.reporter
                .info(format!("{target}: the previous data is in {dir} on node {node}: delete it to free its space"));
        }
    }

    /// Writes only to a machine that has replaced the saved one, which may have had its files deleted on purpose.
    async fn restore_node_dir(&self, saved: &SavedVolume) -> Result<()> {
        let Handle::NodeDir(dir) = saved.handle() else { return Ok(()) };
        let node = self.placement.mapped(saved.node()).or_else(|| self.placement.node(saved.node()));
        let Some(node) = node.filter(|node| api::conditions::is_ready(node)) else {
            self.reporter.warning(format!("the {saved} of node {} are not restored: it is not Ready", saved.node()));
            return Ok(());
        };
        let target = SavedVolume { persistent_volume: node_dirs::as_volume(meta::name(node), dir), ..saved.clone() };
        let client = self.client(&target);
        let current = node_dirs::list(&self.cluster.admin, node).await?;
        let is_same_machine = target.node() == saved.node()
            && current.installed_at.as_ref() == self.source.manifest.installed_at.get(saved.node());
        if is_same_machine || client.status(&target).await?.has_data {
            return Ok(());
        }
        client.restore(self.source.reader_of(&target)?, &target, Summary::default(), &self.reporter).await?;
        report_restored(&target, &self.reporter);
        Ok(())
    }

    async fn restore_server_dir(&self, saved: &SavedVolume) -> Result<()> {
        let Some(path) = saved.path.clone() else { bail!(MissingVolumeError::NoManifests) };
        let reader = self.source.reader_of(saved)?.clone();
        let was_only_server = self.source.manifest.servers == 1;
        match server_dirs::restore(&self.cluster.admin, reader, saved, was_only_server).await? {
            server_dirs::Outcome::Restored => {
                self.reporter.record_change();
                self.reporter.info(format!("restored {saved}"));
            }
            server_dirs::Outcome::KeptOwn => {}
            server_dirs::Outcome::NoServer => {
                let backup = saved.earlier_backup.as_ref().unwrap_or(&self.source.id).clone();
                bail!(MissingVolumeError::NoServer { backup, path })
            }
        }
        Ok(())
    }

    /// `current` is the PersistentVolume that the cluster has for `saved`.
    async fn restore_external(&self, saved: &SavedVolume, current: &Value) -> Result<()> {
        let owner = &current["spec"]["claimRef"];
        if owner["namespace"] != saved.namespace || owner["name"] != saved.claim {
            self.reporter.info(format!("{saved}: skipped, since its volume is no longer bound to it"));
        } else if !external::fill(self, saved, current, false, &self.reporter).await? {
            self.check_origin(current, saved)?;
            external::check_kept(self, saved, current).await?;
            self.reporter.info(format!("{saved}: kept what volume {} has", meta::name(current)));
        } else {
            self.mark_restored(current, saved).await?;
        }
        // A volume that was saved empty has no files that would let its pods start on a new machine.
        let is_saved_empty =
            saved.path.is_some() && saved.bytes == 0 && meta::annotation(current, USED_ON_ANNOTATION).is_some();
        if is_saved_empty || meta::annotation(current, pending_restore::ANNOTATION).is_some() {
            self.reporter.record_change();
            self.allow_empty(meta::name(current)).await?;
        }
        Ok(())
    }

    /// Lets the pods of an external volume start on an empty directory of a new machine.
    async fn allow_empty(&self, name: &str) -> Result<()> {
        let annotations = serde_json::json!({pending_restore::ANNOTATION: null, USED_ON_ANNOTATION: null});
        let patch = serde_json::json!({"metadata": {"annotations": annotations}});
        self.cluster.merge_patch(&reference(VOLUME, "", name), &patch).await?;
        Ok(())
    }

    fn client<'a>(&'a self, volume: &'a SavedVolume) -> NodeClient<'a> {
        NodeClient { server: &self.cluster.admin, node: volume.node() }
    }

    async fn restore_if_missing(&self, saved: &SavedVolume) -> Result<()> {
        let claim = match saved.claim.as_str() {
            "" => None,
            name => self.cluster.get(&reference(CLAIM, &saved.namespace, name)).await?,
        };
        if let Some(claim) = &claim {
            self.check_not_waiting(claim, saved)?;
        }
        if saved.external.is_some() {
            let name = claim.as_ref().map_or("", |claim| str_field(&claim["spec"], "volumeName"));
            let current = if name.is_empty() { None } else { self.cluster.get(&reference(VOLUME, "", name)).await? };
            match current {
                // An earlier restore has given the claim a local volume.
                Some(current) if local_handle(&current).is_some() => {}
                Some(current) => return self.restore_external(saved, &current).await,
                None => {
                    self.reporter.info(format!("{saved}: skipped, since the cluster no longer has its volume"));
                    return Ok(());
                }
            }
        }
        let current = match claim.filter(|claim| !str_field(&claim["spec"], "volumeName").is_empty()) {
            Some(claim) => Some(self.volume_for(&claim, saved).await?),
            None => self.cluster.get(&saved.persistent_volume).await?,
        };
        if let Some(volume) = current.as_ref().filter(|volume| local_handle(volume).is_none()) {
            self.check_origin(volume, saved)?;
        }
        let Some(current) = current.filter(|volume| local_handle(volume).is_some() && !is_reclaimed(volume)) else {
            self.reporter.info(format!("{saved}: skipped, since the cluster no longer has its volume"));
            return Ok(());
        };
        let owner = str_field(&current["spec"]["claimRef"], "namespace");
        if !saved.claim.is_empty() && !owner.is_empty() && owner != saved.namespace {
            self.reporter.info(format!("{saved}: skipped, since its volume now belongs to the namespace {owner}"));
            return Ok(());
        }
        let origin = self.check_origin(&current, saved);
        let old_uid = meta::uid(&current).to_owned();
        let moved = self.placement.mapped(node_of(&current));
        let moved = moved.map(|node| volume_on(node, &current, meta::name(&current), None));
        let target = SavedVolume { persistent_volume: moved.clone().unwrap_or(current), ..saved.clone() };
        let target = self.follow_move(target).await?;
        let result = match self.fill(&target, false).await {
            Ok(true) => Ok(true),
            Ok(false) => origin.map(|()| {
                self.reporter.info(format!("{target}: kept the data on node {}", target.node()));
                false
            }),
            // The volume moves even without data, since its old node is deleted.
            Err(error) if matches!(error.kind(), Cause::MissingVolume(_)) => Err(error),
            Err(error) => return Err(error),
        };
        if let Some(volume) = moved {
            self.reporter.record_change();
            replacement::replace(&self.cluster, &old_uid, &volume, None).await?;
        }
        if result? {
            self.mark_restored(&target.persistent_volume, saved).await?;
        }
        Ok(())
    }

    /// Fails for a claim that was created again, and would get an empty volume.
    fn check_not_waiting(&self, claim: &Value, saved: &SavedVolume) -> Result<()> {
        let is_unbound =
            str_field(&claim["spec"], "volumeName").is_empty() && meta::deletion_timestamp(claim).is_none();
        let saved_uid = &saved.external.as_ref().unwrap_or(&saved.persistent_volume)["spec"]["claimRef"]["uid"];
        if saved.path.is_some() && is_unbound && saved_uid != meta::uid(claim) {
            bail!(MissingVolumeError::Unbound {
                backup: saved.earlier_backup.as_ref().unwrap_or(&self.source.id).clone(),
                namespace: saved.namespace.clone(),
                claim: saved.claim.clone(),
            });
        }
        Ok(())
    }

    async fn current_plan(&self) -> Result<grouping::Plan> {
        let mut objects = Vec::new();
        for kind in [VOLUME, CLAIM, "Node"] {
            objects.extend(self.cluster.list(self.cluster.resource(&reference(kind, "", ""))?, "").await?);
        }
        Ok(grouping::plan(&objects))
    }

    fn unsaved_volumes(&self, plan: grouping::Plan) -> Vec<UnsavedVolume> {
        let moved = plan.excluded.into_iter().filter(|volume| self.placement.mapped(volume.node()).is_some());
        let included = plan.groups.into_iter().flatten().map(|volume| UnsavedVolume::new(volume, false));
        let mut volumes = Vec::from_iter(included.chain(moved.map(|volume| UnsavedVolume::new(volume, true))));
        // A newer one may never have had a directory.
        let left_out =
            plan.unsupported.iter().filter(|it| !it.claim.is_empty() && !self.source.manifest.lists_external);
        let left_out = left_out.map(|volume| external::without_data(volume, &volume.persistent_volume));
        volumes.extend(left_out.map(|volume| UnsavedVolume::new(volume, false)));
        volumes.retain(|it| !self.source.manifest.volumes.iter().any(|saved| is_source_of(saved, &it.volume)));
        volumes
    }

    /// Moves a volume off a replaced node, and fails if its data is missing. Its pods then wait for a directory.
    async fn handle_unsaved(&self, UnsavedVolume { volume, starts_empty }: &UnsavedVolume) -> Result<()> {
        if let Some(current) = &volume.external {
            return external::fill(self, volume, current, false, &self.reporter).await.map(drop);
        }
        let current = &volume.persistent_volume;
        let mut target = volume.clone();
        let is_missing = match self.placement.mapped(volume.node()) {
            Some(node) => {
                self.reporter.record_change();
                target.persistent_volume = volume_on(node, current, volume.name(), None);
                replacement::replace(&self.cluster, meta::uid(current), &target.persistent_volume, None).await?;
                if *starts_empty {
                    return self.fill(&target, false).await.map(drop);
                }
                !self.client(&target).status(&target).await?.exists
            }
            // A node that is down may still have it.
            None => was_created(current) && self.client(volume).status(volume).await.is_ok_and(|it| !it.exists),
        };
        if is_missing {
            bail!(self.source.no_data_error(&target));
        }
        Ok(())
    }

    async fn check_mapped_nodes_down(&self) -> Result<()> {
        let mut observed = Vec::new();
        for node in self.placement.mapping.keys() {
            down_node::check_unreachable(&self.cluster, node).await?;
            if self.placement.node(node).is_some() {
                observed.push(DownNode::observe(&self.cluster, node).await?);
            }
        }
        for node in observed {
            node.confirm(&self.reporter).await?;
        }
        Ok(())
    }

    /// Also deletes its pods at once, so that their controllers replace them.
    async fn delete_node(&self, node: &str) -> Result<()> {
        if self.placement.node(node).is_some() {
            self.reporter.record_change();
        }
        delete(&self.cluster, &format!("nodes/{node}")).await?;
        let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        let pods: Value = self.cluster.admin.request_json(Method::GET, &path, "list pods").await?;
        for pod in items(&pods, "items") {
            let (namespace, name) = (meta::namespace(pod), meta::name(pod));
            delete(&self.cluster, &format!("namespaces/{namespace}/pods/{name}")).await?;
            if meta::controller(pod).is_none() {
                self.reporter
                    .info(format!("pod {namespace}/{name} has no controller: restore it with --namespace {namespace}"));
            }
        }
        self.reporter.info(format!("deleted node {node} and its pods"));
        Ok(())
    }
}

/// Whether `--volumes` takes the data for `current` from `saved`.
fn is_source_of(saved: &SavedVolume, current: &SavedVolume) -> bool {
    if saved.claim.is_empty() || current.claim.is_empty() {
        return saved.name() == current.name();
    }
    saved.namespace == current.namespace && (saved.claim == current.claim || saved.name() == current.name())
}

/// The author of a claim chooses the name of its volume, which is then created with an administrator's permissions.
fn check_new_name(name: &str, saved: &SavedVolume, all: &[SavedVolume]) -> Result<()> {
    if name == saved.name() {
        return Ok(());
    }
    ensure!(names::dns1123_subdomain(name).is_empty(), "its spec.volumeName is not a valid name: delete the claim");
    let is_taken = all.iter().any(|other| other.name() == name || other.id().handle == name);
    ensure!(!is_taken, "it names the volume {name} of another claim: delete the claim");
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn claim_cannot_take_the_name_of_another_saved_volume() {
        let all = ["own", "other"]
            .map(|name| SavedVolume { persistent_volume: reference(VOLUME, "", name), ..SavedVolume::default() });
        for (name, expected) in [("own", true), ("pvc-restored-1", true), ("other", false), ("../nodes/a", false)] {
            assert_eq!(check_new_name(name, &all[0], &all).is_ok(), expected, "{name}");
        }
    }

    #[test]
    fn volume_is_saved_under_its_claim_or_its_name() {
        let volume = |name: &str, namespace: &str, claim: &str| SavedVolume {
            namespace: namespace.to_owned(),
            claim: claim.to_owned(),
            persistent_volume: reference(VOLUME, "", name),
            ..SavedVolume::default()
        };
        for (current, expected) in [
            (volume("w", "a", "data"), true),
            (volume("v", "", ""), true),
            (volume("w", "a", "newer"), false),
            (volume("v", "b", "data"), false),
        ] {
            assert_eq!(is_source_of(&volume("v", "a", "data"), &current), expected, "{current}");
        }
    }

    #[test]
    fn only_excluded_and_pending_volumes_start_empty() {
        for (state, is_excluded, expected) in [
            (Some("created"), true, true),
            (Some("pending"), false, true),
            (Some("created"), false, false),
            (None, false, false),
        ] {
            let persistent_volume = json!({"metadata": {"annotations": {DIRECTORY_ANNOTATION: state}}});
            let volume = SavedVolume { persistent_volume, ..SavedVolume::default() };
            assert_eq!(UnsavedVolume::new(volume, is_excluded).starts_empty, expected, "{state:?}");
        }
    }
}
