//! Decides which references to read next, so that no namespace delays another's or overloads the API server. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::{Duration, Instant},
};

/// How soon a changed Secret is used.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20);
/// `kubectl apply` may create a Secret just after its Ingress.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Per namespace and [`REFRESH_INTERVAL`]. Naming a missing Secret costs a tenant nothing, and every node a request.
const MAX_FAILURES: usize = 100;
/// A new table waits for at most one batch.
const BATCH_SIZE: usize = 32;

pub struct Schedule<R> {
    namespaces: BTreeMap<String, Namespace<R>>,
    /// All loaded references are due together, so that an idle node wakes up once.
    next_refresh: Option<Instant>,
    /// When [`Schedule::take_refresh`] last returned references.
    last_refresh: Option<Instant>,
}

struct Namespace<R> {
    references: BTreeMap<R, State>,
    /// The inverse of `references`, without empty sets. With it, a batch does not visit every reference.
    by_state: BTreeMap<State, BTreeSet<R>>,
    /// The end of the current interval, and its failed reads.
    failures: Option<(Instant, usize)>,
}

/// In order of priority. Each time is that of the next read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Untried,
    Loaded(Instant),
    Failed(Instant),
}

impl<R> Default for Schedule<R> {
    fn default() -> Schedule<R> {
        Schedule { namespaces: BTreeMap::new(), next_refresh: None, last_refresh: None }
    }
}

impl<R: Clone + Ord> Schedule<R> {
    /// Sets the references, each with its namespace. Known ones keep their state.
    pub fn set(&mut self, references: impl Iterator<Item = (String, R)>) {
        let previous = mem::take(&mut self.namespaces);
        for (name, reference) in references {
            let before = previous.get(&name);
            let state = before.and_then(|before| before.references.get(&reference).copied());
            let failures = before.and_then(|before| before.failures);
            let empty = Namespace { references: BTreeMap::new(), by_state: BTreeMap::new(), failures };
            self.namespaces.entry(name).or_insert(empty).set_state(&reference, state.unwrap_or(State::Untried));
        }
    }

    pub fn retry_failed(&mut self, namespace: &str, reference: &R) {
        let Some(namespace) = self.namespaces.get_mut(namespace) else { return };
        if matches!(namespace.references.get(reference), Some(State::Failed(_))) {
            namespace.set_state(reference, State::Untried);
        }
    }

    /// Returns the loaded references that have become due, once. Those that are not recorded come in the next batches.
    pub fn take_refresh(&mut self, now: Instant) -> Vec<R> {
        let has_become_due =
            |state: &State| matches!(state, State::Loaded(time) if *time <= now && Some(*time) > self.last_refresh);
        let by_state = self.namespaces.values().flat_map(|namespace| &namespace.by_state);
        let due: Vec<R> =
            by_state.filter(|(state, _)| has_become_due(state)).flat_map(|(_, all)| all).cloned().collect();
        if !due.is_empty() {
            self.last_refresh = Some(now);
        }
        due
    }

    /// Returns references that are due. The namespaces take turns, and each begins with its new ones.
    pub fn next_batch(&self, now: Instant) -> Vec<R> {
        let mut batch = Vec::new();
        for namespace in self.namespaces.values() {
            let due = namespace.by_state.iter().filter(|(state, _)| namespace.due_at(**state, now) <= now);
            let due = due.flat_map(|(state, references)| references.iter().map(move |reference| (*state, reference)));
            batch.extend(due.take(BATCH_SIZE).enumerate());
        }
        batch.sort_by_key(|(turn, (state, _))| (*turn, *state));
        batch.into_iter().take(BATCH_SIZE).map(|(_, (_, reference))| reference.clone()).collect()
    }

    pub fn record(&mut self, namespace: &str, reference: &R, is_loaded: bool, now: Instant) {
        let next_refresh = self.next_refresh.filter(|time| now < *time).unwrap_or(now + REFRESH_INTERVAL);
        self.next_refresh = Some(next_refresh);
        let Some(namespace) = self.namespaces.get_mut(namespace) else { return };
        let Some(state) = namespace.references.get(reference) else { return };
        let state = match (is_loaded, *state) {
            (true, _) => State::Loaded(next_refresh),
            (false, State::Untried) => State::Failed(now + FIRST_RETRY_DELAY),
            (false, _) => State::Failed(next_refresh),
        };
        namespace.set_state(reference, state);
        if !is_loaded {
            let (end, count) = namespace.failures.filter(|(end, _)| now < *end).unwrap_or((now + REFRESH_INTERVAL, 0));
            namespace.failures = Some((end, count + 1));
        }
    }

    /// Whether a new reference is due.
    pub fn has_untried(&self, now: Instant) -> bool {
        self.namespaces.values().any(|namespace| {
            namespace.due_at(State::Untried, now) <= now && namespace.by_state.contains_key(&State::Untried)
        })
    }

    pub fn next_due(&self, now: Instant) -> Instant {
        let times = self.namespaces.values().flat_map(|it| it.by_state.keys().map(move |state| it.due_at(*state, now)));
        times.min().unwrap_or(now + REFRESH_INTERVAL)
    }
}

impl<R: Clone + Ord> Namespace<R> {
    fn set_state(&mut self, reference: &R, state: State) {
        if let Some(old) = self.references.insert(reference.clone(), state)
            && let Some(references) = self.by_state.get_mut(&old)
        {
            references.remove(reference);
            if references.is_empty() {
                self.by_state.remove(&old);
            }
        }
        self.by_state.entry(state).or_default().insert(reference.clone());
    }

    fn due_at(&self, state: State, now: Instant) -> Instant {
        let blocked_until = self.failures.filter(|(_, count)| *count >= MAX_FAILURES).map_or(now, |(end, _)| end);
        match state {
            State::Untried => blocked_until,
            State::Loaded(time) => time,
            State::Failed(time) => time.max(blocked_until),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reference = (&'static str, usize);

    fn references(counts: &[Reference]) -> impl Iterator<Item = (String, Reference)> {
        counts.iter().flat_map(|&(name, count)| (0..count).map(move |index| (name.to_owned(), (name, index))))
    }

    /// Reads all that is due, and returns it. Only the Secrets of `shop` exist.
    fn read(schedule: &mut Schedule<Reference>, now: Instant) -> Vec<Reference> {
        let mut all = Vec::new();
        while schedule.next_due(now) <= now {
            for reference in schedule.next_batch(now) {
                schedule.record(reference.0, &reference, reference.0 == "shop", now);
                all.push(reference);
            }
        }
        all
    }

    #[test]
    fn missing_secrets_delay_no_other_namespace_and_are_rate_limited() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        let counts = [("a-tenant", 600), ("shop", 1)];
        for now in [start, start + REFRESH_INTERVAL] {
            schedule.set(references(&counts));
            let all = read(&mut schedule, now);
            assert!(all[..2].contains(&("shop", 0)));
            assert!((MAX_FAILURES..=MAX_FAILURES + BATCH_SIZE).contains(&all.len()), "{}", all.len());
            schedule.set(references(&counts));
            assert_eq!(read(&mut schedule, now + FIRST_RETRY_DELAY), [], "a new table reads nothing again");
        }
    }

    #[test]
    fn missing_secret_is_retried_soon_and_then_periodically() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        schedule.set(references(&[("n", 1)]));
        let reads = [0, 0, 1, 2, 21].map(|second| read(&mut schedule, start + Duration::from_secs(second)).len());
        assert_eq!(reads, [1, 0, 1, 0, 1]);
    }
}
