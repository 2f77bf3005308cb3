//! A Service of another namespace gets the traffic of a node port.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        let Some(event) = index.last_warning(service, &["NodePortConflict"]) else { continue };
        let node_ports = service.spec.ports.iter().map(|port| (port.protocol.as_str(), port.node_port));
        let mut node_ports = node_ports.chain(service.spec.health_check_node_port.map(|port| ("TCP", port)));
        // The event no longer applies once the Service has another node port.
        let named = node_ports.find(|(protocol, port)| event.message.contains(&format!(" {protocol}/{port} ")));
        let Some((_, port)) = named else { continue };
        let cause = format!("A Service of another namespace took the traffic of the node port {port}");
        diagnosis.report(Problem::new(service.id(), cause).warning().evidence(&event.message).next_edit());
    }
}
