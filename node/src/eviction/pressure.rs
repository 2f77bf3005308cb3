//! Compares observations with the thresholds, and derives the node conditions. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use api::{scheduling::taint, well_known::MEMORY_PRESSURE_TAINT};
use k8s_openapi::api::core::v1::{Pod, Taint};

use super::{Config, EVICTED, Signal, is_critical};
use crate::pod::admission::PodRejection;

/// A node condition that reports pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    Memory,
    Disk,
    Pid,
}

impl Condition {
    pub const ALL: [Condition; 3] = [Condition::Memory, Condition::Disk, Condition::Pid];

    pub fn of(signal: Signal) -> Condition {
        match signal {
            Signal::MemoryAvailable => Condition::Memory,
            Signal::PidAvailable => Condition::Pid,
            Signal::NodeFsAvailable
            | Signal::ImageFsAvailable
            | Signal::NodeFsInodesFree
            | Signal::ImageFsInodesFree => Condition::Disk,
        }
    }

    /// The condition's type.
    pub fn name(self) -> &'static str {
        match self {
            Condition::Memory => "MemoryPressure",
            Condition::Disk => "DiskPressure",
            Condition::Pid => "PIDPressure",
        }
    }

    /// The reason in the Node's status, and that of the event for a transition.
    pub fn reasons(self, is_true: bool) -> (&'static str, &'static str) {
        match (self, is_true) {
            (Condition::Memory, true) => ("KubeletHasInsufficientMemory", "NodeHasInsufficientMemory"),
            (Condition::Memory, false) => ("KubeletHasSufficientMemory", "NodeHasSufficientMemory"),
            (Condition::Disk, true) => ("KubeletHasDiskPressure", "NodeHasDiskPressure"),
            (Condition::Disk, false) => ("KubeletHasNoDiskPressure", "NodeHasNoDiskPressure"),
            (Condition::Pid, true) => ("KubeletHasInsufficientPID", "NodeHasInsufficientPID"),
            (Condition::Pid, false) => ("KubeletHasSufficientPID", "NodeHasSufficientPID"),
        }
    }

    pub fn message(self, is_true: bool) -> String {
        let resource = match self {
            Condition::Memory => "memory",
            Condition::Disk => "disk",
            Condition::Pid => "PID",
        };
        format!("the node has {}{resource} pressure", if is_true { "" } else { "no " })
    }
}

/// The pressure conditions that are true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pressure(pub BTreeSet<Condition>);

impl Pressure {
    pub fn has(&self, condition: Condition) -> bool {
        self.0.contains(&condition)
    }

    /// Rejects a new pod, unless it is critical. Memory pressure alone rejects only BestEffort pods that do not
    /// tolerate it.
    pub fn rejection(&self, pod: &Pod) -> Option<PodRejection> {
        let effect = "NoSchedule".to_owned();
        let memory_taint = Taint { key: MEMORY_PRESSURE_TAINT.to_owned(), effect, ..Taint::default() };
        let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
        let qos = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
        let tolerates_memory_pressure = matches!(qos, Some("Guaranteed" | "Burstable"))
            || tolerations.any(|toleration| taint::tolerates(toleration, &memory_taint));
        let is_tolerated = |condition: &Condition| *condition == Condition::Memory && tolerates_memory_pressure;
        if is_critical(pod) || self.0.iter().all(is_tolerated) {
            return None;
        }
        let names: Vec<&str> = self.0.iter().map(|condition| condition.name()).collect();
        Some((EVICTED, format!("Pod was rejected: The node had condition: [{}]. ", names.join(" "))))
    }
}

/// What an observation covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Node,
    /// The cgroup of all pods, whose capacity is the node's minus the reservations. As in the kubelet, only hard
    /// thresholds apply to it.
    Pods,
}

/// A signal's value, in bytes, inodes or PIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub signal: Signal,
    pub scope: Scope,
    pub available: u64,
    pub capacity: u64,
}

/// A threshold that calls for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetThreshold {
    pub signal: Signal,
    pub is_soft: bool,
    pub threshold: u64,
    pub available: u64,
}

#[derive(Debug, Default)]
pub struct Assessment {
    /// The conditions to report, which outlast their cause by the transition period.
    pub pressure: Pressure,
    /// The thresholds whose grace period is over: hard ones first, and then in the order of their signals.
    pub due: Vec<MetThreshold>,
    /// A disk threshold is met, even if its grace period is not over.
    pub is_disk_low: bool,
    /// Less than twice a threshold is left of memory or PIDs, which can run out within seconds.
    pub is_near_threshold: bool,
}

/// What earlier assessments have found.
#[derive(Debug, Default)]
pub struct History {
    /// Since when each soft threshold has been met without interruption.
    soft_met_since: BTreeMap<Signal, Instant>,
    /// When a threshold was last met, for the conditions that are still reported.
    last_met_at: BTreeMap<Condition, Instant>,
}

