//! A file in which a node saves cluster state so that it can start while no server is reachable: a line with a
//! checksum, then JSON.
//!
//! The file has mode 0600, and is replaced atomically. It is only a cache, so no failure is fatal: each is logged.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};
use utils::{AtomicFile, KeyFile, spawn_blocking};

const FORMAT: &str = "minik8s-state-v1";
/// Enough for 50,000 Services with ten endpoints each.
const MAX_BYTES: usize = 64 << 20;
/// The average write rate while the cluster state changes constantly, low enough for an SD card.
const BYTES_PER_SECOND: usize = 16 << 10;
/// The changes of a rollout within this time share one write.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// How far the file of a very large cluster may lag behind.
pub const MAX_SAVE_INTERVAL: Duration = Duration::from_secs(300);

/// Clones refer to the same file.
#[derive(Clone)]
pub struct StateFile(Arc<Mutex<Inner>>);

struct Inner {
    path: PathBuf,
    /// Set if `path` is a link into the key directory.
    key_file: Option<KeyFile>,
    max_bytes: usize,
    /// The first line of the file, if it is known to be valid.
    header: Option<String>,
    /// Whether the last write failed. Only the first failure in a row is logged.
    is_failing: bool,
}

impl StateFile {
    pub fn new(path: PathBuf) -> StateFile {
        let inner = Inner { path, key_file: None, max_bytes: MAX_BYTES, header: None, is_failing: false };
        StateFile(Arc::new(Mutex::new(inner)))
    }

    /// For a state that holds keys or passwords.
    pub fn in_key_dir(key_file: KeyFile) -> StateFile {
        let file = StateFile::new(key_file.path());
        file.0.lock().key_file = Some(key_file);
        file
    }

    /// Returns `None` if the file is missing or damaged.
    pub async fn load<T: DeserializeOwned + Send + 'static>(&self) -> Option<T> {
        let inner = Arc::clone(&self.0);
        let load = move || {
            let mut inner = inner.lock();
            match inner.read() {
                Ok(state) => Some(state),
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                Err(error) => {
                    let path = inner.path.display();
                    tracing::warn!(%path, %error, "ignoring the saved state; it is replaced once a server responds");
                    None
                }
            }
        };
        spawn_blocking(load).await.ok().flatten()
    }

    /// Writes the state unless the file has it already. Returns how long to wait before the next call.
    pub async fn save<T: Serialize + Send + 'static>(&self, state: T) -> Duration {
        let inner = Arc::clone(&self.0);
        let save = move || {
            let mut inner = inner.lock();
            let mut json = LimitedBuffer { bytes: Vec::new(), max_bytes: inner.max_bytes };
            let result = match serde_json::to_writer(&mut json, &state) {
                Ok(()) => inner.write(&json.bytes),
                Err(error) => inner.discard().and(Err(error.into())),
            };
            if let (Err(error), false) = (&result, inner.is_failing) {
                let path = inner.path.display();
                tracing::warn!(%path, %error, "failed to save the state for a start without a server");
            }
            inner.is_failing = result.is_err();
            // A larger state is saved less often, which keeps the average write rate at `BYTES_PER_SECOND`.
            Duration::from_secs((json.bytes.len() / BYTES_PER_SECOND) as u64)
        };
        spawn_blocking(save).await.unwrap_or_default().clamp(MIN_SAVE_INTERVAL, MAX_SAVE_INTERVAL)
    }
}

impl Inner {
    fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let (mut bytes, header_bytes) = (Vec::new(), header(b"").len());
        File::open(&self.path)?.take((header_bytes + self.max_bytes) as u64).read_to_end(&mut bytes)?;
        let (first_line, json) = bytes.split_at(header_bytes.min(bytes.len()));
        let expected = header(json);
        if first_line != expected.as_bytes() {
            return Err(io::Error::other("the file is damaged: its checksum does not match"));
        }
        // The decoder's own message may quote a TLS key.
        let state = serde_json::from_slice(json).map_err(|_| io::Error::other("the file has an unknown format"))?;
        self.header = Some(expected);
        Ok(state)
    }

    fn write(&mut self, json: &[u8]) -> io::Result<()> {
        let header = header(json);
        if self.header.as_ref() == Some(&header) && self.key_file.as_ref().is_none_or(KeyFile::is_linked) {
            return Ok(());
        }
        let fill = |file: &mut File| {
            file.write_all(header.as_bytes())?;
            file.write_all(json)
        };
        match &self.key_file {
            Some(key_file) => key_file.write_with(fill)?,
            None => AtomicFile::new(&self.path).write_with(fill)?,
        }
        self.header = Some(header);
        Ok(())
    }

    /// Removes a file that can no longer be kept current.
    fn discard(&mut self) -> io::Result<()> {
        self.header = None;
        if let Some(key_file) = &self.key_file {
            return key_file.remove();
        }
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn header(json: &[u8]) -> String {
    format!("{FORMAT} {}\n", hex::encode(Sha256::digest(json)))
}

/// A buffer that refuses to grow beyond a size.
struct LimitedBuffer {
    bytes: Vec<u8>,
    max_bytes: usize,
}

impl Write for LimitedBuffer {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + data.len() > self.max_bytes {
            return Err(io::Error::other(format!("the state is larger than {} bytes", self.max_bytes)));
        }
        self.bytes.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn state_is_private_and_written_only_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        StateFile::new(path.clone()).save(1).await;
        let (file, first) = (StateFile::new(path.clone()), fs::metadata(&path).unwrap());
        assert_eq!((file.load::<u32>().await, first.mode() & 0o777), (Some(1), 0o600));
        assert_eq!(file.save(1).await, MIN_SAVE_INTERVAL);
        assert_eq!(fs::metadata(&path).unwrap().ino(), first.ino());
        assert_eq!(file.save("x".repeat(10 * BYTES_PER_SECOND)).await, Duration::from_secs(10));
        assert_ne!(fs::metadata(&path).unwrap().ino(), first.ino());
    }

    #[tokio::test]
    async fn unchanged_state_with_keys_still_moves_into_the_key_directory() {
        let dir = tempfile::tempdir().unwrap();
        let key_file = KeyFile::of_node(dir.path(), "state");
        StateFile::new(key_file.path()).save(1).await;
        let file = StateFile::in_key_dir(key_file.clone());
        assert_eq!(file.load::<u32>().await, Some(1));
        file.save(1).await;
        assert!(key_file.is_linked());
        assert_eq!(file.load::<u32>().await, Some(1));
    }

    #[tokio::test]
    async fn damaged_file_is_ignored_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        StateFile::new(path.clone()).save(17).await;
        let intact = fs::read_to_string(&path).unwrap();
        for damaged in ["", "17", &intact[..intact.len() - 1], &intact.replace("\n17", "\n18")] {
            fs::write(&path, damaged).unwrap();
            let file = StateFile::new(path.clone());
            assert_eq!(file.load::<u32>().await, None, "{damaged:?}");
            file.save(17).await;
            assert_eq!(file.load::<u32>().await, Some(17));
        }
    }

    #[tokio::test]
    async fn oversized_state_removes_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = StateFile::new(dir.path().join("state"));
        file.0.lock().max_bytes = 8;
        file.save("small").await;
        assert_eq!(file.load::<String>().await.as_deref(), Some("small"));
        file.save("much too large").await;
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
