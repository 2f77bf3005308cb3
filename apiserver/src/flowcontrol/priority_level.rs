//! Priority levels for API Priority and Fairness: concurrency limits, fair queuing, and lending of unused seats.
//!
//! Invariant: no request waits while a seat that it may use is free.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use api::{
    json::{int, str_field},
    metrics::{MetricType, MetricsPage},
};
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::{sync::oneshot, time::timeout};

use crate::flowcontrol::flow_schema::Flow;

/// The total of kube-apiserver's `--max-requests-inflight` and `--max-mutating-requests-inflight`.
pub const SEATS: usize = 600;

/// A parsed PriorityLevelConfiguration.
#[derive(Debug)]
pub struct Level {
    pub name: Arc<str>,
    /// For the response header.
    pub uid: HeaderValue,
    /// `None` for an exempt level.
    limits: Option<Limits>,
}

#[derive(Debug, Default)]
struct Limits {
    shares: usize,
    lendable_percent: usize,
    /// `borrowingLimitPercent`; `None` is unlimited.
    borrowing_limit_percent: Option<usize>,
    /// `None` if excess requests are rejected.
    queue: Option<QueueLimits>,
}

/// Queue length limits.
#[derive(Clone, Copy, Debug, Default)]
struct QueueLimits {
    per_level: usize,
    /// `handSize` times `queueLengthLimit`.
    per_flow: usize,
}

impl Default for Level {
    /// The level for unmatched requests until the default levels exist.
    fn default() -> Self {
        let queue = Some(QueueLimits { per_level: SEATS, per_flow: SEATS });
        let limits = Limits { shares: 1, queue, ..Limits::default() };
        Level { name: "".into(), uid: HeaderValue::from_static(""), limits: Some(limits) }
    }
}

impl Level {
    pub fn read(name: String, uid: HeaderValue, spec: &Value) -> Level {
        let count = |value: &Value, key: &str| int(value, key).and_then(|count| usize::try_from(count).ok());
        let limits = (str_field(spec, "type") == "Limited").then(|| {
            let (limited, response) = (&spec["limited"], &spec["limited"]["limitResponse"]);
            let queue = (str_field(response, "type") == "Queue").then(|| {
                let [queues, hand_size, length] = ["queues", "handSize", "queueLengthLimit"]
                    .map(|key| count(&response["queuing"], key).unwrap_or_default().max(1));
                QueueLimits { per_level: queues.saturating_mul(length), per_flow: hand_size.saturating_mul(length) }
            });
            Limits {
                shares: count(limited, "nominalConcurrencyShares").unwrap_or_default(),
                lendable_percent: count(limited, "lendablePercent").unwrap_or_default(),
                borrowing_limit_percent: count(limited, "borrowingLimitPercent"),
                queue,
            }
        });
        Level { name: name.into(), uid, limits }
    }
}

/// The division of seats among levels.
#[derive(Debug, Default)]
pub struct Plan {
    quotas: BTreeMap<Arc<str>, SeatQuota>,
    /// The sum of the seats that the levels may lend.
    lendable: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeatQuota {
    /// Seats that are never lent.
    reserved: usize,
    /// Its seats when all levels are busy.
    nominal: usize,
    /// Its seats including the most that it may borrow.
    max: usize,
}

impl Plan {
    pub fn new(levels: impl Iterator<Item = Arc<Level>> + Clone, seats: usize) -> Plan {
        let shares: usize = levels.clone().filter_map(|level| Some(level.limits.as_ref()?.shares)).sum();
        let quotas = levels.filter_map(|level| {
            let limits = level.limits.as_ref()?;
            let nominal = (seats * limits.shares).div_ceil(shares.max(1));
            let lendable = (nominal * limits.lendable_percent + 50) / 100;
            let max = limits.borrowing_limit_percent.map_or(seats, |percent| nominal + nominal * percent / 100);
            let quota = SeatQuota { reserved: nominal - lendable.min(nominal), nominal, max: max.min(seats) };
            Some((level.name.clone(), quota))
        });
        let quotas: BTreeMap<_, _> = quotas.collect();
        Plan { lendable: quotas.values().map(|quota| quota.nominal - quota.reserved).sum(), quotas }
    }

