//! Container output into the CRI's log format, with rotation.
//!
//! A line is `<RFC 3339 time> <stdout|stderr> <F|P> <text>`; `F` ends a line of output, and `P` marks a partial one:
//! a piece of a long line, or final output without a newline.

use std::{
    fs,
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

use jiff::Timestamp;
use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2, renameat},
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, unlinkat},
};

use crate::protocol::LogRotation;

/// Longer lines are cut into parts, as the kubelet's readers expect.
const MAX_LINE_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }
}

/// One stream's unfinished line.
#[derive(Default)]
pub struct LineBuffer {
    partial: Vec<u8>,
}

impl LineBuffer {
    /// Formats the complete lines in `data`, and buffers a trailing partial line.
    pub fn push(&mut self, stream: Stream, data: &[u8], now: Timestamp, out: &mut Vec<u8>) {
        let mut rest = data;
        while let Some(end) = rest.iter().position(|b| *b == b'\n') {
            self.buffer(stream, &rest[..end], now, out);
            self.write_entry(stream, 'F', now, out);
            rest = &rest[end + 1..];
        }
        self.buffer(stream, rest, now, out);
    }

    /// Flushes the buffered output as a partial line at the end of the stream.
    pub fn finish(&mut self, stream: Stream, now: Timestamp, out: &mut Vec<u8>) {
        if !self.partial.is_empty() {
            self.write_entry(stream, 'P', now, out);
        }
    }

    fn buffer(&mut self, stream: Stream, mut text: &[u8], now: Timestamp, out: &mut Vec<u8>) {
        while self.partial.len() + text.len() > MAX_LINE_BYTES {
            let (head, tail) = text.split_at(MAX_LINE_BYTES - self.partial.len());
            self.partial.extend_from_slice(head);
            self.write_entry(stream, 'P', now, out);
            text = tail;
        }
        self.partial.extend_from_slice(text);
    }

    fn write_entry(&mut self, stream: Stream, tag: char, now: Timestamp, out: &mut Vec<u8>) {
        let _ = write!(out, "{now:.9} {} {tag} ", stream.name());
        out.extend_from_slice(&self.partial);
        out.push(b'\n');
        // Free the buffer instead of clearing it, so that a quiet container holds no memory for it.
        self.partial = Vec::new();
    }
}

/// The file being written.
pub struct LogFile {
    path: PathBuf,
    file: fs::File,
    rotation: LogRotation,
}

impl LogFile {
    pub fn open(path: &Path, rotation: LogRotation) -> io::Result<LogFile> {
        Ok(LogFile { path: path.to_owned(), file: open(path)?, rotation })
    }

    /// Appends whole lines. A full disk loses them: the container must not stop for its log.
    pub fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        // A log cleaner may have emptied or deleted the file.
        let meta = self.file.metadata()?;
        if meta.nlink() == 0 {
            // The data directory may have been moved, and is not created again.
            log_root(&self.path)?;
            make_directory(&self.path)?;
            self.file = open(&self.path)?;
        } else if meta.len() > 0 && meta.len() + lines.len() as u64 > self.rotation.max_bytes {
            self.rotate()?;
        }
        self.file.write_all(lines)
    }

    fn rotate(&mut self) -> io::Result<()> {
        let dir = open_parent_dir(&self.path)?;
        for n in (0..self.rotation.max_files.saturating_sub(1)).rev() {
            match renameat(&dir, &rotated_name(&self.path, n), &dir, &rotated_name(&self.path, n + 1)) {
                Ok(()) | Err(Errno::ENOENT) => {}
                Err(e) => return Err(e.into()),
            }
        }
        self.file = open(&self.path)?;
        Ok(())
    }
}

