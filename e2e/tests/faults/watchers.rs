//! Watchers that run for the whole test, and resume from their last revision whenever a watch ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use reqwest::Client;
use tokio::time::{sleep, timeout};

use super::{
    clients::Shared,
    history::{History, Outcome, Request, Revision, WatchLog},
    kube::{WatchLine, parse_watch_line, watch},
};

/// The server-side timeout of each watch.
const WATCH_SECONDS: u64 = 15;
/// Clients write constantly, so a silent watch has lost its server.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The revision that watchers must reach before they stop.
#[derive(Default)]
pub struct Goal {
    /// 0 until the goal is set.
    pub revision: AtomicU64,
    /// Stops the watchers even if they have not reached the revision.
    pub give_up: AtomicBool,
}

impl Goal {
    fn reached(&self, current_revision: Revision) -> bool {
        let revision = self.revision.load(Ordering::Relaxed);
        revision != 0 && current_revision >= revision || self.give_up.load(Ordering::Relaxed)
    }
}

pub enum Affinity {
    /// Always uses this server.
    Pinned(usize),
    /// Rotates through the servers, starting with this one.
    Rotating(usize),
}

/// How a watch ended.
enum WatchEnd {
    /// The watch timed out or reached the goal.
    Finished,
    /// The watch failed, and resumes after a delay.
    Failed,
    /// The revision has expired, so the watcher relists.
    Expired,
}

struct Watcher {
    shared: Arc<Shared>,
    client: Client,
    goal: Arc<Goal>,
    name: String,
    /// The events since the last list. `None` while a list is needed.
    current: Option<WatchLog>,
    /// The initial lists, and the logs from before each relist.
    history: History,
}

/// Watches until the goal is reached. Returns the initial lists and the received events.
pub async fn watch_until_goal(shared: Arc<Shared>, client: Client, affinity: Affinity, goal: Arc<Goal>) -> History {
    let (mut server, rotates) = match affinity {
        Affinity::Pinned(server) => (server, false),
        Affinity::Rotating(server) => (server, true),
    };
    let name = if rotates { "rotating".to_owned() } else { format!("of server {server}") };
    let mut watcher = Watcher { shared, client, goal, name, current: None, history: History::default() };
    while !watcher.done() {
        let end = watcher.watch(server).await;
        match end {
            WatchEnd::Finished => {}
            WatchEnd::Failed => sleep(RETRY_INTERVAL).await,
            WatchEnd::Expired => watcher.history.watches.extend(watcher.current.take()),
        }
        if rotates {
            server = (server + 1) % watcher.shared.servers.len();
        }
    }
    watcher.history.watches.extend(watcher.current.take());
    watcher.history
}

impl Watcher {
    fn done(&self) -> bool {
        self.current.as_ref().is_some_and(|log| self.goal.reached(last_revision(log)))
            || self.goal.give_up.load(Ordering::Relaxed)
    }

    async fn watch(&mut self, server: usize) -> WatchEnd {
        let after = match &self.current {
            Some(log) => last_revision(log),
            None => {
                let operation = self.shared.perform(&self.client, server, Request::List, REQUEST_TIMEOUT).await;
                let Outcome::Listed(from, _) = operation.outcome else { return WatchEnd::Failed };
                self.history.operations.push(operation);
                self.shared.initial_lists.fetch_add(1, Ordering::Relaxed);
                from
            }
        };
        let name = &self.name;
        let log =
            self.current.get_or_insert_with(|| WatchLog { watcher: name.clone(), from: after, events: Vec::new() });
        let request = watch(&self.client, &self.shared.servers[server], after, WATCH_SECONDS);
        let mut response = match timeout(REQUEST_TIMEOUT, request).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return if error.to_string() == "410" { WatchEnd::Expired } else { WatchEnd::Failed },
            Err(_) => return WatchEnd::Failed,
        };
        let mut buffer: Vec<u8> = Vec::new();
        while !self.goal.reached(last_revision(log)) {
            match timeout(IDLE_TIMEOUT, response.chunk()).await {
                Ok(Ok(Some(chunk))) => buffer.extend_from_slice(&chunk),
                Ok(Ok(None)) => return WatchEnd::Finished,
                Ok(Err(_)) | Err(_) => return WatchEnd::Failed,
            }
            let received_at = self.shared.now();
            let end = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            for text in buffer[..end].split(|byte| *byte == b'\n').filter(|text| !text.is_empty()) {
                match parse_watch_line(text) {
                    Ok(WatchLine::Event(event)) => log.events.push((received_at, event)),
                    Ok(WatchLine::Other) => {}
                    Ok(WatchLine::Error(410)) => return WatchEnd::Expired,
                    Ok(WatchLine::Error(_)) => return WatchEnd::Failed,
                    // A line with a newline is complete, so it must parse.
                    Err(error) => panic!("{error:#}: {}", String::from_utf8_lossy(text)),
                }
            }
            buffer.drain(..end);
        }
        WatchEnd::Finished
    }
}

/// Returns the revision up to which a watcher has received all events.
pub fn last_revision(log: &WatchLog) -> Revision {
    log.events.last().map_or(log.from, |(_, event)| event.revision())
}
