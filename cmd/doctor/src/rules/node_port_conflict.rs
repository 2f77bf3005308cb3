//! A Service of another namespace gets the traffic of a node port.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{View, network::ServicePort},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        let Some(event) = index.last_warning(service, &["NodePortConflict"]) else { continue };
        // The event no longer applies once the Service has another node port.
        let is_named = |port: &&ServicePort| event.message.contains(&format!(" {}/{} ", port.protocol, port.node_port));
        let Some(port) = service.spec.ports.iter().find(is_named) else { continue };
        let cause = format!("A Service of another namespace took the traffic of the node port {}", port.node_port);
        diagnosis.report(Problem::new(service.id(), cause).warning().evidence(&event.message).next_edit());
    }
}
