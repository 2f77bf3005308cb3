//! The checkpoint: a copy in sled of the base (the state just before the history; see `mvcc`), so that startup need not
//! replay the whole log.
//!
//! It is only a cache, written at log compaction and at shutdown, off the commit path. The snapshot and the log hold
//! everything, so losing it loses no data. sled's crash guarantees are not relied on: the base record is absent during
//! an update, and holds a key count and a sum of the keys' digests, so an incomplete state is detected and set aside.
//!
//! Only a small state has one, because sled keeps most of what it reads or writes in memory. See [`fits`].

use std::{
    collections::BTreeMap,
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use utils::memory::fit;

pub use self::dirty::DirtyKeys;
use self::dirty::KeyChange;
use crate::{
    KeyValue, Size,
    command::put_varint,
    map::Map,
    mvcc::{Base, StateImage},
    snapshot::{self, Decoder},
};

mod dirty;

/// sled's page cache. It is small because the checkpoint is read only at startup.
const CACHE_BYTES: usize = 8 << 20;
/// The largest state that has a checkpoint. sled exceeds its cache's size without bound: it evicts from each of 256
/// shards only at every 64th access, and never a shard's last page, which holds up to 16 values of any size.
const MAX_STATE_BYTES: usize = 16 << 20;
/// The files may be this many times larger than the state.
const MAX_SPACE_AMPLIFICATION: u64 = 2;

/// The estimated time that sled takes to write one key, in microseconds.
const KEY_MICROS: u64 = 10;
/// The interval between full rewrites is at least this multiple of a rewrite's estimated cost, so rewrites use at most
/// 2% of a CPU.
const REWRITE_INTERVAL_FACTOR: u64 = 50;

/// Retries of sled's file lock: five seconds in total.
const LOCK_ATTEMPTS: usize = 500;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The free space that sled needs beyond its own size: one update, with a wide margin.
const MIN_FREE_BYTES: u64 = 32 << 20;

/// The sled key of the base record. The store's own keys are prefixed with [`KEY_PREFIX`].
const BASE_KEY: &[u8] = b"b";
const KEY_PREFIX: u8 = b'k';

pub struct Checkpoint {
    db: sled::Db,
    path: PathBuf,
    /// The number of keys in the database, and the sum of their digests.
    key_count: u64,
    digest_sum: u64,
    /// Whether the database matches the base as of the last update.
    is_valid: bool,
    /// When the last full rewrite happened, or the first was requested. This is log time: the Unix milliseconds at
    /// which the newest applied entry was proposed.
    last_rewrite: Option<u64>,
}

/// Opens the database at `path`. Retries the lock, because sled's threads hold it briefly after a close. No other
/// process can hold it, since the store directory is locked.
pub(crate) fn open_sled(path: &Path) -> sled::Result<sled::Db> {
    let config = sled::Config::new().path(path).cache_capacity(fit(CACHE_BYTES) as u64).mode(sled::Mode::LowSpace);
    let config = config.flush_every_ms(None);
    let is_locked =
        |error: &sled::Error| matches!(error, sled::Error::Io(error) if error.to_string().contains("acquire lock"));
    for _ in 0..LOCK_ATTEMPTS {
        match config.open() {
            Err(error) if is_locked(&error) => std::thread::sleep(LOCK_RETRY_DELAY),
            opened => return opened,
        }
    }
    config.open()
}

/// Whether the disk has enough free space to open or write the checkpoint at `path`. sled hangs on a full disk.
pub fn has_space(path: &Path) -> bool {
    let Ok(stats) = nix::sys::statvfs::statvfs(path.parent().unwrap_or(path)) else { return true };
    let size = fs::metadata(path.join("db")).map_or(0, |metadata| metadata.len());
    stats.blocks_available().saturating_mul(stats.fragment_size()) >= MIN_FREE_BYTES + size
}

/// Whether a state is small enough for a checkpoint on this machine.
pub fn fits(image: &StateImage) -> bool {
    let subtract = |room: usize, kv: &Arc<KeyValue>| room.checked_sub(Size::of(kv).bytes);
    image.map.values().try_fold(fit(MAX_STATE_BYTES), subtract).is_some()
}

/// Whether the checkpoint at `path` is small enough to use. sled does not reliably free the files of large values, and
/// a checkpoint on disk may be of a state of any size.
pub fn files_fit(path: &Path) -> bool {
    // sled keeps each large page in a file of its own.
    let blobs = fs::read_dir(path.join("blobs")).into_iter().flatten().flatten().map(|entry| entry.path());
    let sizes = blobs.chain([path.join("db")]).filter_map(|file| fs::metadata(file).ok()).map(|file| file.len());
    sizes.sum::<u64>() <= MAX_SPACE_AMPLIFICATION * fit(MAX_STATE_BYTES) as u64
}

/// Removes the checkpoint at `path`, which must be closed.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Where the last damaged checkpoint is kept.
pub fn damaged_path(path: &Path) -> PathBuf {
    path.with_extension("damaged")
}

impl Checkpoint {
    /// Opens the checkpoint, and returns its state if that is complete and beyond the log index `after`. A damaged
    /// checkpoint is renamed, never repaired, and replaced by an empty one.
    pub fn open(path: &Path, after: u64) -> Result<(Checkpoint, Option<StateImage>), String> {
        match Self::try_open(path, after) {
            Ok(opened) => Ok(opened),
            Err(reason) => {
                tracing::warn!(path = %path.display(), %reason, "failed to open the checkpoint; it will be rebuilt");
                set_aside(path).map_err(|error| error.to_string())?;
                Self::try_open(path, after)
            }
        }
    }

    fn try_open(path: &Path, after: u64) -> Result<(Checkpoint, Option<StateImage>), String> {
        // sled panics on some kinds of corruption instead of returning an error.
        let attempt = AssertUnwindSafe(|| {
            let db = open_sled(path).map_err(|error| error.to_string())?;
            let image = read(&db, after)?;
            let kvs = || image.iter().flat_map(|image| image.map.values());
            let checkpoint = Checkpoint {
                db,
                path: path.to_owned(),
                key_count: kvs().count() as u64,
                digest_sum: kvs().fold(0, |sum, kv| sum.wrapping_add(digest(kv))),
                is_valid: image.is_some(),
                last_rewrite: None,
            };
            Ok((checkpoint, image))
        });
        catch_unwind(attempt).unwrap_or_else(|_| Err("sled panicked".to_owned()))
    }

    /// Updates the database to `image`, the base at `log_time`. Invalidates it instead if it needs a full rewrite
    /// and the last one was too recent (see [`REWRITE_INTERVAL_FACTOR`]).
    pub fn update(&mut self, image: &StateImage, dirty: DirtyKeys, log_time: u64) -> Result<(), sled::Error> {
        if self.is_valid
            && let Some(keys) = dirty.into_keys()
        {
            return self.write(keys, &image.base);
        }
        let cost_ms = image.map.len() as u64 * KEY_MICROS / 1000;
        if log_time < *self.last_rewrite.get_or_insert(log_time) + cost_ms * REWRITE_INTERVAL_FACTOR {
            return self.invalidate();
        }
        self.last_rewrite = Some(log_time);
        self.replace(image)
    }

    /// Invalidates the checkpoint until the next full rewrite.
    pub fn invalidate(&mut self) -> Result<(), sled::Error> {
        self.is_valid = false;
        self.db.remove(BASE_KEY).map(drop)
    }

    /// Records, without a write, that the database has missed changes: the next update rewrites all of it.
    pub fn mark_stale(&mut self) {
        self.is_valid = false;
    }

    /// Writes the dirty keys, if no full rewrite is needed, and flushes. Called at shutdown.
    pub fn finish(&mut self, base: &Base, dirty: DirtyKeys) -> Result<(), String> {
        if self.is_valid
            && let Some(keys) = dirty.into_keys()
        {
            self.write(keys, base).map_err(|error| error.to_string())?;
        }
        self.flush()
    }

    /// Writes the dirty keys. The base record is removed first, so a partial update is never valid.
    ///
    /// Keys are written one by one and in order: sled's batches hold their memory until later ones, and unordered
    /// writes make it rewrite each page many times.
    fn write(&mut self, keys: BTreeMap<Bytes, KeyChange>, base: &Base) -> Result<(), sled::Error> {
        self.db.remove(BASE_KEY)?;
        for (key, KeyChange { before, current: after }) in keys {
            if let Some(before) = before {
                self.key_count -= 1;
                self.digest_sum = self.digest_sum.wrapping_sub(digest(&before));
            }
            match after {
                Some(kv) => self.add(&kv)?,
                None => drop(self.db.remove(db_key(&key))?),
            }
        }
        self.db.insert(BASE_KEY, self.base_record(base)).map(drop)
    }

    /// Replaces the contents with a whole image.
    pub fn replace(&mut self, image: &StateImage) -> Result<(), sled::Error> {
        self.db.clear()?;
        (self.key_count, self.digest_sum) = (0, 0);
        for kv in image.map.values() {
            self.add(kv)?;
        }
        self.is_valid = true;
        self.db.insert(BASE_KEY, self.base_record(&image.base)).map(drop)
    }

    fn add(&mut self, kv: &KeyValue) -> Result<(), sled::Error> {
        self.key_count += 1;
        self.digest_sum = self.digest_sum.wrapping_add(digest(kv));
        self.db.insert(db_key(&kv.key), encode_record(kv)).map(drop)
    }

    /// Makes the writes durable. sled's flush does not sync the device, hence the second step.
    pub fn flush(&self) -> Result<(), String> {
        self.db.flush().map_err(|error| error.to_string())?;
        let file = fs::File::open(self.path.join("db")).map_err(|error| error.to_string())?;
        file.sync_data().map_err(|error| error.to_string())
    }

    fn base_record(&self, base: &Base) -> Vec<u8> {
        let mut out = Vec::new();
        snapshot::put_base(&mut out, base);
        put_varint(&mut out, self.key_count);
        put_varint(&mut out, self.digest_sum);
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }
}

/// Reads the database if it is beyond the log index `after`, and verifies its key count and digest sum.
fn read(db: &sled::Db, after: u64) -> Result<Option<StateImage>, String> {
    let Some(data) = db.get(BASE_KEY).map_err(|error| error.to_string())? else { return Ok(None) };
    let split = data.len().checked_sub(4).ok_or("the base record is truncated")?;
    if crc32fast::hash(&data[..split]).to_le_bytes() != data[split..] {
        return Err("checksum mismatch in the base record".to_owned());
    }
    let mut input = Decoder::new(&data[..split]);
    let undecodable = |error: io::Error| format!("cannot decode the base record: {error}");
    let base = input.base().map_err(undecodable)?;
    if base.position.index <= after {
        return Ok(None);
    }
    let expected = (input.varint().map_err(undecodable)?, input.varint().map_err(undecodable)?);
    let (mut map, mut found) = (Map::default(), (0u64, 0u64));
    for row in db.scan_prefix([KEY_PREFIX]) {
        let (_, data) = row.map_err(|error| error.to_string())?;
        let kv = Decoder::new(&data[..]).key_value().map_err(|error| error.to_string())?;
        found = (found.0 + 1, found.1.wrapping_add(digest(&kv)));
        map.insert(Arc::new(kv));
    }
    if found != expected {
        return Err(format!("the {} keys found do not match the {} keys written", found.0, expected.0));
    }
    Ok(Some(StateImage { base, map }))
}

/// Renames a damaged checkpoint for inspection, replacing any earlier one.
fn set_aside(path: &Path) -> io::Result<()> {
    remove(&damaged_path(path))?;
    match fs::rename(path, damaged_path(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn db_key(key: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(1 + key.len());
    row.push(KEY_PREFIX);
    row.extend_from_slice(key);
    row
}

fn encode_record(kv: &KeyValue) -> Vec<u8> {
    let mut out = Vec::with_capacity(kv.key.len() + kv.value.len() + 40);
    snapshot::put_key_value(&mut out, kv);
    out
}

/// Hashes all fields of a record. The digests of all keys are summed.
fn digest(kv: &KeyValue) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&kv.key);
    crc.update(&kv.value);
    let lease = kv.lease.map_or(0, |lease| lease.0);
    let mut sum = u64::from(crc.finalize());
    // Mix each number in by multiply and shift. The multiplier is 2^64 divided by the golden ratio.
    for number in [kv.value.len() as u64, kv.create_revision, kv.mod_revision, kv.version, lease] {
        sum = (sum ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        sum ^= sum >> 29;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Op, Txn,
        command::Command,
        mvcc::{Change, Limits, Position, State},
    };

    /// Applies a put and trims the whole history, so that the put reaches the base. Returns the trimmed changes.
    fn put(state: &mut State, key: usize) -> Vec<Change> {
        let index = state.position().index + 1;
        let then = vec![Op::Put { key: format!("{key:08}").into(), value: index.to_string().into(), lease: None }];
        let command = Command::Txn(Txn { then, ..Txn::default() });
        state.apply(Position { index, term: 1 }, 0, &command).result.expect("a put");
        state.trim(&Limits::NONE, 0)
    }

    fn reopened(path: &Path) -> Option<StateImage> {
        Checkpoint::open(path, 0).expect("open").1
    }

    #[test]
    fn update_writes_only_dirty_keys() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut checkpoint, _) = Checkpoint::open(dir.path(), 0).expect("open");
        let mut state = State::new(StateImage::default());
        let mut dirty = DirtyKeys::default();
        (0..20).for_each(|key| drop(put(&mut state, key)));
        checkpoint.replace(&state.image()).expect("written");
        // Remove a clean key, to show that the update does not rewrite it.
        checkpoint.db.remove(db_key(b"00000019")).expect("removed");
        (0..10).chain(5..25).filter(|&key| key != 19).for_each(|key| dirty.record(&put(&mut state, key)));
        checkpoint.update(&state.image(), dirty, 1).expect("written");
        checkpoint
            .db
            .insert(db_key(b"00000019"), encode_record(state.snapshot().get(b"00000019").expect("the key exists")))
            .expect("reinserted");
        checkpoint.flush().expect("flushed");
        drop(checkpoint);
        let found = reopened(dir.path()).expect("the checkpoint is complete");
        assert_eq!((found.base, found.map), (state.image().base, state.image().map));
    }

    #[test]
    fn state_is_read_only_if_it_is_newer() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut state = State::new(StateImage::default());
        (0..5).for_each(|key| drop(put(&mut state, key)));
        let (mut checkpoint, _) = Checkpoint::open(dir.path(), 0).expect("open");
        checkpoint.replace(&state.image()).expect("written");
        checkpoint.flush().expect("flushed");
        drop(checkpoint);
        let is_read = |after| Checkpoint::open(dir.path(), after).expect("open").1.is_some();
        assert_eq!([4, 5].map(is_read), [true, false]);
    }

    /// After installing a leader's snapshot, the checkpoint must stay invalid until it is rewritten.
    #[test]
    fn invalid_checkpoint_is_not_written_at_shutdown() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut checkpoint, _) = Checkpoint::open(dir.path(), 0).expect("open");
        let mut state = State::new(StateImage::default());
        checkpoint.replace(&state.image()).expect("written");
        checkpoint.invalidate().expect("invalidated");
        let mut dirty = DirtyKeys::default();
        dirty.record(&put(&mut state, 1));
        checkpoint.finish(state.base(), dirty).expect("flushed");
        drop(checkpoint);
        assert!(reopened(dir.path()).is_none());
    }

    #[test]
    fn full_rewrites_are_rate_limited() {
        const KEYS: usize = 20_000;
        let dir = tempfile::tempdir().expect("a directory");
        let (mut checkpoint, _) = Checkpoint::open(dir.path(), 0).expect("open");
        let mut state = State::new(StateImage::default());
        checkpoint.replace(&state.image()).expect("written");
        let interval = KEYS as u64 * KEY_MICROS / 1000 * REWRITE_INTERVAL_FACTOR;
        for (log_time, is_written) in
            [(5, false), (5 + interval - 1, false), (5 + interval, true), (6 + interval, false)]
        {
            let mut dirty = DirtyKeys::default();
            (0..KEYS).for_each(|key| dirty.record(&put(&mut state, key)));
            checkpoint.update(&state.image(), dirty, log_time).expect("written");
            checkpoint.flush().expect("flushed");
            let copy = tempfile::tempdir().expect("a directory");
            for file in ["conf", "db"] {
                fs::copy(dir.path().join(file), copy.path().join(file)).expect("copied");
            }
            let found = reopened(copy.path()).map(|image| (image.base, image.map));
            assert_eq!(found, is_written.then(|| (state.image().base, state.image().map)), "{log_time}");
        }
        // An incremental update cannot revive an invalid checkpoint.
        let mut dirty = DirtyKeys::default();
        dirty.record(&put(&mut state, 0));
        checkpoint.update(&state.image(), dirty, 7 + interval).expect("updated");
        checkpoint.finish(&state.image().base, DirtyKeys::default()).expect("flushed");
        drop(checkpoint);
        assert!(reopened(dir.path()).is_none());
    }
}
