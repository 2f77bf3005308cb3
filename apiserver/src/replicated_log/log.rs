//! The segment files, named `NUMBER.CLUSTER.v1`. All functions block.
//!
//! Invariant: the records of one origin are in the order of their sequence numbers.
//!
//! Invariant: a file is only appended to, replaced or removed, so an open one stays readable up to its known length.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind, Read, Seek, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use nix::sys::statvfs::statvfs;
use utils::AtomicFile;

use super::{
    Policy,
    record::{self, Class, Cursor, Record},
    retention::Usage,
};

#[cfg(test)]
mod tests;

const FORMAT: &str = "v1";
const TEMP_FILE: &str = "segment.next";
/// A segment, which is read and rewritten whole, holds this fraction of the log.
pub const SEGMENTS: usize = 16;
/// A compaction reads the whole log, so it frees several segments at once.
const SEGMENTS_AFTER_COMPACTION: usize = 12;
/// The last of the disk is left to the store.
const MIN_FREE_BYTES: usize = 64 << 20;

pub struct Config {
    pub dir: PathBuf,
    /// The UID of `kube-system`.
    pub cluster: String,
    pub max_bytes: usize,
}

impl Config {
    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:010}.{}.{FORMAT}", self.cluster))
    }

    fn segment_bytes(&self) -> usize {
        self.max_bytes / SEGMENTS
    }
}

pub struct Log<P> {
    config: Config,
    pub policy: P,
    /// Oldest first.
    segments: Vec<Segment>,
    /// The segments of other clusters, which are needed again if a restore of the wrong snapshot is undone.
    other_clusters: Vec<PathBuf>,
    /// Covers every record that was appended, even if it has been dropped since.
    pub cursor: Cursor,
    /// The segments may have records that the policy refuses.
    has_refused: bool,
    /// Records were dropped for lack of space since the log was opened.
    pub has_overflowed: bool,
}

struct Segment {
    number: u64,
    bytes: usize,
    cursor: Cursor,
    /// Of the records that expire.
    oldest_time: i64,
    has_purge: bool,
    /// The file may end within a line, so nothing is appended to it.
    is_torn: bool,
}

impl Segment {
    fn new(number: u64, lines: &str) -> Segment {
        let mut segment = Segment {
            number,
            bytes: 0,
            cursor: Cursor::default(),
            oldest_time: i64::MAX,
            has_purge: false,
            is_torn: false,
        };
        segment.add(lines);
        segment
    }

    fn add(&mut self, lines: &str) {
        self.bytes += lines.len();
        self.is_torn = !lines.is_empty() && !lines.ends_with('\n');
        for Record { header, .. } in record::parse(lines) {
            self.cursor.advance(header.position);
            if header.class == Class::Purge {
                self.has_purge = true;
            } else {
                self.oldest_time = self.oldest_time.min(header.time);
            }
        }
    }

    fn has_room(&self, config: &Config, bytes: usize) -> bool {
        !self.is_torn && self.bytes + bytes <= config.segment_bytes()
    }

    fn append(&mut self, config: &Config, lines: &str, is_durable: bool) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(config.path(self.number))?;
        let length = file.metadata()?.len();
        let mut written = file.write_all(lines.as_bytes());
        if is_durable {
            written = written.and_then(|()| file.sync_data());
            if length == 0 {
                written = written.and_then(|()| File::open(&config.dir)?.sync_all());
            }
        }
        if let Err(error) = written {
            self.is_torn = file.set_len(length).is_err();
            return Err(error);
        }
        self.add(lines);
        Ok(())
    }
}

impl<P: Policy> Log<P> {
    /// Unless the log is durable, drops the files of other clusters, and records beyond the store's `revision`, whose
    /// revisions would be reused. Files of other formats are left for the release that wrote them.
    pub fn open(config: Config, policy: P, revision: u64) -> io::Result<Log<P>> {
        let mut log = Log {
            config,
            policy,
            segments: Vec::new(),
            other_clusters: Vec::new(),
            cursor: Cursor::default(),
            has_refused: false,
            has_overflowed: false,
        };
        let is_valid = |policy: &P, record: &Record<'_>| record.header.revision <= revision && policy.may_store(record);
        let mut has_invalid = false;
        remove_file(&log.config.dir.join(TEMP_FILE))?;
        for (number, path) in list(&log.config.dir)? {
            if path == log.config.path(number) {
                let lines = read(&path)?;
                log.observe(&lines);
                has_invalid |= !P::IS_DURABLE && record::parse(&lines).any(|record| !is_valid(&log.policy, &record));
                let segment = Segment::new(number, &lines);
                log.cursor.merge(&segment.cursor);
                log.segments.push(segment);
            } else if path.extension().is_some_and(|format| format == FORMAT) {
                log.other_clusters.push(path);
            }
        }
        if !P::IS_DURABLE {
            log.remove_other_clusters(i64::MAX)?;
        }
        if has_invalid {
            log.retain(is_valid)?;
        }
        // A full disk must not make the other records unreadable. The next append or expiry tries again.
        let _ = log.remove_refused();
        log.make_room(0)?;
        Ok(log)
    }

