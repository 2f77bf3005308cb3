//! Startup: recovers the state from disk and starts the driver.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use raft::RawNode;
use tokio::sync::oneshot;

use super::{
    checkpointer::Checkpointer,
    driver::Driver,
    logger::logger,
    replay::Replayer,
    runner::{Runner, RunnerState},
    storage::RaftStorage,
    thread::spawn,
    tuning::{LogSizes, raft_config},
    writer::Writer,
};
use crate::{
    Config, Error,
    checkpoint::{self, Checkpoint},
    disk::{Disk, RealDisk},
    input::Input,
    log::{Log, LogDir, Origin, Recovered, ReplayStart, disk_error},
    mvcc::{Base, FIRST_REVISION, Limits, Members, Position, State, StateImage},
    peer_message::{NoPeers, Transport},
    queue::Queue,
    shared::Shared,
    snapshot::{self, SnapshotReceiver},
};

/// The position at which a new cluster's log starts. Not 0, which marks a joining member that has no state yet.
const BOOTSTRAP_POSITION: Position = Position { index: 1, term: 1 };
/// The inputs for starting a member.
pub struct MemberParts {
    pub member_id: u64,
    /// The voters of a new cluster. Empty when joining an existing one: the member then waits for the leader.
    pub voters: Vec<u64>,
    pub limits: Limits,
    pub disk: Arc<dyn Disk>,
    pub log_dir: PathBuf,
    pub snapshot_dir: PathBuf,
    /// The checkpoint's directory, or `None` to disable checkpoints.
    pub checkpoint: Option<PathBuf>,
    /// The lock file that keeps other processes out of the directory.
    pub lock: Option<PathBuf>,
    pub transport: Box<dyn Transport>,
    pub sizes: LogSizes,
}

impl MemberParts {
    /// Describes a single-member store on an in-memory `disk`, with no checkpoint, lock or spare segments. For a real
    /// disk, override the paths.
    pub fn on_disk(member_id: u64, limits: Limits, disk: Arc<dyn Disk>) -> MemberParts {
        MemberParts {
            member_id,
            voters: vec![member_id],
            limits,
            disk,
            log_dir: "/log".into(),
            snapshot_dir: "/snapshot".into(),
            checkpoint: None,
            lock: None,
            transport: Box::new(NoPeers),
            sizes: LogSizes { spare_segments: 0, ..LogSizes::default() },
        }
    }

    fn log(&self) -> LogDir {
        LogDir { disk: self.disk.clone(), dir: self.log_dir.clone(), segment_bytes: self.sizes.segment_bytes }
    }
}

/// The handles to a started member.
pub struct MemberHandles {
    pub shared: Arc<Shared>,
    pub inbox: Arc<Queue<Input>>,
    pub receiver: Arc<SnapshotReceiver>,
    /// Resolves when the member can serve.
    pub ready: oneshot::Receiver<()>,
}

/// An assembled member that is not running yet: its three workers and the handles to them.
pub struct Member {
    pub driver: Driver,
    pub writer: Writer,
    pub checkpointer: Checkpointer,
    pub started: MemberHandles,
}

/// Starts a member on its own threads.
pub fn start(parts: MemberParts) -> Result<(MemberHandles, Arc<Runner>), Error> {
    let lock = parts.lock.as_deref().map(lock).transpose()?;
    // Proposal numbers count up from the seed, and must not repeat those of an earlier run. The time in nanoseconds
    // ensures that, since a member makes far fewer than one proposal per nanosecond.
    #[expect(clippy::disallowed_methods, reason = "startup is part of the I/O shell")]
    let seed = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64);
    let Member { mut driver, writer, checkpointer, started } = assemble(parts, seed)?;
    driver.start()?;
    let inbox = started.inbox.clone();
    let threads = vec![spawn("store-keep", &inbox, move || checkpointer.run())?];
    #[expect(clippy::disallowed_methods, reason = "startup is part of the I/O shell")]
    let start_time = Instant::now();
    let log = writer.jobs.clone();
    let runner = Arc::new_cyclic(|runner| {
        let state = RunnerState {
            driver,
            inbox: inbox.clone(),
            runner: runner.clone(),
            writer: Some(writer),
            threads,
            lock,
            started: start_time,
            last_write_duration: Duration::ZERO,
            wakes_at: Duration::ZERO,
            stop_reason: None,
        };
        Runner::new(state, log)
    });
    let thread_runner = runner.clone();
    spawn("store-raft", &inbox, move || thread_runner.run())?;
    Ok((started, runner))
}

