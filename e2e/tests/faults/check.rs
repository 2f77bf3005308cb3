//! Checks that a history is linearizable, and that watchers received every event in order. Pure.
//!
//! Revisions give the order in which writes took effect, so no search is needed. The union of all watch events is the
//! order of changes: every write must be exactly one of them, and every change must come from a write. Each operation
//! then gets a linearization point. For a write it is its revision, and for a list its `resourceVersion`. For an
//! operation that only observed one object it is the earliest revision that matches the response, is not before any
//! operation that completed before it began, and is before every write that began after it completed. If any valid
//! order exists, the earliest points form one, because a later point only constrains later operations further.
//!
//! The history must start with no objects, and its watchers must have received the last change.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap},
    ops::RangeInclusive,
};

use super::history::{
    Change, ChangeKind, History, Item, Items, Micros, Name, Operation, Outcome, Request, Revision, Uid, Value,
    WatchEvent, WatchLog,
};

/// One violation can cause many more, and the first few are enough.
const MAX_VIOLATIONS: usize = 25;

/// Returns a description of each violation, or nothing if the history is linearizable.
pub fn check(history: &History) -> Vec<String> {
    let mut violations = Violations::default();
    let order = order(&history.watches, &mut violations);
    check_complete(&order, &history.watches, &mut violations);
    let versions = Versions::of(&order, &mut violations);
    let writes = Writes::match_operations(&order, &versions, &history.operations, &mut violations);
    let observed = check_real_time(&versions, &writes, history, &mut violations);
    writes.explain_remaining(&order, &versions, &observed, &history.operations, &mut violations);
    check_lists(&order, &history.operations, &mut violations);
    violations.0
}

#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    fn add(&mut self, description: String) {
        if self.0.len() < MAX_VIOLATIONS {
            self.0.push(description);
        }
    }
}

type ChangesByRevision = BTreeMap<Revision, Change>;

/// Merges the events of all watchers, which must be ordered and must agree.
fn order(logs: &[WatchLog], violations: &mut Violations) -> ChangesByRevision {
    let mut order = ChangesByRevision::new();
    for log in logs {
        let mut last = log.from;
        for (time, event) in &log.events {
            let is_duplicate = matches!(event, WatchEvent::Change(_)) && event.revision() == last;
            if event.revision() < last || is_duplicate {
                violations.add(format!(
                    "watcher {} received {event:?} at {time}, but was already at revision {last}",
                    log.watcher
                ));
            }
            last = last.max(event.revision());
            let WatchEvent::Change(change) = event else { continue };
            let recorded = order.entry(change.item.revision).or_insert(*change);
            if recorded != change {
                violations.add(format!(
                    "watcher {} received {change:?} at {time}, but another watcher received {recorded:?}",
                    log.watcher
                ));
            }
        }
    }
    order
}

/// Checks that no watcher missed an event that another one received.
fn check_complete(order: &ChangesByRevision, logs: &[WatchLog], violations: &mut Violations) {
    for log in logs {
        let mut expected = order.range(log.from + 1..).map(|(revision, _)| *revision).peekable();
        for (time, event) in &log.events {
            let event_revision = event.revision();
            let missed = |expected: &Revision| {
                *expected < event_revision || matches!(event, WatchEvent::Progress(_)) && *expected == event_revision
            };
            while let Some(missed) = expected.next_if(missed) {
                let missed_change = &order[&missed];
                violations.add(format!("watcher {} missed {missed_change:?} before {event:?} at {time}", log.watcher));
            }
            expected.next_if_eq(&event_revision);
        }
    }
}

/// The versions of each object by revision, starting with its absence.
struct Versions(BTreeMap<Name, Vec<(Revision, Option<Item>)>>);