    /// Writes the seats of every limited level, whether or not it has had a request.
    pub fn write(&self, page: &mut MetricsPage) {
        let name = "apiserver_flowcontrol_nominal_limit_seats";
        page.family(name, MetricType::Gauge, "Nominal number of seats of the priority level.");
        for (level, quota) in &self.quotas {
            page.sample(name, &[("priority_level", level)], quota.nominal as f64);
        }
    }

    /// A level that is not in the plan (deleted, or the default level) may use all seats.
    fn quota(&self, level: &str) -> SeatQuota {
        let unlimited = SeatQuota { reserved: SEATS, nominal: SEATS, max: SEATS };
        self.quotas.get(level).copied().unwrap_or(unlimited)
    }
}

/// Dispatches requests to seats.
pub struct SeatDispatcher {
    state: Mutex<State>,
    /// How long a request may queue before it is rejected.
    max_wait: Duration,
}

#[derive(Default)]
struct State {
    plan: Arc<Plan>,
    level_states: HashMap<Arc<str>, LevelState>,
    waiting: usize,
}

/// One level's running and queued requests.
struct LevelState {
    quota: SeatQuota,
    running: usize,
    waiting: usize,
    /// Flows with running or queued requests.
    flows: HashMap<Arc<str>, FlowQueue>,
    /// Flows with queued requests, in round-robin order.
    order: VecDeque<Arc<str>>,
    rejected: u64,
    served: u64,
}

#[derive(Default)]
struct FlowQueue {
    running: usize,
    waiting: VecDeque<oneshot::Sender<()>>,
}

/// The single flow of a schema without a distinguisher.
const SINGLE_FLOW: &str = "";

impl LevelState {
    /// Caps a flow at half of the level's seats, so that its slow requests cannot take all.
    fn is_under_flow_cap(&self, flow: &str) -> bool {
        let running = self.flows.get(flow).map_or(0, |requests| requests.running);
        flow == SINGLE_FLOW || running < self.quota.nominal.div_ceil(2).max(1)
    }

    fn has_requests(&self) -> bool {
        self.running + self.waiting > 0
    }

    fn begin(&mut self, flow: &Arc<str>) {
        self.running += 1;
        self.served += 1;
        self.flows.entry(flow.clone()).or_default().running += 1;
    }

    fn prune(&mut self, flow: &str) {
        if self.flows.get(flow).is_some_and(|requests| requests.running == 0 && requests.waiting.is_empty()) {
            self.flows.remove(flow);
        }
    }
}

impl State {
    fn has_capacity(&self, level_state: &LevelState) -> bool {
        let lent = || {
            self.level_states
                .values()
                .map(|level_state| level_state.running.saturating_sub(level_state.quota.reserved))
                .sum::<usize>()
        };
        level_state.running < level_state.quota.reserved
            || (level_state.running < level_state.quota.max && lent() < self.plan.lendable)
    }

    fn update_plan(&mut self, plan: &Arc<Plan>) {
        if !Arc::ptr_eq(&self.plan, plan) {
            self.plan = Arc::clone(plan);
            // A deleted level is dropped after its last request.
            self.level_states.retain(|name, level_state| plan.quotas.contains_key(name) || level_state.has_requests());
            self.level_states.iter_mut().for_each(|(name, level_state)| level_state.quota = plan.quota(name));
            self.dispatch();
        }
    }

