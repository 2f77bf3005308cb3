//! Indexes the node ports on which programs of the machines listen, as their Nodes report them.

use std::collections::BTreeMap;

use api::json::str_field;
use bytes::Bytes;
use kinds::{
    built_in::core::service::port_grant::{PROGRAM_PORTS_ANNOTATION, Port},
    catalog::core,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use store::Revision;

use crate::{
    registry::node_port_range::NodePortRange,
    storage::{encryption::PlainSnapshot, keys},
};

/// So that one node's report cannot use up the node ports.
const MAX_NODE_PORTS_PER_NODE: usize = 32;

/// A Node is read again only if it has changed. A write stage cannot wait for the watch of a `WatchedIndex`.
#[derive(Default)]
pub struct ProgramPorts {
    by_node_key: Mutex<BTreeMap<Bytes, Report>>,
}

struct Report {
    mod_revision: Revision,
    ports: Vec<Port>,
}

impl ProgramPorts {
    /// Returns the ports, each with the name of one node that reports it. `range` must be the same in each call.
    pub fn in_range(&self, state: &PlainSnapshot<'_>, range: NodePortRange) -> BTreeMap<Port, String> {
        let kind = core("nodes");
        let mut reports = self.by_node_key.lock();
        let mut previous = std::mem::take(&mut *reports);
        let mut nodes_by_port = BTreeMap::new();
        for kv in state.sealed_range(&keys::collection(kind, "")) {
            let unchanged = previous.remove(&kv.key).filter(|report| report.mod_revision == kv.mod_revision);
            let read = || {
                let ports = reported_ports(&state.get(&kv.key).ok()??.value, range);
                Some(Report { mod_revision: kv.mod_revision, ports })
            };
            let Some(report) = unchanged.or_else(read) else { continue };
            for port in &report.ports {
                nodes_by_port.entry(port.clone()).or_insert_with(|| keys::names(kind, &kv.key).1.to_string());
            }
            reports.insert(kv.key.clone(), report);
        }
        nodes_by_port
    }
}

/// Parses only the annotations of a stored Node.
fn reported_ports(stored: &[u8], range: NodePortRange) -> Vec<Port> {
    #[derive(Deserialize)]
    struct Node {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        annotations: Value,
    }
    let parse = |text: &str| {
        let (protocol, number) = text.split_once('/')?;
        let number = number.parse().ok().filter(|number| range.contains(*number))?;
        Some(Port { protocol: protocol.to_owned(), number })
    };
    let annotations = serde_json::from_slice::<Node>(stored).map(|node| node.metadata.annotations).unwrap_or_default();
    let list = str_field(&annotations, PROGRAM_PORTS_ANNOTATION);
    list.split(',').filter_map(parse).take(MAX_NODE_PORTS_PER_NODE).collect()
}
