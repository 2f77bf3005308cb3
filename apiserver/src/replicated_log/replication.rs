//! Copies records between servers, outside Raft.
//!
//! A server sends its cursor to each peer, which responds with the records beyond it, whichever server wrote them. A
//! peer that sees from the cursor that it is behind pulls in turn. A server that must not wait for that pushes its
//! new records.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use http::{Method, Request, Response, StatusCode};
use kinds::status::{Reason, Status};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Mutex, Notify, Semaphore},
    time::{Instant, sleep, timeout},
};
use utils::Backoff;

use super::{
    Policy, ReplicatedLog,
    record::{Cursor, Position},
};
use crate::{
    app::App,
    cluster::raft_transport::{PeerConnection, PeerIdentity},
    request::body,
    response,
    util::clock,
};

/// The least time between two rounds in the background. Each costs a TLS handshake per peer.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// For a page. A round with one peer ends after this long too, and the next continues from there. Queries wait for it.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);
/// For a round of a durable log, whose queries must not miss what a new server has yet to fetch.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);
/// Allows for the peer's `fsync`, and for a pull before it.
const PUSH_TIMEOUT: Duration = Duration::from_secs(4);
/// Even if escaping doubles it, a batch is within the limit of a request. A peer pulls a larger one.
const MAX_PUSH_BYTES: usize = 1 << 20;
/// A peer that is further behind the majority gets no push, and pulls later.
const MAX_PENDING_PUSH_BYTES: usize = 2 << 20;
/// A peer whose push takes this long to fail gets none for [`SLOW_PEER_PAUSE`], so that it does not delay each batch.
const SLOW_FAILURE: Duration = Duration::from_millis(500);
const SLOW_PEER_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Replication {
    due: Notify,
    /// The start and the outcome of the last round. Locked during a round, so that concurrent queries share the next.
    last_round: Mutex<Option<(Instant, Outcome)>>,
    /// By URL: when a push last failed slowly.
    slow_peers: Arc<parking_lot::Mutex<HashMap<String, Instant>>>,
    /// By URL: the peers that have got a push since the last round.
    links: parking_lot::Mutex<HashMap<String, Arc<Link>>>,
}

/// Carries the pushes to one peer, in their order.
struct Link {
    connection: Mutex<PeerConnection>,
    /// In bytes.
    space: Semaphore,
}

impl Default for Link {
    fn default() -> Link {
        Link { connection: Mutex::default(), space: Semaphore::new(MAX_PENDING_PUSH_BYTES) }
    }
}

impl Replication {
    pub fn wake(&self) {
        self.due.notify_one();
    }
}

/// From best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Complete,
    /// A peer has this log turned off, or lacks it, as 0.3.0 lacks the trash. See `api::release_0_3_0`.
    Unsupported,
    Failed,
}

/// Consecutive records of this server.
pub struct Batch {
    /// The position before the first record.
    pub after: Position,
    pub last: Position,
    pub lines: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// Of the servers, counting this one.
    Majority,
    All,
}

#[derive(Serialize, Deserialize)]
struct Pull {
    cluster: String,
    /// Tells a cluster from its restored copy.
    generation: u64,
    cursor: Cursor,
    /// With this, the response has only the peer's cursor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    push: Option<Push>,
}

#[derive(Serialize, Deserialize)]
struct Push {
    /// The peer needs all records up to this one first.
    after: Position,
    records: String,
}

#[derive(Serialize, Deserialize)]
struct Page {
    records: String,
    /// On the last page, the peer's cursor. It also covers the records that the peer has dropped.
    end: Option<Cursor>,
}

pub async fn run<P: Policy>(app: &App, log: &ReplicatedLog<P>) {
    let due = &log.replication.due;
    let mut backoff = Backoff::new(SYNC_INTERVAL, MAX_RETRY_DELAY);
    loop {
        let outcome = sync(app, log).await;
        sleep(SYNC_INTERVAL).await;
        log.replication.links.lock().retain(|_, link| Arc::strong_count(link) > 1);
        if outcome == Outcome::Failed {
            let _ = timeout(backoff.next_delay(), due.notified()).await;
        } else {
            backoff.reset();
            due.notified().await;
        }
    }
}

