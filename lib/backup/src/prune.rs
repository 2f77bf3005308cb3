//! Frees the space of the blobs that no snapshot uses. The caller holds an exclusive lock.
//!
//! It changes nothing before it has read every index file, snapshot file and tree: any damage there stops it. It then
//! writes new packs and index files, deletes the replaced index files, and last deletes packs. So wherever it is
//! interrupted, the index has every used blob, and no pack that is gone.

mod plan;

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use rustic_core::{
    FileType, Id,
    repofile::{BlobType, MasterKey},
};
use serde::Deserialize;

use self::plan::{Action, Usage};
use crate::{
    Error, Result,
    blobs::Blobs,
    index::{self, Blob, Index, IndexWriter, Pack},
    key::seal,
    limits,
    pack::{NewPack, PackBuilder, Sealed},
    session::{Session, key},
    tree::{Nodes, subtree},
};

pub struct Prune<'a> {
    pub session: &'a Arc<Session>,
    pub master_key: &'a MasterKey,
    pub compression: Option<i32>,
    /// How long a pack stays after it was found unused.
    pub grace: SignedDuration,
    pub now: Timestamp,
}

struct File {
    id: Id,
    /// The positions of the packs that it is the first to list.
    packs: Range<usize>,
    /// It lists a pack that another file lists too.
    has_duplicates: bool,
    is_small: bool,
}

impl Prune<'_> {
    pub fn run(&self) -> Result<()> {
        let (mut index, files) = self.load_index()?;
        let roots = self.roots()?;
        let mut sizes = HashMap::<_, _>::from_iter(self.session.files(FileType::Pack)?);
        let mut is_intact = Vec::from_iter(index.packs.iter().map(|pack| sizes.remove(&pack.id) == Some(pack.size)));
        // What no index lists is from a killed process. It gets the same grace as any other pack.
        let unindexed = index.packs.len()..index.packs.len() + sizes.len();
        index.packs.extend(sizes.into_iter().map(|(id, size)| Pack { id, size, marked_at: None }));
        is_intact.resize(index.packs.len(), true);

        // The first copy of a blob is the one that stays.
        let Index { packs, blobs } = &mut index;
        let rank = |pack: u32| (!is_intact[pack as usize], packs[pack as usize].marked_at.is_some(), pack);
        blobs.sort_unstable_by(|a, b| {
            (&a.id, a.kind).cmp(&(&b.id, b.kind)).then_with(|| rank(a.pack).cmp(&rank(b.pack)))
        });
        let mut blobs = Blobs { session: Arc::clone(self.session), master_key: self.master_key.clone(), index };
        mark_used(&mut blobs, roots)?;
        blobs.index.blobs.sort_unstable_by_key(|blob| (blob.pack, blob.offset));

        let usages = usages(&blobs.index, &is_intact)?;
        let actions = plan::plan(&usages, self.grace, self.now);
        let merges = files.iter().filter(|file| file.is_small).count() > 1;
        let is_changed = |file: &&File| {
            file.has_duplicates || actions[file.packs.clone()].iter().any(|action| *action != Action::Keep)
        };
        let replaced = Vec::from_iter(files.iter().filter(|file| is_changed(file) || merges && file.is_small));
        let listed = replaced.iter().flat_map(|file| file.packs.clone()).chain(unindexed);
        self.write(&blobs, &actions, listed)?;
        for file in replaced {
            self.session.delete(FileType::Index, &file.id)?;
        }
        let mut deleted = blobs.index.packs.iter().zip(&actions).filter(|(_, action)| **action == Action::Delete);
        deleted.try_for_each(|(pack, _)| self.session.delete(FileType::Pack, &pack.id))
    }

    /// After an interrupted prune, several files may list a pack. It is marked only if all of them mark it.
    fn load_index(&self) -> Result<(Index, Vec<File>)> {
        let mut index = Index::default();
        let mut files = Vec::<File>::new();
        let mut known = HashMap::<Id, (usize, bool)>::new();
        let mut duplicated = Vec::new();
        for (id, _) in self.session.files(FileType::Index)? {
            let file = index::read_file(self.session, self.master_key, &id)?;
            let marked = file.packs_to_delete.iter().map(|pack| (pack, Some(pack.time.unwrap_or(self.now))));
            let start = index.packs.len();
            let mut has_duplicates = false;
            let mut entries = 0;
            for (pack, marked_at) in file.packs.iter().map(|pack| (pack, None)).chain(marked) {
                entries += pack.blobs.len() + 1;
                let Some((position, has_blobs)) = known.get_mut(&*pack.id) else {
                    known.insert(*pack.id, (index.packs.len(), !pack.blobs.is_empty()));
                    index.add(pack, marked_at)?;
                    continue;
                };
                has_duplicates = true;
                duplicated.push(*position);
                let first = &mut index.packs[*position].marked_at;
                *first = first.zip(marked_at).map(|(a, b)| a.max(b));
                if !*has_blobs && !pack.blobs.is_empty() {
                    *has_blobs = true;
                    index.add_blobs(pack, *position)?;
                }
            }
            let is_small = entries < limits::index_file_entries() / 4;
            files.push(File { id, packs: start..index.packs.len(), has_duplicates, is_small });
        }
        for position in duplicated {
            let first = files.partition_point(|file| file.packs.end <= position);
            files[first].has_duplicates = true;
        }
        Ok((index, files))
    }

    /// Returns the trees of all snapshots, also of those of other programs.
    fn roots(&self) -> Result<Vec<Id>> {
        #[derive(Deserialize)]
        struct Snapshot {
            tree: Id,
        }
        let root = |(id, _): (Id, u32)| {
            let json = self.session.read_plain(self.master_key, FileType::Snapshot, &id)?;
            let snapshot = serde_json::from_slice::<Snapshot>(&json);
            snapshot.map(|it| it.tree).map_err(|_| Error::invalid(key(FileType::Snapshot, &id)))
        };
        self.session.files(FileType::Snapshot)?.into_iter().map(root).collect()
    }

    /// Repacks, and writes the index files for the new packs and for those at the positions `listed`.
    fn write(&self, blobs: &Blobs, actions: &[Action], listed: impl Iterator<Item = usize>) -> Result<()> {
        let mut index = IndexWriter::new(self.session, self.master_key, self.compression);
        let mut builder = PackBuilder::default();
        let is_moved = |blob: &&Blob| blob.is_used && actions[blob.pack as usize] == Action::Repack;
        for blob in blobs.index.blobs.iter().filter(is_moved) {
            let content = seal(self.master_key, blobs.fetch(blob)?)?;
            let sealed = Sealed { id: blob.id, kind: blob.kind, content, plain_length: blob.plain_length };
            if let Some(NewPack { content, blobs }) = builder.add(self.master_key, sealed)? {
                index.write_pack(content, &blobs)?;
            }
        }
        for NewPack { content, blobs } in builder.finish(self.master_key)? {
            index.write_pack(content, &blobs)?;
        }
        for position in listed {
            let pack = blobs.index.packs[position];
            let marked_at = match actions[position] {
                Action::Keep => pack.marked_at,
                Action::Unmark => None,
                Action::Mark | Action::Repack => Some(self.now),
                Action::Delete => continue,
            };
            index.add(&Pack { marked_at, ..pack }, blobs_in(&blobs.index, position))?;
        }
        index.flush()
    }
}

