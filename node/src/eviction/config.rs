//! The settings for reservations and eviction, in the kubelet's syntax. Pure.

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use api::meta::quantity::Quantity;

pub const DEFAULT_MAX_PODS: u32 = 110;

const DEFAULT_HARD_THRESHOLDS: [(Signal, Amount); 4] = [
    (Signal::MemoryAvailable, Amount::Units(100 << 20)),
    // Less than the kubelet's 10%, since the disk is often shared with other programs.
    (Signal::NodeFsAvailable, Amount::Percent { percent: 5.0, max_units: 4 << 30 }),
    (Signal::NodeFsInodesFree, Amount::percent(5.0)),
    // The kubelet has none. Without it, a fork bomb keeps all other pods from starting processes.
    (Signal::PidAvailable, Amount::percent(5.0)),
];

#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    pub max_pods: u32,
    /// Millicores, bytes or PIDs. Memory has a default if it is not listed.
    pub system_reserved: BTreeMap<Resource, u64>,
    pub kube_reserved: BTreeMap<Resource, u64>,
    pub hard: BTreeMap<Signal, Amount>,
    pub soft: BTreeMap<Signal, SoftThreshold>,
    /// Caps a pod's grace period in a soft eviction. If it is negative, there is no cap.
    pub max_pod_grace_seconds: i64,
    /// Pressure conditions persist this long, or returning pods would bring the pressure straight back.
    pub pressure_transition_period: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            max_pods: DEFAULT_MAX_PODS,
            system_reserved: BTreeMap::new(),
            kube_reserved: BTreeMap::new(),
            hard: DEFAULT_HARD_THRESHOLDS.into(),
            soft: BTreeMap::new(),
            max_pod_grace_seconds: 0,
            pressure_transition_period: Duration::from_secs(300),
        }
    }
}

/// A resource that can be reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Cpu,
    Memory,
    EphemeralStorage,
    Pid,
}

impl Resource {
    const ALL: [Resource; 4] = [Resource::Cpu, Resource::Memory, Resource::EphemeralStorage, Resource::Pid];

    pub fn name(self) -> &'static str {
        match self {
            Resource::Cpu => "cpu",
            Resource::Memory => "memory",
            Resource::EphemeralStorage => "ephemeral-storage",
            Resource::Pid => "pid",
        }
    }
}

/// An eviction signal, in the order in which resources are reclaimed. Images and pods share the data directory, so
/// the `imagefs` signals measure the same file system as the `nodefs` ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    MemoryAvailable,
    PidAvailable,
    NodeFsAvailable,
    ImageFsAvailable,
    NodeFsInodesFree,
    ImageFsInodesFree,
}

impl Signal {
    pub const ALL: [Signal; 6] = [
        Signal::MemoryAvailable,
        Signal::PidAvailable,
        Signal::NodeFsAvailable,
        Signal::ImageFsAvailable,
        Signal::NodeFsInodesFree,
        Signal::ImageFsInodesFree,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Signal::MemoryAvailable => "memory.available",
            Signal::PidAvailable => "pid.available",
            Signal::NodeFsAvailable => "nodefs.available",
            Signal::ImageFsAvailable => "imagefs.available",
            Signal::NodeFsInodesFree => "nodefs.inodesFree",
            Signal::ImageFsInodesFree => "imagefs.inodesFree",
        }
    }

    /// The starved resource, as events and pod statuses name it.
    pub(super) fn resource(self) -> &'static str {
        match self {
            Signal::MemoryAvailable => "memory",
            Signal::PidAvailable => "pids",
            Signal::NodeFsAvailable | Signal::ImageFsAvailable => "ephemeral-storage",
            Signal::NodeFsInodesFree | Signal::ImageFsInodesFree => "inodes",
        }
    }
}

impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Signal, String> {
        find_by_name(text, Signal::ALL, Signal::name, "eviction signal")
    }
}

/// The value of a threshold, in bytes, inodes or PIDs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    Units(u64),
    /// A share of the capacity, but no more than `max_units`.
    Percent {
        percent: f64,
        max_units: u64,
    },
}

impl Amount {
    pub const fn percent(percent: f64) -> Amount {
        Amount::Percent { percent, max_units: u64::MAX }
    }

