//! Explains the path of a connection. Each node on the path is queried through the API server's node proxy.

mod cluster;
mod endpoints;
mod names;
pub mod peer;

use std::collections::{BTreeSet, VecDeque};

use admin_client::AdminClient;
use netdata::trace::{Target, TraceRequest, TraceResult};
use reporting::{Error, Reporter, Result, one_line};
use serde::Serialize;
use utils::text::escape;

use self::{
    cluster::{Cluster, not_ready_reason},
    peer::{TraceDestination, TracePeer, trace_destination, trace_peer},
};

/// Limits the node queries per trace. A Service may have endpoints on many nodes, with similar results.
const MAX_NODE_QUERIES: usize = 16;

/// The path of a connection. It has either a failure or a conclusion.
#[derive(Debug, Serialize)]
pub struct Trace {
    pub hops: Vec<Hop>,
    /// The first failure of any hop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conclusion: Option<String>,
}

/// What one node does with a packet.
#[derive(Debug, Serialize)]
pub struct Hop {
    pub node: String,
    pub steps: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// Parses a source and a destination as the command line does.
pub fn parse(from: &str, to: &str) -> Result<(TracePeer, TraceDestination)> {
    let source = trace_peer(from).map_err(|error| Error::message(format!("invalid source {from:?}: {error}")))?;
    Ok((source, trace_destination(to).map_err(|error| Error::message(format!("invalid destination {to:?}: {error}")))?))
}

/// Queries the nodes on the path, and reports each step at once, because a node that is down fails slowly. Returns an
/// error only if the source or destination cannot be looked up.
pub async fn trace(server: &AdminClient, from: TracePeer, to: TraceDestination, reporter: &Reporter) -> Result<Trace> {
    let cluster = Cluster::load(server).await?;
    let mut pending = VecDeque::from([cluster.first_hop(from, &to).await?]);
    let (mut hops, mut firewalls) = (Vec::<Hop>::new(), BTreeSet::new());
    for _ in 0..MAX_NODE_QUERIES {
        let Some((node, query)) = pending.pop_front() else { break };
        if hops.last().is_none_or(|last| last.node != node) {
            reporter.info(format!("on node {node}:"));
        }
        let mut steps = Vec::new();
        let mut add_step = |text: &str| {
            let step = escape(text);
            reporter.info(format!("  {step}"));
            steps.push(step);
        };
        if let Some(reason) = cluster.node(&node).and_then(not_ready_reason) {
            add_step(&format!("the node is not ready: {reason}"));
        }
        let report = cluster.query_node(&node, &query).await.unwrap_or_else(|error| {
            add_step("failed to query this node");
            TraceResult::failure(one_line(&error))
        });
        report.lines.iter().for_each(|line| add_step(line));
        firewalls.extend(report.firewalls.iter().map(|chain| format!("{} on node {node}", escape(chain))));
        let cause = cluster.explain_unready_service(&report, &query).await;
        let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
        hops.push(Hop { node, steps, failure: report.failure.map(|reason| escape(&format!("{reason}{cause}"))) });
        pending.extend(report.next_nodes.into_iter().map(|next| {
            let (to, port) = (Target::Address(next.to.ip()), next.to.port());
            (next.node, TraceRequest { from: Some(next.from.into()), to, port, protocol: query.protocol })
        }));
    }
    let failure = hops.iter().find_map(|hop| hop.failure.clone());
    let conclusion = failure.is_none().then(|| conclusion(pending.len(), firewalls));
    if let Some(line) = &conclusion {
        reporter.info(line);
    }
    Ok(Trace { hops, failure, conclusion })
}

/// Returns the last line of a trace that found no failure.
fn conclusion(unchecked_paths: usize, firewalls: BTreeSet<String>) -> String {
    let mut line = "nothing blocks this connection".to_owned();
    if unchecked_paths > 0 {
        line += &format!(" on the paths above; {unchecked_paths} more were not checked");
    }
    if firewalls.is_empty() {
        return line;
    }
    format!("unless a rule of a host firewall does ({}), {line}", Vec::from_iter(firewalls).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conclusion_names_firewalls_whose_rules_were_not_evaluated() {
        assert_eq!(conclusion(0, BTreeSet::new()), "nothing blocks this connection");
        assert_eq!(
            conclusion(0, ["ip filter FORWARD on node a".to_owned()].into()),
            "unless a rule of a host firewall does (ip filter FORWARD on node a), nothing blocks this connection"
        );
    }
}
