//! The one policy for retries and failover.
//!
//! - A request is repeated for [`REQUEST_RETRY_PERIOD`] where that cannot apply it twice: it was throttled or not sent,
//!   or it only reads. A server that has never responded is reported at once, since its address may be wrong.
//! - An operation repeats its idempotent steps with [`retry`], after any [transient](Error::is_transient)
//!   failure. That includes a 5xx, which for a single request may be the lasting answer of a webhook or a node.
//! - A client that [knows other servers](AdminClient::discover_servers) leaves one that is not ready for one that is.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use api::cluster_api::{ClusterStatus, paths};
use futures_util::future::select_ok;
use parking_lot::Mutex;
use reporting::{Cause, Error, Event, Reporter, Result, one_line};
use reqwest::{Method, StatusCode};
use tokio::time::Instant;
use utils::Backoff;

use crate::{AdminClient, Request};

/// Long enough for an election, or for a server or an agent to restart.
pub const RETRY_PERIOD: Duration = Duration::from_secs(60);
/// Spans an election or a routine restart.
const REQUEST_RETRY_PERIOD: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// A shorter outage is not worth a message.
const NOTABLE_OUTAGE: Duration = Duration::from_secs(3);
/// An attempt that lasted this long was making progress, so its failure starts a new period.
const LONG_ATTEMPT: Duration = Duration::from_secs(180);
/// For the requests that choose a server.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Servers {
    pub configured: String,
    pub has_responded: AtomicBool,
    /// The current one first.
    urls: Mutex<Vec<String>>,
}

impl Servers {
    pub fn new(url: &str) -> Servers {
        let configured = url.trim_end_matches('/').to_owned();
        Servers { urls: Mutex::new(vec![configured.clone()]), configured, has_responded: AtomicBool::new(false) }
    }

    pub fn current(&self) -> String {
        self.urls.lock()[0].clone()
    }
}

/// Repeats an idempotent step while it fails for a transient reason, for `period` after its first failure.
pub async fn retry<T, F: Future<Output = Result<T>>>(
    period: Duration,
    reporter: &Reporter,
    mut step: impl FnMut() -> F,
) -> Result<T> {
    let mut backoff = BACKOFF;
    let mut first_failure = None;
    let mut is_reported = false;
    loop {
        let started = Instant::now();
        let error = match step().await {
            Err(error) if error.is_transient() => error,
            result => return result,
        };
        if started.elapsed() > LONG_ATTEMPT && !matches!(error.kind(), Cause::TimedOut { .. }) {
            first_failure = None;
        }
        let outage = first_failure.get_or_insert_with(Instant::now).elapsed();
        if outage >= period {
            return Err(error);
        }
        if !is_reported && outage.max(started.elapsed()) >= NOTABLE_OUTAGE {
            is_reported = true;
            reporter.report(Event::Retrying { cause: one_line(&error), period });
        }
        backoff.sleep().await;
    }
}

impl AdminClient {
    /// Learns the other servers of a minik8s cluster, if the user may list them.
    pub async fn discover_servers(&self) {
        let request = self.request(Method::GET, paths::STATUS).timeout(PROBE_TIMEOUT).without_retries();
        if let Ok(status) = request.fetch_json("list the servers").await {
            self.add_servers(&status);
        }
    }

    pub fn add_servers(&self, status: &ClusterStatus) {
        // Credentials go only to a server that proves with the cluster's CA that it has the listed address.
        if status.members.len() < 2 || self.context.ca_pem.is_none() || self.context.tls_server_name.is_some() {
            return;
        }
        let mut urls = self.servers.urls.lock();
        for url in status.members.iter().filter_map(|member| member.url.as_ref()) {
            if url.starts_with("https://") && !urls.contains(url) {
                urls.push(url.clone());
            }
        }
    }

    /// Stays with `suspect` unless another server does better: the members' addresses may be out of reach from here.
    pub(crate) async fn fail_over(&self, suspect: &str) {
        let urls = self.servers.urls.lock().clone();
        if urls.len() == 1 || urls[0] != suspect || self.check_ready(suspect).await.is_ok() {
            return;
        }
        if let Ok((ready, _)) = select_ok(urls[1..].iter().map(|url| Box::pin(self.check_ready(url)))).await {
            self.servers.urls.lock().sort_by_key(|url| url != ready);
        }
    }

    async fn check_ready<'a>(&self, url: &'a str) -> Result<&'a str> {
        self.request(Method::GET, "/readyz").timeout(PROBE_TIMEOUT).send_to(url).await?.error_for_status()?;
        Ok(url)
    }
}

/// The time that is left to repeat a request.
pub(crate) struct Retries {
    deadline: Instant,
    backoff: Backoff,
}

impl Retries {
    /// Waits for the next attempt. Returns false if there is none.
    pub(crate) async fn wait(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        self.backoff.sleep().await;
        true
    }
}

impl Request {
    pub(crate) async fn fetch_with_retries(mut self) -> Result<Vec<u8>> {
        let mut retries = self.retries();
        loop {
            match self.fetch_once().await {
                Err(error) if self.may_repeat(&error) && retries.wait().await => {}
                result => return result,
            }
        }
    }

    pub(crate) fn retries(&self) -> Retries {
        let period = self.timeout.unwrap_or(REQUEST_RETRY_PERIOD).min(REQUEST_RETRY_PERIOD);
        Retries { deadline: Instant::now() + period, backoff: BACKOFF }
    }

    pub(crate) fn may_repeat(&self, error: &Error) -> bool {
        let is_safe = match error.kind() {
            Cause::Unreachable { .. } | Cause::Status { code: StatusCode::TOO_MANY_REQUESTS, .. } => true,
            Cause::Disconnected { .. } => self.method == Method::GET,
            _ => false,
        };
        is_safe && self.is_retried && self.client.servers.has_responded.load(Ordering::Relaxed)
    }
}
