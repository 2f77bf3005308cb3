//! Restores [external volumes](crate::backup::external) into a running cluster.
//!
//! Only the directory of a `local` or `hostPath` volume is written, and only if it has no data or `--overwrite` is
//! given. Other storage is reachable only under a running pod, so its data goes to a new local volume.

use api::{conditions, json::str_field, meta};
use node::volumes::pending_restore::{self, machine_of};
use reporting::{Cause, Context, Error, Reporter, Result, bail, ensure, one_line};
use serde_json::{Value, json};
use volume_protocol::Summary;

use super::{Scope, replacement::delete, report_restored, source::MissingVolumeError, volumes::Restorer};
use crate::{
    backup::{
        external::{nodes_using, only_node, other_user, path_of, stand_in},
        grouping::EXCLUDE_ANNOTATION,
        manifest::{CLAIM, Manifest, SavedVolume, VOLUME},
        node_dirs,
    },
    cluster::reference,
    local_volume::{is_ephemeral, local_handle},
    migration::{clean, group_kind, missing::FIELD_MANAGER},
    node_client::NodeClient,
};

/// On a PersistentVolume: the [machine](machine_of) to which a restore has written its data.
const RESTORED_ON_ANNOTATION: &str = "backup.minik8s.io/restored-on";

/// Returns the bound claims among `objects` that a backup without external volumes has left out, as missing volumes.
pub fn unlisted(objects: &[Value], manifest: &Manifest) -> Vec<SavedVolume> {
    let is_listed = |claim: &Value| {
        manifest.volumes.iter().any(|it| it.namespace == meta::namespace(claim) && it.claim == meta::name(claim))
    };
    let is_lacking = |claim: &&Value| {
        group_kind(claim) == ("", CLAIM)
            && claim["status"]["phase"] == "Bound"
            && meta::deletion_timestamp(claim).is_none()
            && meta::annotation(claim, EXCLUDE_ANNOTATION) != Some("true")
            && !is_ephemeral(claim)
            && !is_listed(claim)
    };
    let volume = |claim: &Value| {
        let (namespace, name) = (meta::namespace(claim).to_owned(), meta::name(claim).to_owned());
        let original = reference(VOLUME, "", str_field(&claim["spec"], "volumeName"));
        without_data(&SavedVolume { namespace, claim: name, ..SavedVolume::default() }, &original)
    };
    objects.iter().filter(|_| !manifest.lists_external).filter(is_lacking).map(volume).collect()
}

/// Returns an external volume that the backup does not know.
pub fn without_data(volume: &SavedVolume, original: &Value) -> SavedVolume {
    SavedVolume { missing: Some("the backup does not know it".to_owned()), ..stand_in(volume, original, "") }
}

/// Fails for an external volume whose data no backup has.
pub fn check_has_data(saved: &SavedVolume) -> Result<()> {
    let Some(original) = saved.external.as_ref().filter(|_| saved.missing.is_some()) else { return Ok(()) };
    let name = saved.name();
    let advice = match path_of(original) {
        Some(path) => format!(
            "copy its data to {path:?} on its node. To continue without, create that directory, and run `kubectl \
             annotate pv {name} {}-`",
            api::well_known::USED_ON_ANNOTATION
        ),
        None => format!("if its storage still has the data, make the PersistentVolume {name} Available again"),
    };
    bail!(Cause::MissingVolume(format!(
        "no backup has its data, so its pods wait for the volume {name}: {advice}. For a new, empty volume, delete the \
         claim and create it again"
    )))
}

