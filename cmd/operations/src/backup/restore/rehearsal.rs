//! Rehearses a restore: decrypts every object of the store, and restores, checks and deletes each volume in turn.
//!
//! Invariant: it connects to nothing but the repository, and writes only to its scratch directory.

mod scratch;

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use apiserver::Snapshot;
use files::{Visitor, compare::Comparison};
use futures_util::FutureExt;
use host::paths::Paths;
use machine::signals::shutdown_requested;
use nix::sys::statvfs::statvfs;
use node::{
    eviction,
    volumes::{backup::unpack::Unpacker, local},
};
use reporting::{Cause, Context, Error, Reporter, Result, ensure};
use utils::{
    spawn_blocking,
    text::{count, escape, size},
};
use volume_protocol::Restore;

use self::scratch::Scratch;
use super::{Selection, Source};
use crate::{
    backup::{
        entries,
        manifest::{SNAPSHOT_FILE, SavedVolume},
        objects,
    },
    snapshot::restore::keys,
};

/// Unlike `/tmp`, it is rarely in memory.
const DEFAULT_SCRATCH_DIR: &str = "/var/tmp";
/// How long an interrupted rehearsal may take to stop. It may be waiting for a repository that does not respond.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Rehearsed {
    /// The ID of the backup.
    pub id: String,
    pub outcomes: Vec<Outcome>,
}

pub async fn run(backup: Selection, scratch_dir: Option<PathBuf>, reporter: &Reporter) -> Result<Rehearsed> {
    run_on(backup.open(None, reporter).await?, scratch_dir, reporter).await
}

pub(crate) async fn run_on(source: Source, scratch_dir: Option<PathBuf>, reporter: &Reporter) -> Result<Rehearsed> {
    ensure!(
        node::preflight::is_root() || source.manifest.volumes.iter().all(|volume| volume.path.is_none()),
        "only root can restore the owners of the files in volumes: run this with sudo"
    );
    let id = source.id.clone();
    let parent = scratch_dir.or_else(|| std::env::var_os("TMPDIR").filter(|it| !it.is_empty()).map(PathBuf::from));
    let parent = parent.as_deref().unwrap_or(Path::new(DEFAULT_SCRATCH_DIR));
    let outcomes = rehearse_in(parent, source, reporter).await?;
    Ok(Rehearsed { id, outcomes })
}

async fn rehearse_in(parent: &Path, source: Source, reporter: &Reporter) -> Result<Vec<Outcome>> {
    let mut signal = std::pin::pin!(shutdown_requested());
    // The first poll installs the handlers.
    ensure!(signal.as_mut().now_or_never().transpose()?.is_none(), Cause::Interrupted);
    let scratch = Scratch::create_in(parent)
        .with_context(|| format!("cannot use {} (choose another directory with --scratch-dir)", parent.display()))?;
    let dir = scratch.path().to_owned();
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let rehearsal =
        Rehearsal { source, reporter: reporter.clone(), dir: dir.clone(), is_interrupted: Arc::clone(&is_interrupted) };
    let mut work = spawn_blocking(move || rehearsal.run());
    let outcomes = tokio::select! {
        outcomes = &mut work => outcomes?,
        _ = signal => {
            is_interrupted.store(true, Ordering::Relaxed);
            let _ = tokio::time::timeout(STOP_TIMEOUT, work).await;
            Err(Error::message("the rehearsal was interrupted"))
        }
    };
    scratch.remove().with_context(|| format!("cannot remove {}, which may hold unencrypted data", dir.display()))?;
    outcomes
}

/// The summary of one part of a backup, or why it cannot be restored.
pub type Outcome = Result<String>;

/// Its methods block.
struct Rehearsal {
    reporter: Reporter,
    source: Source,
    dir: PathBuf,
    is_interrupted: Arc<AtomicBool>,
}

impl Rehearsal {
    fn run(&self) -> Result<Vec<Outcome>> {
        let volumes = &self.source.manifest.volumes;
        self.check_space(volumes.iter().map(|volume| volume.bytes).max().unwrap_or(0))?;
        let mut outcomes = vec![
            self.reporter.during("checking the store", || self.check_store()).context("cannot restore the store"),
            self.read_objects().context("cannot read the objects of the namespaces"),
        ];
        for volume in volumes {
            check_interrupt(&self.is_interrupted)?;
            outcomes.push(self.restore_volume(volume).with_context(|| format!("cannot restore {volume}")));
        }
        Ok(outcomes)
    }

