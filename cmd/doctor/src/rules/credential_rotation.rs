//! A rotation of all credentials has begun, and is not finished.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    let Some(step) = servers.status.credential_rotation else { return };
    let problem = Problem::new(servers.id(), "The rotation of all credentials is not finished")
        .evidence(&format!("It is at {}", step.title()))
        .evidence("Until it ends, old credentials may work, and backups and joins are refused");
    diagnosis.report(problem.next("minik8s rotate-credentials"));
}
