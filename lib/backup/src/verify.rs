//! Reads, decrypts and checks the data of one backup or of a whole repository.

use std::{collections::HashSet, io, path::Path};

use rustic_core::{FileType, Id, repofile::IndexFile};

use crate::{Backup, Error, Repository, Result, error::catch_damage, reader::Blobs, session::key};

#[derive(Debug, Default)]
pub struct Verification {
    /// Each backup, with the first damage that a restore of it would meet.
    pub backups: Vec<(Backup, Option<Error>)>,
    /// The damaged objects, whether or not a backup needs them.
    pub damage: Vec<Error>,
}

impl Verification {
    pub fn is_intact(&self) -> bool {
        self.damage.is_empty() && self.backups.iter().all(|(_, damage)| damage.is_none())
    }
}

impl Repository {
    /// Verifies one backup, or else everything. Damage is part of the result, and not an error.
    pub fn verify(&self, backup: Option<&Backup>) -> Result<Verification> {
        let Some(backup) = backup else { return self.verify_all() };
        let reader = self.reader(backup)?;
        let read = reader.walk(Path::new(""), &mut |_, content| io::copy(content, &mut io::sink()).map(drop));
        Ok(Verification { backups: vec![(backup.clone(), catch_damage(read)?.err())], damage: Vec::new() })
    }

    /// Downloads each pack once, however many backups share it.
    fn verify_all(&self) -> Result<Verification> {
        // In this order, so that the index covers every listed backup.
        let (listing, blobs) = (self.list()?, self.blobs()?);
        let mut damage = Vec::from_iter(listing.damaged.iter().map(|id| Error::corrupt(format!("snapshots/{id}"))));
        let intact_packs = self.verify_packs(&blobs, &mut damage)?;
        let (mut backups, mut intact_trees) = (Vec::new(), HashSet::new());
        for backup in listing.backups {
            let damage = catch_damage(verify_trees(&blobs, *backup.tree, &intact_packs, &mut intact_trees))?.err();
            let has_expired = damage.is_some() && self.storage.get(&format!("snapshots/{}", backup.id))?.is_none();
            if !has_expired {
                backups.push((backup, damage));
            }
        }
        Ok(Verification { backups, damage })
    }

    /// Returns the intact packs.
    fn verify_packs(&self, blobs: &Blobs, damage: &mut Vec<Error>) -> Result<HashSet<Id>> {
        // The session of `blobs` hides damaged index files.
        let (session, library) = self.session(None, Vec::new())?;
        for (id, _) in session.files(FileType::Key)? {
            damage.extend(catch_damage(session.read(FileType::Key, &id))?.err());
        }
        let mut intact = HashSet::new();
        for (id, _) in session.files(FileType::Index)? {
            let (key, index) = (key(FileType::Index, &id), library.get_file::<IndexFile>(&id.into()));
            let index = catch_damage(index.map_err(|error| session.explain(&error, &key)))?;
            // A prune may have replaced the file since it was listed.
            damage.extend(index.as_ref().err().filter(|error| **error != Error::missing(&key)).cloned());
            for pack in index.unwrap_or_default().packs {
                let is_read_from_here = |id: &Id| blobs.locate(id).is_ok_and(|(_, found)| found == *pack.id);
                let mut ids = pack.blobs.iter().map(|blob| *blob.id).filter(is_read_from_here);
                let downloaded = blobs.session.read(FileType::Pack, &pack.id);
                match catch_damage(downloaded.and_then(|_| ids.try_for_each(|id| blobs.read(&id).map(drop))))? {
                    Ok(()) => intact.extend([*pack.id]),
                    Err(error) => damage.push(error),
                }
            }
        }
        Ok(intact)
    }
}

/// Checks that every chunk below a tree is in an intact pack, or can be read nevertheless.
fn verify_trees(blobs: &Blobs, root: Id, intact_packs: &HashSet<Id>, intact_trees: &mut HashSet<Id>) -> Result<()> {
    let (mut pending, mut seen) = (vec![root], HashSet::new());
    while let Some(tree) = pending.pop() {
        if intact_trees.contains(&tree) || !seen.insert(tree) {
            continue;
        }
        for node in blobs.tree(&tree)? {
            pending.extend(node.subtree.map(|subtree| *subtree));
            for chunk in node.content.unwrap_or_default() {
                if !intact_packs.contains(&blobs.locate(&chunk)?.1) {
                    blobs.read(&chunk)?;
                }
            }
        }
    }
    intact_trees.extend(seen);
    Ok(())
}
