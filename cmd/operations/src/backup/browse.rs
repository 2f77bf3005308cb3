//! Looks into backups, and takes single objects and files out of them. Needs no cluster, and changes no repository.
//! Everything but [`Extraction::run`] blocks.
//!
//! Without an ID, each function uses the newest backup that has what it is asked for, and reports which one that is.

mod extract;
mod objects;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
};

use api::meta;
use backup::{Backup, Entry, Kind, Listing, Reader, Repository};
use reporting::{Event, Reporter, Result, bail, ensure};
use serde::Serialize;

pub use self::extract::Extraction;
use super::{
    manifest::SavedVolume,
    objects::visit as visit_objects,
    restore::source::{read_manifest, read_manifest_as_saved, warn_of_former_volumes},
};
use crate::migration::{ObjectId, clean::clean, export::manifests::document};

pub struct Browser<'a> {
    pub repository: &'a Repository,
    pub id: Option<&'a str>,
    pub reporter: &'a Reporter,
}

/// A file or a directory in a claim's volume.
pub struct ClaimPath {
    pub namespace: String,
    pub claim: String,
    /// From the root of the volume.
    pub path: PathBuf,
}

#[derive(Serialize)]
pub struct Overview {
    pub id: String,
    pub namespaces: Vec<NamespaceSummary>,
    pub claims: Vec<ClaimSummary>,
    /// Listed only for a single namespace.
    pub objects: Vec<ObjectName>,
}

#[derive(Serialize)]
pub struct NamespaceSummary {
    pub name: String,
    pub objects: usize,
}

#[derive(Serialize)]
pub struct ClaimSummary {
    pub namespace: String,
    pub name: String,
    pub volume: String,
    pub node: String,
    /// `None` if the backup has no data of it.
    pub bytes: Option<u64>,
    /// Why its data could not be saved.
    pub missing: Option<String>,
}

#[derive(Serialize)]
pub struct ObjectName {
    pub group: String,
    pub kind: String,
    pub name: String,
}

pub struct Files {
    pub id: String,
    /// Their paths, and the targets of hard links, begin at the root of the volume.
    pub entries: Vec<Entry>,
}

