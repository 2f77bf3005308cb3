//! Restores one deletion.

use std::{collections::BTreeSet, time::Duration};

use admin_client::AdminClient;
use api::{cluster_api::trash::DeletedObject, meta, well_known::PROVISIONED_BY_ANNOTATION};
use reporting::{Context, Error, Reporter, Result, bail, ensure, one_line};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    choice::{self, Choice},
    claims,
    client::TrashClient,
    contents::Contents,
    helm,
    settle::{POLL_INTERVAL, Settler},
    target::{Name, Target, id_of},
    volumes::{VolumeRestorer, advice_without_data},
};
use crate::{
    backup::manifest::{CLAIM, VOLUME},
    cluster::{Cluster, reference},
    migration::{
        CRD, ObjectId, group_kind,
        missing::{self, Origin},
        order,
        select::{self, Reason, Selection},
    },
};

/// Each finished deletion can reveal another: a namespace, its claims, their volumes.
const MAX_PASSES: usize = 8;
/// After this, `helm uninstall` counts as interrupted.
const UNINSTALL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Options {
    /// Another name for the claim that is restored.
    pub to_claim: Option<String>,
    /// Creates a claim whose data is gone without it.
    pub allow_empty: bool,
    pub dry_run: bool,
}

/// The objects of a deletion, with the claims, Secrets and ConfigMaps that they need.
struct Found {
    /// `None` for a release or a burst.
    root: Option<ObjectId>,
    /// Restores this deletion, whatever is deleted later.
    command: String,
    saved: Vec<Value>,
    /// The claims, Secrets and ConfigMaps that the namespaces of `saved` have now.
    existing: Vec<Value>,
    /// The last record of a release, if `helm uninstall` has left it.
    left_record: Option<Value>,
    notes: Vec<String>,
}

/// Waits until the deletion has finished, gives its claims their volumes, and creates its missing objects.
///
/// No existing object is changed, except that a retained volume is reserved for its claim again, and a release's record
/// says `deployed` again. A workload whose data or Secret is not the original one is held back, which fails the
/// restore, as does an object in the place of the named one. After a failure or a cancellation, the same call
/// continues.
pub async fn restore(admin: AdminClient, name: &Name, options: &Options, reporter: &Reporter) -> Result<()> {
    let cluster = &Cluster::connect(admin).await?;
    let client = TrashClient { cluster, reporter };
    let target = Target::resolve(cluster, name).await?;
    ensure!(options.to_claim.is_none() || target.is(CLAIM), "--to-claim needs a claim, such as `pvc data`");
    let (contents, found) = find_settled(client, &target, name).await?;
    found.notes.iter().for_each(|note| reporter.info(note));
    contents.warnings.iter().for_each(|warning| reporter.warning(warning));
    check_namespace(cluster, target.namespace(), &found.saved).await?;

    let mut selection = select_objects(&found, reporter)?;
    let replacement = find_replacement(cluster, &found).await?;
    let mut errors = Vec::new();
    let mut failed_claims = Vec::new();
    for (set, id) in claims::lost(&selection.kept, &found.existing) {
        if !options.allow_empty && cluster.get(set).await?.is_none() {
            let advice = advice_without_data(&id);
            errors.push(Error::message(format!("cannot restore {id}: it is not in the trash. {advice}")));
            failed_claims.push(id);
        }
    }
    let volumes = VolumeRestorer { client, contents: &contents, options, is_claim_named: target.is(CLAIM) };
    for saved in std::mem::take(&mut selection.kept) {
        if group_kind(&saved) != ("", CLAIM) {
            selection.kept.push(saved);
            continue;
        }
        let id = ObjectId::of(&saved);
        match volumes.restore(&saved).await.with_context(|| format!("cannot restore {id}")) {
            Ok(claim) => selection.kept.push(claim),
            Err(error) => {
                errors.push(error);
                failed_claims.push(id);
            }
        }
    }
    errors.iter().for_each(|error| reporter.failure(one_line(error)));
    let mut replaced_secrets = Vec::new();
    for saved in &selection.kept {
        let id = ObjectId::of(saved);
        let is_replaced = |current: &Value| missing::has_other_secrets(saved, current) && ObjectId::of(current) == id;
        if found.existing.iter().any(is_replaced) && found.root.as_ref() != Some(&id) {
            replaced_secrets.push(id);
        }
    }
    let request = missing::Request { selection, origin: Origin::Trash, failed_claims, dry_run: options.dry_run };
    let created = missing::create(cluster, request, reporter).await;
    for id in replaced_secrets {
        reporter.warning(format!(
            "to get the earlier values of {id}, delete it and run `{}`. To keep the new ones, undelete each workload \
             that is held back by its own name",
            found.command
        ));
    }
    ensure!(errors.is_empty(), "{} of the claims could not be restored: the lines above say why", errors.len());
    created?;
    if let Some(id) = replacement {
        bail!("{id} exists, and differs from the deleted one. To replace it, delete it and run `{}`", found.command);
    }
    // Last, because a repeated call finds the release by this record's status.
    if let Some(record) = found.left_record {
        mark_deployed(cluster, record, options.dry_run, reporter).await?;
    }
    Ok(())
}

