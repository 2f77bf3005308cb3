//! Removes objects and volumes from the trash before they expire.

use std::collections::{BTreeMap, BTreeSet};

use admin_client::AdminClient;
use api::{cluster_api::trash::DeletedObject, meta};
use node::volumes::trash::protocol::{Purge, Request};
use reporting::{Reporter, Result, bail, ensure, one_line};
use utils::text::{count, fractional_size};

use super::{
    choice::not_found,
    client::TrashClient,
    contents::{Contents, Deletion, TrashedVolume},
    settle::Settler,
    target::{Name, Target, is_kind},
};
use crate::{backup::manifest::CLAIM, cluster::Cluster};

/// Of no object. A purge of it only shows whether all servers respond.
const NIL_UID: &str = "00000000-0000-0000-0000-000000000000";
/// So that the question fits on a screen.
const MAX_LISTED_DELETIONS: usize = 20;

pub enum Scope {
    Everything,
    /// All that was deleted in a namespace, also before it.
    Namespace(String),
    One(Name),
}

#[derive(Clone, Copy)]
pub struct Options {
    pub dry_run: bool,
    /// Succeeds for a name or a namespace of which the trash has nothing.
    pub ignore_not_found: bool,
}

/// Purges the nodes, then the servers, once `confirm` has accepted a summary.
///
/// A machine that is not reached does not stop the others, but fails the purge. Repeating it removes the rest.
/// A name or a namespace of which the trash has nothing fails it too, by default.
pub async fn purge(
    admin: AdminClient,
    scope: &Scope,
    Options { dry_run, ignore_not_found }: Options,
    confirm: impl FnOnce(&str) -> Result<()>,
    reporter: &Reporter,
) -> Result<()> {
    let cluster = &Cluster::connect(admin).await?;
    let client = TrashClient { cluster, reporter };
    let target = match scope {
        Scope::One(name) => Some(Target::resolve(cluster, name).await?),
        Scope::Everything | Scope::Namespace(_) => None,
    };
    // What is still being deleted would reach the trash after the purge.
    let pending = {
        let contents = client.contents(target.as_ref()).await?;
        let uids = select(&contents, scope, target.as_ref()).iter().map(|object| object.uid.as_str()).collect();
        Settler { client, has_waited: false }.wait_briefly(&uids, &contents).await?
    };

    let contents = client.contents(target.as_ref()).await?;
    let objects = select(&contents, scope, target.as_ref());
    // After an incomplete purge, only a node knows of the claim.
    let may_have_volumes = target.is_none() || objects.is_empty() || objects.iter().any(|it| is_kind(it, CLAIM));
    let uids = BTreeSet::from_iter(objects.iter().map(|object| object.uid.as_str()));
    let is_selected = |it: &&TrashedVolume| matches!(scope, Scope::Everything) || uids.contains(&*it.entry.claim_uid);
    let volumes = Vec::from_iter(contents.volumes.iter().chain(&contents.rejected).filter(is_selected));
    let bytes: u64 = volumes.iter().filter_map(|volume| volume.entry.bytes).sum();
    let size = if bytes > 0 { format!(" with {}", fractional_size(bytes)) } else { String::new() };
    let total = contents.count(uids.iter().copied());
    let amount = format!("{} and {}{size}", count(total, "object"), count(volumes.len(), "volume"));
    // A UID that only a node has named does not go to the servers.
    let mut on_servers = BTreeSet::from_iter(objects.iter().filter(|it| it.object.is_none()).map(|it| it.uid.as_str()));
    // The servers remember each UID for good, and that of a Namespace stands for its contents.
    for object in &objects {
        if object.purged_with().is_some_and(|namespace| on_servers.contains(namespace)) {
            on_servers.remove(object.uid.as_str());
        }
    }
    let recorded = contents.volumes.iter().filter(is_selected).filter(|volume| volume.is_recorded());
    on_servers.extend(recorded.map(|volume| meta::uid(&volume.entry.volume)));
    if on_servers.is_empty() {
        on_servers.insert(NIL_UID);
    }

    contents.warnings.iter().for_each(|warning| reporter.warning(warning));
    let mut failures: Vec<String> = Vec::new();
    failures.extend(contents.unreached.values().filter(|_| may_have_volumes).cloned());
    failures.extend(pending.iter().map(|id| format!("{id} is still being deleted")));
    describe(&contents, target.as_ref(), &uids).iter().for_each(|line| reporter.info(line));
    let is_empty = uids.is_empty() && volumes.is_empty();
    if is_empty {
        if let Scope::One(name) = scope {
            failures.extend(left_behind(&contents, &name.namespace));
        }
        // A server that has missed an earlier purge may still have it.
        if !dry_run {
            failures.extend(remove(client, &on_servers, &[]).await);
        }
    } else if dry_run {
        reporter.info(format!("would purge {amount}"));
    } else {
        confirm(&format!("This permanently removes {amount} from the trash."))?;
        failures.extend(remove(client, &on_servers, &volumes).await);
        if failures.is_empty() {
            reporter.info(format!("purged {amount}"));
        }
    }
    failures.iter().for_each(|failure| reporter.failure(failure));
    ensure!(failures.is_empty(), "the purge is incomplete: remove the causes above, and run it again");
    if !is_empty {
        reporter.record_change();
        return Ok(());
    }
    // This also ends a purge that is repeated for a server that was down.
    let confirmed = "all servers and nodes confirm that nothing is left to purge";
    match (scope, &target) {
        (Scope::One(_) | Scope::Namespace(_), _) if ignore_not_found => reporter.info(confirmed),
        (Scope::One(name), Some(target)) => bail!("{confirmed}; {}", not_found(&contents, target, name.id.as_deref())),
        (Scope::Namespace(name), _) => bail!("{confirmed} in the namespace {name}: `minik8s undelete` lists the trash"),
        _ => reporter.info("the trash is empty"),
    }
    Ok(())
}