    pub fn bytes(&self) -> usize {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub fn cluster(&self) -> &str {
        &self.config.cluster
    }

    /// Shows records to the policy, without storing them.
    pub fn observe(&mut self, lines: &str) {
        for record in record::parse(lines) {
            self.has_refused |= self.policy.observe(&record);
        }
    }

    /// Appends the records that the cursor does not cover. Removes those that they purge, even if it cannot append.
    pub fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let lines = str::from_utf8(lines).map_err(io::Error::other)?;
        self.observe(lines);
        let appended = self.append_missing(lines);
        appended.and(self.remove_refused())
    }

    /// Drops the records from before `cutoff`.
    pub fn expire(&mut self, cutoff: i64) -> io::Result<()> {
        self.remove_other_clusters(cutoff)?;
        if self.segments.iter().any(|segment| segment.oldest_time < cutoff) {
            self.retain(|_, Record { header, .. }| header.time >= cutoff || header.class == Class::Purge)?;
        }
        self.remove_refused()
    }

    /// Removes the files of other clusters that were last written before `cutoff`.
    pub fn remove_other_clusters(&mut self, cutoff: i64) -> io::Result<()> {
        for path in &self.other_clusters {
            if if_found(path.metadata())?.is_some_and(|file| file.mtime() < cutoff) {
                remove_file(path)?;
            }
        }
        Ok(())
    }

    pub fn free_disk_bytes(&self) -> io::Result<usize> {
        let disk = statvfs(&self.config.dir)?;
        let bytes = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
        Ok(bytes.try_into().unwrap_or(usize::MAX))
    }

