//! A cache or controller of the server has missed its heartbeat.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    for stalled in &servers.status.stalled {
        let problem = Problem::new(servers.id(), format!("The component {} is stalled", stalled.component));
        let evidence = format!("It has made no progress for {} s", stalled.seconds);
        diagnosis.report(problem.evidence(&evidence).next("journalctl -u minik8s -e"));
    }
}
