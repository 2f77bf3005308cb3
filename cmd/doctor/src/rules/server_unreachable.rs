//! The server of the kubeconfig does not respond, or one of its peers does not.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    if let Some(error) = &servers.connection_error {
        let (cause, next) = if error.contains("certificate") {
            (
                "The kubeconfig does not match the server's certificates; get a new one on the server",
                "minik8s kubeconfig",
            )
        } else if error.contains("refused") {
            ("No server is running at this address", "systemctl status minik8s")
        } else {
            ("The server does not respond: it is down, or the address is wrong or blocked", "minik8s check")
        };
        let hint = "Pods keep running without a server: `minik8s ps` on a node lists them";
        diagnosis.report(Problem::new(servers.id(), cause).evidence(error).evidence(hint).next(next));
    }
    let voters = || servers.status.members.iter().filter(|member| member.voter);
    let (total, reachable) = (voters().count(), voters().filter(|member| member.reachable == Some(true)).count());
    for member in servers.status.members.iter().filter(|member| member.reachable == Some(false)) {
        let cause = format!("The leader cannot reach the server at {}", member.url.as_deref().unwrap_or("its address"));
        let quorum = match servers.status.datastore {
            Some(_) => format!("{reachable} of {total} servers are connected to the external etcd; one is enough"),
            None => format!("{reachable} of {total} voting servers are reachable; quorum needs {}", total / 2 + 1),
        };
        let problem = Problem::new(Id::server(member.name.as_ref().unwrap_or(&member.id)), cause);
        diagnosis.report(problem.warning().evidence(&quorum).next("minik8s status"));
    }
}