/// Returns a line for each deletion of these objects.
pub(super) fn describe(contents: &Contents, target: Option<&Target>, uids: &BTreeSet<&str>) -> Vec<String> {
    let named = target.map(|target| contents.deletions_of(target)).unwrap_or_default();
    let mut unlisted = uids.clone();
    let mut lines = Vec::new();
    for deletion in named.iter().chain(&contents.deletions()) {
        let Deletion { root, members, .. } = deletion;
        if unlisted.contains(root.uid.as_str()) {
            members.iter().for_each(|member| _ = unlisted.remove(member.uid.as_str()));
            let namespace = if root.namespace.is_empty() { String::new() } else { format!("{}/", root.namespace) };
            let (id, kind, name) = (deletion.id(), deletion.kind(), deletion.name());
            lines.push(format!("to purge: {kind} {namespace}{name} with the ID {id}, {}", deletion.describe()));
        }
    }
    if lines.len() > MAX_LISTED_DELETIONS {
        let rest = lines.split_off(MAX_LISTED_DELETIONS);
        lines.push(format!("to purge: {} more", rest.len()));
    }
    lines
}

/// Returns the failures.
async fn remove(client: TrashClient<'_>, uids: &BTreeSet<&str>, volumes: &[&TrashedVolume]) -> Vec<String> {
    let mut ids_by_node = BTreeMap::<_, Vec<_>>::new();
    for volume in volumes {
        ids_by_node.entry(&volume.node).or_default().push(volume.entry.id.clone());
    }
    let mut errors = Vec::new();
    for (node, ids) in ids_by_node {
        errors.extend(purge_node(client, node, ids).await.err());
    }
    let uids = Vec::from_iter(uids.iter().map(|uid| (*uid).to_owned()));
    errors.extend(client.purge_objects(&uids).await.err());
    errors.iter().map(one_line).collect()
}

async fn purge_node(client: TrashClient<'_>, node: &str, ids: Vec<String>) -> Result<()> {
    client.call(node, &Request::Purge(Purge::Ids(ids.clone()))).await?;
    let mut left = client.call(node, &Request::List).await?;
    left.retain(|entry| ids.contains(&entry.id));
    let reason = left.iter().find_map(|entry| entry.unavailable.as_deref()).unwrap_or("see its log");
    ensure!(left.is_empty(), "node {node} still has {}: {reason}", count(left.len(), "volume"));
    Ok(())
}

/// Describes the volumes that an incomplete purge may have left. Nothing ties them to a workload or release any more.
pub(super) fn left_behind(contents: &Contents, namespace: &str) -> Vec<String> {
    let describe = |volume: &TrashedVolume| {
        let command = format!("minik8s undelete --purge pvc {} -n {namespace}", volume.entry.claim);
        Some(format!("{}. To remove it, run `{command}`", volume.obstacle()?))
    };
    let is_left = |volume: &&TrashedVolume| volume.entry.namespace == namespace && !volume.is_recorded();
    contents.volumes.iter().filter(is_left).filter_map(describe).collect()
}

fn select<'a>(contents: &'a Contents, scope: &Scope, target: Option<&Target>) -> Vec<&'a DeletedObject> {
    match scope {
        Scope::Everything => contents.objects.iter().collect(),
        Scope::Namespace(name) => in_namespace(contents, name),
        Scope::One(name) => target.map(|target| of_target(contents, target, name)).unwrap_or_default(),
    }
}

fn in_namespace<'a>(contents: &'a Contents, name: &str) -> Vec<&'a DeletedObject> {
    let is_in = |it: &&DeletedObject| it.namespace == name || is_kind(it, "Namespace") && it.name == name;
    contents.objects.iter().filter(is_in).collect()
}

pub(super) fn of_target<'a>(contents: &'a Contents, target: &Target, name: &Name) -> Vec<&'a DeletedObject> {
    let mut deletions = contents.deletions_of(target);
    deletions.retain(|deletion| name.id.as_ref().is_none_or(|id| deletion.root.uid.starts_with(id)));
    let mut objects = Vec::from_iter(deletions.into_iter().flat_map(|deletion| deletion.members));
    // What went earlier has the same secrets.
    if name.id.is_none() && target.is("Namespace") {
        objects.extend(in_namespace(contents, &name.name));
    } else if name.id.is_none() && matches!(target, Target::Release { .. }) {
        objects.extend(
            contents.objects.iter().filter(|it| it.namespace == name.namespace && it.helm_release == name.name),
        );
    }
    objects
}