impl Browser<'_> {
    /// Lists the namespaces and claims, or the claims and objects of one namespace.
    pub fn overview(&self, namespace: Option<&str>) -> Result<Overview> {
        let is_selected = |name: &str| namespace.is_none_or(|selected| selected == name);
        self.find(&format!("namespace {}", namespace.unwrap_or_default()), |reader, backup| {
            let mut counts = BTreeMap::<String, usize>::new();
            let mut listed = Vec::new();
            visit_objects(reader, |object| {
                let id = ObjectId::of(&object);
                if id.namespace.is_empty() {
                    counts.entry(id.name).or_default();
                    return;
                }
                *counts.entry(id.namespace.clone()).or_default() += 1;
                if namespace == Some(&id.namespace) {
                    listed.push(ObjectName { group: id.group, kind: id.kind, name: id.name });
                }
            })?;
            counts.retain(|name, _| is_selected(name));
            if counts.is_empty() && namespace.is_some() {
                return Ok(None);
            }
            listed.sort_by(|a, b| (&a.kind, &a.group, &a.name).cmp(&(&b.kind, &b.group, &b.name)));
            let volumes = read_manifest(reader, backup)?.volumes;
            let volumes = volumes.iter().filter(|volume| !volume.claim.is_empty() && is_selected(&volume.namespace));
            let mut claims = Vec::from_iter(volumes.map(summarize));
            claims.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
            let namespaces = counts.into_iter().map(|(name, objects)| NamespaceSummary { name, objects }).collect();
            Ok(Some(Overview { id: backup.id.clone(), namespaces, claims, objects: listed }))
        })
    }

    /// Returns an object as YAML, without what its cluster had assigned to it. `kind` is spelled as for kubectl.
    pub fn object(&self, namespace: &str, kind: &str, name: &str) -> Result<String> {
        let mut object = self.find(&format!("{kind}/{name} in the namespace {namespace}"), |reader, _| {
            let mut found = Vec::new();
            visit_objects(reader, |object| {
                let is_in_scope = ["", namespace].contains(&meta::namespace(&object));
                if is_in_scope && meta::name(&object) == name && objects::has_kind(&object, kind) {
                    found.push(object);
                }
            })?;
            objects::choose(found)
        })?;
        clean(&mut object);
        Ok(document(&object))
    }

    /// Lists a directory, or one file.
    pub fn files(&self, wanted: &ClaimPath) -> Result<Files> {
        let Found { id, reader, root, entry } = self.find_file(wanted)?;
        let mut entries = if entry.kind == Kind::Directory { reader.list(&entry.path)? } else { vec![entry] };
        let in_volume = |path: &Path| path.strip_prefix(&root).unwrap_or(path).to_owned();
        for entry in &mut entries {
            entry.path = in_volume(&entry.path);
            if let Kind::HardLink { target } = &mut entry.kind {
                *target = in_volume(target);
            }
        }
        Ok(Files { id, entries })
    }

    /// Prepares to copy a file or a directory to `to`, or into it if that is a directory or ends with a slash.
    pub fn extraction(&self, wanted: &ClaimPath, to: &Path) -> Result<Extraction> {
        let name = wanted.path.file_name().unwrap_or(wanted.claim.as_ref());
        let creates_parent = to.as_os_str().as_encoded_bytes().ends_with(b"/");
        let destination = if creates_parent || to.is_dir() { to.join(name) } else { to.to_owned() };
        extract::check_free(&destination)?;
        Ok(Extraction { found: self.find_file(wanted)?, destination, creates_parent })
    }

    fn find_file(&self, ClaimPath { namespace, claim, path }: &ClaimPath) -> Result<Found> {
        ensure!(path.components().all(|part| part != Component::ParentDir), "a path in a volume cannot contain `..`");
        let path = PathBuf::from_iter(path.components().filter(|part| matches!(part, Component::Normal(_))));
        let subject = if path.as_os_str().is_empty() { "data of".to_owned() } else { format!("{path:?} in") };
        let listing = self.repository.list()?;
        let subject = format!("{subject} the claim {namespace}/{claim}");
        let (found, volume, backup) = self.find_in(&listing, &subject, |reader, backup| {
            let volumes = read_manifest_as_saved(reader, backup)?.volumes.into_iter();
            let mut volumes = volumes.filter(|volume| volume.namespace == *namespace && volume.claim == *claim);
            let Some((root, volume)) = volumes.find_map(|it| Some((it.path.clone()?, it))) else { return Ok(None) };
            let entry = match reader.entry(&root.components().chain(path.components()).collect::<PathBuf>()) {
                Err(backup::Error::PathNotFound(_)) => return Ok(None),
                entry => entry?,
            };
            Ok(Some((Found { id: backup.id.clone(), reader: reader.of(backup), root, entry }, volume, backup)))
        })?;
        warn_of_former_volumes([&volume], &listing, backup, &found.reader, self.reporter);
        Ok(found)
    }

    /// Returns what `search` finds in the selected backup, or else in the newest one in which it finds anything.
    fn find<T>(&self, subject: &str, search: impl Fn(&Reader, &Backup) -> Result<Option<T>>) -> Result<T> {
        self.find_in(&self.repository.list()?, subject, search)
    }

    fn find_in<'a, T>(
        &self,
        listing: &'a Listing,
        subject: &str,
        search: impl Fn(&Reader, &'a Backup) -> Result<Option<T>>,
    ) -> Result<T> {
        let first = listing.find(self.id, None)?;
        let reader = self.repository.reader(first)?;
        for backup in [first].into_iter().chain(listing.before(first).filter(|_| self.id.is_none())) {
            if let Some(found) = search(&reader.of(backup), backup)? {
                let note = if backup.id == first.id { "" } else { ", the newest that has it" };
                let text = format!("reading backup {} of {:.0}{note}", backup.short_id(), backup.time);
                self.reporter.report(Event::Notice(text));
                return Ok(found);
            }
        }
        match self.id {
            Some(id) => bail!("backup {id} has no {subject}: leave out the ID to search all backups"),
            None => bail!("the backups have no {subject}: `minik8s backup show` lists what they have"),
        }
    }
}

struct Found {
    id: String,
    reader: Reader,
    /// The volume's directory in the backup.
    root: PathBuf,
    entry: Entry,
}

fn summarize(volume: &SavedVolume) -> ClaimSummary {
    ClaimSummary {
        namespace: volume.namespace.clone(),
        name: volume.claim.clone(),
        volume: volume.name().to_owned(),
        node: volume.node().to_owned(),
        bytes: volume.path.is_some().then_some(volume.bytes),
        missing: volume.missing.clone(),
    }
}
