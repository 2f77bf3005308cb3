//! One pass on the source: sends the blocks that differ from the target's index. Writes nothing to the disk.

use std::{collections::HashSet, fs::File, io, os::unix::fs::MetadataExt, path::Path, time::Duration};

use files::{
    Kind,
    epoch::Epoch,
    file_copy::{self, MAX_LEASE_WAIT},
    pass::Pass,
    tree::Inode,
    version::Version,
    walk::{Found, Walk},
};
use host::paths::is_same_file;
use volume_protocol::moves::{FileId, Message, Sink};

use super::{
    Error,
    blocks::{self, Hasher, Hashes},
    index::{Index, MAX_FILES},
};

struct Sender<'a, 'b> {
    index: Index,
    hasher: Hasher,
    sink: &'a mut Sink<'b>,
    pass: Pass,
    epoch: Epoch,
    lease_wait_left: Duration,
}

pub fn send(dir: &Path, index: Index, pass: Pass, epoch: Epoch, sink: &mut Sink<'_>) -> Result<(), Error> {
    let root = Inode::root(dir).map_err(Error::file(dir))?;
    let root_device = root.metadata()?.dev();
    let hasher = Hasher::new(&index.parameters)?;
    sink(Message::Start(index.parameters), &[])?;
    let mut sender = Sender { index, hasher, sink, pass, epoch, lease_wait_left: MAX_LEASE_WAIT };
    let mut walk = Walk::new(Path::new(""));
    let mut sent = HashSet::new();
    while let Some(path) = walk.next_path() {
        let found = walk.visit(&root, &path).map_err(Error::file(&path))?;
        if walk.has_skipped_mount {
            return Err(Error::MountPoint(dir.join(path)));
        }
        let Some(found) = found else { continue };
        // Device numbers can change with a reboot.
        let id = (if found.meta.dev() == root_device { 0 } else { found.meta.dev() }, found.meta.ino());
        // A file that is renamed during the pass may be found twice.
        if matches!(found.entry.kind, Kind::File(_)) && sent.insert(id) {
            if sent.len() > MAX_FILES {
                return Err(Error::TooLarge);
            }
            sender.send_file(id, &found).map_err(Error::file(&path))?;
        }
        if pass == Pass::Final {
            if Version::of(&found.inode.metadata()?) != Version::of(&found.meta) {
                return Err(Error::Changed(dir.join(path)));
            }
            (sender.sink)(Message::Entry { entry: found.entry, id }, &[])?;
        }
    }
    if is_same_file(dir, &root.path()) { Ok(()) } else { Err(Error::Missing(dir.to_owned())) }
}

impl Sender<'_, '_> {
    fn send_file(&mut self, id: FileId, found: &Found) -> io::Result<()> {
        let current = Version::of(&found.meta);
        let size = current.size;
        let version = Some(format!("{}/{}", self.epoch, current.changed_at));
        let copy = self.index.take(id);
        (self.sink)(Message::File { id, size }, &[])?;
        if copy.version == version && copy.size == size {
            (self.sink)(Message::Progress(size.min(copy.hashes.len() as u64 * self.hasher.block_bytes)), &[])?;
            return (self.sink)(Message::FileEnd { version, checksum: blocks::checksum(&copy.hashes) }, &[]);
        }
        let source = self.pass.open(found, &mut self.lease_wait_left, &|| Ok(()))?;
        if self.pass == Pass::Final {
            file_copy::wait_for_writers(&source.file, &mut self.lease_wait_left)?;
        }
        let version = version.filter(|_| source.is_skippable);
        let checksum = self.send_blocks(&source.file, size, copy.hashes)?;
        (self.sink)(Message::FileEnd { version, checksum }, &[])
    }

    /// Returns the checksum that the copy must have afterwards.
    fn send_blocks(&mut self, file: &File, size: u64, mut copied: Hashes) -> io::Result<u128> {
        let hasher = &self.hasher;
        let sink = &mut *self.sink;
        let mut checksum = 0_u128;
        hasher.scan(file, size, |batch| {
            let mut changed = Vec::new();
            for block in &batch {
                if copied.remove(&block.number) == Some(block.hash) {
                    checksum = checksum.wrapping_add(block.hash);
                } else {
                    changed.push(block.number);
                }
            }
            for run in changed.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(hasher.blocks_per_read())) {
                let offset = run[0] * hasher.block_bytes;
                let mut data = vec![0; (size - offset).min(run.len() as u64 * hasher.block_bytes) as usize];
                blocks::read_padded(file, &mut data, offset)?;
                sink(Message::Data { block: run[0], bytes: data.len() }, &data)?;
                sink(Message::Progress(data.len() as u64), &[])?;
                // A running pod may have changed the blocks since the scan.
                for block in hasher.hash(run[0], &mut data)? {
                    checksum = checksum.wrapping_add(block.hash);
                }
            }
            sink(Message::Progress(size.min((batch.len() - changed.len()) as u64 * hasher.block_bytes)), &[])
        })?;
        for block in copied.into_keys().take_while(|block| *block < size.div_ceil(hasher.block_bytes)) {
            sink(Message::Hole { block }, &[])?;
        }
        Ok(checksum)
    }
}