/// Fetches what the peers have recorded before this call.
pub async fn sync<P: Policy>(app: &App, log: &ReplicatedLog<P>) -> Outcome {
    let called = clock::instant();
    let mut last_round = log.replication.last_round.lock().await;
    if let Some((_, outcome)) = last_round.filter(|(started, _)| *started > called) {
        return outcome;
    }
    let started = clock::instant();
    let peers = peers(app);
    let limit = if P::IS_DURABLE { CATCH_UP_TIMEOUT } else { PULL_TIMEOUT };
    let pulls = peers.iter().map(|url| exchange::<P>(url, limit, pull(app, log, url)));
    let outcome = join_all(pulls).await.into_iter().max().unwrap_or(Outcome::Complete);
    *last_round = Some((started, outcome));
    outcome
}

/// Sends this server's newest records to all peers. Returns once those of `wait_for` have stored them, or have failed.
pub async fn push<P: Policy>(app: &Arc<App>, log: &ReplicatedLog<P>, batch: &Batch, wait_for: WaitFor) -> Outcome {
    let mut peers = peers(app);
    if peers.is_empty() {
        return Outcome::Complete;
    }
    let mut missing = peers.len();
    if wait_for == WaitFor::Majority {
        missing = peers.len().div_ceil(2);
        let mut slow_peers = log.replication.slow_peers.lock();
        slow_peers.retain(|_, since| since.elapsed() < SLOW_PEER_PAUSE);
        peers.retain(|url| !slow_peers.contains_key(url));
    }
    let Ok(request) = push_request(app, log, batch) else { return Outcome::Failed };
    let last = batch.last;
    let spawn = |url: String| {
        let app = app.clone();
        let slow_peers = log.replication.slow_peers.clone();
        let link = log.replication.links.lock().entry(url.clone()).or_default().clone();
        let request = request.clone();
        // A task, so that the peers beyond the majority get the batch too.
        tokio::spawn(async move {
            let started = clock::instant();
            let pushed = async {
                let bytes = request.len().min(MAX_PENDING_PUSH_BYTES) as u32;
                let _space = match wait_for {
                    WaitFor::Majority => link.space.try_acquire_many(bytes).map_err(Status::internal)?,
                    WaitFor::All => link.space.acquire_many(bytes).await.map_err(Status::internal)?,
                };
                push_to::<P>(&app, &mut *link.connection.lock().await, &url, request, last).await
            };
            let outcome = exchange::<P>(&url, PUSH_TIMEOUT, pushed).await;
            if outcome == Outcome::Failed && started.elapsed() > SLOW_FAILURE {
                slow_peers.lock().insert(url, clock::instant());
            }
            outcome
        })
    };
    let mut pushes: FuturesUnordered<_> = peers.into_iter().map(spawn).collect();
    let mut worst = None;
    while missing > 0 {
        match pushes.next().await.map(|joined| joined.unwrap_or(Outcome::Failed)) {
            Some(Outcome::Complete) => missing -= 1,
            Some(failure) => worst = worst.max(Some(failure)),
            None => return worst.unwrap_or(Outcome::Failed),
        }
    }
    Outcome::Complete
}

/// Responds to a peer's [`Pull`].
pub async fn respond<P: Policy>(
    app: &App,
    log: &ReplicatedLog<P>,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let sender = PeerIdentity::parse(request.headers());
    let bytes = body::read(request.into_body()).await?;
    let invalid = |_| Status::bad_request(format!("invalid {} cursor", P::NAME));
    let Pull { cluster, generation: peer_generation, cursor, push } =
        serde_json::from_slice(&bytes).map_err(invalid)?;
    if cluster != log.cluster()? || peer_generation != generation(app) {
        return Err(Status::new(Reason::Conflict, "this server belongs to another cluster or cluster generation"));
    }
    if let Some(push) = push {
        let end = accept(app, log, &sender?.url, push).await?;
        return response::message(StatusCode::OK, &Page { records: String::new(), end: Some(end) });
    }
    let (page, is_behind) = log
        .with(move |log| {
            let (records, has_more) = log.read_after(&cursor, P::PAGE_BYTES)?;
            Ok((Page { records, end: (!has_more).then(|| log.cursor.clone()) }, !log.cursor.covers(&cursor)))
        })
        .await?;
    if is_behind {
        log.replication.wake();
    }
    Ok(response::bytes(StatusCode::OK, "application/json", serde_json::to_vec(&page).map_err(Status::internal)?))
}