impl Versions {
    fn of(order: &ChangesByRevision, violations: &mut Violations) -> Versions {
        let mut versions: BTreeMap<Name, Vec<(Revision, Option<Item>)>> = BTreeMap::new();
        let mut created_uids = BTreeSet::new();
        for (&revision, change) in order {
            let object_versions = versions.entry(change.name).or_insert_with(|| vec![(0, None)]);
            let before = object_versions.last().and_then(|(_, item)| *item);
            let is_valid = match (change.kind, before) {
                (ChangeKind::Added, None) => created_uids.insert(change.item.uid),
                (ChangeKind::Modified, Some(before)) => before.uid == change.item.uid,
                (ChangeKind::Deleted, Some(before)) => {
                    (before.uid, before.value) == (change.item.uid, change.item.value)
                }
                (ChangeKind::Added, Some(_)) | (ChangeKind::Modified | ChangeKind::Deleted, None) => false,
            };
            if !is_valid {
                violations.add(format!("{change:?} is invalid for previous state {before:?}"));
            }
            object_versions.push((revision, (change.kind != ChangeKind::Deleted).then_some(change.item)));
        }
        Versions(versions)
    }

    /// Returns the object just before a revision.
    fn before(&self, name: Name, revision: Revision) -> Option<Item> {
        let object_versions = self.0.get(&name)?;
        object_versions[..object_versions.partition_point(|(from, _)| *from < revision)].last()?.1
    }

    /// Returns the first revision from `floor` on at which the object satisfies `predicate`.
    fn first(&self, name: Name, floor: Revision, predicate: impl Fn(Option<Item>) -> bool) -> Option<Revision> {
        let Some(object_versions) = self.0.get(&name) else { return predicate(None).then_some(floor) };
        let current_index = object_versions.partition_point(|(from, _)| *from <= floor).saturating_sub(1);
        object_versions[current_index..].iter().find(|(_, item)| predicate(*item)).map(|(from, _)| floor.max(*from))
    }
}

/// Maps operations to the changes that they caused.
#[derive(Default)]
struct Writes {
    /// By the operation's index in the history.
    revisions: HashMap<usize, Revision>,
    /// The revisions that an operation is known to have caused.
    explained: BTreeSet<Revision>,
    /// Deletes with an unknown outcome. A deletion event does not identify its request.
    unknown_deletes: Vec<usize>,
}

impl Writes {
    fn match_operations(
        order: &ChangesByRevision,
        versions: &Versions,
        operations: &[Operation],
        violations: &mut Violations,
    ) -> Writes {
        let (mut by_value, mut deleted_at): (HashMap<Value, _>, HashMap<Uid, Revision>) = <_>::default();
        for (&revision, change) in order {
            if change.kind == ChangeKind::Deleted {
                deleted_at.insert(change.item.uid, revision);
            } else if let Some(before) = by_value.insert(change.item.value, revision) {
                violations.add(format!("{change:?} has the value that was written at revision {before} already"));
            }
        }
        let mut writes = Writes::default();
        for (index, operation) in operations.iter().enumerate() {
            let revision = match (&operation.request, &operation.outcome) {
                (_, Outcome::Wrote(item)) => {
                    if order.get(&item.revision).is_none_or(|change| change.item != *item) {
                        let actual = order.get(&item.revision);
                        violations.add(format!("{operation:?} was acknowledged, but is missing: {actual:?}"));
                        continue;
                    }
                    Some(item.revision)
                }
                (_, Outcome::Deleted(uid)) => match deleted_at.get(uid) {
                    Some(revision) => Some(*revision),
                    None => {
                        violations.add(format!("{operation:?} was acknowledged, and the object was never deleted"));
                        continue;
                    }
                },
                (Request::Delete { .. }, Outcome::Unknown) => {
                    writes.unknown_deletes.push(index);
                    None
                }
                (
                    Request::Create { value, .. } | Request::Update { value, .. } | Request::Patch { value, .. },
                    Outcome::Unknown,
                ) => by_value.get(value).copied(),
                _ => None,
            };
            let Some(revision) = revision else { continue };
            if !could_have_caused(operation, &order[&revision], versions) {
                let before = versions.before(order[&revision].name, revision);
                violations.add(format!("{operation:?} cannot have made {:?} of {before:?}", order[&revision]));
            }
            if !writes.explained.insert(revision) {
                violations.add(format!("{operation:?} shares its revision {revision} with another write"));
            }
            writes.revisions.insert(index, revision);
        }
        writes
    }