    /// Dispatches queued requests, starting with the least utilized level.
    fn dispatch(&mut self) {
        while self.waiting > 0 {
            let next = self
                .level_states
                .iter()
                .filter(|(_, level_state)| level_state.waiting > 0 && self.has_capacity(level_state));
            let next = next.filter_map(|(name, level_state)| {
                let index = level_state.order.iter().position(|flow| level_state.is_under_flow_cap(flow))?;
                Some((level_state.running * SEATS / level_state.quota.nominal.max(1), name.clone(), index))
            });
            let Some((_, name, index)) = next.min() else { return };
            let Some(level_state) = self.level_states.get_mut(&name) else { return };
            let Some(flow) = level_state.order.remove(index) else { return };
            let Some(requests) = level_state.flows.get_mut(&flow) else { continue };
            let waiter = requests.waiting.pop_front();
            if !requests.waiting.is_empty() {
                level_state.order.push_back(flow.clone());
            }
            if let Some(waiter) = waiter {
                self.waiting -= 1;
                level_state.waiting -= 1;
                level_state.begin(&flow);
                // Cannot fail: a cancelled waiter removes itself from the queue.
                let _ = waiter.send(());
            }
        }
    }
}

/// Why a request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueRejection {
    ConcurrencyLimit,
    QueueFull,
    TimedOut,
}

/// Holds a seat until dropped; empty for an exempt level.
pub struct SeatPermit {
    _seat: Option<Seat>,
}

struct Seat {
    dispatcher: Arc<SeatDispatcher>,
    level: Arc<str>,
    flow: Arc<str>,
    /// Signals dispatch, if the request had to queue.
    dispatched: Option<oneshot::Receiver<()>>,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.dispatcher.lock();
        let was_dispatched = self.dispatched.as_mut().is_none_or(|dispatched| {
            dispatched.close();
            dispatched.try_recv().is_ok()
        });
        let Some(level_state) = state.level_states.get_mut(&self.level) else { return };
        let Some(requests) = level_state.flows.get_mut(&self.flow) else { return };
        if was_dispatched {
            requests.running -= 1;
            level_state.running -= 1;
        } else {
            let before = requests.waiting.len();
            requests.waiting.retain(|waiter| !waiter.is_closed());
            let removed = before - requests.waiting.len();
            if requests.waiting.is_empty() {
                level_state.order.retain(|flow| *flow != self.flow);
            }
            level_state.waiting -= removed;
            level_state.rejected += 1;
            state.waiting -= removed;
        }
        if let Some(level_state) = state.level_states.get_mut(&self.level) {
            level_state.prune(&self.flow);
        }
        state.dispatch();
    }
}

