//! Cluster DNS answers SERVFAIL for a zone, because it cannot apply a directive of `coredns-custom`.

use api::{components::Component, well_known::CUSTOM_DNS};

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let closed = &index.cluster.closed_dns_zones;
    if closed.is_empty() || index.is_disabled(Component::Dns) {
        return;
    }
    let (namespace, name) = CUSTOM_DNS;
    for directive in closed {
        let cause = format!("Cluster DNS closes the zone of a directive that it cannot apply: {directive}");
        let problem = Problem::new(Id::core("ConfigMap", namespace, name), cause).evidence(
            "Remove the directive, or forward the zone by plain DNS to a name server of your own that has it",
        );
        diagnosis.report(problem.next_edit());
    }
}