/// Restores a claim whose volume was external. `current` is the cluster's claim with the name of `new_claim`. Returns
/// `false` if the claim is to get a local volume, or has one.
pub async fn restore_claim(
    restorer: &Restorer,
    scope: &Scope,
    (new_claim, current): (&Value, Option<&Value>),
    saved: &SavedVolume,
    reporter: &Reporter,
) -> Result<bool> {
    let Some(original) = &saved.external else { return Ok(false) };
    let (cluster, name) = (&restorer.cluster, saved.name());
    let target = SavedVolume { claim: meta::name(new_claim).to_owned(), ..saved.clone() };
    let named = current.map_or("", |claim| str_field(&claim["spec"], "volumeName"));
    if !named.is_empty() {
        let is_bound = current.is_some_and(|claim| claim["status"]["phase"] == "Bound");
        match cluster.get(&reference(VOLUME, "", named)).await? {
            Some(volume) if local_handle(&volume).is_some() => return Ok(false),
            Some(volume) if is_bound => {
                if fill(restorer, &target, &volume, scope.overwrite, reporter).await? {
                    restorer.mark_restored(&volume, saved).await?;
                } else {
                    let advice = "replace its data with --overwrite, or restore a copy with --to-claim NAME";
                    ensure!(scope.claim.is_none(), "{} already has a volume: {advice}", target.claim);
                    restorer.check_origin(&volume, saved)?;
                    reporter.info(format!("{target}: not restored, since it has a volume"));
                }
                return Ok(true);
            }
            // An interrupted restore has chosen the name.
            None if named != name => return Ok(false),
            _ => ensure!(named == name, "it waits for the volume {named}: delete the claim, and run this again"),
        }
    }
    let has_data = saved.missing.is_none();
    let is_copy = target.claim != saved.claim;
    if has_data && (is_copy || !put_back(restorer, saved, original, scope.overwrite, reporter).await?) {
        ensure!(named.is_empty(), "it waits for the volume {name}: delete the claim, and run this again");
        reporter
            .info(format!("{target}: restoring to a new local volume; the storage of volume {name} is not changed"));
        return Ok(false);
    }
    reporter.record_change();
    // With the name, the claim gets no new and empty volume.
    let spec = json!({"spec": {"volumeName": name}});
    if let Some(claim) = current {
        cluster.merge_patch(claim, &spec).await?;
    } else {
        let mut claim = new_claim.clone();
        claim["spec"]["volumeName"] = name.into();
        ensure!(cluster.create_as(&claim, FIELD_MANAGER).await?, "the claim was created meanwhile: run this again");
    }
    check_has_data(saved).map(|()| true)
}

/// Writes saved data to the external volume `current`. Returns `false` if that keeps what it has.
pub async fn fill(
    restorer: &Restorer,
    saved: &SavedVolume,
    current: &Value,
    overwrite: bool,
    reporter: &Reporter,
) -> Result<bool> {
    let overwrite = overwrite && saved.path.is_some();
    if path_of(current).is_none() {
        ensure!(!overwrite, "only a running pod reaches its storage: restore a copy with --to-claim NAME");
        return Ok(false);
    }
    let target = stand_in(saved, current, node_for(restorer, saved, current));
    let client = NodeClient { server: &restorer.cluster.admin, node: target.node() };
    if saved.path.is_none() {
        // A node that is down may still have it.
        let is_lost = !target.node().is_empty() && client.status(&target).await.is_ok_and(|status| !status.exists);
        return if is_lost { check_has_data(&target).map(|()| false) } else { Ok(false) };
    }
    check_pods_on_node(restorer, &target).await?;
    let status = client.status(&target).await.map_err(|error| {
        let advice = "or delete the claim, and restore it with --namespace and --claim";
        Error::message(format!("node {}: {error:#}; repair that, {advice}", target.node()))
    })?;
    let is_as_saved = status.exists && !status.has_data && saved.bytes == 0;
    if !overwrite && (status.has_data || is_as_saved) {
        return Ok(false);
    }
    write(restorer, &target, status, reporter).await.map(|()| true)
}

