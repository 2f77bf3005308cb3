//! The server of the kubeconfig does not respond, or one of its peers does not.

use crate::{
    DevCluster, Servers,
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    if let Some(error) = &servers.connection_error {
        diagnosis.report(connection_problem(servers, error));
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

fn connection_problem<'a>(servers: &'a Servers, error: &str) -> Problem<'a> {
    let problem = |cause: &str| Problem::new(servers.id(), cause).evidence(error);
    if let Some(DevCluster::Stopped { start_command }) = &servers.local.dev_cluster {
        return problem("The development cluster is stopped").next(start_command);
    }
    if error.contains("certificate") {
        let cause = "The kubeconfig does not match the server's certificates; get a new one on the server";
        return problem(cause).next("minik8s kubeconfig");
    }
    let (cause, next) = if error.contains("refused") {
        ("No server is running at this address", "systemctl status minik8s")
    } else {
        ("The server does not respond: it is down, or the address is wrong or blocked", "minik8s check")
    };
    if matches!(servers.local.dev_cluster, Some(DevCluster::Unreadable)) {
        let hint = "If this is a stopped development cluster, `sudo minik8s dev --detach` starts it and its pods";
        return problem(cause).evidence(hint).next("sudo minik8s dev ls");
    }
    problem(cause).evidence("Pods keep running without a server: `minik8s ps` on a node lists them").next(next)
}
