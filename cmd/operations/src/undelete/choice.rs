//! Chooses the deletion that the user means, or names the command that finds it. Pure.

use std::collections::BTreeSet;

use api::cluster_api::trash::DeletedObject;
use reporting::{Error, Result, bail};

use super::{
    contents::{Contents, Deletion},
    helm,
    target::{Name, Target, id_of},
};
use crate::{backup::manifest::CLAIM, migration::CRD};

/// Keeps an error short. `minik8s undelete` lists all deletions.
const MAX_LISTED_USERS: usize = 5;

pub struct Choice<'a> {
    pub deletion: Deletion<'a>,
    /// For the user.
    pub notes: Vec<String>,
}

/// Takes the latest of `deletions`, or the one with this ID.
pub fn choose<'a>(
    contents: &Contents,
    target: &Target,
    id: Option<&str>,
    mut deletions: Vec<Deletion<'a>>,
) -> Result<Choice<'a>> {
    let index = deletions.iter().rposition(|deletion| id.is_none_or(|id| deletion.has_id(id)));
    let deletion = deletions.remove(index.ok_or_else(|| not_found(contents, target, id))?);
    let subject = if deletion.is_burst { format!("objects in {target}") } else { target.to_string() };
    let mut notes = vec![format!("restoring {subject}, {}", deletion.describe())];
    if let Some(earlier) = deletions.iter().rfind(|earlier| id.is_none() && !contents.was_restored(earlier)) {
        let subject = if earlier.is_burst { "what" } else { "the one that" };
        let mut note = format!("for {subject} was {}, add --id {}", earlier.describe(), earlier.id());
        // The latest one may be what an unfinished restore has left.
        let count = |deletion: &Deletion<'_>| contents.count(deletion.members.iter().map(|member| member.uid.as_str()));
        if count(earlier) > count(&deletion) {
            note += &format!(": it has {} objects, and this one only {}", count(earlier), count(&deletion));
        }
        notes.push(note);
    }
    Ok(Choice { deletion, notes })
}

/// Returns the deletions that the name of an existing namespace with this UID can mean, oldest first.
///
/// Fails without an ID if both the namespace and, since then, objects in it were deleted. Those may be the ones to
/// restore, or replacements that the user has deleted to make way. Also fails if several users have deleted objects,
/// since one of them may have meant it.
pub fn of_existing_namespace<'a>(
    contents: &'a Contents,
    target: &Target,
    uid: &str,
    id: Option<&str>,
) -> Result<Vec<Deletion<'a>>> {
    let mut deletions = contents.deletions_of(target);
    let mut bursts = contents.bursts_in(uid);
    // Operators delete objects all the time, also while the namespace comes back.
    if id.is_none() && !deletions.is_empty() {
        bursts.retain(|burst| !burst.root.user.starts_with("system:"));
    }
    if let (None, Some(whole), Some(burst)) = (id, deletions.last(), bursts.last()) {
        bail!(
            "{target} was {}, and objects in it were {}. Add --id {} for the namespace, or --id {} for those objects",
            whole.describe(),
            burst.describe(),
            whole.id(),
            burst.id()
        );
    }
    let mut users = BTreeSet::new();
    let latest = Vec::from_iter(bursts.iter().rev().filter(|burst| users.insert(&burst.root.user)));
    if id.is_none() && latest.len() > 1 {
        let describe = |burst: &&Deletion<'_>| format!("--id {} for what was {}", burst.id(), burst.describe());
        let options = Vec::from_iter(latest.iter().take(MAX_LISTED_USERS).map(describe));
        bail!("several users have deleted objects in {target}. Add {}", options.join(", or "));
    }
    deletions.extend(bursts);
    Ok(deletions)
}

/// Returns the command that restores the deleted CRD of a kind that the cluster does not serve.
pub fn definition_command(contents: &Contents, target: &Target) -> Option<String> {
    let Target::Unserved { kind, .. } = target else { return None };
    let object = contents.objects.iter().rfind(|object| target.matches(object));
    let defines = |definition: &&DeletedObject| {
        let (plural, group) = definition.name.split_once('.').unwrap_or_default();
        // The trash does not list the kind of a CRD, but nearly every plural starts with it.
        let is_of = |it: &DeletedObject| id_of(it).group == group && plural.starts_with(&it.kind.to_lowercase());
        [plural, &definition.name].contains(&kind.as_str())
            || object.is_some_and(|object| object.deleted_with == definition.uid || is_of(object))
    };
    let definition = contents.objects.iter().filter(|object| object.kind == CRD.1).rfind(defines)?;
    Some(format!("minik8s undelete crd {}", definition.name))
}

pub fn not_found(contents: &Contents, target: &Target, id: Option<&str>) -> Error {
    if contents.is_disabled {
        return Error::message("this cluster keeps no deleted objects: use `minik8s backup restore`");
    }
    let id = id.map(|id| format!(" with the ID {id}")).unwrap_or_default();
    let mut flags = Vec::from_iter(other_namespaces(contents, target).map(|namespace| format!("-n {namespace}")));
    flags.sort();
    flags.dedup();
    let advice = if flags.is_empty() {
        "`minik8s undelete` lists what it has".to_owned()
    } else {
        format!("it has that name in another namespace, so use {}", flags.join(" or "))
    };
    let mut message = format!("the trash has no {target}{id}: {advice}");
    for doubt in contents.warnings.iter().chain(contents.unreached.values().filter(|_| target.is(CLAIM))) {
        message += &format!("; {doubt}");
    }
    Error::message(message)
}

fn other_namespaces<'a>(contents: &'a Contents, target: &'a Target) -> impl Iterator<Item = &'a str> {
    let has_name = move |object: &&DeletedObject| match target {
        Target::Release { name, .. } => {
            let is_deleted = contents.uninstalls.contains_key(&object.uid) || !object.deleted_with.is_empty();
            is_deleted && helm::parse_name(&object.kind, &object.name).is_some_and(|(release, _)| release == name)
        }
        Target::Object { id, .. } => object.name == id.name && object.kind == id.kind,
        Target::Unserved { .. } => false,
    };
    let namespaces = contents.objects.iter().filter(has_name).map(|object| object.namespace.as_str());
    namespaces.filter(move |namespace| !["", target.namespace()].contains(namespace))
}

/// Returns the command that restores a deletion, even after its name has been deleted again.
pub fn command(name: &Name, target: &Target, deletion: &Deletion<'_>) -> String {
    let namespace = Some(target.namespace()).filter(|it| !it.is_empty());
    let namespace = namespace.map(|it| format!(" -n {it}")).unwrap_or_default();
    format!("minik8s undelete {} {}{namespace} --id {}", name.kind, name.name, deletion.id())
}