/// Returns the named object if a different one exists in its place.
async fn find_replacement(cluster: &Cluster, found: &Found) -> Result<Option<ObjectId>> {
    let root = found.saved.iter().find(|object| found.root == Some(ObjectId::of(object)));
    // These stand for their objects or their data, which are restored all the same.
    let is_container = |object: &Value| [("", "Namespace"), CRD, ("", CLAIM)].contains(&group_kind(object));
    let Some(saved) = root.filter(|root| !is_container(root)) else { return Ok(None) };
    let current = cluster.get(saved).await?;
    Ok(current.filter(|current| missing::differs(saved, current)).map(|_| ObjectId::of(saved)))
}

async fn mark_deployed(cluster: &Cluster, mut record: Value, dry_run: bool, reporter: &Reporter) -> Result<()> {
    helm::mark_deployed(&mut record)?;
    let id = ObjectId::of(&record);
    if dry_run {
        reporter.info(format!("{id}: would record the release as deployed"));
        return Ok(());
    }
    // With its resource version, the patch fails if Helm has changed the record meanwhile.
    let metadata = json!({"resourceVersion": meta::resource_version(&record), "labels": record["metadata"]["labels"]});
    let patch = json!({"metadata": metadata, "data": record["data"]});
    cluster.merge_patch(&record, &patch).await.context("cannot record the release as deployed: run this again")?;
    reporter.info(format!("{id}: recorded the release as deployed"));
    Ok(())
}

/// Reads the trash until nothing that belongs to the deletion is on its way there.
async fn find_settled(client: TrashClient<'_>, target: &Target, name: &Name) -> Result<(Contents, Found)> {
    let mut settler = Settler { client, has_waited: false };
    if !target.namespace().is_empty() {
        settler.wait_if_terminating(&reference("Namespace", "", target.namespace())).await?;
    }
    if let Some(object) = target.reference() {
        settler.wait_if_terminating(&object).await?;
    }
    let left_record = left_record(&settler, target).await?;
    let mut previous = None;
    for _ in 0..MAX_PASSES {
        settler.has_waited = false;
        let contents = client.contents().await?;
        let found = find(&settler, &contents, target, name, left_record.as_ref()).await?;
        settler.wait_for_consequences(&found.saved, &contents).await?;
        // The previous pass has seen these deletions finished, and the trash was read after that.
        let uids = Some(BTreeSet::from_iter(found.saved.iter().map(|object| meta::uid(object).to_owned())));
        if !settler.has_waited && uids == previous {
            return Ok((contents, found));
        }
        previous = uids;
    }
    bail!("objects of {target} are still being deleted: run this again once that has ended")
}

