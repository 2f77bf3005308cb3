//! The messages between `minik8s backup` and a node, which may be of different releases.
//!
//! Each direction is a series of frames: a length (u32, big endian) and JSON. The content of a file follows its entry.
//! Only [`Frame::End`] completes a stream, so a lost connection cannot pass for a smaller volume.

use std::{
    ffi::OsString,
    io::{self, Read, Write},
    ops::Range,
    path::{Component, Path},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::volumes::transfer;

/// The path in the kubelet API.
pub const PATH: &str = "/volumes/transfer";
/// Version 6 adds the [handles](super::handle) of external volumes and node directories, and the requests that
/// precede their capture.
pub const VERSION: u32 = 6;
/// That of release 0.3.0.
pub const MIN_VERSION: u32 = 5;
/// With more, the entry of a sparse file would not fit in a frame.
pub const MAX_EXTENTS: usize = 1 << 16;
/// `PATH_MAX`, after a volume's handle.
const MAX_PATH_BYTES: usize = 4096 + 256;
/// Holds a path, extents, and a megabyte of extended attributes.
const MAX_FRAME_BYTES: usize = 8 << 20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The first frame of a client.
    Request(Request),
    /// The node is still working.
    Heartbeat,
    Entry(Entry),
    Error(String),
    End(Summary),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Asks whether a volume's directory exists.
    Status { handle: String },
    /// Asks for the files of volumes, as of one instant. Paths begin with the handle. Missing volumes are omitted.
    CaptureWithLimits { volumes: Vec<Volume>, limits: Limits },
    /// A list of [saved files](super::saved_files) follows. Asks for the other files that nothing writes to, as they
    /// are, and for no directory. No pod is frozen, and nothing is staged.
    SendNewFiles { volumes: Vec<Volume>, limits: Limits },
    /// Like `CaptureWithLimits`. A list of saved files follows, which the response has as [`Kind::Unchanged`].
    CaptureChanges { volumes: Vec<Volume>, limits: Limits },
    /// The volume's entries follow, with paths relative to its root.
    Restore(Restore),
    /// Entries follow as for `Restore`. Asks whether the volume's directory has exactly those, and changes nothing.
    Compare { handle: String },
    /// Asks whether a volume has more than `max_bytes` of data.
    Measure { handle: String, max_bytes: u64 },
    /// Asks which of the node's own directories have files.
    ListNodeDirs,
    /// Both directions continue in [`transfer::protocol`].
    Move(transfer::protocol::Request),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub handle: String,
    pub namespace: String,
    /// Empty if the volume is not bound.
    pub claim: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The largest capacity among the volumes. That much data is never out of proportion.
    pub capacity_bytes: u64,
    /// For all hooks together.
    pub hook_seconds: u64,
    /// The hooks that have passed admission. No other runs.
    pub admitted_hooks: Vec<HookCommand>,
    /// The pods with a hook that admission has denied. They are frozen, like pods without hooks.
    #[serde(default)]
    pub denied_pod_uids: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCommand {
    pub pod_uid: String,
    pub container: String,
    pub command: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub volume: Volume,
    pub quota_bytes: u64,
    pub overwrite: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// For [`Request::Status`].
    pub exists: bool,
    /// For [`Request::Status`], unless the volume is a local one: whether a restore would replace anything.
    pub has_data: bool,
    /// For [`Request::Status`]: how the volume's latest move on this node has ended.
    pub was_moved_away: bool,
    pub was_moved_here: bool,
    /// For [`Request::Status`]: the node's [`VERSION`].
    pub version: u32,
    /// For a capture, if it froze pods.
    pub frozen_millis: Option<u64>,
    /// For a capture: how long hooks ran.
    pub hook_millis: u64,
    /// For [`Request::Restore`]: the directory that has the overwritten data.
    pub replaced: Option<String>,
    /// For [`Request::Compare`]: the first difference.
    pub difference: Option<String>,
    /// For [`Request::Measure`].
    pub is_too_large: bool,
    /// For [`Request::ListNodeDirs`].
    pub node_dirs: NodeDirs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDirs {
    /// Of the directories that have files.
    pub handles: Vec<String>,
    /// The imported images whose archive is in none of them.
    pub unsaved_images: Vec<String>,
    /// When the node's data directory was set up, in seconds since the epoch. It tells a new machine from the old one.
    pub installed_at: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub path: OsString,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since the epoch, and non-negative nanoseconds.
    pub mtime: (i64, i64),
    pub xattrs: Vec<(String, Vec<u8>)>,
    /// Only if the file has this content for as long as it has this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<FileVersion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersion {
    pub inode: u64,
    /// The change time, in the form of [`Entry::mtime`].
    pub ctime: (i64, i64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Directory,
    /// With its size.
    File(u64),
    /// Its content is the data of its extents, which ascend. The rest of it is holes.
    SparseFile {
        size: u64,
        extents: Vec<Range<u64>>,
    },
    /// A file that the client has saved with this version. No content follows.
    Unchanged {
        size: u64,
        /// An estimate of its size without holes.
        data_bytes: u64,
    },
    Symlink(OsString),
    /// With the path of an earlier file.
    HardLink(OsString),
    Fifo,
    CharDevice(u64),
    BlockDevice(u64),
}

/// Receives an entry and its content.
pub type Visitor<'a> = dyn FnMut(Entry, &mut dyn Read) -> io::Result<()> + 'a;

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        encode_frame(self)
    }

    pub fn read(input: &mut dyn Read) -> io::Result<Frame> {
        read_frame(input)
    }
}

impl Entry {
    /// Returns the length of its content.
    pub fn size(&self) -> u64 {
        match &self.kind {
            Kind::File(size) => *size,
            Kind::SparseFile { extents, .. } => extents.iter().map(|extent| extent.end - extent.start).sum(),
            _ => 0,
        }
    }

    pub fn write(self, content: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        let size = self.size();
        out.write_all(&Frame::Entry(self).encode())?;
        if io::copy(&mut content.take(size), out)? == size { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    pub(crate) fn validate(&self) -> io::Result<()> {
        validate_path(self.path.as_ref())?;
        let is_valid = match &self.kind {
            Kind::HardLink(target) => return validate_path(target.as_ref()),
            Kind::File(size) => i64::try_from(*size).is_ok(),
            Kind::Unchanged { size, data_bytes } => data_bytes <= size,
            Kind::SparseFile { size, extents } => {
                i64::try_from(*size).is_ok()
                    && extents.len() <= MAX_EXTENTS
                    && extents.iter().all(|extent| extent.start < extent.end && extent.end <= *size)
                    && extents.windows(2).all(|pair| pair[0].end <= pair[1].start)
            }
            _ => true,
        };
        if is_valid { Ok(()) } else { Err(io::Error::other(format!("{:?} has an invalid size or extent", self.path))) }
    }
}

/// Reads a stream to its end. `visit` must consume the content of each entry.
pub fn read_entries(input: &mut dyn Read, visit: &mut Visitor<'_>) -> io::Result<Summary> {
    loop {
        match Frame::read(input)? {
            Frame::Heartbeat => {}
            Frame::Entry(entry) => {
                entry.validate()?;
                let mut content = Read::take(&mut *input, entry.size());
                visit(entry, &mut content)?;
            }
            Frame::Request(_) => return Err(io::Error::other("unexpected request")),
            Frame::Error(message) => return Err(io::Error::other(message)),
            Frame::End(summary) => return Ok(summary),
        }
    }
}

pub(crate) fn encode_frame(frame: &impl Serialize) -> Vec<u8> {
    let json = serde_json::to_vec(frame).unwrap_or_default();
    [&u32::try_from(json.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &json].concat()
}

pub(crate) fn read_frame<T: DeserializeOwned>(input: &mut dyn Read) -> io::Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::other(format!("a frame is larger than {MAX_FRAME_BYTES} bytes")));
    }
    let mut json = vec![0; length];
    input.read_exact(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

fn validate_path(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(io::Error::other(format!("a path is longer than {MAX_PATH_BYTES} bytes")));
    }
    if !path.components().all(|it| matches!(it, Component::Normal(_))) {
        return Err(io::Error::other(format!("{path:?} leads out of the volume")));
    }
    Ok(())
}
