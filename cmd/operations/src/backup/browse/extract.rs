//! Copies a file or a directory out of a backup.
//!
//! Invariant: a pod has chosen the names, links and modes. So the copy is built in a private directory, by calls that
//! fail if the name exists, and it has no device and no setuid bit. Only its owner, who is the caller, can open it.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{DirBuilderExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
    pin::pin,
};

use backup::{Entry, Kind, Reader};
use reporting::{Context, Reporter, Result, bail, ensure};
use tokio::sync::watch;
use utils::text::count;

use super::Found;
use crate::interrupt::Interrupt;

/// Each batch costs one pass over the directories of its targets.
const MAX_PENDING_LINKS: usize = 20_000;
const OWNER_BITS: u32 = 0o700;
const PERMISSION_BITS: u32 = 0o777;

pub struct Extraction {
    pub(super) found: Found,
    pub(super) destination: PathBuf,
    pub(super) creates_parent: bool,
}

impl Extraction {
    /// Makes the copy, and returns its path.
    ///
    /// Nothing that exists is replaced. The copy gets its name only once it is complete. An interrupt removes it, and a
    /// killed process leaves a private directory `.minik8s-extract-*` beside it.
    pub async fn run(self, interrupt: Interrupt, reporter: &Reporter) -> Result<PathBuf> {
        let (request, requested) = watch::channel(false);
        let mut copying = pin!(reporter.blocking(move |reporter| {
            copy(&self, &Interrupt::Request(requested), reporter)?;
            Ok(self.destination)
        }));
        tokio::select! {
            biased;
            error = interrupt.wait() => {
                request.send_replace(true);
                copying.await.map_err(|_| error)
            }
            copied = &mut copying => copied,
        }
    }
}

pub fn check_free(destination: &Path) -> Result<()> {
    ensure!(destination.symlink_metadata().is_err(), "{destination:?} exists: choose another path with --to");
    Ok(())
}

fn copy(extraction: &Extraction, interrupt: &Interrupt, reporter: &Reporter) -> Result<()> {
    let Extraction { found: Found { reader, root: volume, entry: source, .. }, destination, .. } = extraction;
    match &source.kind {
        Kind::Directory | Kind::File { .. } | Kind::SparseFile { .. } | Kind::HardLink { .. } => {}
        Kind::Symlink { target } => bail!("that is a symbolic link to {target:?}: name its target"),
        _ => bail!("that is a device or a named pipe, which has no content"),
    }
    let failed = || format!("cannot create {destination:?}");
    let parent = destination.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if extraction.creates_parent {
        fs::create_dir_all(parent).with_context(|| format!("cannot create the directory {parent:?}"))?;
    }
    let private = Permissions::from_mode(OWNER_BITS);
    let staging = tempfile::Builder::new().prefix(".minik8s-extract-").permissions(private).tempdir_in(parent);
    let staging = staging.with_context(failed)?;
    let staged = staging.path().join("copy");
    let pending_links = Vec::new();
    let mut copier =
        Copier { reader, volume, source: &source.path, copy: &staged, interrupt, pending_links, skipped: 0 };
    reporter.during("copying", || {
        reader.walk(&source.path, &mut |entry, content| copier.add(entry, content))?;
        copier.copy_link_targets()
    })?;
    publish(&staged, destination).with_context(failed)?;
    if copier.skipped > 0 {
        reporter.warning(format!("left out {}", count(copier.skipped, "special file")));
    }
    Ok(())
}

/// Reserves the name before the rename, because not every file system can rename without replacing.
fn publish(staged: &Path, destination: &Path) -> io::Result<()> {
    let metadata = staged.symlink_metadata()?;
    fs::set_permissions(staged, Permissions::from_mode(metadata.permissions().mode() & OWNER_BITS))?;
    if metadata.is_dir() {
        fs::create_dir(destination)?;
    } else {
        File::create_new(destination)?;
    }
    fs::rename(staged, destination)
}

struct Link {
    /// In the backup.
    target: PathBuf,
    path: PathBuf,
}