/// Builds a member from its state on disk.
pub fn assemble(parts: MemberParts, seed: u64) -> Result<Member, Error> {
    let Loaded { image, origin, checkpoint } = load(&parts)?;
    let log_start = ReplayStart { position: image.base.position, origin };
    let log_dir = parts.log();
    let (inbox, jobs) = (Arc::new(Queue::default()), Arc::new(Queue::default()));
    let (checkpointer, mut handle) = Checkpointer::new(
        parts.checkpoint,
        checkpoint,
        parts.disk.clone(),
        parts.snapshot_dir.clone(),
        jobs.clone(),
        inbox.clone(),
    );
    if origin != Origin::Checkpoint {
        handle.replace(image.clone());
    }

    let shared = Arc::new(Shared::new(State::new(image)));
    let mut storage = RaftStorage::new(shared.clone());
    let mut replayer = Replayer::new(parts.limits);
    let mut state = shared.state_mut();
    let (mut log, Recovered { hard_state, entries, torn_bytes }) = Log::open(log_dir, log_start, |entry| {
        handle.record_trimmed(&replayer.apply(&mut state, &entry)?);
        let has_peers = state.members().voters.len() + state.members().learners.len() > 1;
        storage.append(std::slice::from_ref(&entry));
        storage.compact(entry.index, if has_peers { parts.sizes.tail_bytes } else { 0 });
        Ok(())
    })?;
    let applied = state.position().index;
    shared.gauges.set_usage(&state);
    shared.hub.reset(state.revision());
    drop(state);
    tracing::debug!(from = log_start.position.index, to = applied, "replayed the log");
    log.open_reserve(parts.sizes.spare_segments)?;
    if torn_bytes > 0 {
        tracing::info!(bytes = torn_bytes, "discarded an incomplete batch at the end of the log");
    }
    storage.append(&entries);
    storage.hard_state = hard_state;
    let config = raft_config(parts.member_id, applied);
    let node = RawNode::new(&config, storage, &logger()).map_err(|error| Error::raft(&error))?;

    let writer = Writer { log, jobs: jobs.clone(), inbox: inbox.clone(), shared: shared.clone() };
    writer.update_gauges();
    let receiver = Arc::new(SnapshotReceiver::new(parts.disk, parts.snapshot_dir, shared.clone(), seed));
    let (opened, ready) = oneshot::channel();
    let driver = Driver::new(super::driver::DriverParts {
        node,
        shared: shared.clone(),
        inbox: inbox.clone(),
        log: jobs,
        checkpointer: handle,
        transport: parts.transport,
        limits: parts.limits,
        sizes: parts.sizes,
        opened,
        seed,
        log_time: replayer.log_time,
    });
    Ok(Member { driver, writer, checkpointer, started: MemberHandles { shared, inbox, receiver, ready } })
}

/// The newest state that can be rebuilt.
struct Loaded {
    image: StateImage,
    origin: Origin,
    /// Must be rewritten unless the state was loaded from it.
    checkpoint: Option<Checkpoint>,
}

/// Reads the checkpoint if it is newer than the snapshot, and else the snapshot. Each stands in for the other if that
/// is damaged.
fn load(parts: &MemberParts) -> Result<Loaded, Error> {
    let snapshot = snapshot::newest(&*parts.disk, &parts.snapshot_dir)?;
    let path = parts.checkpoint.as_deref().filter(|path| path.exists());
    let usable_path = path.filter(|path| checkpoint::has_space(path) && checkpoint::files_fit(path));
    let checkpoint = match open_checkpoint(usable_path, snapshot.as_ref().map_or(0, |file| file.index)) {
        (checkpoint, Some(image)) => return Ok(Loaded { image, origin: Origin::Checkpoint, checkpoint }),
        (checkpoint, None) => checkpoint,
    };
    match snapshot.map_or_else(|| bootstrap(parts), |file| file.read(&*parts.disk)) {
        Ok(image) => {
            // A checkpoint implies that a log existed, so a missing log is then data loss, not a new cluster.
            let is_bootstrap = image.base.position <= BOOTSTRAP_POSITION && path.is_none();
            let origin = if is_bootstrap { Origin::Bootstrap } else { Origin::Snapshot };
            Ok(Loaded { image, origin, checkpoint })
        }
        Err(error) => {
            drop(checkpoint);
            let (checkpoint, Some(image)) = open_checkpoint(path, 0) else { return Err(error) };
            tracing::warn!(%error, "the snapshot is damaged; using the checkpoint instead");
            Ok(Loaded { image, origin: Origin::Checkpoint, checkpoint })
        }
    }
}