    /// Reads the snapshot twice, so that its keys are known before any object.
    fn check_store(&self) -> Outcome {
        let open = || self.source.reader.open(Path::new(SNAPSHOT_FILE));
        let is_interrupted = &*self.is_interrupted;
        let head = Snapshot::read_head(Interruptible { content: &mut open()?, is_interrupted })?;
        let data_dir = self.dir.join("server");
        keys::Comparison::of(&data_dir, &head.keys)?.write_missing(&data_dir)?;
        let archive = Interruptible { content: &mut open()?, is_interrupted };
        let objects = apiserver::check_restored(&data_dir, &head, archive).map_err(Error::library)?;
        fs::remove_dir_all(&data_dir)?;
        Ok(format!("store: ok, {objects} objects as of revision {}", head.summary().revision))
    }

    fn read_objects(&self) -> Outcome {
        let mut objects = 0_u64;
        objects::visit(&self.source.reader, |_| objects += 1)?;
        let unlisted = match &self.source.manifest.unlisted[..] {
            [] => String::new(),
            apis => format!(", without those of {}", escape(&apis.join(", "))),
        };
        Ok(format!("namespaces: ok, {objects} objects{unlisted}"))
    }

    fn restore_volume(&self, volume: &SavedVolume) -> Outcome {
        ensure!(volume.missing.is_none(), "neither this backup nor an earlier one has its data");
        if volume.path.is_none() {
            return Ok(format!("{volume}: the backup has no data of it"));
        }
        let storage = Paths::new(&self.dir).storage();
        // A quota would outlast a killed process.
        let mut request = Restore { quota_bytes: 0, ..volume.restore_request(false) };
        // The handle of an external volume is not valid for a directory.
        "volume".clone_into(&mut request.volume.handle);
        // The disk may be a node's, whose pods must not be evicted.
        let mut unpacker = Unpacker::new(&storage, &request, &eviction::Config::default()).map_err(Error::library)?;
        self.visit("restoring", volume, &mut |entry, content| unpacker.add(entry, content).map_err(io::Error::other))?;
        unpacker.commit(&|| Ok(())).map_err(Error::library)?;

        let mut comparison = Comparison::new(&local::directory(&storage, &request.volume.handle)?)?;
        let compared = self.visit("comparing", volume, &mut |entry, content| comparison.check(&entry, content));
        local::remove(&storage, &request.volume.handle)?;
        compared?;
        Ok(format!("{volume}: ok, {} of {}", count(comparison.finish()?, "file"), size(volume.bytes)))
    }

    fn visit(&self, step: &str, volume: &SavedVolume, visit: &mut Visitor<'_>) -> Result<()> {
        let progress = self.reporter.progress(&format!("{step} {volume}"), volume.bytes);
        Ok(entries::load(self.source.reader_of(volume)?, volume, &progress.done, &mut |entry, content| {
            check_interrupt(&self.is_interrupted)?;
            visit(entry, &mut Interruptible { content, is_interrupted: &self.is_interrupted })
        })?)
    }

    fn check_space(&self, needed_bytes: u64) -> Result<()> {
        let disk = statvfs(&self.dir).with_context(|| format!("cannot measure {}", self.dir.display()))?;
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        ensure!(
            needed_bytes <= free_bytes,
            "the rehearsal needs {}, but {} has only {} free: choose another disk with --scratch-dir",
            size(needed_bytes),
            self.dir.parent().unwrap_or(&self.dir).display(),
            size(free_bytes)
        );
        Ok(())
    }
}

struct Interruptible<'a> {
    content: &'a mut dyn Read,
    is_interrupted: &'a AtomicBool,
}

impl Read for Interruptible<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check_interrupt(self.is_interrupted)?;
        self.content.read(buffer)
    }
}

fn check_interrupt(is_interrupted: &AtomicBool) -> io::Result<()> {
    if is_interrupted.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(()) }
}
