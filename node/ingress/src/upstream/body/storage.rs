//! Reads a whole request body before a backend gets it (`proxy-request-buffering`). A large one goes to a file without
//! a name, which the kernel removes when the request or the process ends.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, stream};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use nix::sys::statvfs::fstatvfs;
use tokio::{sync::Semaphore, time::timeout};
use utils::spawn_blocking;

use crate::{
    access::slots::{Slot, Slots},
    error::ProxyError,
};

/// A body up to this size stays in memory. A larger one is written and read in such parts.
const CHUNK_BYTES: usize = 64 << 10;
/// Each holds one chunk. A namespace gets four fifths of these, and of the disk's units.
const MAX_BODIES: usize = 1280;
const DISK_UNIT_BYTES: u64 = 1 << 20;
const MAX_DISK_UNITS: usize = 5 << 10;
/// What a namespace may still get when most bodies or units are taken.
const RESERVE_SHARE: usize = 64;
/// Twice the free space below which a node evicts pods by default.
const MIN_FREE_BYTES: u64 = 8 << 30;
const MIN_FREE_DIVISOR: u64 = 10;
/// A hung disk takes no more threads than this.
const MAX_DISK_OPERATIONS: usize = 4;
/// For each part from the client, as in ingress-nginx, and for each operation on the disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct BodyStorage {
    dir: PathBuf,
    bodies: Arc<Slots<String>>,
    disk_units: Arc<Slots<String>>,
    disk: Disk,
}

#[derive(Clone)]
struct Disk(Arc<Semaphore>);

pub struct StoredBody {
    chunks: Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send + Sync>>,
    pub remaining_bytes: u64,
    _slots: Vec<Slot<String>>,
}

/// The part of a body that is on the disk.
#[derive(Default)]
struct Spill {
    file: Option<Arc<File>>,
    length: u64,
    units: Vec<Slot<String>>,
}

impl BodyStorage {
    pub fn new(dir: PathBuf) -> BodyStorage {
        BodyStorage {
            dir,
            bodies: Slots::new(MAX_BODIES, RESERVE_SHARE),
            disk_units: Slots::new(MAX_DISK_UNITS, RESERVE_SHARE),
            disk: Disk(Arc::new(Semaphore::new(MAX_DISK_OPERATIONS))),
        }
    }

    /// Reads `body`. If that has a length and there is no room for it, returns `None` and has read nothing.
    pub async fn store<B: Body<Data = Bytes> + Unpin>(
        &self,
        body: &mut B,
        namespace: &str,
        max_bytes: Option<u64>,
    ) -> Result<Option<StoredBody>, ProxyError> {
        let (mut spill, length) = (Spill::default(), body.size_hint().exact());
        let Some(slot) = self.bodies.acquire(Some(namespace)) else {
            return length.map(|_| None).ok_or(ProxyError::TooManyRequests);
        };
        // Room is taken only as bytes arrive, because a client can announce any length.
        if let Some(length) = length.filter(|length| *length > CHUNK_BYTES as u64)
            && self.reserve(&mut Spill::default(), namespace, length).await.is_err()
        {
            return Ok(None);
        }
        let mut chunk = Vec::new();
        while let Some(frame) = timeout(IDLE_TIMEOUT, body.frame()).await.map_err(|_| ProxyError::RequestTimeout)? {
            let data = frame.map_err(|_| ProxyError::IncompleteRequest)?.into_data().unwrap_or_default();
            if max_bytes.is_some_and(|max| spill.length + (chunk.len() + data.len()) as u64 > max) {
                return Err(ProxyError::RequestTooLarge);
            }
            if chunk.len() + data.len() > CHUNK_BYTES {
                self.append(&mut spill, namespace, std::mem::take(&mut chunk)).await?;
            }
            chunk.extend(data);
        }
        let Spill { file, length, mut units } = spill;
        units.push(slot);
        let remaining_bytes = length + chunk.len() as u64;
        let chunks = Box::pin(chunks(self.disk.clone(), file, length, chunk.into()));
        Ok(Some(StoredBody { chunks, remaining_bytes, _slots: units }))
    }