    /// Compacts the log to `budget`. If the disk has no room to rewrite a segment, the oldest one goes whole.
    pub fn shrink(&mut self, budget: usize) -> io::Result<()> {
        let compacted = self.compact(budget);
        if compacted.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull)
            && let Some(index) = self.segments.iter().position(|segment| !segment.has_purge)
        {
            return remove_file(&self.config.path(self.segments.remove(index).number));
        }
        compacted
    }

    /// Returns about `max_bytes` of the records that `cursor` does not cover, and whether there are more.
    pub fn read_after(&self, cursor: &Cursor, max_bytes: usize) -> io::Result<(String, bool)> {
        let mut page = String::new();
        for segment in self.segments.iter().filter(|segment| !cursor.covers(&segment.cursor)) {
            let lines = read(&self.config.path(segment.number))?;
            // A power cut can leave any number of zeros within a line.
            let is_wanted = |record: &Record<'_>| {
                !cursor.contains(record.header.position) && !record.line.contains('\0') && self.policy.may_store(record)
            };
            for record in record::parse(&lines).filter(is_wanted) {
                if page.len() >= max_bytes {
                    return Ok((page, true));
                }
                page.push_str(record.line);
            }
        }
        Ok((page, false))
    }

    pub fn snapshot(&self) -> io::Result<Snapshot> {
        let mut files = Vec::new();
        for segment in &self.segments {
            let file = if_found(File::open(self.config.path(segment.number)))?;
            files.extend(file.map(|file| (file, segment.bytes)));
        }
        Ok(Snapshot(files))
    }

    fn append_missing(&mut self, lines: &str) -> io::Result<()> {
        // A purge frees space, so it may use the last of the disk.
        let has_purge = record::parse(lines).any(|record| record.header.class == Class::Purge);
        let min_free_bytes = if has_purge { 0 } else { MIN_FREE_BYTES };
        let mut batch = String::with_capacity(lines.len());
        let mut refused = Cursor::default();
        for record in record::parse(lines) {
            if self.cursor.contains(record.header.position) || !self.policy.may_store(&record) {
                refused.advance(record.header.position);
                continue;
            }
            if batch.len() + record.line.len() > self.config.segment_bytes() {
                self.append_batch(&batch, min_free_bytes)?;
                batch.clear();
            }
            batch.push_str(record.line);
        }
        self.append_batch(&batch, min_free_bytes)?;
        self.cursor.merge(&refused);
        Ok(())
    }

    fn append_batch(&mut self, lines: &str, min_free_bytes: usize) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        if !self.config.dir.exists() {
            DirBuilder::new().mode(0o700).create(&self.config.dir)?;
            if P::IS_DURABLE {
                File::open(self.config.dir.join(".."))?.sync_all()?;
            }
        }
        if self.free_disk_bytes()? < min_free_bytes {
            return Err(io::Error::new(ErrorKind::StorageFull, "the disk is nearly full"));
        }
        self.make_room(lines.len())?;
        let last = self.segments.last();
        if !last.is_some_and(|last| last.has_room(&self.config, lines.len())) {
            let number = last.map_or(0, |last| last.number + 1);
            self.segments.push(Segment::new(number, ""));
        }
        let last = self.segments.last_mut().expect("a segment was added");
        last.append(&self.config, lines, P::IS_DURABLE)?;
        self.cursor.merge(&last.cursor);
        Ok(())
    }

    /// Compacts the log, unless `bytes` more fit.
    fn make_room(&mut self, bytes: usize) -> io::Result<()> {
        if self.bytes() + bytes <= self.config.max_bytes {
            return Ok(());
        }
        self.compact(self.config.segment_bytes() * SEGMENTS_AFTER_COMPACTION)
    }

    fn compact(&mut self, budget: usize) -> io::Result<()> {
        let snapshot = self.snapshot()?;
        let classes = P::reclassify(&snapshot)?;
        let class = |record: &Record<'_>| classes.get(&record.header.position).copied().unwrap_or(record.header.class);
        let mut usage = Usage::default();
        snapshot.for_each(|record| usage.add(class(record), record))?;
        // An open file keeps its space.
        drop(snapshot);
        let mut excess = usage.excess(budget);
        self.has_overflowed = true;
        self.retain(|_, record| !excess.take(class(record), record))
    }

    fn remove_refused(&mut self) -> io::Result<()> {
        if self.has_refused {
            self.retain(P::may_store)?;
            self.has_refused = false;
        }
        Ok(())
    }

    /// Filters the records, oldest first. Joins small neighbors, which bounds the number of files. A crash meanwhile
    /// can leave a record in both.
    fn retain(&mut self, mut keep: impl FnMut(&P, &Record<'_>) -> bool) -> io::Result<()> {
        let Log { config, policy, segments, .. } = self;
        let mut index = 0;
        while let Some(&Segment { number, bytes, .. }) = segments.get(index) {
            let path = config.path(number);
            let lines = read(&path)?;
            let kept: Vec<&str> =
                record::parse(&lines).filter(|record| keep(policy, record)).map(|record| record.line).collect();
            let kept_bytes = kept.iter().map(|line| line.len()).sum();
            match segments[..index].last_mut() {
                _ if kept.is_empty() => {}
                Some(previous) if previous.has_room(config, kept_bytes) => {
                    previous.append(config, &kept.concat(), true)?;
                }
                _ => {
                    if kept_bytes != bytes {
                        let kept = kept.concat();
                        AtomicFile::new(&path).temp_path(config.dir.join(TEMP_FILE)).write(&kept)?;
                        segments[index] = Segment::new(number, &kept);
                    }
                    index += 1;
                    continue;
                }
            }
            remove_file(&path)?;
            segments.remove(index);
        }
        Ok(())
    }
}

/// The open segment files, and their lengths at one time.
pub struct Snapshot(Vec<(File, usize)>);

impl Snapshot {
    /// Visits the records, last appended first.
    pub fn for_each(&self, mut visit: impl FnMut(&Record<'_>)) -> io::Result<()> {
        let mut buffer = Vec::new();
        for (file, bytes) in self.0.iter().rev() {
            let mut file: &File = file;
            file.rewind()?;
            buffer.clear();
            buffer.reserve_exact(*bytes);
            file.take(*bytes as u64).read_to_end(&mut buffer)?;
            let lines = into_text(buffer);
            record::parse(&lines).rev().for_each(|record| visit(&record));
            buffer = lines.into_bytes();
        }
        Ok(())
    }
}

/// Removes the segments of all formats, and the directory unless it has other files.
pub fn remove(dir: &Path) -> io::Result<()> {
    for (_, path) in list(dir)? {
        remove_file(&path)?;
    }
    remove_file(&dir.join(TEMP_FILE))?;
    let _ = fs::remove_dir(dir);
    Ok(())
}

/// Lists the segments of all clusters and formats, by number.
fn list(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        if let [number, _, format] = entry.file_name().to_string_lossy().split('.').collect::<Vec<_>>()[..]
            && format.starts_with('v')
            && let Ok(number) = number.parse()
        {
            segments.push((number, entry.path()));
        }
    }
    segments.sort();
    Ok(segments)
}

fn read(path: &Path) -> io::Result<String> {
    Ok(into_text(if_found(fs::read(path))?.unwrap_or_default()))
}

fn into_text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned())
}

fn remove_file(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path)).map(drop)
}

/// An operator may remove the files at any time.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