struct Copier<'a> {
    reader: &'a Reader,
    volume: &'a Path,
    source: &'a Path,
    copy: &'a Path,
    interrupt: &'a Interrupt,
    /// The hard links whose targets are outside the copy.
    pending_links: Vec<Link>,
    skipped: usize,
}

impl Copier<'_> {
    /// An entry's parent is a directory that this has created, because a name is never used twice.
    fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        check_interrupt(self.interrupt)?;
        let relative = entry.path.strip_prefix(self.source).map_err(io::Error::other)?;
        let path = self.copy.components().chain(relative.components()).collect::<PathBuf>();
        match &entry.kind {
            Kind::Directory => DirBuilder::new().mode((entry.mode & PERMISSION_BITS) | OWNER_BITS).create(path),
            Kind::File { .. } | Kind::SparseFile { .. } => write_file(&path, self.interrupt, entry, content),
            Kind::Symlink { target } => symlink(target, path),
            Kind::HardLink { target } => self.link(target, &path),
            Kind::Fifo | Kind::CharDevice { .. } | Kind::BlockDevice { .. } => {
                self.skipped += 1;
                Ok(())
            }
        }
    }

    fn link(&mut self, target: &Path, path: &Path) -> io::Result<()> {
        if !target.starts_with(self.volume) {
            return Err(io::Error::other("it is a link to a file outside its volume"));
        }
        if let Some(copied) = target.strip_prefix(self.source).ok().and_then(|it| self.copied_file(it)) {
            return fs::hard_link(copied, path);
        }
        self.pending_links.push(Link { target: target.to_owned(), path: path.to_owned() });
        if self.pending_links.len() < MAX_PENDING_LINKS {
            return Ok(());
        }
        self.copy_link_targets().map_err(io::Error::other)
    }

    /// Returns the path of a regular file in the copy, unless that leads through a symbolic link.
    fn copied_file(&self, relative: &Path) -> Option<PathBuf> {
        let mut path = self.copy.to_owned();
        for name in relative {
            path.symlink_metadata().ok().filter(|parent| parent.is_dir())?;
            path.push(name);
        }
        path.symlink_metadata().is_ok_and(|file| file.is_file()).then_some(path)
    }

    fn copy_link_targets(&mut self) -> backup::Result<()> {
        let mut links = std::mem::take(&mut self.pending_links);
        links.sort_unstable_by(|a, b| a.target.cmp(&b.target));
        let mut paths = links.iter().map(|link| &link.path);
        self.reader.visit_each(links.iter().map(|link| link.target.as_path()), &mut |entry, content| {
            let path = paths.next().ok_or(io::ErrorKind::NotFound)?;
            match &entry.kind {
                Kind::File { .. } | Kind::SparseFile { .. } => write_file(path, self.interrupt, entry, content),
                Kind::Symlink { target } if path != self.copy => symlink(target, path),
                _ => {
                    self.skipped += 1;
                    Ok(())
                }
            }
        })
    }
}

struct Interruptible<'a> {
    content: &'a mut dyn Read,
    interrupt: &'a Interrupt,
}

impl Read for Interruptible<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_interrupt(self.interrupt)?;
        self.content.read(buffer)
    }
}

/// The error is not of the kind `Interrupted`, after which `io::copy` would read again.
fn check_interrupt(interrupt: &Interrupt) -> io::Result<()> {
    if interrupt.is_requested() { Err(io::Error::other("interrupted")) } else { Ok(()) }
}

fn write_file(path: &Path, interrupt: &Interrupt, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
    let content = &mut Interruptible { content, interrupt };
    let mut file = File::create_new(path)?;
    if let Kind::SparseFile { size, extents } = &entry.kind {
        for extent in extents {
            file.seek(SeekFrom::Start(extent.start))?;
            io::copy(&mut Read::take(&mut *content, extent.end - extent.start), &mut file)?;
        }
        file.set_len(*size)?;
    } else {
        io::copy(content, &mut file)?;
    }
    file.set_modified(entry.mtime.into())?;
    file.set_permissions(Permissions::from_mode(entry.mode & PERMISSION_BITS))
}