fn peers(app: &App) -> Vec<String> {
    let store = app.storage.store.raw();
    let mut peers = app.cluster.peers.addresses(&store.snapshot().members());
    peers.remove(&store.status().member_id);
    peers.into_values().collect()
}

fn generation(app: &App) -> u64 {
    app.storage.store.raw().snapshot().generation()
}

async fn exchange<P: Policy>(
    url: &str,
    limit: Duration,
    requests: impl Future<Output = Result<(), Status>>,
) -> Outcome {
    match timeout(limit, requests).await {
        Ok(Ok(())) => Outcome::Complete,
        Ok(Err(status)) if status.reason == Reason::NotFound => Outcome::Unsupported,
        Ok(Err(status)) => {
            tracing::debug!(url, error = status.message, "failed to replicate the {}", P::NAME);
            Outcome::Failed
        }
        Err(_) => Outcome::Failed,
    }
}

async fn pull<P: Policy>(app: &App, log: &ReplicatedLog<P>, url: &str) -> Result<(), Status> {
    let generation = generation(app);
    let mut connection = PeerConnection::default();
    loop {
        let request = log.with(move |log| {
            let pull = Pull { cluster: log.cluster().to_owned(), generation, cursor: log.cursor.clone(), push: None };
            Ok(serde_json::to_vec(&pull)?)
        });
        let request = request.await?.into();
        let response = connection.call(&app.cluster, url, Method::POST, P::REPLICATION_PATH, request);
        let response = timeout(PULL_TIMEOUT, response).await.map_err(Status::internal)??;
        let is_last = log.with(move |log| {
            let page: Page = serde_json::from_slice(&response)?;
            drop(response);
            log.append(page.records.as_bytes())?;
            if let Some(end) = &page.end {
                log.cursor.merge(end);
            }
            Ok(page.end.is_some())
        });
        if is_last.await? {
            return Ok(());
        }
    }
}

fn push_request<P: Policy>(app: &App, log: &ReplicatedLog<P>, batch: &Batch) -> Result<Bytes, Status> {
    let push = match str::from_utf8(&batch.lines) {
        Ok(lines) if lines.len() <= MAX_PUSH_BYTES => Push { after: batch.after, records: lines.to_owned() },
        _ => Push { after: batch.last, records: String::new() },
    };
    let pull =
        Pull { cluster: log.cluster()?, generation: generation(app), cursor: Cursor::default(), push: Some(push) };
    serde_json::to_vec(&pull).map(Bytes::from).map_err(Status::internal)
}

async fn push_to<P: Policy>(
    app: &App,
    connection: &mut PeerConnection,
    url: &str,
    request: Bytes,
    last: Position,
) -> Result<(), Status> {
    let response = connection.call(&app.cluster, url, Method::POST, P::REPLICATION_PATH, request).await?;
    let page: Page = serde_json::from_slice(&response).map_err(Status::internal)?;
    if page.end.is_some_and(|cursor| cursor.contains(last)) {
        return Ok(());
    }
    Err(Status::internal("the peer lacks some of the records"))
}

/// Stores pushed records, after pulling those that precede them. Returns the cursor.
async fn accept<P: Policy>(app: &App, log: &ReplicatedLog<P>, sender: &str, push: Push) -> Result<Cursor, Status> {
    let Push { after, records } = push;
    let observed = log.with(move |log| {
        log.observe(&records);
        Ok((log.cursor.contains(after), records))
    });
    let (is_next, records) = observed.await?;
    if !is_next {
        pull(app, log, sender).await?;
    }
    log.with(move |log| log.append(records.as_bytes()).map(|()| log.cursor.clone())).await
}
