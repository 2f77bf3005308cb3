//! An in-memory disk, for stores that need no persistence. It tracks what has been synced, so that crash tests can fail
//! any operation and lose or tear writes at a power cut (`faults`).

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Disk, File, Mode};

#[cfg(test)]
mod faults;

#[derive(Debug, Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    /// The inode of each path.
    names: BTreeMap<PathBuf, u64>,
    /// The names that survive a power cut.
    durable_names: BTreeMap<PathBuf, u64>,
    /// By inode.
    contents: BTreeMap<u64, Contents>,
    next_inode: u64,
    /// How many more mutating operations succeed. `None` is unlimited.
    fail_after: Option<u64>,
    /// Syncs do nothing.
    ignores_syncs: bool,
    /// The total size of all files. `None` is unlimited.
    capacity: Option<u64>,
    /// The number of mutating operations so far.
    operations: u64,
}

#[derive(Debug, Clone, Default)]
struct Contents {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync, in order, each with its offset.
    unsynced: Vec<(usize, Vec<u8>)>,
}

impl Inner {
    fn count_operation(&mut self) -> io::Result<()> {
        if let Some(remaining) = &mut self.fail_after {
            *remaining = remaining.checked_sub(1).ok_or_else(|| io::Error::other("simulated disk failure"))?;
        }
        self.operations += 1;
        Ok(())
    }

    fn check_space(&mut self, inode: u64, length: u64) -> io::Result<()> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let growth = length.saturating_sub(self.contents(inode).current.len() as u64);
        if growth > 0 && self.used() + growth > capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn used(&self) -> u64 {
        self.names.values().filter_map(|inode| self.contents.get(inode)).map(|file| file.current.len() as u64).sum()
    }

    fn contents(&mut self, inode: u64) -> &mut Contents {
        self.contents.entry(inode).or_default()
    }
}

fn write(contents: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if contents.len() < end {
        contents.resize(end, 0);
    }
    contents[offset..end].copy_from_slice(bytes);
}

impl Disk for MemoryDisk {
    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let inner = self.0.lock();
        let children = inner.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(children.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect())
    }

    fn open(&self, path: &Path, mode: Mode) -> io::Result<Box<dyn File>> {
        let mut inner = self.0.lock();
        let inode = match (mode, inner.names.get(path).copied()) {
            (Mode::Existing, Some(inode)) => inode,
            (Mode::Existing, None) => return Err(io::ErrorKind::NotFound.into()),
            (Mode::New, _) => {
                inner.count_operation()?;
                inner.next_inode += 1;
                let inode = inner.next_inode;
                inner.names.insert(path.to_owned(), inode);
                inner.contents.insert(inode, Contents::default());
                inode
            }
        };
        Ok(Box::new(MemoryFile { disk: self.clone(), inode }))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inner = self.0.lock();
        let inode = inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(inner.contents.get(inode).map(|contents| contents.current.clone()).unwrap_or_default())
    }

    fn reader(&self, path: &Path) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(io::Cursor::new(self.read(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.count_operation()?;
        let inode = inner.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        inner.names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.count_operation()?;
        inner.names.remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.count_operation()?;
        let inner = &mut *inner;
        inner.durable_names.retain(|path, _| path.parent() != Some(dir));
        let current = inner.names.iter().filter(|(path, _)| path.parent() == Some(dir));
        inner.durable_names.extend(current.map(|(path, &inode)| (path.clone(), inode)));
        let Inner { names, durable_names, contents, .. } = inner;
        contents.retain(|inode, _| {
            names.values().any(|linked_inode| linked_inode == inode)
                || durable_names.values().any(|linked_inode| linked_inode == inode)
        });
        Ok(())
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: MemoryDisk,
    inode: u64,
}

impl File for MemoryFile {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        inner.check_space(self.inode, offset + bytes.len() as u64)?;
        let outcome = inner.count_operation();
        let contents = inner.contents(self.inode);
        // A failing write may still have reached the disk, in part.
        contents.unsynced.push((offset as usize, bytes.to_vec()));
        outcome?;
        write(&mut contents.current, offset as usize, bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        inner.count_operation()?;
        if inner.ignores_syncs {
            return Ok(());
        }
        let contents = inner.contents(self.inode);
        let Contents { current, durable, unsynced } = contents;
        // Copy only the written ranges: segments are large and syncs frequent.
        durable.resize(current.len(), 0);
        for (offset, bytes) in unsynced.drain(..) {
            write(durable, offset, &bytes);
        }
        Ok(())
    }

    fn allocate(&mut self, length: u64) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        inner.count_operation()?;
        inner.check_space(self.inode, length)?;
        inner.contents(self.inode).current.resize(length as usize, 0);
        Ok(())
    }
}
