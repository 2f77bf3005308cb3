//! Cluster-wide allocations: ClusterIPs, node ports and node names. They change in the transaction that writes the
//! object, so two servers cannot allocate the same one.

pub mod node_settings;
pub mod port_fence;
mod port_grants;
mod program_ports;

use api::{json::items, meta, net::cidr::Cidr};
use kinds::{
    built_in::core::service,
    catalog::built_in,
    kind::{Claim, UpdateScope},
    status::Status,
};
use serde_json::Value;
use store::{Compare, Op};

pub use self::program_ports::ProgramPorts;
use self::{
    node_settings::{Settings, Tombstone},
    port_grants::PortGrants,
};
use super::{
    change::{Change, WriteOp, WriteOutcome},
    service_allocator,
};
use crate::{
    authn::node_identity::{NOT_RESERVED, Record},
    cidrs::ServiceRanges,
    cluster::ClusterState,
    registry::service_allocator::{Claims, Pool, Taken},
    storage::{encryption::PlainSnapshot, keys},
    util,
};

/// Returns what a Service can be allocated: the node port range, and the service CIDRs from the flags followed by those
/// of the ServiceCIDR objects.
fn pool(cluster: &ClusterState, change: &Change<'_>) -> Result<Pool, Status> {
    let ServiceRanges { services, dns } = cluster.network.ranges;
    let mut networks: Vec<Cidr> = services.iter().collect();
    let kind = built_in().by_plural("networking.k8s.io", "v1", "servicecidrs").expect("ServiceCIDR is a built-in kind");
    for range in change.list_related(kind)?.iter().filter(|range| meta::deletion_timestamp(range).is_none()) {
        let cidrs = items(&range["spec"], "cidrs").iter().filter_map(|network| network.as_str()?.parse().ok());
        networks.extend(cidrs.filter(|network| !services.iter().any(|configured| configured == *network)));
    }
    Ok(Pool { networks, dns, node_ports: cluster.node_ports })
}

/// The write stage that adds an object's allocations and releases to its transaction.
pub fn run(cluster: &ClusterState, program_ports: &ProgramPorts, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(claim) = change.kind.claim else { return Ok(()) };
    let old = (!change.is_new()).then_some(&change.old);
    let is_deleted = change.outcome == WriteOutcome::Deleted;
    // A Service claims its ClusterIPs and node ports. A Node's name is claimed when the node joins, so this stage only
    // releases it.
    let claims = match claim {
        Claim::Addresses => {
            let (state, pool) = (change.state, pool(cluster, change)?);
            if change.write.update_scope() == UpdateScope::Main && !matches!(change.write.op, WriteOp::Delete(_)) {
                let causes = service::families::init_ip_families(&mut change.new, old, cluster.network.ranges.services);
                if !causes.is_empty() {
                    return Err(Status::invalid(change.kind, meta::name(&change.new), causes));
                }
            }
            let grants = PortGrants::new(state, program_ports, pool.node_ports, &change.write.target.namespace);
            let taken = Taken {
                is_allocated: &|key| state.contains(key),
                is_granted: &|protocol, number| grants.is_taken(protocol, number),
            };
            let new = (!is_deleted).then_some(&mut change.new);
            let allocated = service_allocator::allocate(change.kind, &pool, old, new, taken, util::random::number());
            let explain = |status| grants.check_node_ports(&change.old, &change.new).err().unwrap_or(status);
            let mut claims = allocated.map_err(explain)?;
            if !is_deleted {
                grants.guard(&change.old, &change.new, &mut claims)?;
            }
            claims
        }
        Claim::NodeName if is_deleted => release_node_name(change.state, &change.old)?,
        Claim::NodeName => Claims::default(),
    };
    change.claims.compare.extend(claims.compare);
    change.claims.ops.extend(claims.ops);
    Ok(())
}

/// Releases a deleted Node's name. Another machine may take it at once, unless the owner re-registers first.
fn release_node_name(snapshot: &PlainSnapshot<'_>, old: &Value) -> Result<Claims, Status> {
    let mut claims = Claims::default();
    let key = keys::node_claim(meta::name(old));
    if let Some(kv) = snapshot.get(&key)? {
        let record: Record = serde_json::from_slice(&kv.value).map_err(Status::internal)?;
        let tombstone =
            Tombstone { record: Record { since: NOT_RESERVED, ..record }, deleted: Some(Settings::of(old)) };
        let value = serde_json::to_vec(&tombstone).map_err(Status::internal)?;
        claims.compare.push(Compare::ModRevision { key: key.clone(), equals: kv.mod_revision });
        claims.ops.push(Op::Put { key, value: value.into(), lease: None });
    }
    Ok(claims)
}
