//! Checks and merges the observations of nodes. Pure.

use std::collections::BTreeMap;

use api::{
    cluster_api::observations::{
        DiskObservations, IngressFailure, IngressFailureReason, PodObservations, RouteTraffic,
    },
    meta,
};
use serde_json::Value;

/// A node has one short warning for each of its sources.
const MAX_WARNINGS: usize = 5;
const MAX_WARNING_CHARS: usize = 200;

/// What all nodes report of one backend of a route.
#[derive(Default)]
struct Backend {
    last_success: Option<i64>,
    failures: BTreeMap<IngressFailureReason, IngressFailure>,
}

/// Whether `stored` is the reported pod, and is bound to the reporting node.
pub fn is_own_pod(node: &str, reported: &PodObservations, stored: &Value) -> bool {
    meta::uid(stored) == reported.uid && stored["spec"]["nodeName"] == node
}

pub fn warnings(node: &str, reported: &[String]) -> impl Iterator<Item = String> {
    reported.iter().take(MAX_WARNINGS).map(move |warning| {
        let text: String = warning.chars().filter(|it| !it.is_control()).take(MAX_WARNING_CHARS).collect();
        format!("node {node}: {text}")
    })
}

/// Attributes disks to the node that has reported them.
pub fn disks(node: &str, reported: Vec<DiskObservations>) -> impl Iterator<Item = DiskObservations> {
    reported.into_iter().map(move |disk| DiskObservations { node: node.to_owned(), ..disk })
}

/// Returns one entry per backend and reason. An entry with a count of 0 contributes only its last success.
pub fn merge_failures(reported: Vec<IngressFailure>) -> Vec<IngressFailure> {
    let mut backends = BTreeMap::<_, Backend>::new();
    for failure in reported {
        let key = [&failure.namespace, &failure.kind, &failure.name, &failure.uid, &failure.service].map(String::clone);
        let backend = backends.entry(key).or_default();
        backend.last_success = backend.last_success.max(failure.last_success);
        if failure.seen.count > 0 {
            backend.failures.entry(failure.reason).and_modify(|it| it.seen.merge(failure.seen)).or_insert(failure);
        }
    }
    let mut merged = Vec::new();
    for Backend { last_success, failures } in backends.into_values() {
        merged.extend(failures.into_values().map(|failure| IngressFailure { last_success, ..failure }));
    }
    merged
}

/// Returns one entry per backend, in which the samples of one interval and the failures of one endpoint are summed.
pub fn merge_traffic(mut reported: Vec<RouteTraffic>) -> Vec<RouteTraffic> {
    fn key(it: &RouteTraffic) -> [&String; 5] {
        [&it.namespace, &it.kind, &it.name, &it.uid, &it.service]
    }
    reported.sort_by(|a, b| key(a).cmp(&key(b)));
    merge_neighbors(
        &mut reported,
        |a, b| key(a) == key(b),
        |first, other| {
            first.samples.append(&mut other.samples);
            first.endpoints.append(&mut other.endpoints);
        },
    );
    for RouteTraffic { samples, endpoints, .. } in &mut reported {
        samples.sort_unstable_by_key(|it| (it.time, it.seconds));
        merge_neighbors(samples, |a, b| (a.time, a.seconds) == (b.time, b.seconds), |first, other| first.add(other));
        endpoints.sort_unstable_by_key(|it| it.address);
        merge_neighbors(
            endpoints,
            |a, b| a.address == b.address,
            |first, other| {
                first.requests = first.requests.saturating_add(other.requests);
                first.failed.merge(other.failed);
            },
        );
    }
    reported
}

fn merge_neighbors<T>(items: &mut Vec<T>, is_same: impl Fn(&T, &T) -> bool, merge: impl Fn(&mut T, &mut T)) {
    items.dedup_by(|other, first| {
        let is_same = is_same(first, other);
        if is_same {
            merge(first, other);
        }
        is_same
    });
}

#[cfg(test)]
mod tests {
    use api::cluster_api::observations::{Occurrences, TrafficSample};
    use serde_json::json;

    use super::*;

    #[test]
    fn node_reports_only_its_own_current_pods() {
        let stored = json!({"metadata": {"uid": "new"}, "spec": {"nodeName": "a"}});
        for (node, uid, expected) in [("a", "new", true), ("b", "new", false), ("a", "old", false)] {
            let reported = PodObservations { uid: uid.to_owned(), ..PodObservations::default() };
            assert_eq!(is_own_pod(node, &reported, &stored), expected, "{node} {uid}");
        }
    }

    #[test]
    fn sums_the_requests_of_all_nodes_by_interval() {
        let entry = |service: &str, samples: &[(i64, u32)]| {
            let sample = |&(time, requests)| TrafficSample { time, requests, ..TrafficSample::default() };
            let samples = samples.iter().map(sample).collect();
            RouteTraffic { service: service.to_owned(), samples, ..RouteTraffic::default() }
        };
        let merged =
            merge_traffic(vec![entry("web", &[(5, 1)]), entry("api", &[(5, 2)]), entry("web", &[(0, 4), (5, 8)])]);
        assert_eq!(merged, [entry("api", &[(5, 2)]), entry("web", &[(0, 4), (5, 9)])]);
    }

    #[test]
    fn success_on_one_node_counts_for_failures_on_others() {
        let entry = |service: &str, seen, last_success| IngressFailure {
            service: service.to_owned(),
            seen,
            last_success,
            ..IngressFailure::default()
        };
        let merged = merge_failures(vec![
            entry("web", Occurrences::once(5), None),
            entry("web", Occurrences::default(), Some(8)),
            entry("web", Occurrences::once(7), Some(1)),
            entry("api", Occurrences::default(), Some(9)),
        ]);
        assert_eq!(merged, [entry("web", Occurrences { count: 2, first: 5, last: 7 }, Some(8))]);
    }
}
