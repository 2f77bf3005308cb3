//! Clients that write and read continuously and record their operations.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use fastrand::Rng;
use reqwest::Client;
use tokio::time::{MissedTickBehavior, interval};

use super::{
    history::{Micros, Name, Operation, Outcome, Request, Revision, Value},
    kube::perform,
};

/// Few enough objects that clients contend for them.
const OBJECT_COUNT: u64 = 24;
/// Names from this one on belong to one prober each. A prober runs [`probe`], whose writes measure availability.
pub const FIRST_PROBE_NAME: Name = 1_000;
/// The interval between a client's requests. Two CPUs can sustain this together with the probes and other load.
const REQUEST_INTERVAL: Duration = Duration::from_millis(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A client switches servers once per this many requests on average, so that a server gets traffic again after an
/// outage.
const REQUESTS_PER_SWITCH: u64 = 100;

const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a prober that failed over waits before it tries its own server again.
const FAILBACK_DELAY: Duration = Duration::from_millis(500);

/// State shared by all clients of a run.
pub struct Shared {
    pub servers: Vec<String>,
    pub seed: u64,
    started: Instant,
    next_value: AtomicU64,
    /// The number of initial lists that watchers have completed.
    pub initial_lists: AtomicU64,
    pub stop: AtomicBool,
}

impl Shared {
    pub fn new(servers: Vec<String>, seed: u64) -> Arc<Shared> {
        let (started, next_value) = (Instant::now(), AtomicU64::new(1));
        let (initial_lists, stop) = (AtomicU64::new(0), AtomicBool::new(false));
        Arc::new(Shared { servers, seed, started, next_value, initial_lists, stop })
    }

    pub fn now(&self) -> Micros {
        Micros::try_from(self.started.elapsed().as_micros()).expect("the elapsed time fits in u64")
    }

    /// Returns a value that is unique within the run.
    pub fn unique_value(&self) -> Value {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }

    pub fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub async fn perform(&self, client: &Client, server: usize, request: Request, timeout: Duration) -> Operation {
        let started = self.now();
        let outcome = perform(client, &self.servers[server], &request, timeout).await;
        Operation { started, ended: self.now(), server, request, outcome }
    }
}

/// Sends random requests until the run stops.
pub async fn work(shared: Arc<Shared>, client: Client, number: usize) -> Vec<Operation> {
    let mut rng = Rng::with_seed(shared.seed.wrapping_add(number as u64));
    let mut known_revisions: BTreeMap<Name, Revision> = BTreeMap::new();
    let (mut server, mut operations) = (number % shared.servers.len(), Vec::new());
    let mut ticker = interval(REQUEST_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !shared.stopped() {
        ticker.tick().await;
        let request = choose(&mut rng, &known_revisions, &shared);
        let operation = shared.perform(&client, server, request, REQUEST_TIMEOUT).await;
        update_known_revisions(&mut known_revisions, &operation);
        if operation.outcome == Outcome::Unknown || rng.u64(..REQUESTS_PER_SWITCH) == 0 {
            server = (server + 1) % shared.servers.len();
        }
        operations.push(operation);
    }
    operations
}

fn choose(rng: &mut Rng, known_revisions: &BTreeMap<Name, Revision>, shared: &Shared) -> Request {
    let name = rng.u64(..OBJECT_COUNT) as Name;
    let precondition = known_revisions.get(&name).copied();
    match rng.u64(..100) {
        0..20 => Request::Create { name, value: shared.unique_value() },
        20..40 => Request::Update { name, value: shared.unique_value(), precondition },
        40..50 => Request::Update { name, value: shared.unique_value(), precondition: None },
        50..60 => Request::Patch { name, value: shared.unique_value() },
        60..68 => Request::Delete { name, precondition: None },
        68..75 => Request::Delete { name, precondition },
        75..93 => Request::Get { name },
        93..98 => Request::List,
        _ => Request::PagedList,
    }
}

/// Tracks the latest revisions that this client has seen. They may be stale.
fn update_known_revisions(known_revisions: &mut BTreeMap<Name, Revision>, operation: &Operation) {
    match (&operation.request, &operation.outcome) {
        (
            Request::Create { name, .. }
            | Request::Update { name, .. }
            | Request::Patch { name, .. }
            | Request::Get { name },
            Outcome::Wrote(item) | Outcome::Got(Some(item)),
        ) => drop(known_revisions.insert(*name, item.revision)),
        (_, Outcome::Listed(_, items)) => {
            *known_revisions = items.iter().map(|(name, item)| (*name, item.revision)).collect();
        }
        (Request::Update { name, .. } | Request::Delete { name, .. }, _) => drop(known_revisions.remove(name)),
        _ => {}
    }
}

/// Writes its own object at short intervals, through its preferred server as long as that responds quickly.
pub async fn probe(shared: Arc<Shared>, client: Client, preferred: usize) -> Vec<Operation> {
    let name = FIRST_PROBE_NAME + preferred as Name;
    let (mut server, mut failed_over_at, mut exists, mut operations) = (preferred, None, false, Vec::new());
    let mut ticker = interval(PROBE_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !shared.stopped() {
        ticker.tick().await;
        if failed_over_at.is_some_and(|failed_over_at: Instant| failed_over_at.elapsed() > FAILBACK_DELAY) {
            (server, failed_over_at) = (preferred, None);
        }
        let value = shared.unique_value();
        let request = match exists {
            true => Request::Update { name, value, precondition: None },
            false => Request::Create { name, value },
        };
        let operation = shared.perform(&client, server, request, PROBE_TIMEOUT).await;
        match operation.outcome {
            Outcome::Unknown => {
                server = (server + 1) % shared.servers.len();
                failed_over_at.get_or_insert_with(Instant::now);
            }
            Outcome::Wrote(_) | Outcome::AlreadyExists => exists = true,
            _ => {}
        }
        operations.push(operation);
    }
    operations
}