    /// Makes room for a file of this length.
    async fn reserve(&self, spill: &mut Spill, namespace: &str, length: u64) -> Result<Arc<File>, ProxyError> {
        let missing = length.div_ceil(DISK_UNIT_BYTES).saturating_sub(spill.units.len() as u64);
        if let Some(file) = spill.file.as_ref().filter(|_| missing == 0) {
            return Ok(Arc::clone(file));
        }
        for _ in 0..missing {
            spill.units.push(self.disk_units.acquire(Some(namespace)).ok_or(ProxyError::NoBufferSpace)?);
        }
        let (file, dir) = (spill.file.clone(), self.dir.clone());
        let open = move || {
            let file = file.map_or_else(|| tempfile::tempfile_in(dir).map(Arc::new), Ok)?;
            let stats = fstatvfs(&*file)?;
            let [free, total] = [stats.blocks_available(), stats.blocks()].map(|blocks| blocks * stats.fragment_size());
            let has_room = free >= MIN_FREE_BYTES.min(total / MIN_FREE_DIVISOR) + missing * DISK_UNIT_BYTES;
            if has_room { Ok(file) } else { Err(io::ErrorKind::StorageFull.into()) }
        };
        Ok(Arc::clone(spill.file.insert(self.disk.run(open).await.map_err(no_space)?)))
    }

    async fn append(&self, spill: &mut Spill, namespace: &str, chunk: Vec<u8>) -> Result<(), ProxyError> {
        let offset = spill.length;
        spill.length += chunk.len() as u64;
        let file = self.reserve(spill, namespace, spill.length.max(1)).await?;
        self.disk.run(move || file.write_all_at(&chunk, offset)).await.map_err(no_space)
    }
}

impl Disk {
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let run = async {
            // The thread holds the permit, because it continues after a timeout.
            let permit = Arc::clone(&self.0).acquire_owned().await;
            spawn_blocking(move || (operation(), permit).0).await?
        };
        timeout(IDLE_TIMEOUT, run).await?
    }
}

impl StoredBody {
    pub fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.remaining_bytes == 0 {
            return Poll::Ready(None);
        }
        let chunk = ready!(self.chunks.as_mut().poll_next(context)).transpose()?;
        self.remaining_bytes -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

/// Yields the file's `length` bytes, and then `last`.
fn chunks(disk: Disk, file: Option<Arc<File>>, length: u64, last: Bytes) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold(0, move |offset: u64| {
        let (disk, file, last) = (disk.clone(), file.clone(), last.clone());
        async move {
            let Some(file) = file.filter(|_| offset < length) else {
                return Ok((offset == length).then_some((last, length + 1)));
            };
            let size = (length - offset).min(CHUNK_BYTES as u64);
            let mut chunk = vec![0; size as usize];
            let chunk = disk.run(move || file.read_exact_at(&mut chunk, offset).map(|()| chunk)).await?;
            Ok(Some((chunk.into(), offset + size)))
        }
    })
}

fn no_space(error: io::Error) -> ProxyError {
    tracing::debug!(%error, "failed to buffer a request body");
    ProxyError::NoBufferSpace
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::poll_fn, iter};

    use http_body_util::{Full, StreamBody};

    use super::*;

    fn without_length(data: &[u8]) -> impl Body<Data = Bytes> + Unpin {
        let frames = data.chunks(10_000).map(|part| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(part))));
        StreamBody::new(stream::iter(Vec::from_iter(frames)))
    }

    #[tokio::test]
    async fn returns_the_body_with_its_length() {
        let dir = tempfile::tempdir().expect("a directory");
        let storage = BodyStorage::new(dir.path().to_owned());
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3_000_000] {
            let sent: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let mut stored = storage.store(&mut without_length(&sent), "n", None).await.expect("room").expect("a body");
            assert_eq!(stored.remaining_bytes, length as u64);
            let mut received = Vec::new();
            while let Some(frame) = poll_fn(|context| stored.poll_frame(context)).await {
                received.extend(frame.expect("a frame").into_data().expect("data"));
            }
            assert!(received == sent, "{length} bytes differ");
        }
        assert_eq!(dir.path().read_dir().expect("entries").count(), 0);
    }

    #[tokio::test]
    async fn full_namespace_affects_no_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let (storage, data) = (BodyStorage::new(dir.path().to_owned()), vec![0; 100_000]);
        let taken: Vec<_> = iter::from_fn(|| storage.disk_units.acquire(Some("tenant"))).collect();
        assert_eq!(taken.len() as u64 * DISK_UNIT_BYTES, 4 << 30);
        let store = async |namespace, max| {
            storage.store(&mut without_length(&data), namespace, max).await.map(|it| it.is_some())
        };
        assert_eq!(store("tenant", None).await, Err(ProxyError::NoBufferSpace));
        assert_eq!(store("shop", None).await, Ok(true));
        assert_eq!(store("shop", Some(99_999)).await, Err(ProxyError::RequestTooLarge));
        let streamed = storage.store(&mut Full::new(Bytes::from(data.clone())), "tenant", None).await;
        assert!(matches!(streamed, Ok(None)));
    }
}
