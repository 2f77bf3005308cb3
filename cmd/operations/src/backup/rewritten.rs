//! Finds what `restic rewrite` or `restic repair snapshots` has taken out of a backup. Everything blocks.

use std::path::Path;

use backup::{Error, Kind, Reader, Result};

use super::manifest::{Manifest, OBJECTS_FILE, SavedVolume};

const REASON: &str =
    "restic has removed or changed files of it in this backup; `minik8s backup extract` copies the rest";

/// Turns the volumes whose files are no longer those that were saved into missing ones.
pub fn mark_changed(manifest: &mut Manifest, reader: &Reader) -> Result<()> {
    let Manifest { volumes, server_dirs, node_dirs, missing_node_dirs, .. } = manifest;
    for volume in volumes.iter_mut().chain(server_dirs).chain(node_dirs.iter_mut()) {
        if !is_unchanged(volume, reader)? {
            volume.path = None;
            volume.had_data = volume.bytes > 0;
            volume.missing = Some(REASON.to_owned());
        }
    }
    for dir in node_dirs.extract_if(.., |dir| dir.missing.is_some()) {
        missing_node_dirs.entry(dir.node().to_owned()).or_default().push(dir.id().handle);
    }
    Ok(())
}

pub fn has_all_objects(manifest: &Manifest, reader: &Reader) -> Result<bool> {
    let file = if_exists(reader.entry(Path::new(OBJECTS_FILE)))?;
    Ok(file.is_some_and(|file| manifest.objects_bytes.is_none_or(|size| file.kind == Kind::File { size })))
}

/// Returns `None` if a backup lacks the path.
pub fn if_exists<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::PathNotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

fn is_unchanged(volume: &SavedVolume, reader: &Reader) -> Result<bool> {
    let Some(path) = &volume.path else { return Ok(true) };
    if let Some(tree) = &volume.group_tree {
        return Ok(if_exists(reader.tree_id(path.parent().unwrap_or(path)))?.as_ref() == Some(tree));
    }
    // A backup without the ID of that tree has only the size to go by.
    let mut bytes = 0_u64;
    let walked = if_exists(reader.walk(path, &mut |entry, _| {
        bytes = bytes.saturating_add(entry.size());
        Ok(())
    }))?;
    Ok(walked.is_some() && bytes >= volume.bytes)
}

#[cfg(test)]
mod tests {
    use backup::{Entry, NewBackup, Repository, Storage, Volumes};

    use super::*;
    use crate::{backup::manifest::VOLUME, cluster::reference};

    #[test]
    fn holes_do_not_make_up_for_a_lost_file() -> Result<()> {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase")?;
        let mut writer = repository.writer(NewBackup::default())?;
        let kind = Kind::SparseFile { size: 100, extents: vec![0..1, 50..51] };
        writer.add(&Entry { kind, ..Entry::file("v/sparse", 0) }, &mut &b"xy"[..])?;
        let reader = repository.reader(&writer.commit(&Volumes::default())?)?;
        for (bytes, expected) in [(2, true), (3, false)] {
            let volume = SavedVolume { path: Some("v".into()), bytes, ..SavedVolume::default() };
            assert_eq!(is_unchanged(&volume, &reader)?, expected, "{bytes}");
        }
        Ok(())
    }

    #[test]
    fn only_the_group_that_lost_a_file_is_missing() -> Result<()> {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase")?;
        let back_up = |groups: [(&str, &[&str]); 2]| {
            let mut writer = repository.writer(NewBackup::default())?;
            let mut manifest = Manifest::default();
            for (name, files) in groups {
                for file in files {
                    writer.add(&Entry::file(format!("{name}/v/{file}"), 1), &mut &b"x"[..])?;
                }
                manifest.volumes.push(SavedVolume {
                    path: Some(format!("{name}/v").into()),
                    bytes: files.len() as u64,
                    group_tree: writer.close_directory(name.as_ref())?,
                    persistent_volume: reference(VOLUME, "", name),
                    ..SavedVolume::default()
                });
            }
            Ok::<_, Error>((manifest, repository.reader(&writer.commit(&Volumes::default())?)?))
        };
        let (_, rewritten) = back_up([("a", &["db"]), ("b", &["db"])])?;
        for has_trees in [true, false] {
            let (mut manifest, _) = back_up([("a", &["db"]), ("b", &["db", "log"])])?;
            manifest.volumes.iter_mut().for_each(|volume| drop(volume.group_tree.take_if(|_| !has_trees)));
            mark_changed(&mut manifest, &rewritten)?;
            let Volumes { saved, missing, .. } = manifest.summary();
            assert_eq!(saved, ["a"]);
            assert_eq!(Vec::from_iter(missing.into_iter().map(|it| it.volume)), ["b"]);
        }
        Ok(())
    }
}
