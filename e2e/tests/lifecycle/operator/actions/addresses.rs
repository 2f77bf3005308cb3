//! New addresses on the same LAN. They last, so later steps meet backups, disk images and `--join` flags with old ones.

use std::{collections::BTreeSet, fs, ops::Range, thread};

use anyhow::{Result, ensure};
use e2e::{
    api::{items, text},
    wait,
};

use super::overlaps::any_delay;
use crate::operator::{
    DEADLINE,
    machine::Machine,
    run::{AGENT, Operator, SERVERS},
};

/// The last numbers of the addresses that no other host has.
const POOL: Range<u8> = 100..120;
const MACHINES: Range<usize> = 0..AGENT + 1;
const API_ENDPOINTS: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

/// Gives any set of machines new addresses. Some may get the previous address of another.
pub fn renumber(operator: &mut Operator) -> Result<()> {
    move_machines(operator, |operator| {
        let moved = if operator.rng.bool() { Vec::from_iter(MACHINES) } else { operator.some_of(MACHINES, 1) };
        let mut unused = Vec::from_iter(POOL.map(|number| format!("10.77.0.{number}")));
        unused.retain(|address| operator.machines.iter().all(|machine| machine.host.address != *address));
        operator.rng.shuffle(&mut unused);
        let mut leases = rotated(operator, &moved);
        let new_count = operator.rng.usize(1..=leases.len());
        for (lease, address) in leases.iter_mut().zip(unused).take(new_count) {
            lease.address = address;
        }
        leases
    })
}

/// Two or more machines get each other's addresses.
pub fn swap(operator: &mut Operator) -> Result<()> {
    move_machines(operator, |operator| {
        let moved = operator.some_of(MACHINES, 2);
        rotated(operator, &moved)
    })
}

struct Lease {
    machine: usize,
    address: String,
}

/// Gives each machine the address of the next.
fn rotated(operator: &Operator, moved: &[usize]) -> Vec<Lease> {
    let addresses = moved.iter().cycle().skip(1).map(|&next| operator.machines[next].host.address.clone());
    moved.iter().zip(addresses).map(|(&machine, address)| Lease { machine, address }).collect()
}

/// Moves machines in a power cut, which may hit the others too. A second one may come before they have found each
/// other. The operator corrects only the flags with a machine's own address.
fn move_machines(operator: &mut Operator, choose: fn(&mut Operator) -> Vec<Lease>) -> Result<()> {
    wait_for_hints(operator)?;
    for round in 0..operator.rng.usize(1..=2) {
        if round > 0 {
            thread::park_timeout(any_delay(&mut operator.rng) * 2);
        }
        let leases = choose(operator);
        let is_total = operator.rng.bool();
        let mut stopped = Vec::from_iter(MACHINES);
        stopped.retain(|index| is_total || leases.iter().any(|lease| lease.machine == *index));
        for &index in &stopped {
            operator.machines[index].stop()?;
        }
        for lease in leases {
            let machine = &mut operator.machines[lease.machine];
            machine.note(&format!("move from {} to {}", machine.host.address, lease.address));
            operator.cluster.network.move_host(machine.name, &mut machine.host, &lease.address)?;
        }
        operator.writer.state().servers = operator.machines[SERVERS].iter().map(Machine::url).collect();
        operator.rng.shuffle(&mut stopped);
        stopped.into_iter().try_for_each(|index| operator.machines[index].start())?;
    }
    // Unlike `recover`, this follows no advice: the cluster must return by itself.
    wait("cluster at its new addresses", DEADLINE, || check_addresses(operator).map(Some))
}

/// Waits until the agent has stored how to find each server, which changes with a restore.
fn wait_for_hints(operator: &Operator) -> Result<()> {
    wait("current hints on the agent", DEADLINE, || {
        let slice = operator.api().get(&operator.machines[0].url(), API_ENDPOINTS)?;
        let published = text(&slice["metadata"]["annotations"]["minik8s.io/server-hints"]);
        let stored = fs::read_to_string(operator.machines[AGENT].data_dir.join("agent/server-hints"))?;
        ensure!(published.split(',').count() == SERVERS.len() && stored.trim() == published, "{stored}, {published}");
        Ok(Some(()))
    })
}

/// Checks that the members, the API's endpoints and the Nodes have the machines' addresses.
fn check_addresses(operator: &Operator) -> Result<()> {
    let servers = &operator.machines[SERVERS];
    let urls = BTreeSet::from_iter(servers.iter().map(Machine::url));
    for url in &urls {
        let status = operator.api().get(url, "/minik8s/v1/status")?;
        let stored = items(&status["members"]).iter().filter(|member| member["storedURL"].is_null());
        ensure!(BTreeSet::from_iter(stored.map(|member| text(&member["url"]).to_owned())) == urls, "{status}");
    }
    let get = |path: &str| operator.api().get(&servers[0].url(), path);
    let slice = get(API_ENDPOINTS)?;
    let endpoints = BTreeSet::from_iter(items(&slice["endpoints"]).iter().map(|it| text(&it["addresses"][0])));
    ensure!(endpoints == BTreeSet::from_iter(servers.iter().map(|it| it.host.address.as_str())), "{slice}");
    for machine in operator.machines.iter().filter(|it| operator.cluster.workers.iter().any(|w| w.name == it.name)) {
        let node = get(&format!("/api/v1/nodes/{}", machine.name))?;
        let addresses = &node["status"]["addresses"];
        ensure!(addresses[0]["address"] == machine.host.address, "node {} has {addresses}", machine.name);
    }
    Ok(())
}
