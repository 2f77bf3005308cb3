//! A pool of idle HTTP/1.1 connections.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::util::clock;

const MAX_IDLE_PER_BACKEND: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub type Sender = http1::SendRequest<Full<Bytes>>;

/// Idle connections, with the time at which each became idle. The key identifies the backend and the TLS configuration.
#[derive(Default)]
pub struct ConnectionPool(Mutex<HashMap<String, Vec<(Instant, Sender)>>>);

impl ConnectionPool {
    pub fn take(&self, key: &str) -> Option<Sender> {
        let now = clock::instant();
        let mut backends = self.0.lock();
        backends.retain(|_, idle| {
            idle.retain(|(idle_since, sender)| now - *idle_since < IDLE_TIMEOUT && !sender.is_closed());
            !idle.is_empty()
        });
        backends.get_mut(key)?.pop().map(|(_, sender)| sender)
    }

    pub fn put(&self, key: String, sender: Sender) {
        let mut backends = self.0.lock();
        let idle = backends.entry(key).or_default();
        if idle.len() < MAX_IDLE_PER_BACKEND {
            idle.push((clock::instant(), sender));
        }
    }
}
