//! The images in the file of `minik8s dev save`: a catalog, and blobs that are named by their digests.
//!
//! - `catalog`: the stored format
//! - `save`: collects the images of all nodes; `pack`: turns an unpacked layer into an archive again
//! - `load`: unpacks each layer once for all nodes of a clone; `layer_cache`: and once for all clones
//! - `offline`: lets a clone start pods without their registry
//!
//! A node keeps few of the blobs that it has unpacked, and a packed layer has another digest than its original. So the
//! catalog is trusted for which blob stands for which layer, as the file is for all objects of its clone.
//!
//! Invariant: nothing that a catalog claims leaves the clone. The machine's cache gets only unpacked blobs, under the
//! digest that was computed while they were read, and no pull uses them.

mod catalog;
mod layer_cache;
mod load;
mod offline;
mod pack;
mod save;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Read},
    sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
};

use ring::digest::{Context, SHA256};

use super::ImageError;
pub use catalog::Catalog;
pub(super) use layer_cache::LayerCache;
pub use load::{BlobSource, add_to_node, load};
pub use save::{BlobSink, Outcome, save};

/// Layers that are packed or unpacked at once. Beyond this, the disk is the limit.
const MAX_THREADS: usize = 8;

/// Runs `work` for the items on several threads, and `consume` on this one. Stops at the first error.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
    mut consume: impl FnMut(&T, R) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let next = AtomicUsize::new(0);
    let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    thread::scope(|scope| {
        let (sender, receiver) = mpsc::sync_channel(0);
        for sender in vec![sender; threads] {
            let (next, work) = (&next, &work);
            scope.spawn(move || {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if sender.send((item, work(item))).is_err() {
                        break;
                    }
                }
            });
        }
        receiver.into_iter().try_for_each(|(item, result)| consume(item, result))
    })
}

/// Hashes what is read. `ring` is faster than `sha2` on processors without SHA instructions.
struct DigestReader<R> {
    inner: R,
    hash: Context,
}

impl<R: Read> DigestReader<R> {
    fn new(inner: R) -> DigestReader<R> {
        DigestReader { inner, hash: Context::new(&SHA256) }
    }

    /// Reads the rest, and returns the digest of all.
    fn finish(mut self) -> io::Result<String> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(format!("sha256:{}", hex::encode(self.hash.finish())))
    }
}

impl<R: Read> Read for DigestReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.hash.update(&buf[..count]);
        Ok(count)
    }
}
