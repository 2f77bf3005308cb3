//! Divides a node's capacity between the system, minik8s and the pods. Pure.
//!
//! Capacity minus the reservations is the ceiling, which the kernel enforces on all pods together. Allocatable is lower
//! by the hard eviction threshold, so pods that stay within their requests do not cause eviction.

use std::collections::BTreeMap;

use api::meta::quantity::Quantity as Amount;
use host::hugepages;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use runtime::AllocatableLimits;

use super::{Config, Resource, Signal};

const MIB: u64 = 1 << 20;

/// A default amount of memory: what an idle machine needs, and a share of the memory for the load that it can carry.
/// `make small-machine` prints the peaks that the bases cover.
#[derive(Clone, Copy)]
struct Share {
    base_bytes: u64,
    divisor: u64,
    max_bytes: u64,
}

/// For the kernel and the host's services.
const SYSTEM_MEMORY: Share = Share { base_bytes: 32 * MIB, divisor: 24, max_bytes: 256 * MIB };
/// For the agent, the ingress and the shims.
const AGENT_MEMORY: Share = Share { base_bytes: 40 * MIB, divisor: 48, max_bytes: 128 * MIB };
/// The same with a server in the agent's process, whose store is held in memory.
const SERVER_MEMORY: Share = Share { base_bytes: 64 * MIB, divisor: 16, max_bytes: 512 * MIB };
const EVICTION_THRESHOLD: Share = Share { base_bytes: 0, divisor: 20, max_bytes: 100 * MIB };

/// Returns `config` with the defaults for what it does not specify. `has_server` is about the agent's process.
pub fn with_defaults(config: &Config, capacity: &Capacity, has_server: bool) -> Config {
    let bytes = |share: Share| (share.base_bytes + capacity.memory_bytes / share.divisor).min(share.max_bytes);
    let mut config = config.clone();
    let kube = if has_server { SERVER_MEMORY } else { AGENT_MEMORY };
    config.system_reserved.entry(Resource::Memory).or_insert(bytes(SYSTEM_MEMORY));
    config.kube_reserved.entry(Resource::Memory).or_insert(bytes(kube));
    // No flag can express the default thresholds, since one of them has a maximum.
    if config.hard == Config::default().hard {
        config.hard.insert(Signal::MemoryAvailable, super::Amount::Units(bytes(EVICTION_THRESHOLD)));
    }
    config
}

/// What the host has.
#[derive(Clone, Debug, Default)]
pub struct Capacity {
    pub milli_cpu: u64,
    /// Including huge pages.
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub pids: u64,
    /// The bytes of each huge page pool, by page size.
    pub hugepages: BTreeMap<u64, u64>,
}

/// The resources in the Node's status, and the limits of the cgroup of all pods.
#[derive(Clone, Debug)]
pub struct NodeResources {
    pub capacity: BTreeMap<String, Quantity>,
    pub allocatable: BTreeMap<String, Quantity>,
    pub ceiling: AllocatableLimits,
}

impl NodeResources {
    /// Fails if the settings leave nothing of a resource to pods.
    pub fn new(config: &Config, capacity: &Capacity) -> Result<NodeResources, String> {
        let reserved = |resource: Resource| {
            let amount = |flag: &BTreeMap<Resource, u64>| flag.get(&resource).copied().unwrap_or(0);
            amount(&config.system_reserved).saturating_add(amount(&config.kube_reserved))
        };
        let threshold = |signal: Signal, total: u64| config.hard.get(&signal).map_or(0, |amount| amount.of(total));
        let remainder = |resource: Resource, total: u64, threshold: u64| {
            let withheld = reserved(resource).saturating_add(threshold);
            if withheld > 0 && withheld >= total {
                let [withheld, total] = [withheld, total].map(|amount| quantity(resource, amount).0);
                return Err(format!(
                    "--system-reserved, --kube-reserved and --eviction-hard withhold {withheld} of {}, but the node \
                     has only {total}: lower them",
                    resource.name()
                ));
            }
            Ok(total - withheld)
        };
        // Only pods that request huge pages can use the pools.
        let regular_memory = capacity.memory_bytes.saturating_sub(capacity.hugepages.values().sum());
        let memory_threshold = threshold(Signal::MemoryAvailable, capacity.memory_bytes);
        let memory = remainder(Resource::Memory, regular_memory, memory_threshold)?;
        let disk_threshold = threshold(Signal::NodeFsAvailable, capacity.disk_bytes);
        let disk = remainder(Resource::EphemeralStorage, capacity.disk_bytes, disk_threshold)?;
        let milli_cpu = remainder(Resource::Cpu, capacity.milli_cpu, 0)?;
        let pids = remainder(Resource::Pid, capacity.pids, 0)?;
        let list = |amounts: [u64; 3]| {
            let resources = [Resource::Cpu, Resource::Memory, Resource::EphemeralStorage].into_iter().zip(amounts);
            let pool =
                |(size, bytes): (&u64, &u64)| (hugepages::resource_name(*size), quantity(Resource::Memory, *bytes));
            resources
                .map(|(resource, amount)| (resource.name().to_owned(), quantity(resource, amount)))
                .chain([("pods".to_owned(), Quantity(config.max_pods.to_string()))])
                .chain(capacity.hugepages.iter().map(pool))
                .collect()
        };
        Ok(NodeResources {
            capacity: list([capacity.milli_cpu, capacity.memory_bytes, capacity.disk_bytes]),
            allocatable: list([milli_cpu, memory, disk]),
            ceiling: AllocatableLimits {
                memory_bytes: memory + memory_threshold,
                milli_cpu,
                pids: (pids < capacity.pids).then_some(pids),
                hugepages: capacity.hugepages.clone(),
            },
        })
    }
}

