//! Nodes do not serve an external IP of a Service, because its address or port is taken.

use std::net::IpAddr;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for service in index.cluster.services.live() {
        let Some(grant) = service.partial_grant() else { continue };
        let mut refused = service.spec.external_ips.clone();
        refused.retain(|ip| ip.parse::<IpAddr>().is_ok_and(|ip| !grant.external_ips.contains(&ip)));
        if refused.is_empty() || diagnosis.is_explained(service.id()) {
            continue;
        }
        let message = index.last_warning(service, &["ExternalIPRefused"]).map_or("", |event| &event.message);
        let refused = text::list(refused.iter());
        let cause = format!("Nodes do not serve the external IP {refused}, because its address or port is in use");
        diagnosis.report(Problem::new(service.id(), cause).evidence(message).next_edit());
    }
}
