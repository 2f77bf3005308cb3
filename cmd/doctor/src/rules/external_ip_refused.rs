//! Nodes do not serve an external IP of a Service, because its address or port is taken.

use shared::port_grant;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        let is_refused = service.status.conditions.if_false(port_grant::CONDITION).is_some();
        if !is_refused || service.spec.external_ips.is_empty() || diagnosis.is_explained(service.id()) {
            continue;
        }
        let message = index.last_warning(service, &["ExternalIPRefused"]).map_or("", |event| &event.message);
        let cause = "Nodes do not serve an external IP, because its address or port is in use";
        diagnosis.report(Problem::new(service.id(), cause).evidence(message).next_edit());
    }
}