/// Removes a log with all its files.
pub fn remove(path: &Path) -> io::Result<()> {
    let dir = open_parent_dir(path)?;
    // Remove the current file last, since the others are found through it. The log may have been written with any
    // number of files.
    for n in (0..LogRotation::MAX_FILES).rev() {
        match unlinkat(&dir, &rotated_name(path, n), UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// The name of a log's file: the newest is number 0.
fn rotated_name(path: &Path, n: u32) -> PathBuf {
    let name = Path::new(path.file_name().unwrap_or_default());
    if n == 0 { name.to_owned() } else { with_number(name, n) }
}

/// `0.log` becomes `0.log.1`.
pub fn with_number(path: &Path, n: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

/// The number of trailing components of a log's path that belong to the pod: `<pod>/<container>/<file>`.
const POD_PATH_COMPONENTS: usize = 3;

/// Opens the log root, and returns it with the log's relative path, which a pod may have tampered with.
fn log_root(path: &Path) -> io::Result<(OwnedFd, &Path)> {
    let root = path.ancestors().nth(POD_PATH_COMPONENTS).unwrap_or(Path::new("/"));
    let relative_path = path.strip_prefix(root).unwrap_or(path);
    Ok((nix::fcntl::open(root, DIRECTORY_FLAGS, Mode::empty())?, relative_path))
}

/// Opens the directory that contains a log.
fn open_parent_dir(path: &Path) -> io::Result<OwnedFd> {
    let (root, relative_path) = log_root(path)?;
    Ok(open_no_symlinks(&root, relative_path.parent().unwrap_or(Path::new(".")), DIRECTORY_FLAGS)?)
}

const DIRECTORY_FLAGS: OFlag = OFlag::O_PATH.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);

/// Opens a path beneath `root` without following symlinks.
fn open_no_symlinks(root: &OwnedFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    let mode = if flags.contains(OFlag::O_CREAT) { Mode::from_bits_truncate(0o640) } else { Mode::empty() };
    let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
    openat2(root, path, OpenHow::new().flags(flags).mode(mode).resolve(resolve))
}

/// Creates a log's directory without following symlinks.
pub fn make_directory(path: &Path) -> io::Result<()> {
    path.ancestors().nth(POD_PATH_COMPONENTS).map_or(Ok(()), fs::create_dir_all)?;
    let (mut dir, relative_path) = log_root(path)?;
    for name in relative_path.parent().into_iter().flatten() {
        match mkdirat(&dir, name, Mode::from_bits_truncate(0o755)) {
            Ok(()) | Err(Errno::EEXIST) => dir = open_no_symlinks(&dir, Path::new(name), DIRECTORY_FLAGS)?,
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

fn open(path: &Path) -> io::Result<fs::File> {
    open_beneath(path, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_APPEND)
}

/// Opens a container's log safely. A pod that can write to the node's logs may substitute a symlink, FIFO or device, so
/// only a regular file is opened and no symlink is followed.
pub fn open_beneath(path: &Path, flags: OFlag) -> io::Result<fs::File> {
    let (root, relative_path) = log_root(path)?;
    // Non-blocking, or a FIFO without a peer would hang this thread.
    let flags = flags | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
    let file = fs::File::from(open_no_symlinks(&root, relative_path, flags)?);
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2026-01-01T00:00:00Z".parse().unwrap()
    }

    #[test]
    fn buffers_partial_lines() {
        let (mut lines, mut out) = (LineBuffer::default(), Vec::new());
        lines.push(Stream::Stdout, b"one\ntw", now(), &mut out);
        lines.push(Stream::Stdout, b"o\n\nlast", now(), &mut out);
        lines.finish(Stream::Stdout, now(), &mut out);
        lines.finish(Stream::Stdout, now(), &mut out);
        let prefix = "2026-01-01T00:00:00.000000000Z stdout";
        assert_eq!(
            String::from_utf8(out).unwrap(),
            format!("{prefix} F one\n{prefix} F two\n{prefix} F \n{prefix} P last\n")
        );
    }

    #[test]
    fn splits_long_line_into_partial_records() {
        let (mut lines, mut out) = (LineBuffer::default(), Vec::new());
        let mut text = vec![b'x'; 2 * MAX_LINE_BYTES + 5];
        text.push(b'\n');
        lines.push(Stream::Stderr, &text, now(), &mut out);
        let text = String::from_utf8(out).unwrap();
        let tags: Vec<(&str, usize)> =
            text.lines().map(|l| l.splitn(4, ' ').collect::<Vec<_>>()).map(|f| (f[2], f[3].len())).collect();
        assert_eq!(tags, [("P", MAX_LINE_BYTES), ("P", MAX_LINE_BYTES), ("F", 5)]);
    }

    #[test]
    fn never_writes_through_symlinks_or_fifos() {
        let root = tempfile::tempdir().unwrap();
        let (outside, pod) = (root.path().join("outside"), root.path().join("logs/pod"));
        fs::create_dir_all(pod.join("link")).unwrap();
        fs::create_dir(&outside).unwrap();
        std::os::unix::fs::symlink(outside.join("0.log"), pod.join("link/0.log")).unwrap();
        std::os::unix::fs::symlink(&outside, pod.join("dir")).unwrap();
        fs::create_dir(pod.join("pipe")).unwrap();
        nix::unistd::mkfifo(&pod.join("pipe/0.log"), Mode::S_IRWXU).unwrap();
        for name in ["link", "dir", "pipe"] {
            assert!(LogFile::open(&pod.join(name).join("0.log"), LogRotation::default()).is_err(), "{name}");
        }
        std::os::unix::fs::symlink(&outside, root.path().join("logs/gone")).unwrap();
        assert!(make_directory(&root.path().join("logs/gone/c/0.log")).is_err());
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);

        // The directory is replaced by a symlink between rotations.
        make_directory(&pod.join("c/0.log")).unwrap();
        let mut log = LogFile::open(&pod.join("c/0.log"), LogRotation::default()).unwrap();
        fs::rename(pod.join("c"), pod.join("d")).unwrap();
        std::os::unix::fs::symlink(&outside, pod.join("c")).unwrap();
        fs::write(outside.join("0.log"), "host file").unwrap();
        log.file.set_len(log.rotation.max_bytes).unwrap();
        assert!(log.write(b"x").is_err());
        assert_eq!(fs::read_to_string(outside.join("0.log")).unwrap(), "host file");
    }

    #[test]
    fn rotation_deletes_oldest_file() {
        for max_files in [2, 12] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("0.log");
            let mut log = LogFile::open(&path, LogRotation { max_bytes: 4, max_files }).unwrap();
            for n in 0..40 {
                log.write(format!("{n:02}").as_bytes()).unwrap();
            }
            let oldest = 40 - 2 * max_files;
            let text = fs::read_to_string(with_number(&path, max_files - 1)).unwrap();
            assert_eq!(text, format!("{oldest}{}", oldest + 1));
            assert_eq!(fs::read_dir(&dir).unwrap().count(), max_files as usize);
            remove(&path).unwrap();
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
        }
    }
}