    pub fn of(self, capacity: u64) -> u64 {
        match self {
            Amount::Units(units) => units,
            Amount::Percent { percent, max_units } => ((capacity as f64 * percent / 100.0) as u64).min(max_units),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SoftThreshold {
    pub amount: Amount,
    /// How long the threshold must be met before a pod is evicted.
    pub grace_period: Duration,
}

/// Parses a threshold such as `memory.available<100Mi` or `nodefs.available<10%`.
pub fn parse_threshold(text: &str) -> Result<(Signal, Amount), String> {
    let (signal, value) = text.split_once('<').ok_or("expected SIGNAL<AMOUNT, such as memory.available<100Mi")?;
    let (signal, value) = (signal.trim().parse()?, value.trim());
    let amount = match value.strip_suffix('%').map(str::parse::<f64>) {
        None => Amount::Units(whole_units(value)?),
        // As in the kubelet, 100% disables the threshold, like 0%.
        Some(Ok(100.0)) => Amount::Units(0),
        Some(Ok(percent)) if (0.0..100.0).contains(&percent) => Amount::percent(percent),
        Some(_) => return Err(format!("{value:?} is not a percentage from 0% to 100%")),
    };
    Ok((signal, amount))
}

/// Parses a reservation such as `memory=500Mi` or `cpu=200m`. CPU is returned in millicores.
pub fn parse_reservation(text: &str) -> Result<(Resource, u64), String> {
    let (name, value) = text.split_once('=').ok_or("expected RESOURCE=AMOUNT, such as memory=500Mi")?;
    let (resource, value) = (find_by_name(name.trim(), Resource::ALL, Resource::name, "resource")?, value.trim());
    let amount = if resource == Resource::Cpu { quantity(value)?.milli().unsigned_abs() } else { whole_units(value)? };
    Ok((resource, amount))
}

fn whole_units(text: &str) -> Result<u64, String> {
    let units = quantity(text)?.units();
    // `100m` is a tenth of a byte, and probably a typo for `100M`.
    if text.ends_with(['m', 'u', 'n']) {
        return Err(format!("{text:?} has a suffix for fractions: use one such as M, Mi or Gi"));
    }
    Ok(units.unsigned_abs())
}

fn quantity(text: &str) -> Result<Quantity, String> {
    let quantity = text.parse::<Quantity>().map_err(|error| error.to_string())?;
    if quantity.is_negative() { Err(format!("{text:?} must not be negative")) } else { Ok(quantity) }
}

fn find_by_name<T: Copy, const N: usize>(
    text: &str,
    all: [T; N],
    name: fn(T) -> &'static str,
    kind: &str,
) -> Result<T, String> {
    let found = all.into_iter().find(|item| name(*item) == text);
    found.ok_or_else(|| format!("unknown {kind} {text:?}: expected one of {}", all.map(name).join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_thresholds() {
        for (text, signal, of_1000) in [
            ("memory.available<1Ki", Signal::MemoryAvailable, 1024),
            (" pid.available < 2k ", Signal::PidAvailable, 2000),
            ("nodefs.available<7.5%", Signal::NodeFsAvailable, 75),
            ("imagefs.available<0%", Signal::ImageFsAvailable, 0),
            ("nodefs.inodesFree<100%", Signal::NodeFsInodesFree, 0),
        ] {
            let parsed = parse_threshold(text).map(|(signal, amount)| (signal, amount.of(1000)));
            assert_eq!(parsed, Ok((signal, of_1000)), "{text}");
        }
        for (text, cause) in [
            ("memory.available=1Gi", "SIGNAL<AMOUNT"),
            ("memory<1Gi", "expected one of memory.available"),
            ("memory.available<", "not a quantity"),
            ("memory.available<1GB", "not a quantity"),
            ("memory.available<-1Gi", "negative"),
            ("memory.available<100m", "fractions"),
            ("memory.available<101%", "percentage"),
            ("memory.available<-1%", "percentage"),
            ("memory.available<NaN%", "percentage"),
        ] {
            let parsed = parse_threshold(text);
            assert!(parsed.as_ref().is_err_and(|error| error.contains(cause)), "{text}: {parsed:?}");
        }
    }

    #[test]
    fn parses_reservations() {
        for (text, expected) in [
            ("cpu=250m", Some((Resource::Cpu, 250))),
            ("cpu=1.5", Some((Resource::Cpu, 1500))),
            ("memory=0.5Gi", Some((Resource::Memory, 1 << 29))),
            ("ephemeral-storage=1G", Some((Resource::EphemeralStorage, 1_000_000_000))),
            ("pid=1000", Some((Resource::Pid, 1000))),
            ("pids=1000", None),
            ("memory", None),
            ("memory=10%", None),
            ("cpu=-1", None),
        ] {
            assert_eq!(parse_reservation(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn default_disk_threshold_is_capped_on_large_disks() {
        let threshold = Config::default().hard[&Signal::NodeFsAvailable];
        assert_eq!([0, 100, 20 << 30, 4096 << 30].map(|disk| threshold.of(disk)), [0, 5, 1 << 30, 4 << 30]);
    }
}
