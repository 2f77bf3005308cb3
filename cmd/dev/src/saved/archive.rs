//! The container of a saved cluster: an uncompressed tar archive, whose members can be read in parallel. Everything
//! blocks.
//!
//! Invariant: a member's name is only looked up, and never used as a path.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use flate2::{CrcReader, CrcWriter};
use reporting::{Context, Result, ensure};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Increment it when the previous release would misread a file. New members and fields do not need that.
const FORMAT: u32 = 1;
/// The first member. It holds [`FORMAT_PREFIX`] and the format's number.
const FORMAT_MEMBER: &str = "format";
const FORMAT_PREFIX: &str = "minik8s-dev-cluster ";
/// Written last, so that a truncated file lacks it.
const INDEX_MEMBER: &str = "index.json";
const TAR_BLOCK_BYTES: usize = 512;
const BUFFER_BYTES: usize = 256 << 10;
/// Far more than the description of a machine's volumes or images takes.
const MAX_JSON_BYTES: u64 = 64 << 20;
const NOT_SAVED: &str = "it is not a file of `minik8s dev save`, or it has been compressed since";
const TRUNCATED: &str = "the file is truncated or damaged: copy or save it again";

#[derive(Default, Serialize, Deserialize)]
struct Index {
    crc32: BTreeMap<String, u32>,
}

/// Makes the reads and writes of an archive fail, on all threads.
#[derive(Clone, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(()) }
    }
}

pub struct Writer {
    file: File,
    index: Index,
    pub cancellation: Cancellation,
}

impl Writer {
    pub fn new(file: File) -> Result<Writer> {
        let mut writer = Writer { file, index: Index::default(), cancellation: Cancellation::default() };
        writer.append(FORMAT_MEMBER, |out| Ok(writeln!(out, "{FORMAT_PREFIX}{FORMAT}")?))?;
        Ok(writer)
    }

    /// Adds a member. After a failure, the archive is unusable.
    pub fn append(&mut self, name: &str, write: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<()> {
        ensure!(!self.contains(name), "the file already has the member {name}");
        let header_offset = self.file.stream_position()?;
        self.file.write_all(&[0; TAR_BLOCK_BYTES])?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, CrcWriter::new(MemberWriter(self)));
        write(&mut out)?;
        let checksum = out.into_inner().map_err(io::IntoInnerError::into_error)?.crc().sum();
        let size = self.file.stream_position()? - header_offset - TAR_BLOCK_BYTES as u64;
        let padding = size.next_multiple_of(TAR_BLOCK_BYTES as u64) - size;
        self.file.write_all(&[0; TAR_BLOCK_BYTES][..padding as usize])?;

        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_size(size);
        header.set_mode(0o600);
        header.set_cksum();
        self.file.write_all_at(header.as_bytes(), header_offset)?;
        self.index.crc32.insert(name.to_owned(), checksum);
        Ok(())
    }

    pub fn append_json(&mut self, name: &str, value: &impl Serialize) -> Result<()> {
        self.append(name, |out| Ok(serde_json::to_writer(out, value)?))
    }

    pub fn contains(&self, name: &str) -> bool {
        self.index.crc32.contains_key(name)
    }

    /// Returns the size of the file.
    pub fn finish(mut self) -> Result<u64> {
        let index = std::mem::take(&mut self.index);
        self.append_json(INDEX_MEMBER, &index)?;
        self.file.write_all(&[0; 2 * TAR_BLOCK_BYTES])?;
        Ok(self.file.stream_position()?)
    }
}

struct MemberWriter<'a>(&'a Writer);

impl Write for MemberWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.cancellation.check()?;
        (&self.0.file).write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
pub struct Archive {
    file: Arc<File>,
    members: Arc<BTreeMap<String, Member>>,
    pub cancellation: Cancellation,
}

struct Member {
    range: Range<u64>,
    checksum: u32,
}

impl Archive {
    /// Checks the format, and that no member is missing.
    pub fn open(path: &Path) -> Result<Archive> {
        // Opening a FIFO would block.
        ensure!(fs::metadata(path)?.is_file(), "it is not a regular file");
        let file = File::open(path)?;
        check_format(&file)?;
        let members = list_members(&file).context(TRUNCATED)?;
        Ok(Archive { file: Arc::new(file), members: Arc::new(members), cancellation: Cancellation::default() })
    }

    /// Reads a member, and then verifies its checksum. Damage is reported in place of the error that it has caused.
    pub fn read<T>(&self, name: &str, read: impl FnOnce(&mut dyn BufRead) -> Result<T>) -> Result<T> {
        let member = self.members.get(name).with_context(|| format!("member {name:?} is missing: {TRUNCATED}"))?;
        let content = MemberReader { archive: self, unread: member.range.clone() };
        let mut input = BufReader::with_capacity(BUFFER_BYTES, CrcReader::new(content));
        let result = read(&mut input);
        io::copy(&mut input, &mut io::sink())?;
        ensure!(input.get_ref().crc().sum() == member.checksum, "member {name:?} has a wrong checksum: {TRUNCATED}");
        result
    }

    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        self.read(name, |input| {
            serde_json::from_reader(input.take(MAX_JSON_BYTES)).with_context(|| format!("member {name:?} is invalid"))
        })
    }

    pub fn contains(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }
}

struct MemberReader<'a> {
    archive: &'a Archive,
    unread: Range<u64>,
}

impl Read for MemberReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.archive.cancellation.check()?;
        let length = (self.unread.end - self.unread.start).min(buffer.len() as u64) as usize;
        let count = self.archive.file.read_at(&mut buffer[..length], self.unread.start)?;
        self.unread.start += count as u64;
        Ok(count)
    }
}

/// Reads only the first two blocks, which every format keeps.
fn check_format(file: &File) -> Result<()> {
    let mut block = [0; TAR_BLOCK_BYTES];
    let count = file.read_at(&mut block, TAR_BLOCK_BYTES as u64)?;
    let text = String::from_utf8_lossy(&block[..count]);
    let number = text.lines().next().and_then(|line| line.strip_prefix(FORMAT_PREFIX));
    let format: u32 = number.and_then(|number| number.parse().ok()).context(NOT_SAVED)?;
    ensure!(
        format <= FORMAT,
        "it has format {format} of a newer release, and this one reads only up to format {FORMAT}: upgrade minik8s"
    );
    Ok(())
}

/// Returns `None` unless the file has its index, and every member that this lists.
fn list_members(file: &File) -> Option<BTreeMap<String, Member>> {
    let mut ranges = BTreeMap::new();
    let mut archive = tar::Archive::new(file);
    for entry in archive.entries_with_seek().ok()?.raw(true) {
        let entry = entry.ok()?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if name == INDEX_MEMBER {
            let index: Index = serde_json::from_reader(BufReader::new(entry.take(MAX_JSON_BYTES))).ok()?;
            let mut members = BTreeMap::new();
            for (name, checksum) in index.crc32 {
                let range = ranges.remove(&name)?;
                members.insert(name, Member { range, checksum });
            }
            return Some(members);
        }
        let start = entry.raw_file_position();
        ranges.insert(name, start..start.checked_add(entry.size())?);
    }
    None
}
