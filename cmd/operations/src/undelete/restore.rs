//! Restores one deletion.

use std::{collections::BTreeSet, time::Duration};

use admin_client::{AdminClient, RETRY_PERIOD, retry};
use api::{cluster_api::trash::DeletedObject, meta};
use reporting::{Context, Error, Reporter, Result, bail, ensure, one_line};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    bulk::Bulk,
    choice::{self, Choice},
    claims::{self, Candidates},
    client::TrashClient,
    contents::Contents,
    existing, helm,
    objects::{Objects, Selector},
    settle::{POLL_INTERVAL, Settler},
    target::{Name, Target, id_of, is_kind, reference_to},
    volumes::{VolumeRestorer, advice_without_data},
};
use crate::{
    backup::manifest::CLAIM,
    cluster::{Cluster, reference},
    migration::{
        CRD, ObjectId, group_kind,
        missing::{self, Creator, Origin},
        select,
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
    /// The root, and all that is not in `bulk`.
    saved: Vec<Value>,
    bulk: Bulk,
    /// The claims that the objects' namespaces have now.
    existing: Vec<Value>,
    /// The namespaces and names of the releases that have other records now.
    reinstalled: BTreeSet<(String, String)>,
    /// The last record of a release, if `helm uninstall` has left it.
    left_record: Option<Value>,
    notes: Vec<String>,
}

/// Waits until the deletion has finished, gives its claims their volumes, and creates its missing objects.
///
/// No existing object is changed, except that a retained volume is reserved for its claim again, and a release's record
/// says `deployed` again. A workload whose data or Secret is not the original one is held back, which fails the
/// restore. So does any object in the place of the named one, of a release's records, or of the values of a Secret or a
/// ConfigMap. After a failure or a cancellation, the same call continues.
pub async fn restore(admin: AdminClient, name: &Name, options: &Options, reporter: &Reporter) -> Result<()> {
    let cluster = &Cluster::connect(admin).await?;
    let client = TrashClient { cluster, reporter };
    let target = Target::resolve(cluster, name).await?;
    ensure!(options.to_claim.is_none() || target.is(CLAIM), "--to-claim needs a claim, such as `pvc data`");
    let (contents, found) = find_settled(client, &target, name).await?;
    found.notes.iter().for_each(|note| reporter.info(note));
    contents.warnings.iter().for_each(|warning| reporter.warning(warning));
    check_namespace(cluster, target.namespace(), &found.saved).await?;

    let context = select::Context::of(&found.saved);
    let selector = Selector { context, root: found.root.as_ref(), reinstalled: &found.reinstalled };
    let mut selection = selector.select(found.saved.iter().cloned())?;
    for (namespace, release) in &found.reinstalled {
        reporter
            .warning(format!("Helm has another history of the release {namespace}/{release}, which stays as it is"));
    }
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
    let mut creator = Creator::new(cluster, Origin::Trash, failed_claims, options.dry_run, reporter).await?;
    selection.skipped.iter().for_each(|(id, reason)| creator.report_skipped(id, *reason));
    Objects { client, contents: &contents }.create(&mut creator, &selector, &selection.kept, &found.bulk).await?;
    let created = creator.finish(&selection.kept);
    for id in creator.replaced.iter().filter(|id| found.root.as_ref() != Some(*id)) {
        reporter.warning(format!(
            "to get the earlier values of {id}, delete it and run `{}`. To keep the new ones, undelete each workload \
             that is held back by its own name",
            found.command
        ));
    }
    ensure!(errors.is_empty(), "{} of the claims could not be restored: the lines above say why", errors.len());
    created.inspect_err(|_| {
        reporter.info(format!("to restore this deletion, whatever is deleted later: {}", found.command))
    })?;
    if let Some(id) = replacement {
        bail!("{id} exists, and differs from the deleted one. To replace it, delete it and run `{}`", found.command);
    }
    let replaced = creator.replaced.len();
    ensure!(
        replaced == 0,
        "the values of {replaced} of the objects are not restored: the lines above say how to get them"
    );
    if let Some((namespace, release)) = found.reinstalled.first() {
        bail!(
            "the history of the release {namespace}/{release} is not restored. To replace the new one, uninstall it \
             and run `{}`",
            found.command
        );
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
    reporter.record_change();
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
    let mut previous: Option<(BTreeSet<String>, Bulk)> = None;
    for _ in 0..MAX_PASSES {
        settler.has_waited = false;
        let contents = client.contents(Some(target)).await?;
        let found = find(&mut settler, &contents, target, name, left_record.as_ref()).await?;
        // The previous pass has seen these deletions finished, and the trash was read after that.
        let uids = BTreeSet::from_iter(found.saved.iter().map(|object| meta::uid(object).to_owned()));
        if !settler.has_waited && previous.is_some_and(|(saved, bulk)| saved == uids && bulk == found.bulk) {
            return Ok((contents, found));
        }
        previous = Some((uids, found.bulk));
    }
    bail!("objects of {target} are still being deleted: run this again once that has ended")
}

/// Returns the last record of a release, if `helm uninstall` has left it: with `--keep-history`, or when interrupted.
async fn left_record(settler: &Settler<'_>, target: &Target) -> Result<Option<Value>> {
    let Target::Release { namespace, name } = target else { return Ok(None) };
    let started = Instant::now();
    loop {
        let mut latest: Option<(u64, String)> = None;
        let visit = |secret: Value| {
            if let Some((_, revision)) = helm::parse_name("Secret", meta::name(&secret)).filter(|it| it.0 == name) {
                latest = latest.take().max(Some((revision, meta::name(&secret).to_owned())));
            }
        };
        existing::for_each(settler.client, &reference("Secret", "", ""), namespace, visit).await?;
        let Some((_, latest)) = latest else { return Ok(None) };
        let TrashClient { cluster, reporter } = settler.client;
        let latest = reference("Secret", namespace, &latest);
        let last = retry(RETRY_PERIOD, reporter, || cluster.get(&latest)).await?;
        let is_running = last.as_ref().is_some_and(|record| helm::status(record) == "uninstalling");
        if !is_running || started.elapsed() > UNINSTALL_TIMEOUT {
            return Ok(last.filter(helm::is_uninstalled));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Also waits for the consequences of what it has found.
async fn find(
    settler: &mut Settler<'_>,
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

    let client = settler.client;
    let root = target.matches(deletion.root).then(|| id_of(deletion.root));
    let mut bulk = Bulk::default();
    let mut is_bulk = |object: &&DeletedObject| (root.is_none() || object.uid != deletion.root.uid) && bulk.add(object);
    let (mut streamed, whole): (Vec<_>, Vec<_>) = deletion.members.iter().copied().partition(&mut is_bulk);
    let mut saved = client.read(&whole).await?;
    let mut existing = Vec::new();
    for namespace in BTreeSet::from_iter(deletion.members.iter().map(|it| &it.namespace).filter(|it| !it.is_empty())) {
        existing.extend(settler.list(CLAIM, namespace).await?);
    }
    let candidates = Candidates::besides(&deletion.members, &contents.objects);
    let needed_by =
        |deleted: &DeletedObject, workload: &Value| claims::needed_by((deleted, workload), &candidates, &existing);
    let by_whole = whole.iter().zip(&saved).flat_map(|(deleted, workload)| needed_by(deleted, workload));
    let by_streamed = streamed.iter().flat_map(|deleted| needed_by(deleted, &reference_to(deleted)));
    let mut names = BTreeSet::new();
    let wanted = Vec::from_iter(by_whole.chain(by_streamed).filter(|object| names.insert(id_of(object))));
    let mut needed_claims = Vec::new();
    for object in wanted {
        let current = reference_to(object);
        if is_kind(object, CLAIM) {
            needed_claims.push(object);
        } else if retry(RETRY_PERIOD, client.reporter, || client.cluster.get(&current)).await?.is_none()
            && is_bulk(&object)
        {
            streamed.push(object);
        }
    }
    saved.extend(client.read(&needed_claims).await?);
    deletion.members.iter().filter_map(|member| contents.bulk.get(&member.uid)).for_each(|more| bulk.extend(more));
    let objects = Objects { client, contents };
    let saved: Vec<Value> = saved.into_iter().map(|object| objects.as_restored(object)).collect::<Result<_>>()?;
    settler.wait_for_consequences(&saved, &streamed, contents).await?;
    let reinstalled = objects.reinstalled(&deletion.members).await?;
    let command = choice::command(name, target, &deletion);
    Ok(Found { root, command, saved, bulk, existing, reinstalled, left_record: left_record.cloned(), notes })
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