/// Formats millicores, bytes or PIDs. Bytes are rounded down to KiB.
pub(super) fn quantity(resource: Resource, amount: u64) -> Quantity {
    let amount = i64::try_from(amount).unwrap_or(i64::MAX);
    Quantity(match resource {
        Resource::Cpu => Amount::from_milli(amount).to_string(),
        Resource::Memory | Resource::EphemeralStorage => Amount::from_bytes(amount / 1024 * 1024).to_string(),
        Resource::Pid => amount.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::{super::parse_reservation, *};

    fn resources(config: &Config, capacity: &Capacity) -> Result<NodeResources, String> {
        NodeResources::new(&with_defaults(config, capacity, false), capacity)
    }

    fn host(memory_mib: u64) -> Capacity {
        let (memory_bytes, hugepages) = (memory_mib * MIB, BTreeMap::new());
        Capacity { milli_cpu: 2000, memory_bytes, disk_bytes: 20 << 30, pids: 32_768, hugepages }
    }

    fn config(system: &[&str], kube: &[&str]) -> Config {
        let parse = |list: &[&str]| list.iter().map(|text| parse_reservation(text).expect("valid")).collect();
        Config { system_reserved: parse(system), kube_reserved: parse(kube), ..Config::default() }
    }

    fn show(list: &BTreeMap<String, Quantity>) -> String {
        list.iter().map(|(name, amount)| format!("{name}={}", amount.0)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn default_reservations_grow_with_memory_and_with_a_server() {
        // In MiB.
        for (memory, has_server, ceiling, allocatable) in
            [(240, true, 119, 107), (960, false, 828, 780), (960, true, 764, 716), (65_536, true, 64_768, 64_668)]
        {
            let config = with_defaults(&Config::default(), &host(memory), has_server);
            let resources = NodeResources::new(&config, &host(memory)).expect("fits");
            assert_eq!((resources.ceiling.memory_bytes, resources.ceiling.pids), (ceiling * MIB, None), "{memory}");
            let expected = format!("cpu=2 ephemeral-storage=19Gi memory={allocatable}Mi pods=110");
            assert_eq!(show(&resources.allocatable), expected);
        }
    }

    #[test]
    fn thresholds_of_a_flag_get_no_default() {
        let config =
            Config { hard: [(Signal::MemoryAvailable, super::super::Amount::Units(MIB))].into(), ..Config::default() };
        assert_eq!(with_defaults(&config, &host(960), true).hard, config.hard);
    }

    #[test]
    fn subtracts_reservations_huge_pages_and_hard_thresholds() {
        let reserved =
            config(&["cpu=200m", "memory=300Mi", "pid=768"], &["cpu=50m", "memory=0", "ephemeral-storage=2Gi"]);
        let capacity = Capacity { hugepages: [(2 * MIB, 96 * MIB), (1 << 30, 0)].into(), ..host(4096) };
        let NodeResources { capacity, allocatable, ceiling } =
            resources(&Config { max_pods: 20, ..reserved }, &capacity).expect("fits");
        let pools = "hugepages-1Gi=0 hugepages-2Mi=96Mi";
        assert_eq!(show(&capacity), format!("cpu=2 ephemeral-storage=20Gi {pools} memory=4Gi pods=20"));
        assert_eq!(show(&allocatable), format!("cpu=1750m ephemeral-storage=17Gi {pools} memory=3600Mi pods=20"));
        assert_eq!((ceiling.milli_cpu, ceiling.memory_bytes, ceiling.pids), (1750, 3700 * MIB, Some(32_000)));
    }

    #[test]
    fn refuses_settings_that_leave_nothing_to_pods() {
        for (reservation, cause) in [
            ("memory=900Mi", "1008Mi of memory, but the node has only 960Mi"),
            ("memory=8Ei", "of memory"),
            ("cpu=2", "2 of cpu"),
            ("ephemeral-storage=19Gi", "20Gi of ephemeral-storage"),
            ("pid=40k", "40000 of pid"),
        ] {
            let error = resources(&config(&[reservation], &[]), &host(960)).expect_err(reservation);
            assert!(error.contains("--system-reserved") && error.contains(cause), "{error}");
        }
    }
}