impl History {
    pub fn assess(&mut self, config: &Config, observations: &[Observation], now: Instant) -> Assessment {
        let mut assessment = Assessment::default();
        let previously_met = std::mem::take(&mut self.soft_met_since);
        self.last_met_at.retain(|_, at| now.duration_since(*at) < config.pressure_transition_period);
        for &Observation { signal, scope, available, capacity } in observations {
            let condition = Condition::of(signal);
            let hard = config.hard.get(&signal).map(|amount| (*amount, None));
            let soft = config.soft.get(&signal).filter(|_| scope == Scope::Node);
            for (amount, grace_period) in hard.into_iter().chain(soft.map(|it| (it.amount, Some(it.grace_period)))) {
                let threshold = amount.of(capacity);
                assessment.is_near_threshold |= condition != Condition::Disk && available / 2 < threshold;
                if available >= threshold {
                    continue;
                }
                assessment.is_disk_low |= condition == Condition::Disk;
                self.last_met_at.insert(condition, now);
                if let Some(grace_period) = grace_period {
                    let since = previously_met.get(&signal).copied().unwrap_or(now);
                    self.soft_met_since.insert(signal, since);
                    if now.duration_since(since) < grace_period {
                        continue;
                    }
                }
                assessment.due.push(MetThreshold { signal, is_soft: grace_period.is_some(), threshold, available });
            }
        }
        assessment.due.sort_by_key(|met| (met.is_soft, met.signal));
        assessment.pressure = Pressure(self.last_met_at.keys().copied().collect());
        assessment
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::{
        super::{Amount, SoftThreshold},
        *,
    };

    fn observation(signal: Signal, scope: Scope, available: u64) -> Observation {
        Observation { signal, scope, available, capacity: 1000 }
    }

    /// Memory has a hard threshold of 100, and a soft one of 300 with a grace period of a minute.
    fn config() -> Config {
        let mut config = Config::default();
        config.hard.insert(Signal::MemoryAvailable, Amount::Units(100));
        let soft = SoftThreshold { amount: Amount::percent(30.0), grace_period: Duration::from_secs(60) };
        config.soft.insert(Signal::MemoryAvailable, soft);
        config
    }

    #[test]
    fn applies_grace_and_transition_periods() {
        let (mut history, start) = (History::default(), Instant::now());
        // (seconds elapsed, available, pressure reported, thresholds due)
        for (second, available, has_pressure, due) in [
            (0, 300, false, &[][..]),
            (10, 299, true, &[]),
            (60, 300, true, &[]),
            (70, 100, true, &[]),
            (129, 99, true, &[100]),
            (130, 100, true, &[300]),
            (140, 99, true, &[100, 300]),
            (439, 900, true, &[]),
            (440, 900, false, &[]),
        ] {
            let observations = [observation(Signal::MemoryAvailable, Scope::Node, available)];
            let found = history.assess(&config(), &observations, start + Duration::from_secs(second));
            let thresholds: Vec<u64> = found.due.iter().map(|met| met.threshold).collect();
            assert_eq!((found.pressure.has(Condition::Memory), &thresholds[..]), (has_pressure, due), "at {second} s");
        }
    }

    #[test]
    fn signals_raise_their_conditions() {
        // (observation, condition, whether to check often)
        for (observed, condition, is_near) in [
            (observation(Signal::MemoryAvailable, Scope::Node, 600), None, false),
            (observation(Signal::MemoryAvailable, Scope::Pods, 200), None, false),
            (observation(Signal::MemoryAvailable, Scope::Pods, 199), None, true),
            (observation(Signal::MemoryAvailable, Scope::Pods, 99), Some(Condition::Memory), true),
            (observation(Signal::NodeFsAvailable, Scope::Node, 50), None, false),
            (observation(Signal::NodeFsAvailable, Scope::Node, 49), Some(Condition::Disk), false),
            (observation(Signal::NodeFsInodesFree, Scope::Node, 49), Some(Condition::Disk), false),
            (observation(Signal::ImageFsAvailable, Scope::Node, 0), None, false),
            (observation(Signal::PidAvailable, Scope::Pods, 49), Some(Condition::Pid), true),
        ] {
            let config = Config { pressure_transition_period: Duration::ZERO, ..config() };
            let found = History::default().assess(&config, &[observed], Instant::now());
            assert_eq!(found.pressure, Pressure(condition.into_iter().collect()), "{observed:?}");
            let is_disk_low = condition == Some(Condition::Disk);
            assert_eq!((found.is_near_threshold, found.is_disk_low), (is_near, is_disk_low), "{observed:?}");
        }
    }

    #[test]
    fn pressure_rejects_new_pods() {
        use Condition::{Disk, Memory, Pid};
        let tolerant = json!({"tolerations": [{"operator": "Exists"}]});
        for (conditions, qos, spec, rejected_for) in [
            (&[][..], "BestEffort", json!({}), None),
            (&[Memory], "BestEffort", json!({}), Some("MemoryPressure")),
            (&[Memory], "BestEffort", tolerant.clone(), None),
            (&[Memory], "Burstable", json!({}), None),
            (&[Memory, Pid], "Guaranteed", json!({}), Some("MemoryPressure PIDPressure")),
            (&[Disk], "Guaranteed", tolerant, Some("DiskPressure")),
            (&[Disk], "BestEffort", json!({"priority": 2_000_000_000}), None),
        ] {
            let pod = serde_json::from_value(json!({"spec": spec, "status": {"qosClass": qos}})).expect("a pod");
            let expected =
                rejected_for.map(|names| ("Evicted", format!("Pod was rejected: The node had condition: [{names}]. ")));
            assert_eq!(Pressure(conditions.iter().copied().collect()).rejection(&pod), expected, "{qos} {spec}");
        }
    }
}
