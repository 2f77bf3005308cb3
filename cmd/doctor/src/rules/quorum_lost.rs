//! The servers have no leader.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    quorum,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    if !servers.is_leaderless {
        return;
    }
    if servers.status.datastore.is_some() {
        let cause = "The server cannot reach a majority of the external etcd's members, so API requests fail";
        let problem = Problem::new(servers.id(), cause).evidence("The server's log has the error of each member");
        diagnosis.report(problem.next("minik8s status"));
        return;
    }
    let mut problem =
        Problem::new(servers.id(), "The cluster has lost its quorum: without a leader, API requests fail");
    for line in quorum::explain(&servers.status) {
        problem = problem.evidence(&line);
    }
    diagnosis.report(problem.next("minik8s status"));
}