/// Reads each tree once, however many snapshots share it.
fn mark_used(blobs: &mut Blobs, mut pending: Vec<Id>) -> Result<()> {
    let mut seen = HashSet::new();
    pending.retain(|tree| seen.insert(*tree));
    while let Some(tree) = pending.pop() {
        mark(&mut blobs.index, &tree, BlobType::Tree)?;
        for node in Nodes::of(blobs, &tree)? {
            let node = node?;
            pending.extend(subtree(&node).filter(|tree| seen.insert(*tree)));
            node.content.iter().flatten().try_for_each(|chunk| mark(&mut blobs.index, chunk, BlobType::Data))?;
        }
    }
    Ok(())
}

fn mark(index: &mut Index, id: &Id, kind: BlobType) -> Result<()> {
    let position = index.locate(id, kind)?;
    index.blobs[position].is_used = true;
    Ok(())
}

/// Fails if a used pack is not intact.
fn usages(index: &Index, is_intact: &[bool]) -> Result<Vec<Usage>> {
    let usage = |(position, pack): (usize, &Pack)| {
        let mut usage = Usage { marked_at: pack.marked_at, is_intact: is_intact[position], ..Usage::default() };
        for blob in blobs_in(index, position) {
            let bytes = if blob.is_used { &mut usage.used_bytes } else { &mut usage.unused_bytes };
            *bytes += u64::from(blob.length);
        }
        if usage.used_bytes > 0 && !usage.is_intact {
            return Err(Error::Damaged { object: key(FileType::Pack, &pack.id), problem: "is missing or truncated" });
        }
        Ok(usage)
    };
    index.packs.iter().enumerate().map(usage).collect()
}

/// The blobs must be sorted by pack.
fn blobs_in(index: &Index, position: usize) -> &[Blob] {
    let start = |position: usize| index.blobs.partition_point(|blob| (blob.pack as usize) < position);
    &index.blobs[start(position)..start(position + 1)]
}