    /// Checks that each remaining change is a deletion by a distinct request that began before the change was observed.
    fn explain_remaining(
        &self,
        order: &ChangesByRevision,
        versions: &Versions,
        observed: &BTreeMap<Revision, Micros>,
        operations: &[Operation],
        violations: &mut Violations,
    ) {
        let mut unexplained = Vec::new();
        for (revision, change) in order.iter().filter(|(revision, _)| !self.explained.contains(revision)) {
            let deadline = observed.range(revision..).next().map_or(Micros::MAX, |(_, time)| *time);
            let could_cause = |index: &&usize| {
                let operation = &operations[**index];
                operation.started < deadline && could_have_caused(operation, change, versions)
            };
            let candidates: Vec<usize> = self.unknown_deletes.iter().filter(could_cause).copied().collect();
            unexplained.push((change, candidates));
        }
        let mut assignments = HashMap::new();
        for index in 0..unexplained.len() {
            if !augment(index, &unexplained, &mut assignments, &mut BTreeSet::new()) {
                violations.add(format!("no request explains {:?}", unexplained[index].0));
            }
        }
    }
}

/// Whether this operation could have caused this change, given the object's previous version.
fn could_have_caused(operation: &Operation, change: &Change, versions: &Versions) -> bool {
    let before = versions.before(change.name, change.item.revision);
    let precondition_holds =
        |precondition: Option<Revision>| precondition.is_none() || precondition == before.map(|item| item.revision);
    match operation.request {
        Request::Create { name, value } => {
            (ChangeKind::Added, name, value) == (change.kind, change.name, change.item.value)
        }
        Request::Update { name, value, precondition } => {
            (ChangeKind::Modified, name, value) == (change.kind, change.name, change.item.value)
                && precondition_holds(precondition)
        }
        Request::Patch { name, value } => {
            (ChangeKind::Modified, name, value) == (change.kind, change.name, change.item.value)
        }
        Request::Delete { name, precondition } => {
            (ChangeKind::Deleted, name) == (change.kind, change.name) && precondition_holds(precondition)
        }
        Request::Get { .. } | Request::List | Request::PagedList => false,
    }
}

/// Assigns a distinct request to each change: a maximum bipartite matching by augmenting paths. A greedy choice could
/// take the only request that fits another change.
fn augment(
    index: usize,
    unexplained: &[(&Change, Vec<usize>)],
    assignments: &mut HashMap<usize, usize>,
    tried: &mut BTreeSet<usize>,
) -> bool {
    for &candidate in &unexplained[index].1 {
        if !tried.insert(candidate) {
            continue;
        }
        let is_available =
            assignments.get(&candidate).copied().is_none_or(|other| augment(other, unexplained, assignments, tried));
        if is_available {
            assignments.insert(candidate, index);
            return true;
        }
    }
    false
}