/// Returns the last record of a release, if `helm uninstall` has left it: with `--keep-history`, or when interrupted.
async fn left_record(settler: &Settler<'_>, target: &Target) -> Result<Option<Value>> {
    let Target::Release { namespace, name } = target else { return Ok(None) };
    let started = Instant::now();
    loop {
        let revision = |secret: &Value| Some(helm::parse_name("Secret", meta::name(secret))?.1);
        let secrets = settler.list("Secret", namespace).await?.into_iter();
        let last = secrets.filter(|secret| helm::release_of(secret) == Some(name.as_str())).max_by_key(revision);
        let is_running = last.as_ref().is_some_and(|record| helm::status(record) == "uninstalling");
        if !is_running || started.elapsed() > UNINSTALL_TIMEOUT {
            return Ok(last.filter(helm::is_uninstalled));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn find(
    settler: &Settler<'_>,
    contents: &Contents,
    target: &Target,
    name: &Name,
    left_record: Option<&Value>,
) -> Result<Found> {
    let id = name.id.as_deref();
    if let Some(command) = choice::definition_command(contents, target) {
        bail!("the CustomResourceDefinition of {target} is deleted: run `{command}`, and run this again");
    }
    let mut deletions = contents.deletions_of(target);
    let left_record = left_record.filter(|_| !id.is_some_and(|id| deletions.iter().any(|it| it.has_id(id))));
    if let (Some(record), Target::Release { namespace, name }) = (left_record, target) {
        deletions = Vec::from_iter(contents.rest_of_release((namespace, name), &helm::parts(record)?, id));
    }
    if target.is("Namespace")
        && let Some(namespace) = settler.client.cluster.get(&reference("Namespace", "", &name.name)).await?
    {
        deletions = choice::of_existing_namespace(contents, target, meta::uid(&namespace), id)?;
    }
    let Choice { deletion, notes } = choice::choose(contents, target, id, deletions)?;
    let trashed = contents.volumes.iter().find(|volume| meta::uid(&volume.entry.volume) == deletion.root.uid);
    if let Some(entry) = trashed.map(|volume| &volume.entry) {
        bail!("it comes back with its claim: run `minik8s undelete pvc {} -n {}`", entry.claim, entry.namespace);
    }

    let mut saved = settler.client.read(&deletion.members).await?;
    let mut existing = Vec::new();
    for namespace in BTreeSet::from_iter(saved.iter().map(meta::namespace).filter(|name| !name.is_empty())) {
        for kind in [CLAIM, "Secret", "ConfigMap"] {
            existing.extend(settler.list(kind, namespace).await?);
        }
    }
    let mut present = BTreeSet::from_iter(saved.iter().map(ObjectId::of));
    let mut needed: Vec<&DeletedObject> = Vec::new();
    for (deleted, workload) in deletion.members.iter().copied().zip(&saved) {
        let more = claims::needed_by((deleted, workload), &contents.objects, &existing);
        needed.extend(more.into_iter().filter(|object| present.insert(id_of(object))));
    }
    saved.extend(settler.client.read(&needed).await?);
    for record in saved.iter_mut().filter(|object| contents.uninstalls.contains_key(meta::uid(object))) {
        helm::mark_deployed(record)?;
    }
    let root = target.matches(deletion.root).then(|| id_of(deletion.root));
    let command = choice::command(name, target, &deletion);
    Ok(Found { root, command, saved, existing, left_record: left_record.cloned(), notes })
}

async fn check_namespace(cluster: &Cluster, name: &str, saved: &[Value]) -> Result<()> {
    let namespace = reference("Namespace", "", name);
    let comes_back = saved.iter().any(|object| ObjectId::of(object) == ObjectId::of(&namespace));
    ensure!(
        name.is_empty() || comes_back || cluster.get(&namespace).await?.is_some(),
        "the namespace {name} is gone too: run `minik8s undelete namespace {name}`, or create it, and run this again"
    );
    Ok(())
}

/// Leaves out what controllers create again, and what would run a second time.
fn select_objects(Found { root, saved, existing, .. }: &Found, reporter: &Reporter) -> Result<Selection> {
    let mut selection = select::select_with_add_ons(saved.clone());
    for (id, reason) in std::mem::take(&mut selection.skipped) {
        let object = saved.iter().find(|object| ObjectId::of(object) == id).unwrap_or(&Value::Null);
        let is_root = root.as_ref() == Some(&id);
        let is_volume = group_kind(object) == ("", VOLUME);
        match reason {
            Reason::Finished if is_root => bail!("{id} had finished, and would run again: create a new one for that"),
            Reason::ClusterState if is_root => bail!("{id} is not restored: its controller or its node creates it"),
            _ if is_root => selection.kept.push(object.clone()),
            // A provisioned volume comes back with its claim, and only if it has data.
            _ if is_volume && meta::annotation(object, PROVISIONED_BY_ANNOTATION).is_some() => {}
            _ if is_volume => selection.kept.push(object.clone()),
            _ => selection.skipped.push((id, reason)),
        }
    }
    for (namespace, release) in helm::reinstalled(&selection.kept, existing) {
        reporter
            .warning(format!("Helm has another history of the release {namespace}/{release}, which stays as it is"));
        selection
            .kept
            .retain(|it| (meta::namespace(it), helm::release_of(it)) != (namespace.as_str(), Some(release.as_str())));
    }
    selection.kept.sort_by_cached_key(|object| (order::stage(object), ObjectId::of(object)));
    Ok(selection)
}
