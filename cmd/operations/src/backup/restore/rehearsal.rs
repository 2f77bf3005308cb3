//! Rehearses a restore: restores the store and each volume in turn, checks it, and deletes it.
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
use backup::Kind;
use futures_util::FutureExt;
use machine::signals::shutdown_requested;
use nix::sys::statvfs::statvfs;
use node::{
    eviction,
    paths::Paths,
    volumes::{
        backup::{
            compare::Comparison,
            protocol::{Restore, Visitor},
            unpack::Unpacker,
        },
        local,
    },
};
use reporting::{Cause, Context, Error, Reporter, Result, ensure};
use store::Store;
use tokio::{runtime::Handle, task::spawn_blocking};
use utils::text::{count, escape, size};

use self::scratch::Scratch;
use super::{Selection, Source};
use crate::{
    backup::{
        entries,
        manifest::{SNAPSHOT_FILE, SavedVolume},
        objects,
    },
    snapshot::restore,
};

/// Unlike `/tmp`, it is rarely in memory.
const DEFAULT_SCRATCH_DIR: &str = "/var/tmp";
/// An open store has a checkpoint beside its snapshot, which may be twice as large.
const STORE_SIZE_FACTOR: u64 = 3;
/// A restored store is in memory whole, perhaps beside a running one. A larger one is only read and checked.
const COMMAND_MEMORY_DIVISOR: u64 = 8;
/// How long an interrupted rehearsal may take to stop. It may be waiting for a repository that does not respond.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Rehearsed {
    /// The ID of the backup.
    pub id: String,
    pub outcomes: Vec<Outcome>,
}

pub async fn run(backup: Selection, scratch_dir: Option<PathBuf>, reporter: &Reporter) -> Result<Rehearsed> {
    let max_store_bytes = utils::memory::total_bytes() / COMMAND_MEMORY_DIVISOR;
    run_on(backup.open(None, reporter).await?, scratch_dir, max_store_bytes, reporter).await
}

pub(crate) async fn run_on(
    source: Source,
    scratch_dir: Option<PathBuf>,
    max_store_bytes: u64,
    reporter: &Reporter,
) -> Result<Rehearsed> {
    ensure!(
        node::preflight::is_root() || source.manifest.volumes.iter().all(|volume| volume.path.is_none()),
        "only root can restore the owners of the files in volumes: run this with sudo"
    );
    let id = source.id.clone();
    let parent = scratch_dir.or_else(|| std::env::var_os("TMPDIR").filter(|it| !it.is_empty()).map(PathBuf::from));
    let parent = parent.as_deref().unwrap_or(Path::new(DEFAULT_SCRATCH_DIR));
    let outcomes = rehearse_in(parent, source, max_store_bytes, reporter).await?;
    Ok(Rehearsed { id, outcomes })
}

async fn rehearse_in(parent: &Path, source: Source, max_store_bytes: u64, reporter: &Reporter) -> Result<Vec<Outcome>> {
    let mut signal = std::pin::pin!(shutdown_requested());
    // The first poll installs the handlers.
    ensure!(signal.as_mut().now_or_never().transpose()?.is_none(), Cause::Interrupted);
    let scratch = Scratch::create_in(parent)
        .with_context(|| format!("cannot use {} (choose another directory with --scratch-dir)", parent.display()))?;
    let dir = scratch.path().to_owned();
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let rehearsal = Rehearsal {
        source,
        max_store_bytes,
        reporter: reporter.clone(),
        dir: dir.clone(),
        is_interrupted: Arc::clone(&is_interrupted),
    };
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
    max_store_bytes: u64,
    dir: PathBuf,
    is_interrupted: Arc<AtomicBool>,
}

impl Rehearsal {
    fn run(&self) -> Result<Vec<Outcome>> {
        let volumes = &self.source.manifest.volumes;
        self.check_space(volumes.iter().map(|volume| volume.bytes).max().unwrap_or(0))?;
        let mut outcomes = vec![
            self.reporter.during("restoring the store", || self.restore_store()).context("cannot restore the store"),
            self.read_objects().context("cannot read the objects of the namespaces"),
        ];
        for volume in volumes {
            check_interrupt(&self.is_interrupted)?;
            outcomes.push(self.restore_volume(volume).with_context(|| format!("cannot restore {volume}")));
        }
        Ok(outcomes)
    }

    fn restore_store(&self) -> Outcome {
        let reader = &self.source.reader;
        let archive = &mut reader.open(Path::new(SNAPSHOT_FILE))?;
        let archive = Interruptible { content: archive, is_interrupted: &self.is_interrupted };
        let bytes = if let Kind::File { size } = reader.entry(Path::new(SNAPSHOT_FILE))?.kind { size } else { 0 };
        if bytes > self.max_store_bytes {
            let revision = Snapshot::inspect(archive)?.revision;
            return Ok(format!(
                "store: ok as of revision {revision}, by its checksum: {} is too large to open here",
                size(bytes)
            ));
        }
        self.check_space(STORE_SIZE_FACTOR * bytes)?;
        let data_dir = self.dir.join("server");
        let contents = restore::unpack(&data_dir, Snapshot::read(archive)?)?;
        let objects = Handle::current().block_on(async {
            let store = Store::open(store::Config::new(data_dir.join("store"))).await?;
            let checked = apiserver::check_restored(&data_dir, &store);
            store.shutdown().await?;
            checked.map_err(Error::library)
        })?;
        fs::remove_dir_all(&data_dir)?;
        Ok(format!("store: ok, {objects} objects as of revision {}", contents.revision))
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
