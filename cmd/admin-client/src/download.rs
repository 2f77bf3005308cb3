//! A large response body, for a consumer that blocks.

use std::{
    io::{self, ErrorKind, Read},
    sync::atomic::Ordering,
};

use bytes::{Buf, Bytes};
use reporting::Progress;
use reqwest::{Response, header::HeaderMap};
use tokio::sync::mpsc;

/// Lets the connection and the consumer work at the same time. A chunk is at most the connection's buffer.
const QUEUED_CHUNKS: usize = 4;

/// Reading blocks, so it must not run on one of the runtime's worker threads. A body that breaks off is an error of the
/// kind [`ErrorKind::ConnectionAborted`], and never looks like its end.
pub struct Download {
    server: String,
    headers: HeaderMap,
    /// `Ok(None)` marks the end.
    chunks: mpsc::Receiver<Result<Option<Bytes>, String>>,
    /// `None` after the end.
    unread: Option<Bytes>,
}

impl Download {
    pub(crate) fn start(server: String, mut response: Response, progress: Progress) -> Download {
        let content_length = response.content_length();
        let headers = response.headers().clone();
        progress.total.store(content_length.unwrap_or(0), Ordering::Relaxed);
        let (sender, chunks) = mpsc::channel(QUEUED_CHUNKS);
        tokio::spawn(async move {
            let mut received = 0;
            let last = loop {
                match response.chunk().await {
                    Ok(Some(chunk)) => {
                        received += chunk.len() as u64;
                        progress.add(chunk.len());
                        if sender.send(Ok(Some(chunk))).await.is_err() {
                            return;
                        }
                    }
                    // HTTP/2 reports some resets of a stream as its end.
                    Ok(None) if content_length.is_some_and(|length| received < length) => {
                        break Err("the response is incomplete".to_owned());
                    }
                    Ok(None) => break Ok(None),
                    Err(error) => break Err(client::failover::failure_reason(&error.without_url())),
                }
            };
            drop(progress);
            let _ = sender.send(last).await;
        });
        Download { server, headers, chunks, unread: Some(Bytes::new()) }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let received = self.chunks.blocking_recv().unwrap_or_else(|| Err("interrupted".to_owned()));
        received.map_err(|reason| {
            let message = format!("the download from {} broke off ({reason}): see its log, and try again", self.server);
            io::Error::new(ErrorKind::ConnectionAborted, message)
        })
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.as_ref().is_some_and(Bytes::is_empty) {
            self.unread = self.next_chunk()?;
        }
        let Some(unread) = &mut self.unread else { return Ok(0) };
        let count = unread.len().min(buffer.len());
        unread.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