/// Checks real-time order: an operation comes after all that completed before it began. Returns when each revision, or
/// a later one, was first observed.
fn check_real_time(
    versions: &Versions,
    writes: &Writes,
    history: &History,
    violations: &mut Violations,
) -> BTreeMap<Revision, Micros> {
    let operations = &history.operations;
    let ceilings = Ceilings::of_writes(writes, operations);
    let mut by_start_time: Vec<usize> = (0..operations.len()).collect();
    by_start_time.sort_unstable_by_key(|index| operations[*index].started);
    let mut completions: BinaryHeap<Reverse<(Micros, Revision)>> = BinaryHeap::new();
    let mut observed: BTreeMap<Revision, Micros> = BTreeMap::new();
    let mut record_completion =
        |completions: &mut BinaryHeap<Reverse<(Micros, Revision)>>, time: Micros, revision: Revision| {
            completions.push(Reverse((time, revision)));
            observed.entry(revision).and_modify(|first| *first = time.min(*first)).or_insert(time);
        };
    // A watch event proves that the change took effect.
    for (time, event) in history.watches.iter().flat_map(|log| &log.events) {
        record_completion(&mut completions, *time, event.revision());
    }
    // The highest revision that any client had observed before the current operation began.
    let mut floor = 0;
    for index in by_start_time {
        let operation = &operations[index];
        while let Some(Reverse((time, revision))) = completions.peek().copied() {
            if time >= operation.started {
                break;
            }
            floor = floor.max(revision);
            completions.pop();
        }
        let point = match &operation.outcome {
            Outcome::Listed(revision, _) => {
                if *revision < floor {
                    let Operation { started, ended, server, .. } = operation;
                    violations.add(format!(
                        "a list by server {server}, from {started} to {ended}, is of revision {revision}, when {floor} had \
                         been answered"
                    ));
                }
                Some(*revision)
            }
            Outcome::Wrote(_) | Outcome::Deleted(_) | Outcome::Unknown => {
                let point = writes.revisions.get(&index).copied();
                if let Some(point) = point.filter(|point| *point <= floor) {
                    violations
                        .add(format!("{operation:?} took effect at {point}, when {floor} had been answered before"));
                }
                point
            }
            Outcome::Got(_) | Outcome::NotFound | Outcome::AlreadyExists | Outcome::Conflict => {
                read_point(versions, operation, floor..=ceilings.of(operation.ended), violations)
            }
            Outcome::Unexpected(_) => {
                violations.add(format!("{operation:?} got an unexpected response"));
                None
            }
        };
        if let Some(point) = point.filter(|_| operation.outcome != Outcome::Unknown) {
            record_completion(&mut completions, operation.ended, point);
        }
    }
    let mut earliest = Micros::MAX;
    for first in observed.values_mut().rev() {
        earliest = earliest.min(*first);
        *first = earliest;
    }
    observed
}

/// The newest revision that can be visible at a given time: the one before the lowest revision of all writes that began
/// later.
struct Ceilings(Vec<(Micros, Revision)>);

impl Ceilings {
    fn of_writes(writes: &Writes, operations: &[Operation]) -> Ceilings {
        let mut entries: Vec<_> =
            writes.revisions.iter().map(|(index, revision)| (operations[*index].started, *revision)).collect();
        entries.sort_unstable();
        let mut min = Revision::MAX;
        for (_, revision) in entries.iter_mut().rev() {
            min = min.min(*revision);
            *revision = min;
        }
        Ceilings(entries)
    }

    fn of(&self, time: Micros) -> Revision {
        let later = self.0.partition_point(|(started, _)| *started <= time);
        self.0.get(later).map_or(Revision::MAX, |(_, revision)| revision - 1)
    }
}

/// Returns the earliest revision in `window` at which the object matches the response.
fn read_point(
    versions: &Versions,
    operation: &Operation,
    window: RangeInclusive<Revision>,
    violations: &mut Violations,
) -> Option<Revision> {
    let (floor, ceiling) = window.into_inner();
    let (name, precondition) = match operation.request {
        Request::Update { name, precondition, .. } | Request::Delete { name, precondition } => (name, precondition),
        Request::Create { name, .. } | Request::Patch { name, .. } | Request::Get { name } => (name, None),
        Request::List | Request::PagedList => return None,
    };
    let point = match &operation.outcome {
        Outcome::Got(got) => versions.first(name, floor, |item| item == *got),
        Outcome::NotFound => versions.first(name, floor, |item| item.is_none()),
        Outcome::AlreadyExists => versions.first(name, floor, |item| item.is_some()),
        // Without a precondition, a conflict only means that concurrent writers won.
        Outcome::Conflict if precondition.is_none() => return None,
        Outcome::Conflict => versions.first(name, floor, |item| item.map(|item| item.revision) != precondition),
        Outcome::Wrote(_) | Outcome::Deleted(_) | Outcome::Listed(..) | Outcome::Unknown | Outcome::Unexpected(_) => {
            None
        }
    }
    .filter(|point| *point <= ceiling);
    if point.is_none() {
        let actual = versions.before(name, floor + 1);
        violations.add(format!(
            "{operation:?}: no matching state from revision {floor} (acknowledged before it began, with {actual:?}) to {}",
            if ceiling == Revision::MAX { "the last".to_owned() } else { ceiling.to_string() }
        ));
    }
    point
}