/// Fails if the directory that [`fill`] has kept is on a new machine, where a pod may have begun with an empty one.
pub async fn check_kept(restorer: &Restorer, saved: &SavedVolume, current: &Value) -> Result<()> {
    let (manifest, node) = (&restorer.source.manifest, node_for(restorer, saved, current));
    // The restore of the only server has written its volumes before any pod started.
    let is_restored_with_server = node == saved.node() && manifest.server_nodes == [node];
    if path_of(current).is_none() || saved.bytes == 0 || is_restored_with_server {
        return Ok(());
    }
    let machine = current_machine(restorer, node).await?;
    let saved_machine = machine_of(saved.node(), manifest.installed_at.get(saved.node()).copied());
    if machine == saved_machine || meta::annotation(current, RESTORED_ON_ANNOTATION) == Some(machine.as_str()) {
        return Ok(());
    }
    let id = saved.earlier_backup.as_ref().unwrap_or(&restorer.source.id);
    bail!(Cause::MissingVolume(format!(
        "its directory has files, but node {node} is not the machine that was backed up, so a pod may have created \
         them. Unless they are its data, stop its pods, and run `minik8s backup restore {id} --namespace {} --claim {} \
         --overwrite`",
        saved.namespace, saved.claim
    )))
}

/// Restores a deleted claim's data to the directory that it had, and makes its PersistentVolume available to the claim.
/// Returns `false`, and changes nothing, if that is not safe.
async fn put_back(
    restorer: &Restorer,
    saved: &SavedVolume,
    original: &Value,
    overwrite: bool,
    reporter: &Reporter,
) -> Result<bool> {
    let (cluster, node) = (&restorer.cluster, saved.node());
    let placement = &restorer.placement;
    let is_ready = placement.mapped(node).is_none() && placement.node(node).is_some_and(conditions::is_ready);
    // Elsewhere, the claim's pods could run on another node than the data.
    if path_of(original).is_none() || !is_ready || only_node(original, &placement.remaining_nodes()) != Some(node) {
        return Ok(false);
    }
    let existing = cluster.get(original).await?;
    if let Some(volume) = &existing {
        let owner = &volume["spec"]["claimRef"];
        let is_free = volume["status"]["phase"] != "Bound" && meta::deletion_timestamp(volume).is_none();
        let is_own = owner["namespace"] == saved.namespace && owner["name"] == saved.claim;
        let is_same =
            path_of(volume) == path_of(original) && volume["spec"]["nodeAffinity"] == original["spec"]["nodeAffinity"];
        if !is_free || !is_own || !is_same {
            return Ok(false);
        }
    } else {
        // The node takes the path only from a PersistentVolume.
        let mut volume = original.clone();
        clean::clean(&mut volume);
        ensure!(cluster.create_as(&volume, FIELD_MANAGER).await?, "its volume was created meanwhile: run this again");
    }
    let status = NodeClient { server: &cluster.admin, node }.status(saved).await;
    let status = status.inspect_err(|error| reporter.warning(format!("{saved}: node {node}: {}", one_line(error))));
    let Some(status) = status.ok().filter(|status| overwrite || !status.has_data) else {
        if existing.is_none() {
            delete(cluster, &format!("persistentvolumes/{}", saved.name())).await?;
        }
        return Ok(false);
    };
    write(restorer, saved, status, reporter).await?;
    cluster.merge_patch(original, &json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}})).await?;
    Ok(true)
}

async fn write(restorer: &Restorer, target: &SavedVolume, status: Summary, reporter: &Reporter) -> Result<()> {
    if let Some(earlier) = target.earlier_backup.clone().filter(|_| status.has_data) {
        bail!(MissingVolumeError::OnlyEarlierData { backup: restorer.source.id.clone(), earlier });
    }
    if status.has_data {
        check_not_shared(restorer, target).await?;
    }
    let machine = current_machine(restorer, target.node()).await?;
    let client = NodeClient { server: &restorer.cluster.admin, node: target.node() };
    let status = Summary { exists: status.has_data, ..status };
    let restored = client.restore(restorer.source.reader_of(target)?, target, status, reporter).await;
    let summary = restored.with_context(|| format!("node {}", target.node()))?;
    report_restored(target, reporter);
    restorer.report_replaced(target, summary);
    let patch =
        json!({"metadata": {"annotations": {RESTORED_ON_ANNOTATION: machine, pending_restore::ANNOTATION: null}}});
    restorer.cluster.merge_patch(&reference(VOLUME, "", target.name()), &patch).await?;
    Ok(())
}