/// Returns the checkpoint, and its state if that is beyond the log index `after`.
fn open_checkpoint(path: Option<&Path>, after: u64) -> (Option<Checkpoint>, Option<StateImage>) {
    let Some(path) = path else { return (None, None) };
    match Checkpoint::open(path, after) {
        Ok((checkpoint, image)) => (Some(checkpoint), image),
        Err(reason) => {
            tracing::warn!(path = %path.display(), %reason, "failed to open the checkpoint; continuing without it");
            (None, None)
        }
    }
}

/// The state of a stopped member with its whole log applied.
pub struct OfflineState {
    pub image: StateImage,
    /// The number of non-empty entries beyond the known commit index.
    pub unconfirmed_entries: u64,
}

/// Reads a stopped member's store and applies its whole log.
pub fn read_offline(config: &Config, member_id: u64) -> Result<OfflineState, Error> {
    let lock_path = config.dir.join("lock");
    let _lock = lock(&lock_path)?;
    crate::external::require_embedded(&config.dir)?;
    let parts = MemberParts {
        member_id,
        voters: Vec::new(),
        log_dir: config.dir.join("log"),
        snapshot_dir: config.dir.join("snapshot"),
        checkpoint: Some(config.dir.join("checkpoint")),
        ..MemberParts::on_disk(member_id, Limits::NONE, Arc::new(RealDisk))
    };
    let Loaded { image, origin, checkpoint: _checkpoint } = load(&parts)?;
    let log_start = ReplayStart { position: image.base.position, origin };
    let mut state = State::new(image);
    let mut replayer = Replayer::new(Limits::NONE);
    let (_, Recovered { entries, .. }) =
        Log::open(parts.log(), log_start, |entry| replayer.apply(&mut state, &entry).map(drop))?;
    let unconfirmed = entries.iter().filter(|entry| !entry.data.is_empty()).count();
    for entry in entries {
        replayer.apply(&mut state, &entry)?;
    }
    Ok(OfflineState { image: state.image(), unconfirmed_entries: unconfirmed as u64 })
}

/// Writes the initial snapshot: the voters of a new cluster, or an empty state for a joining member. It is durable
/// before the log is created.
fn bootstrap(parts: &MemberParts) -> Result<StateImage, Error> {
    let log = parts.disk.list(&parts.log_dir).unwrap_or_default();
    if log.iter().any(|name| name.ends_with(".log")) {
        let reason = "the log exists but its snapshot is missing".to_owned();
        return Err(Error::Corrupt { path: parts.snapshot_dir.clone(), offset: 0, reason });
    }
    let members = Members { voters: parts.voters.clone(), ..Members::default() };
    let position = if parts.voters.is_empty() { Position::default() } else { BOOTSTRAP_POSITION };
    let base = Base { position, revision: FIRST_REVISION, members, ..Base::default() };
    let image = StateImage { base, ..StateImage::default() };
    snapshot::save(&*parts.disk, &parts.snapshot_dir, image.clone())?;
    Ok(image)
}

/// Locks a store against other processes.
pub fn lock(path: &Path) -> Result<fs::File, Error> {
    let file =
        fs::OpenOptions::new().create(true).truncate(false).write(true).open(path).map_err(disk_error("open", path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(Error::InUse { path: path.to_owned() }),
        Err(fs::TryLockError::Error(error)) => Err(disk_error("lock", path)(error)),
    }
}