impl SeatDispatcher {
    pub fn new(max_wait: Duration) -> Arc<SeatDispatcher> {
        Arc::new(SeatDispatcher { state: Mutex::default(), max_wait })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits for a seat.
    pub async fn acquire(self: &Arc<Self>, flow: &Flow) -> Result<SeatPermit, QueueRejection> {
        let Some(limits) = &flow.level.limits else { return Ok(SeatPermit { _seat: None }) };
        let mut seat = self.enqueue(flow, limits)?;
        if let Some(dispatched) = &mut seat.dispatched {
            let got_seat = matches!(timeout(self.max_wait, &mut *dispatched).await, Ok(Ok(())));
            if !got_seat {
                return Err(QueueRejection::TimedOut);
            }
            seat.dispatched = None;
        }
        Ok(SeatPermit { _seat: Some(seat) })
    }

    /// Takes a free seat or joins the queue.
    fn enqueue(self: &Arc<Self>, flow: &Flow, limits: &Limits) -> Result<Seat, QueueRejection> {
        let mut state = self.lock();
        state.update_plan(&flow.plan);
        let (level, key) = (flow.level.name.clone(), flow.key.clone().unwrap_or_else(|| SINGLE_FLOW.into()));
        if !state.level_states.contains_key(&level) {
            let level_state = LevelState {
                quota: flow.plan.quota(&level),
                running: 0,
                waiting: 0,
                flows: HashMap::new(),
                order: VecDeque::new(),
                rejected: 0,
                served: 0,
            };
            state.level_states.insert(level.clone(), level_state);
        }
        let has_capacity = state
            .level_states
            .get(&level)
            .is_some_and(|level_state| level_state.is_under_flow_cap(&key) && state.has_capacity(level_state));
        let seat = |dispatched| Seat { dispatcher: self.clone(), level: level.clone(), flow: key.clone(), dispatched };
        let State { level_states, waiting, .. } = &mut *state;
        let Some(level_state) = level_states.get_mut(&level) else { return Err(QueueRejection::ConcurrencyLimit) };
        if has_capacity {
            level_state.begin(&key);
            return Ok(seat(None));
        }
        let flow_queue_len = level_state.flows.get(&key).map_or(0, |requests| requests.waiting.len());
        let rejection = match limits.queue {
            None => Some(QueueRejection::ConcurrencyLimit),
            Some(QueueLimits { per_level, per_flow }) => {
                (level_state.waiting >= per_level || flow_queue_len >= per_flow).then_some(QueueRejection::QueueFull)
            }
        };
        if let Some(rejection) = rejection {
            level_state.rejected += 1;
            return Err(rejection);
        }
        let (waiter, dispatched) = oneshot::channel();
        if flow_queue_len == 0 {
            level_state.order.push_back(key.clone());
        }
        level_state.flows.entry(key.clone()).or_default().waiting.push_back(waiter);
        level_state.waiting += 1;
        *waiting += 1;
        Ok(seat(Some(dispatched)))
    }

    /// Writes the `apiserver_flowcontrol_*` metrics. A level that has left `plan` is omitted after its last request.
    pub fn write(&self, page: &mut MetricsPage, plan: &Plan) {
        type Value = fn(&LevelState) -> f64;
        let state = self.lock();
        let mut level_states: Vec<_> = state.level_states.iter().collect();
        level_states.retain(|(name, level_state)| plan.quotas.contains_key(*name) || level_state.has_requests());
        level_states.sort_by_key(|(name, _)| *name);
        let families: [(&str, MetricType, &str, Value); 4] = [
            ("current_executing_seats", MetricType::Gauge, "Number of requests currently executing.", |level_state| {
                level_state.running as f64
            }),
            ("current_inqueue_requests", MetricType::Gauge, "Number of requests currently queued.", |level_state| {
                level_state.waiting as f64
            }),
            ("dispatched_requests_total", MetricType::Counter, "Number of requests dispatched.", |level_state| {
                level_state.served as f64
            }),
            ("rejected_requests_total", MetricType::Counter, "Number of requests rejected.", |level_state| {
                level_state.rejected as f64
            }),
        ];
        for (name, metric_type, help, value) in families {
            let name = format!("apiserver_flowcontrol_{name}");
            page.family(&name, metric_type, help);
            for (level, level_state) in &level_states {
                page.sample(&name, &[("priority_level", level)], value(level_state));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A `queue_length_limit` of 0 makes a level that rejects excess requests instead of queuing them.
    fn level(name: &str, shares: u32, lendable_percent: u32, queue_length_limit: u32) -> Arc<Level> {
        let response = match queue_length_limit {
            0 => json!({"type": "Reject"}),
            _ => {
                json!({"type": "Queue", "queuing": {"queues": 2, "handSize": 1, "queueLengthLimit": queue_length_limit}})
            }
        };
        let limited =
            json!({"nominalConcurrencyShares": shares, "lendablePercent": lendable_percent, "limitResponse": response});
        let spec = json!({"type": "Limited", "limited": limited});
        Arc::new(Level::read(name.to_owned(), HeaderValue::from_static("u"), &spec))
    }

    struct Fixture {
        dispatcher: Arc<SeatDispatcher>,
        plan: Arc<Plan>,
        priority_levels: Vec<Arc<Level>>,
    }

    impl Fixture {
        fn new(priority_levels: Vec<Arc<Level>>, seats: usize) -> Fixture {
            let plan = Arc::new(Plan::new(priority_levels.iter().cloned(), seats));
            Fixture { dispatcher: SeatDispatcher::new(Duration::from_millis(10)), plan, priority_levels }
        }

        async fn take(&self, level_index: usize, flow: &str) -> Result<SeatPermit, QueueRejection> {
            let (plan, level) = (self.plan.clone(), self.priority_levels[level_index].clone());
            self.dispatcher.acquire(&Flow { plan, level, key: Some(flow.into()), schema_uid: None }).await
        }

        fn is_idle(&self) -> bool {
            let state = self.dispatcher.lock();
            state.waiting == 0
                && state
                    .level_states
                    .values()
                    .all(|level_state| (level_state.running, level_state.waiting, level_state.flows.len()) == (0, 0, 0))
        }
    }

    #[test]
    fn seats_are_divided_by_shares() {
        let plan = Plan::new([level("a", 30, 33, 1), level("b", 10, 0, 1)].into_iter(), 100);
        let quota = |reserved, nominal| SeatQuota { reserved, nominal, max: 100 };
        assert_eq!((plan.quota("a"), plan.quota("b"), plan.lendable), (quota(50, 75), quota(25, 25), 25));
    }

    #[tokio::test]
    async fn deleted_level_is_reported_until_its_last_request_ends() {
        let test = Fixture::new(vec![level("a", 1, 0, 1)], 8);
        let is_reported = |plan: &Plan| {
            let mut page = MetricsPage::default();
            test.dispatcher.write(&mut page, plan);
            page.into_text().contains("priority_level=\"a\"")
        };
        let seat = test.take(0, "x").await.unwrap();
        assert!(is_reported(&Plan::default()));
        drop(seat);
        assert!(is_reported(&test.plan));
        assert!(!is_reported(&Plan::default()));
    }

    #[tokio::test]
    async fn flooding_flow_queues_behind_itself() {
        let test = Fixture::new(vec![level("a", 1, 0, 1), level("b", 1, 0, 0)], 8);
        let first = [test.take(0, "flood").await.unwrap(), test.take(0, "flood").await.unwrap()];
        assert_eq!(
            test.take(0, "flood").await.err(),
            Some(QueueRejection::TimedOut),
            "one flow gets at most half of the seats"
        );
        let others = [test.take(0, "x").await.unwrap(), test.take(0, "y").await.unwrap()];
        let (next, overflow) = tokio::join!(test.take(0, "flood"), test.take(0, "flood"));
        assert_eq!([next.err(), overflow.err()], [Some(QueueRejection::TimedOut), Some(QueueRejection::QueueFull)]);
        let freed = async {
            tokio::task::yield_now().await;
            drop(first);
        };
        let (next, ()) = tokio::join!(test.take(0, "flood"), freed);
        drop((next.unwrap(), others));
        assert!(test.is_idle());
    }

    #[tokio::test]
    async fn levels_lend_unused_seats() {
        let test = Fixture::new(vec![level("a", 1, 50, 0), level("b", 1, 0, 0)], 8);
        let mut taken = Vec::new();
        for flow in ["1", "2", "3", "4", "5", "6"] {
            taken.push(test.take(1, flow).await.unwrap());
        }
        assert_eq!(
            test.take(1, "7").await.err(),
            Some(QueueRejection::ConcurrencyLimit),
            "two seats stay reserved for the other level"
        );
        taken.push(test.take(0, "1").await.unwrap());
        taken.push(test.take(0, "2").await.unwrap());
        assert_eq!(
            test.take(0, "3").await.err(),
            Some(QueueRejection::ConcurrencyLimit),
            "lent seats return only when they are freed"
        );
        taken.remove(0);
        taken.push(test.take(0, "3").await.unwrap());
        drop(taken);
        assert!(test.is_idle());
    }

    #[tokio::test]
    async fn cancelled_waiters_leave_the_queue() {
        let test = Fixture::new(vec![level("a", 1, 0, 4)], 1);
        let first = test.take(0, "a").await.unwrap();
        for _ in 0..20 {
            assert_eq!(test.take(0, "b").await.err(), Some(QueueRejection::TimedOut));
        }
        drop(first);
        drop(test.take(0, "b").await.unwrap());
        assert!(test.is_idle());
    }
}
