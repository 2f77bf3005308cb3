//! Compares a restored or imported volume with the entries of its original. Everything blocks.

use std::{
    fs::{self, File},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt},
    path::Path,
};

use super::{Entry, Kind, extents, tree::Inode};

const BLOCK_BYTES: u64 = 64 << 10;
/// File systems clamp the times that they cannot store. All of them can store these seconds.
const PORTABLE_TIMES: Range<i64> = 0..i32::MAX as i64;

pub struct Comparison {
    root: Inode,
    /// Without the root.
    compared_entries: usize,
    /// In the directories that were compared.
    found_entries: usize,
}

impl Comparison {
    pub fn new(dir: &Path) -> io::Result<Comparison> {
        Ok(Comparison { root: Inode::root(dir)?, compared_entries: 0, found_entries: 0 })
    }

    /// Fails if the volume lacks an entry, or has it in another form.
    pub fn check(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        let inode = self.root.open(entry.path.as_ref())?;
        let metadata = inode.metadata()?;
        let file_type = metadata.file_type();
        self.compared_entries += usize::from(!entry.path.is_empty());
        if file_type.is_dir() {
            self.found_entries += fs::read_dir(inode.path())?.count();
        }
        let has_content = match &entry.kind {
            Kind::HardLink(target) => {
                return expect("inode", self.root.open(target.as_ref())?.metadata()?.ino() == metadata.ino());
            }
            Kind::Directory => file_type.is_dir(),
            Kind::File(size) => is_file_with(&inode, *size, std::slice::from_ref(&(0..*size)), content)?,
            Kind::SparseFile { size, extents } => is_file_with(&inode, *size, extents, content)?,
            Kind::Unchanged { .. } => false,
            Kind::Symlink(target) => file_type.is_symlink() && inode.link_target()? == *target,
            Kind::Fifo => file_type.is_fifo(),
            Kind::CharDevice(device) => file_type.is_char_device() && metadata.rdev() == *device,
            Kind::BlockDevice(device) => file_type.is_block_device() && metadata.rdev() == *device,
        };
        expect("type or content", has_content)?;
        expect("owner", metadata.uid() == entry.uid && metadata.gid() == entry.gid)?;
        expect("mode", file_type.is_symlink() || metadata.mode() & 0o7777 == entry.mode & 0o7777)?;
        let (seconds, _) = entry.mtime;
        expect("modification time", metadata.mtime() == seconds || !PORTABLE_TIMES.contains(&seconds))?;
        // A default ACL above the volume adds attributes.
        let xattrs = inode.xattrs()?;
        expect("extended attributes", entry.xattrs.iter().all(|xattr| xattrs.contains(xattr)))
    }

    /// Fails if the volume has further entries. Returns the number of its entries.
    pub fn finish(self) -> io::Result<usize> {
        expect("number of files", self.found_entries == self.compared_entries)?;
        Ok(self.compared_entries)
    }
}

fn expect(property: &str, is_equal: bool) -> io::Result<()> {
    if is_equal {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("the copy differs in its {property}")))
}

fn is_file_with(inode: &Inode, size: u64, extents: &[Range<u64>], content: &mut dyn Read) -> io::Result<bool> {
    let metadata = inode.metadata()?;
    if !metadata.is_file() || metadata.len() != size {
        return Ok(false);
    }
    let file = File::open(inode.path())?;
    let mut offset = 0;
    for extent in extents {
        if !is_zero(&file, offset..extent.start)? || !has_data(&file, extent.clone(), content)? {
            return Ok(false);
        }
        offset = extent.end;
    }
    is_zero(&file, offset..size)
}

fn has_data(file: &File, range: Range<u64>, content: &mut dyn Read) -> io::Result<bool> {
    for offset in range.clone().step_by(BLOCK_BYTES as usize) {
        let mut expected = vec![0; BLOCK_BYTES.min(range.end - offset) as usize];
        let mut found = expected.clone();
        content.read_exact(&mut expected)?;
        file.read_exact_at(&mut found, offset)?;
        if found != expected {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Skips holes, which may span terabytes.
fn is_zero(file: &File, range: Range<u64>) -> io::Result<bool> {
    let mut offset = extents::next_data(file, range.start);
    while offset < range.end {
        let end = range.end.min(offset + BLOCK_BYTES);
        if !has_data(file, offset..end, &mut io::repeat(0))? {
            return Ok(false);
        }
        offset = extents::next_data(file, end);
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_difference_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("file"), "a\0b").expect("written");
        let entry = |path: &str, kind| {
            let it = fs::metadata(dir.path().join(path)).expect("metadata");
            let mtime = (it.mtime(), 0);
            Entry {
                path: path.into(),
                kind,
                mode: it.mode(),
                uid: it.uid(),
                gid: it.gid(),
                mtime,
                xattrs: Vec::new(),
                version: None,
            }
        };
        let file = || entry("file", Kind::File(3));
        let sparse = |extents| entry("file", Kind::SparseFile { size: 3, extents });
        for (expected, content, difference) in [
            (file(), "a\0b", None),
            (sparse(vec![0..1, 2..3]), "ab", None),
            (file(), "a\0c", Some("content")),
            (sparse(vec![0..1, 1..2]), "a\0", Some("content")),
            (entry("file", Kind::File(1)), "a", Some("content")),
            (entry("file", Kind::Fifo), "", Some("content")),
            (entry("file", Kind::HardLink("".into())), "", Some("inode")),
            (Entry { uid: file().uid + 1, ..file() }, "a\0b", Some("owner")),
            (Entry { mode: 0o4711, ..file() }, "a\0b", Some("mode")),
            (Entry { mtime: (1, 0), ..file() }, "a\0b", Some("time")),
            (Entry { xattrs: vec![("user.a".into(), vec![1])], ..file() }, "a\0b", Some("attributes")),
            (entry("", Kind::Directory), "", Some("files")),
        ] {
            let mut comparison = Comparison::new(dir.path()).expect("opened");
            comparison.check(&entry("", Kind::Directory), &mut io::empty()).expect("the same root");
            let compared = comparison.check(&expected, &mut content.as_bytes()).and_then(|()| comparison.finish());
            let error = compared.err().map(|error| error.to_string());
            assert_eq!(error.as_deref().and_then(|error| error.rsplit(' ').next()), difference, "{expected:?}");
        }
    }
}
