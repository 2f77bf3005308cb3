//! Downloads a blob, and resumes after a broken or stalled connection.

use std::time::Duration;

use reqwest::{Method, Response, StatusCode, header::RANGE};
use tokio::time::Instant;

use super::{Registry, RegistryError, retry, root_cause};

/// Bytes that must arrive per [`super::Timeouts::progress`]. The slowest usable link delivers ten times as much.
pub(super) const MIN_PROGRESS_BYTES: u64 = 64 << 10;
/// Backoff bounds for resuming a broken download. Once the pause would exceed the maximum, the download fails.
const RESUME_BACKOFF_MIN: Duration = Duration::from_secs(1);
const RESUME_BACKOFF_MAX: Duration = Duration::from_secs(32);

impl Registry {
    pub async fn blob(&self, digest: &str, size: u64) -> Result<Blob<'_>, RegistryError> {
        let path = format!("blobs/{digest}");
        let response = self.request(Method::GET, &path, None).await?;
        let stall = StallDetector::new(self.timeouts.progress, Instant::now());
        Ok(Blob { registry: self, path, response, stall, size, received: 0, resumed_at: 0, retries: 0, skip: 0 })
    }
}

/// A blob download.
pub(crate) struct Blob<'a> {
    registry: &'a Registry,
    path: String,
    response: Response,
    stall: StallDetector,
    size: u64,
    received: u64,
    /// Bytes received before the current connection.
    resumed_at: u64,
    /// Connections that broke without progress.
    retries: u32,
    /// Bytes that the current connection resends, to be skipped.
    skip: u64,
}

impl Blob<'_> {
    /// Returns the next chunk, or `None` at the end. Resumes after every broken connection that made progress, so
    /// large blobs survive a bad link, and a few times after one that made none.
    pub async fn next(&mut self) -> Result<Option<bytes::Bytes>, RegistryError> {
        loop {
            let progress = format!("after {} of {} bytes", self.received, self.size);
            let mut retry_pause = None;
            let outcome = match tokio::time::timeout_at(self.stall.deadline(), self.response.chunk()).await {
                Ok(Ok(Some(mut chunk))) => {
                    self.stall.record(chunk.len() as u64, Instant::now());
                    let duplicate = chunk.len().min(usize::try_from(self.skip).unwrap_or(usize::MAX));
                    self.skip -= duplicate as u64;
                    drop(chunk.split_to(duplicate));
                    self.received += chunk.len() as u64;
                    if chunk.is_empty() {
                        continue;
                    }
                    return Ok(Some(chunk));
                }
                // Once all bytes have arrived, it does not matter how the connection ends.
                Ok(Ok(None) | Err(_)) if self.received >= self.size => return Ok(None),
                Ok(Ok(None)) => Ok(None),
                Ok(Err(error)) => {
                    retry_pause = retry::pause(self.retries, self.registry.timeouts.backoff, None);
                    Err(format!("the download was interrupted {progress}: {}", root_cause(&error)))
                }
                Err(_) => {
                    let (received, window) = (self.stall.bytes, self.stall.window);
                    Err(format!("the download stalled {progress}: {received} bytes in the last {window:?}"))
                }
            };
            if self.received - self.resumed_at >= MIN_PROGRESS_BYTES {
                self.resume_with_backoff().await?;
            } else if let Some(pause) = retry_pause {
                self.retries += 1;
                tokio::time::sleep(pause).await;
                self.resume().await?;
            } else {
                return outcome.map_err(RegistryError::Other);
            }
        }
    }

    /// Outlasts a short outage of the link or the registry.
    async fn resume_with_backoff(&mut self) -> Result<(), RegistryError> {
        let mut pause = RESUME_BACKOFF_MIN;
        loop {
            match self.resume().await {
                Err(error) if pause <= RESUME_BACKOFF_MAX && !matches!(error, RegistryError::Throttled(_)) => {}
                result => return result,
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    }

    async fn resume(&mut self) -> Result<(), RegistryError> {
        let range = format!("bytes={}-", self.received);
        self.response = self.registry.request(Method::GET, &self.path, Some((RANGE, range.as_str()))).await?;
        self.resumed_at = self.received;
        // A server without range support resends everything.
        self.skip = if self.response.status() == StatusCode::PARTIAL_CONTENT { 0 } else { self.received };
        self.stall = StallDetector::new(self.registry.timeouts.progress, Instant::now());
        Ok(())
    }
}

/// Detects a stalled download.
#[derive(Debug)]
pub(super) struct StallDetector {
    window: Duration,
    /// When the current window began. A new one begins after every [`MIN_PROGRESS_BYTES`].
    since: Instant,
    /// Received in the current window.
    bytes: u64,
}

impl StallDetector {
    pub fn new(window: Duration, now: Instant) -> StallDetector {
        StallDetector { window, since: now, bytes: 0 }
    }

    pub fn deadline(&self) -> Instant {
        self.since + self.window
    }

    pub fn record(&mut self, bytes: u64, now: Instant) {
        self.bytes += bytes;
        if self.bytes >= MIN_PROGRESS_BYTES {
            *self = StallDetector::new(self.window, now);
        }
    }
}