/// A volume without a node affinity is another directory on each node.
async fn check_pods_on_node(restorer: &Restorer, target: &SavedVolume) -> Result<()> {
    let (pods, node) = (list(restorer, "Pod", &target.namespace).await?, target.node());
    let is_other = |name: &&str| *name != node && restorer.placement.mapped(name).is_none();
    let Some(other) = nodes_using(target, &pods).into_iter().find(is_other) else { return Ok(()) };
    bail!(Cause::MissingVolume(format!(
        "its data belongs on node {node}, but its pod is on node {other}: run the pod on {node}, or restore a copy \
         with --namespace, --claim and --to-claim NAME. If {node} is gone, use --map-node {node}={other}"
    )))
}

async fn check_not_shared(restorer: &Restorer, target: &SavedVolume) -> Result<()> {
    let Some(volume) = &target.external else { return Ok(()) };
    let (volumes, pods) = (list(restorer, VOLUME, "").await?, list(restorer, "Pod", "").await?);
    let Some(user) = other_user(volume, node_named(restorer, target.node())?, &volumes, &pods) else { return Ok(()) };
    bail!("{user} also uses its directory, which is therefore not replaced: restore a copy with --to-claim NAME")
}

async fn list(restorer: &Restorer, kind: &str, namespace: &str) -> Result<Vec<Value>> {
    restorer.cluster.list(restorer.cluster.resource(&reference(kind, "", ""))?, namespace).await
}

async fn current_machine(restorer: &Restorer, node: &str) -> Result<String> {
    let dirs = node_dirs::list(&restorer.cluster.admin, node_named(restorer, node)?).await;
    Ok(machine_of(node, dirs.with_context(|| format!("node {node}"))?.installed_at))
}

fn node_named<'a>(restorer: &'a Restorer, name: &str) -> Result<&'a Value> {
    restorer.placement.node(name).with_context(|| format!("there is no node {name}"))
}

/// Returns the node that has the directory of `current`, or an empty name.
fn node_for<'a>(restorer: &'a Restorer, saved: &'a SavedVolume, current: &Value) -> &'a str {
    let placement = &restorer.placement;
    let is_pinned = current["spec"]["nodeAffinity"].is_object();
    let mapped = placement.mapped(saved.node()).filter(|_| !is_pinned).map(meta::name);
    only_node(current, &placement.remaining_nodes()).or(mapped).unwrap_or(saved.node())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_missing_directory_names_the_annotation_that_blocks_its_pods() {
        let original = json!({"metadata": {"name": "v"}, "spec": {"hostPath": {"path": "/srv"}}});
        let error = check_has_data(&without_data(&SavedVolume::default(), &original)).expect_err("no data");
        assert!(format!("{error:#}").contains("`kubectl annotate pv v minik8s.io/used-on-`"), "{error:#}");
    }

    #[test]
    fn claim_that_an_old_backup_has_left_out_fails_the_restore() {
        let claim = |name: &str, phase: &str| {
            let annotations = json!({EXCLUDE_ANNOTATION: (name == "excluded").to_string()});
            json!({"apiVersion": "v1", "kind": CLAIM, "spec": {"volumeName": "v"}, "status": {"phase": phase},
                "metadata": {"namespace": "n", "name": name, "annotations": annotations}})
        };
        let objects =
            [claim("local", "Bound"), claim("share", "Bound"), claim("excluded", "Bound"), claim("new", "Pending")];
        let local = SavedVolume { namespace: "n".to_owned(), claim: "local".to_owned(), ..SavedVolume::default() };
        let mut manifest = Manifest { volumes: vec![local], ..Manifest::default() };
        let [lacking] = &unlisted(&objects, &manifest)[..] else { panic!("not one claim") };
        let error = check_has_data(lacking).expect_err("no data");
        assert!(lacking.claim == "share" && matches!(error.kind(), Cause::MissingVolume(_)), "{error:#}");
        manifest.lists_external = true;
        assert!(unlisted(&objects, &manifest).is_empty());
    }
}
