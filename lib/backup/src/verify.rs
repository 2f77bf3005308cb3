//! Reads, decrypts and checks the data of one backup or of a whole repository.

use std::{collections::HashSet, io, path::Path};

use rustic_core::{FileType, Id, repofile::BlobType};

use crate::{
    Backup, Error, Repository, Result,
    blobs::Blobs,
    error::catch_damage,
    index, limits,
    session::key,
    tree::{Nodes, subtree},
};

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
        let session = &blobs.session;
        for (id, _) in session.files(FileType::Key)? {
            damage.extend(catch_damage(session.read(FileType::Key, &id))?.err());
        }
        let mut intact = HashSet::new();
        for (id, _) in session.files(FileType::Index)? {
            let (key, index) = (key(FileType::Index, &id), index::read_file(session, &self.master_key, &id));
            let index = catch_damage(index)?;
            // A prune may have replaced the file since it was listed.
            damage.extend(index.as_ref().err().filter(|error| **error != Error::missing(&key)).cloned());
            for pack in index.unwrap_or_default().packs {
                let mut used = pack.blobs.iter().filter(|it| pack_of(blobs, &it.id, it.tpe) == Ok(*pack.id));
                // A larger one is read in parts, and only its blobs are checked.
                let fits = u64::from(pack.pack_size()) <= limits::file_bytes(FileType::Pack);
                let downloaded = fits.then(|| session.read(FileType::Pack, &pack.id)).transpose();
                let checked = downloaded.and_then(|_| used.try_for_each(|it| blobs.open(&it.id, it.tpe).map(drop)));
                match catch_damage(checked)? {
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
        for node in Nodes::of(blobs, &tree)? {
            let node = node?;
            pending.extend(subtree(&node));
            for chunk in node.content.unwrap_or_default() {
                if !intact_packs.contains(&pack_of(blobs, &chunk, BlobType::Data)?) {
                    blobs.read(&chunk, BlobType::Data)?;
                }
            }
        }
    }
    intact_trees.extend(seen);
    Ok(())
}

/// Returns the pack from which a blob is read.
fn pack_of(blobs: &Blobs, id: &Id, kind: BlobType) -> Result<Id> {
    let index = &blobs.index;
    Ok(index.pack_of(&index.blobs[index.locate(id, kind)?]).id)
}
