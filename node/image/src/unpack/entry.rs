//! Parses a tar entry's header, with its GNU and PAX extensions.

use std::{
    ffi::{CString, OsStr},
    io::{self, Read},
    os::unix::ffi::OsStrExt,
    path::PathBuf,
};

use nix::{
    sys::{
        stat::{Mode, makedev},
        time::TimeSpec,
    },
    unistd::{Gid, Uid},
};
use tar::EntryType;

use super::UnpackError;
use crate::{sparse::SparseMap, tar_entries::TarEntries};

/// Bounds an extension header: a long name, a link target or a set of extended attributes.
const MAX_HEADER_BYTES: u64 = 1 << 20;

/// Extension header values for the next entry.
#[derive(Default)]
pub(super) struct Extensions {
    pub path: Option<Vec<u8>>,
    pub link: Option<Vec<u8>>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// In whole seconds.
    pub mtime: Option<i64>,
    /// A size too large for the header.
    pub size: Option<u64>,
    pub xattrs: Vec<(CString, Vec<u8>)>,
    pub sparse: Option<SparseMap>,
}

/// A tar entry with its extensions applied.
pub(super) struct TarEntry {
    pub path: PathBuf,
    pub link: Option<PathBuf>,
    pub kind: EntryType,
    pub mode: Mode,
    pub uid: Uid,
    pub gid: Gid,
    pub mtime: TimeSpec,
    pub device: u64,
    pub xattrs: Vec<(CString, Vec<u8>)>,
    pub sparse: Option<SparseMap>,
}

pub(super) fn parse_entry(header: &tar::Header, mut extensions: Extensions) -> Result<TarEntry, UnpackError> {
    let malformed = UnpackError::MalformedHeader;
    let sparse_name = extensions.sparse.as_mut().and_then(|map| map.name.take());
    let path = sparse_name.or(extensions.path).unwrap_or_else(|| header.path_bytes().into_owned());
    let link = extensions.link.or_else(|| header.link_name_bytes().map(|l| l.into_owned()));
    let id = |from_extension: Option<u32>, header: io::Result<u64>| -> Result<u32, UnpackError> {
        match from_extension {
            Some(id) => Ok(id),
            None => u32::try_from(header.map_err(malformed)?).map_err(|_| UnpackError::InvalidOwner),
        }
    };
    let number = |n: io::Result<Option<u32>>| n.ok().flatten().map_or(0, u64::from);
    let kind = match header.entry_type() {
        _ if extensions.sparse.is_some() => EntryType::Regular,
        // A directory, as tar wrote it before POSIX.
        EntryType::Regular if header.as_old().linkflag == [0] && path.ends_with(b"/") => EntryType::Directory,
        kind => kind,
    };
    Ok(TarEntry {
        path: PathBuf::from(OsStr::from_bytes(&path)),
        link: link.map(|l| PathBuf::from(OsStr::from_bytes(&l))),
        kind,
        mode: Mode::from_bits_truncate(header.mode().map_err(malformed)? & 0o7777),
        uid: Uid::from_raw(id(extensions.uid, header.uid())?),
        gid: Gid::from_raw(id(extensions.gid, header.gid())?),
        mtime: TimeSpec::new(extensions.mtime.unwrap_or(header.mtime().map_err(malformed)?.try_into().unwrap_or(0)), 0),
        device: makedev(number(header.device_major()), number(header.device_minor())),
        xattrs: extensions.xattrs,
        sparse: extensions.sparse,
    })
}

pub(super) fn header_bytes(archive: &mut TarEntries<impl Read>) -> Result<Vec<u8>, UnpackError> {
    if archive.remaining() > MAX_HEADER_BYTES {
        return Err(UnpackError::ExtensionTooLong);
    }
    let mut bytes = Vec::new();
    archive.read_to_end(&mut bytes).map_err(UnpackError::Read)?;
    Ok(bytes)
}

pub(super) fn header_text(archive: &mut TarEntries<impl Read>) -> Result<Vec<u8>, UnpackError> {
    let mut bytes = header_bytes(archive)?;
    while bytes.last() == Some(&0) {
        bytes.pop();
    }
    Ok(bytes)
}

/// Records of the form `<length> <key>=<value>\n`; a value may hold anything, newlines too.
pub(super) fn parse_pax_records(mut bytes: &[u8], out: &mut Extensions) -> Result<(), UnpackError> {
    let malformed = || UnpackError::MalformedExtension;
    // A later header's xattrs replace an earlier one's, as in Go's `archive/tar`, or they would pile up without bound.
    out.xattrs.clear();
    while !bytes.is_empty() {
        let space = bytes.iter().position(|b| *b == b' ').ok_or_else(malformed)?;
        let length: usize =
            std::str::from_utf8(&bytes[..space]).ok().and_then(|t| t.parse().ok()).ok_or_else(malformed)?;
        if length <= space + 1 || length > bytes.len() {
            return Err(malformed());
        }
        let record = bytes[space + 1..length].strip_suffix(b"\n").ok_or_else(malformed)?;
        let equals = record.iter().position(|b| *b == b'=').ok_or_else(malformed)?;
        let (key, value) = (&record[..equals], &record[equals + 1..]);
        let number = || std::str::from_utf8(value).ok().and_then(|t| t.parse::<u32>().ok());
        match key {
            b"path" => out.path = Some(value.to_vec()),
            b"linkpath" => out.link = Some(value.to_vec()),
            b"uid" => out.uid = Some(number().ok_or_else(malformed)?),
            b"gid" => out.gid = Some(number().ok_or_else(malformed)?),
            b"mtime" => out.mtime = std::str::from_utf8(value).ok().and_then(|t| t.split('.').next()?.parse().ok()),
            b"size" => {
                let size = std::str::from_utf8(value).ok().and_then(|t| t.parse().ok());
                out.size = Some(size.ok_or_else(malformed)?);
            }
            _ => {
                if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
                    out.sparse.get_or_insert_default().add_record(key, value).map_err(UnpackError::InvalidSparseMap)?;
                } else if let Some(name) = key.strip_prefix(b"SCHILY.xattr.").filter(|n| keeps_xattr(n)) {
                    out.xattrs.push((CString::new(name).map_err(|_| malformed())?, value.to_vec()));
                }
            }
        }
        bytes = &bytes[length..];
    }
    Ok(())
}

/// Keeps only `user.*` xattrs and file capabilities. overlayfs' own would let a layer reach into others, and the
/// remaining namespaces belong to the host.
pub fn keeps_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") && !name.starts_with(b"user.overlay.") || name == b"security.capability"
}
