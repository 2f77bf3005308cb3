//! Packs an overlayfs lower directory as an OCI layer archive: the inverse of `unpack`.
//!
//! Owners are those that containers see, and overlayfs' markers become `.wh.` files, so the archive is the same with
//! and without a user namespace.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt},
    },
    path::Path,
};

use files::{
    Kind,
    tree::Inode,
    walk::{Found, Walk},
};
use nix::sys::stat::{major, minor};
use tar::{Builder, EntryType, Header};

use crate::unpack::{OPAQUE_MARKER, WHITEOUT_PREFIX, is_opaque, keeps_xattr};

/// Writes the uncompressed archive, and returns `output`.
pub(super) fn pack<W: Write>(dir: &Path, output: W) -> io::Result<W> {
    let root = Inode::root(dir)?;
    let mut archive = Builder::new(output);
    let mut walk = Walk::new(Path::new("."));
    while let Some(path) = walk.next_path() {
        let found = walk.visit(&root, &path)?.ok_or(io::ErrorKind::NotFound)?;
        if found.meta.file_type().is_char_device() && found.meta.rdev() == 0 {
            let mut name = OsString::from(WHITEOUT_PREFIX);
            name.push(path.file_name().unwrap_or_default());
            append_marker(&mut archive, &path.with_file_name(name))?;
            continue;
        }
        append_entry(&mut archive, &found)?;
        if found.meta.is_dir() && is_opaque(&found.inode.path().join(".")) {
            append_marker(&mut archive, &path.join(OPAQUE_MARKER))?;
        }
    }
    archive.into_inner()
}

fn append_entry(archive: &mut Builder<impl Write>, Found { entry, inode, meta }: &Found) -> io::Result<()> {
    let mut header = empty_header(match entry.kind {
        Kind::Directory => EntryType::Directory,
        Kind::File(_) | Kind::SparseFile { .. } => EntryType::Regular,
        Kind::Symlink(_) => EntryType::Symlink,
        Kind::HardLink(_) => EntryType::Link,
        Kind::Fifo => EntryType::Fifo,
        Kind::CharDevice(_) => EntryType::Char,
        Kind::BlockDevice(_) => EntryType::Block,
        Kind::Unchanged { .. } => return Err(io::ErrorKind::InvalidData.into()),
    });
    header.set_mode(entry.mode);
    header.set_uid(entry.uid.into());
    header.set_gid(entry.gid.into());
    header.set_mtime(meta.mtime().try_into().unwrap_or(0));
    header.set_device_major(major(meta.rdev()) as u32)?;
    header.set_device_minor(minor(meta.rdev()) as u32)?;
    let xattrs = entry.xattrs.iter().filter(|(name, _)| keeps_xattr(name.as_bytes()));
    let mut extensions: Vec<_> = xattrs.map(|(name, value)| (format!("SCHILY.xattr.{name}"), &value[..])).collect();
    if let Kind::Symlink(target) | Kind::HardLink(target) = &entry.kind {
        // `Builder::append_link` would normalize the target.
        extensions.push(("linkpath".to_owned(), target.as_bytes()));
    }
    archive.append_pax_extensions(extensions.iter().map(|(key, value)| (key.as_str(), *value)))?;
    if header.entry_type() != EntryType::Regular {
        return archive.append_data(&mut header, &entry.path, io::empty());
    }
    header.set_size(meta.len());
    archive.append_data(&mut header, &entry.path, File::open(inode.path())?.take(meta.len()))
}

fn append_marker(archive: &mut Builder<impl Write>, path: &Path) -> io::Result<()> {
    archive.append_data(&mut empty_header(EntryType::Regular), path, io::empty())
}

fn empty_header(kind: EntryType) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header
}
