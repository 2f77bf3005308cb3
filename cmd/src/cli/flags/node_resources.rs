//! Flags for a node's reservations and for node-pressure eviction.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result};
use clap::Args;
use node::eviction::{self, Amount, Resource, Signal, SoftThreshold};

use super::values::duration;

#[derive(Args, Clone, Debug)]
pub struct NodeResources {
    /// Maximum number of pods on this node.
    #[arg(long, env = "MINIK8S_MAX_PODS", value_name = "N", default_value_t = eviction::DEFAULT_MAX_PODS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(i32::MAX)))]
    pub max_pods: u32,
    /// Resources to keep from pods for the host's own processes, such as cpu=200m,memory=500Mi: cpu, memory,
    /// ephemeral-storage or pid. Memory defaults to 32Mi plus 1/24 of the machine's, up to 256Mi.
    #[arg(long, env = "MINIK8S_SYSTEM_RESERVED", value_name = "RESOURCE=AMOUNT", value_parser = reservations)]
    system_reserved: Vec<Entries<Resource, u64>>,
    /// Resources to keep from pods for minik8s, in the form of --system-reserved. Memory defaults to 40Mi and 1/48 of
    /// the machine's, up to 128Mi; on a server to 64Mi and 1/16, up to 512Mi.
    #[arg(long, env = "MINIK8S_KUBE_RESERVED", value_name = "RESOURCE=AMOUNT", value_parser = reservations)]
    kube_reserved: Vec<Entries<Resource, u64>>,
    /// Thresholds at which pods are evicted at once, such as `memory.available<200Mi,nodefs.available<10%`. They
    /// replace all defaults: 5% of memory (up to 100Mi), disk (up to 4Gi), inodes and PIDs. An empty value sets none.
    #[arg(long, env = "MINIK8S_EVICTION_HARD", value_name = "THRESHOLD", value_parser = thresholds)]
    eviction_hard: Vec<Entries<Signal, Amount>>,
    /// Thresholds at which pods are evicted after a grace period, such as `memory.available<500Mi`.
    #[arg(long, env = "MINIK8S_EVICTION_SOFT", value_name = "THRESHOLD", value_parser = thresholds)]
    eviction_soft: Vec<Entries<Signal, Amount>>,
    /// How long each soft threshold must be met before a pod is evicted, such as memory.available=1m30s.
    #[arg(long, env = "MINIK8S_EVICTION_SOFT_GRACE_PERIOD", value_name = "SIGNAL=DURATION", value_parser = periods)]
    eviction_soft_grace_period: Vec<Entries<Signal, Duration>>,
    /// Maximum termination grace period of a pod in a soft eviction. If it is negative, the pod's own applies.
    #[arg(long, env = "MINIK8S_EVICTION_MAX_POD_GRACE_PERIOD", value_name = "SECONDS", allow_negative_numbers = true)]
    #[arg(default_value_t = 0)]
    eviction_max_pod_grace_period: i32,
    /// How long a pressure condition stays true after its thresholds were last met.
    #[arg(long, env = "MINIK8S_EVICTION_PRESSURE_TRANSITION_PERIOD", value_name = "DURATION", value_parser = duration)]
    #[arg(default_value = "5m")]
    eviction_pressure_transition_period: Duration,
}

impl NodeResources {
    pub fn config(self) -> Result<eviction::Config> {
        let grace_periods = merged(self.eviction_soft_grace_period);
        let with_grace_period = |(signal, amount): (Signal, Amount)| {
            let name = signal.name();
            let grace_period = *grace_periods.get(&signal).with_context(|| {
                format!("--eviction-soft has no grace period for {name}: add --eviction-soft-grace-period {name}=1m")
            })?;
            Ok((signal, SoftThreshold { amount, grace_period }))
        };
        Ok(eviction::Config {
            max_pods: self.max_pods,
            system_reserved: merged(self.system_reserved),
            kube_reserved: merged(self.kube_reserved),
            hard: match self.eviction_hard.is_empty() {
                true => eviction::Config::default().hard,
                false => merged(self.eviction_hard),
            },
            soft: merged(self.eviction_soft).into_iter().map(with_grace_period).collect::<Result<_>>()?,
            max_pod_grace_seconds: self.eviction_max_pod_grace_period.into(),
            pressure_transition_period: self.eviction_pressure_transition_period,
        })
    }
}

/// The comma-separated entries of one occurrence of a flag. clap does not split them, because an empty value must
/// differ from an absent flag.
type Entries<K, V> = BTreeMap<K, V>;

/// Merges the occurrences of a flag. The last entry for a key wins.
fn merged<K: Ord, V>(occurrences: Vec<Entries<K, V>>) -> BTreeMap<K, V> {
    occurrences.into_iter().flatten().collect()
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').filter(|entry| !entry.trim().is_empty())
}

fn reservations(text: &str) -> Result<Entries<Resource, u64>, String> {
    entries(text).map(eviction::parse_reservation).collect()
}

fn thresholds(text: &str) -> Result<Entries<Signal, Amount>, String> {
    entries(text).map(eviction::parse_threshold).collect()
}

fn periods(text: &str) -> Result<Entries<Signal, Duration>, String> {
    let parse = |entry: &str| -> Result<(Signal, Duration), String> {
        let (signal, period) = entry.split_once('=').ok_or("expected SIGNAL=DURATION, such as memory.available=1m")?;
        Ok((signal.trim().parse()?, duration(period.trim())?))
    };
    entries(text).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn config(args: &[&str]) -> Result<eviction::Config> {
        let command = NodeResources::augment_args(clap::Command::new("test").no_binary_name(true));
        NodeResources::from_arg_matches(&command.try_get_matches_from(args)?)?.config()
    }

    #[test]
    fn flags_become_settings() -> Result<()> {
        assert_eq!(config(&[])?, eviction::Config::default());
        assert_eq!(config(&["--eviction-hard="])?.hard, BTreeMap::new());
        let parsed = config(&[
            "--max-pods=20",
            "--system-reserved=cpu=1,memory=1Ki",
            "--system-reserved=memory=2Ki",
            "--kube-reserved=pid=9",
            "--eviction-hard=nodefs.available<10%",
            "--eviction-soft=memory.available<1Ki",
            "--eviction-soft-grace-period=memory.available=1m30s",
            "--eviction-max-pod-grace-period",
            "-1",
            "--eviction-pressure-transition-period=0s",
        ])?;
        let soft = SoftThreshold { amount: Amount::Units(1024), grace_period: Duration::from_secs(90) };
        let expected = eviction::Config {
            max_pods: 20,
            system_reserved: [(Resource::Cpu, 1000), (Resource::Memory, 2048)].into(),
            kube_reserved: [(Resource::Pid, 9)].into(),
            hard: [(Signal::NodeFsAvailable, Amount::percent(10.0))].into(),
            soft: [(Signal::MemoryAvailable, soft)].into(),
            max_pod_grace_seconds: -1,
            pressure_transition_period: Duration::ZERO,
        };
        assert_eq!(parsed, expected);
        Ok(())
    }

    #[test]
    fn errors_name_the_flag() {
        for (flag, value) in [
            ("--max-pods", "0"),
            ("--kube-reserved", "gpu=1"),
            ("--eviction-hard", "memory.available>1Gi"),
            ("--eviction-soft", "memory.available<1Gi"),
            ("--eviction-soft-grace-period", "memory.available=soon"),
        ] {
            let error = config(&[flag, value]).expect_err(flag).to_string();
            assert!(error.contains(&format!("{flag} ")), "{error}");
        }
    }
}