/// Checks that each list equals the state at its revision.
fn check_lists(order: &ChangesByRevision, operations: &[Operation], violations: &mut Violations) {
    let mut lists: Vec<(Revision, &Items, &Operation)> = Vec::new();
    for operation in operations {
        if let Outcome::Listed(revision, items) = &operation.outcome {
            lists.push((*revision, items, operation));
        }
    }
    lists.sort_by_key(|(revision, ..)| *revision);
    let (mut state, mut order) = (Items::new(), order.iter().peekable());
    for (revision, items, operation) in lists {
        while let Some((_, change)) = order.next_if(|(change_revision, _)| **change_revision <= revision) {
            match change.kind {
                ChangeKind::Added | ChangeKind::Modified => drop(state.insert(change.name, change.item)),
                ChangeKind::Deleted => drop(state.remove(&change.name)),
            }
        }
        if *items != state {
            let mismatches: Vec<String> = (items.keys().chain(state.keys()).collect::<BTreeSet<_>>().into_iter())
                .filter(|name| items.get(name) != state.get(name))
                .map(|name| format!("{name} as {:?} and not {:?}", items.get(name), state.get(name)))
                .collect();
            let Operation { started, ended, server, .. } = operation;
            violations.add(format!(
                "a list by server {server}, from {started} to {ended}, at revision {revision} has {}",
                mismatches.join(", ")
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // In these tests the object has name 1 and UID 7. An operation's first two numbers are its start and end times.
    // Value 9 belongs to writes that never took effect.
    fn item(revision: Revision, value: Value) -> Item {
        Item { revision, uid: 7, value }
    }

    fn event_at(kind: ChangeKind, name: Name, item: Item) -> (Micros, WatchEvent) {
        // Received long after all operations, so these events add no real-time constraints.
        (1_000 + item.revision, WatchEvent::Change(Change { kind, name, item }))
    }

    fn operation(started: Micros, ended: Micros, request: Request, outcome: Outcome) -> Operation {
        Operation { started, ended, server: 0, request, outcome }
    }

    fn create(started: Micros, ended: Micros, value: Value, revision: Revision) -> Operation {
        operation(started, ended, Request::Create { name: 1, value }, Outcome::Wrote(item(revision, value)))
    }

    fn compare_and_swap(
        started: Micros,
        ended: Micros,
        value: Value,
        precondition: Revision,
        outcome: Outcome,
    ) -> Operation {
        operation(started, ended, Request::Update { name: 1, value, precondition: Some(precondition) }, outcome)
    }

    fn put(started: Micros, ended: Micros, value: Value, outcome: Outcome) -> Operation {
        operation(started, ended, Request::Update { name: 1, value, precondition: None }, outcome)
    }

    fn delete(started: Micros, ended: Micros, outcome: Outcome) -> Operation {
        operation(started, ended, Request::Delete { name: 1, precondition: None }, outcome)
    }

    fn get(started: Micros, ended: Micros, got: Option<Item>) -> Operation {
        operation(started, ended, Request::Get { name: 1 }, Outcome::Got(got))
    }

    fn list(started: Micros, ended: Micros, revision: Revision, items: &[Item]) -> Operation {
        let items = items.iter().map(|item| (1, *item)).collect();
        operation(started, ended, Request::List, Outcome::Listed(revision, items))
    }

    fn log(events: Vec<(Micros, WatchEvent)>) -> WatchLog {
        WatchLog { watcher: "s".to_owned(), from: 1, events }
    }

    /// Created at revision 10 with value 1, swapped to value 2 at revision 20, and deleted at revision 30.
    fn lifecycle() -> Vec<(Micros, WatchEvent)> {
        vec![
            event_at(ChangeKind::Added, 1, item(10, 1)),
            event_at(ChangeKind::Modified, 1, item(20, 2)),
            event_at(ChangeKind::Deleted, 1, item(30, 2)),
        ]
    }

    fn lifecycle_operations() -> Vec<Operation> {
        vec![
            create(10, 20, 1, 10),
            compare_and_swap(30, 40, 2, 10, Outcome::Wrote(item(20, 2))),
            delete(50, 60, Outcome::Deleted(7)),
        ]
    }

    fn with_operations(extra: impl IntoIterator<Item = Operation>) -> Vec<Operation> {
        lifecycle_operations().into_iter().chain(extra).collect()
    }

    #[test]
    fn accepts_linearizable_histories() {
        let replacing = |index: usize, operation: Operation| {
            let mut entries = lifecycle_operations();
            entries[index] = operation;
            entries
        };
        let valid: [(&str, Vec<Operation>); 14] = [
            ("sequential writes", lifecycle_operations()),
            (
                "reads of each state",
                with_operations([get(0, 10, None), get(20, 30, Some(item(10, 1))), get(70, 80, None)]),
            ),
            (
                "a read concurrent with a write may see either",
                with_operations([get(30, 40, Some(item(10, 1))), get(30, 40, Some(item(20, 2)))]),
            ),
            ("lists", with_operations([list(0, 10, 5, &[]), list(40, 50, 20, &[item(20, 2)]), list(60, 70, 40, &[])])),
            ("a list concurrent with writes", with_operations([list(10, 90, 15, &[item(10, 1)])])),
            ("an unknown write that took effect", replacing(1, compare_and_swap(30, 40, 2, 10, Outcome::Unknown))),
            ("an unknown delete that took effect", replacing(2, delete(50, 60, Outcome::Unknown))),
            ("an unacknowledged delete that took effect much later", replacing(2, delete(30, 30, Outcome::Unknown))),
            ("an unknown write that had no effect", with_operations([put(30, 40, 9, Outcome::Unknown)])),
            (
                "AlreadyExists while the object existed",
                with_operations([operation(30, 50, Request::Create { name: 1, value: 9 }, Outcome::AlreadyExists)]),
            ),
            (
                "NotFound after the deletion",
                with_operations([put(60, 80, 9, Outcome::NotFound), delete(70, 80, Outcome::NotFound)]),
            ),
            ("a swap with a stale precondition", with_operations([compare_and_swap(40, 50, 9, 10, Outcome::Conflict)])),
            ("a swap that loses a race", with_operations([compare_and_swap(30, 40, 9, 10, Outcome::Conflict)])),
            ("a conflict without a precondition", with_operations([put(20, 30, 9, Outcome::Conflict)])),
        ];
        for (description, operations) in valid {
            let violations = check(&History { operations, watches: vec![log(lifecycle()), log(lifecycle())] });
            assert_eq!(violations, Vec::<String>::new(), "{description}");
        }
    }

    #[test]
    fn rejects_non_linearizable_histories() {
        let without = |index: usize| {
            let mut entries = lifecycle_operations();
            entries.remove(index);
            entries
        };
        let refused = Request::Create { name: 1, value: 9 };
        let invalid: [(&str, Vec<Operation>, &str); 21] = [
            ("a stale read", with_operations([get(45, 46, Some(item(10, 1)))]), "no matching state from revision 20"),
            ("a stale NotFound", with_operations([get(44, 46, None)]), "no matching state from revision 20"),
            (
                "a read of a value that was never written",
                with_operations([get(30, 40, Some(item(10, 3)))]),
                "no matching state",
            ),
            (
                "a read from the future",
                with_operations([get(10, 20, Some(item(20, 2)))]),
                "no matching state from revision 0 (",
            ),
            (
                "non-monotonic reads",
                with_operations([get(30, 40, Some(item(20, 2))), get(45, 46, Some(item(10, 1)))]),
                "no matching state",
            ),
            (
                "the later of two reads during one write sees older state",
                [
                    create(10, 20, 1, 10),
                    compare_and_swap(30, 90, 2, 10, Outcome::Wrote(item(20, 2))),
                    delete(90, 90, Outcome::Unknown),
                ]
                .into_iter()
                .chain([get(40, 50, Some(item(20, 2))), get(60, 70, Some(item(10, 1)))])
                .collect(),
                "no matching state from revision 20",
            ),
            ("a stale list", with_operations([list(45, 46, 10, &[item(10, 1)])]), "when 20 had been answered"),
            ("a list with items of another revision", with_operations([list(40, 50, 20, &[item(10, 1)])]), "has 1 as"),
            ("a list with a missing item", with_operations([list(40, 50, 20, &[])]), "has 1 as None"),
            ("a lost write", with_operations([put(70, 80, 9, Outcome::Wrote(item(40, 9)))]), "is missing"),
            ("a lost delete", with_operations([delete(70, 80, Outcome::Deleted(8))]), "never deleted"),
            ("a create that no request explains", without(0), "no request explains"),
            ("a swap that no request explains", without(1), "no request explains"),
            ("a delete that no request explains", without(2), "no request explains"),
            (
                "a delete that began after its effect was seen",
                without(2).into_iter().chain([get(50, 60, None), delete(70, 80, Outcome::Unknown)]).collect(),
                "no request explains",
            ),
            (
                "two writes with one revision",
                with_operations([delete(50, 60, Outcome::Deleted(7))]),
                "shares its revision 30",
            ),
            (
                "writes out of real-time order",
                vec![
                    create(10, 20, 1, 10),
                    delete(30, 40, Outcome::Deleted(7)),
                    compare_and_swap(50, 60, 2, 10, Outcome::Wrote(item(20, 2))),
                ],
                "took effect at 20, when 30 had been answered",
            ),
            (
                "a successful swap with a wrong precondition",
                vec![
                    create(10, 20, 1, 10),
                    compare_and_swap(30, 40, 2, 9, Outcome::Wrote(item(20, 2))),
                    delete(50, 60, Outcome::Deleted(7)),
                ],
                "cannot have made",
            ),
            (
                "AlreadyExists after the deletion",
                with_operations([operation(70, 80, refused, Outcome::AlreadyExists)]),
                "no matching state",
            ),
            (
                "NotFound while the object existed",
                with_operations([put(22, 24, 9, Outcome::NotFound)]),
                "no matching state from revision 10",
            ),
            (
                "a conflict despite a matching precondition",
                with_operations([compare_and_swap(22, 24, 9, 10, Outcome::Conflict)]),
                "no matching state from revision 10",
            ),
        ];
        for (description, operations, expected) in invalid {
            let violations = check(&History { operations, watches: vec![log(lifecycle())] });
            assert!(violations.iter().any(|violation| violation.contains(expected)), "{description}: {violations:?}");
        }
        let unexpected = with_operations([put(70, 80, 9, Outcome::Unexpected("418".to_owned()))]);
        assert_eq!(check(&History { operations: unexpected, watches: vec![log(lifecycle())] }).len(), 1);
    }

    #[test]
    fn checks_watch_order_and_completeness() {
        let [added, modified, deleted] = <[_; 3]>::try_from(lifecycle()).expect("three changes");
        let progress = |revision| (2_000, WatchEvent::Progress(revision));
        let valid = vec![
            added.clone(),
            progress(10),
            modified.clone(),
            progress(25),
            progress(25),
            deleted.clone(),
            progress(40),
        ];
        let check_events = |events| {
            check(&History { operations: lifecycle_operations(), watches: vec![log(lifecycle()), log(events)] })
        };
        assert_eq!(check_events(valid), Vec::<String>::new());
        let late_watcher = WatchLog { from: 20, ..log(vec![deleted.clone()]) };
        assert_eq!(
            check(&History { operations: lifecycle_operations(), watches: vec![log(lifecycle()), late_watcher] }),
            Vec::<String>::new()
        );
        let other = event_at(ChangeKind::Modified, 1, item(20, 3));
        for (description, events, expected) in [
            ("a gap", vec![added.clone(), deleted.clone()], "missed"),
            (
                "a duplicate",
                vec![added.clone(), added.clone(), modified.clone(), deleted.clone()],
                "already at revision 10",
            ),
            ("backwards", vec![modified.clone(), added.clone(), deleted.clone()], "already at revision 20"),
            ("progress ahead of events", vec![added.clone(), progress(20), modified.clone()], "already at revision 20"),
            ("progress that hides the last one", vec![added.clone(), modified.clone(), progress(40)], "missed"),
            ("a different event", vec![added.clone(), other, deleted.clone()], "another watcher"),
        ] {
            let violations = check_events(events);
            assert!(violations.iter().any(|violation| violation.contains(expected)), "{description}: {violations:?}");
        }
        // A read that begins after a watch event must reflect that event. Here the events arrive at times 20, 40 and
        // 60, long before the writes are acknowledged.
        let events = lifecycle().into_iter().map(|(time, event)| ((time - 1_000) * 2, event)).collect();
        let operations: Vec<Operation> =
            lifecycle_operations().into_iter().map(|done| Operation { ended: 900, ..done }).collect();
        let history = |extra| History {
            operations: operations.iter().cloned().chain(extra).collect(),
            watches: vec![log(events)],
        };
        let violations = check(&history([get(45, 46, Some(item(10, 1)))]));
        assert!(
            violations.iter().any(|violation| violation.contains("no matching state from revision 20")),
            "{violations:?}"
        );
    }

    #[test]
    fn rejects_impossible_changes() {
        for (description, events) in [
            (
                "created twice",
                vec![event_at(ChangeKind::Added, 1, item(10, 1)), event_at(ChangeKind::Added, 1, item(20, 2))],
            ),
            ("modified before its creation", vec![event_at(ChangeKind::Modified, 1, item(10, 1))]),
            (
                "deleted with a value that it never had",
                vec![event_at(ChangeKind::Added, 1, item(10, 1)), event_at(ChangeKind::Deleted, 1, item(20, 2))],
            ),
        ] {
            let violations = check(&History { operations: Vec::new(), watches: vec![log(events)] });
            assert!(
                violations.iter().any(|violation| violation.contains("is invalid for previous state")),
                "{description}: {violations:?}"
            );
        }
        let twice = vec![
            event_at(ChangeKind::Added, 1, item(10, 1)),
            event_at(ChangeKind::Modified, 1, item(20, 2)),
            event_at(ChangeKind::Modified, 1, item(30, 1)),
        ];
        let operations = vec![create(10, 90, 1, 10), put(10, 90, 2, Outcome::Unknown)];
        let violations = check(&History { operations, watches: vec![log(twice)] });
        assert!(
            violations.iter().any(|violation| violation.contains("written at revision 10 already")),
            "{violations:?}"
        );
    }

    /// The unconditional delete fits both deletions, and the one with a precondition only the first.
    #[test]
    fn matches_unknown_deletes_to_distinct_deletions() {
        let recreated = Item { revision: 20, uid: 8, value: 2 };
        let log = log(vec![
            event_at(ChangeKind::Added, 1, item(10, 1)),
            event_at(ChangeKind::Deleted, 1, item(11, 1)),
            event_at(ChangeKind::Added, 1, recreated),
            event_at(ChangeKind::Deleted, 1, Item { revision: 21, ..recreated }),
        ]);
        let mut operations = vec![
            create(10, 20, 1, 10),
            operation(30, 30, Request::Delete { name: 1, precondition: None }, Outcome::Unknown),
            operation(30, 30, Request::Delete { name: 1, precondition: Some(10) }, Outcome::Unknown),
            operation(40, 50, Request::Create { name: 1, value: 2 }, Outcome::Wrote(recreated)),
        ];
        let history =
            |operations: &[Operation]| History { operations: operations.to_vec(), watches: vec![log.clone()] };
        assert_eq!(check(&history(&operations)), Vec::<String>::new());
        operations.remove(2);
        assert!(check(&history(&operations))[0].contains("no request explains"));
    }
}
