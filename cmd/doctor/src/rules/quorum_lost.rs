//! The servers have no leader.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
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
    let voters: Vec<_> = servers.status.members.iter().filter(|member| member.voter).collect();
    if !voters.is_empty() {
        let addresses = text::list(voters.iter().map(|member| member.url.as_ref().unwrap_or(&member.id)));
        problem = problem
            .evidence(&format!("{} of these servers must run and reach each other: {addresses}", voters.len() / 2 + 1));
    }
    let remedy = "Start the servers that are down. If they are lost for good, see `minik8s server recover --help`";
    diagnosis.report(problem.evidence(remedy).next("minik8s status"));
}
