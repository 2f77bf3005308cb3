//! The servers do not all use the same settings.

use std::collections::BTreeMap;

use api::cluster_api::cluster_settings::{Phase, ShownValue};

use crate::{
    Servers,
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    let settings = &servers.settings;
    if !settings.undecided.is_empty() {
        diagnosis.report(undecided(servers));
    }
    let is_changing = settings.changes.iter().any(|change| matches!(change.phase, Phase::Trying | Phase::RollingOut));
    for server in &settings.servers {
        let name = &server.name;
        if !server.problems.is_empty() {
            let problem = Problem::new(Id::server(name), format!("The server {name} cannot use all settings"));
            let problem = server.problems.iter().fold(problem, |problem, line| problem.evidence(line));
            diagnosis.report(problem.next("minik8s settings"));
        }
        // A server that is off takes the settings before it serves.
        let is_running =
            servers.status.members.iter().any(|it| it.name.as_ref() == Some(name) && it.reachable == Some(true));
        let version = server.version.unwrap_or(0);
        if is_running && !is_changing && version < settings.version {
            let problem =
                Problem::new(Id::server(name), format!("The server {name} lacks the cluster's latest settings"));
            let evidence = format!("It has version {version} of them, not {}. Its log says why", settings.version);
            diagnosis.report(problem.warning().evidence(&evidence).next("minik8s settings"));
        }
    }
}

fn undecided(servers: &Servers) -> Problem<'_> {
    let undecided = &servers.settings.undecided;
    let cause = format!("The servers differ in {}, and each enforces its own value", text::list(undecided.keys()));
    let mut problem = Problem::new(servers.id(), cause);
    for (name, values) in undecided {
        problem = problem.evidence(&format!("{name}: {}", describe(values)));
    }
    let advice = "To give the cluster one server's values, run `minik8s settings adopt SERVER`";
    problem.evidence(advice).next("minik8s settings")
}

/// Lists each value with the servers that have it.
fn describe(by_server: &BTreeMap<String, Option<ShownValue>>) -> String {
    let mut by_value: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (server, value) in by_server {
        by_value.entry(ShownValue::describe(value.as_ref())).or_default().push(server);
    }
    Vec::from_iter(by_value.iter().map(|(value, servers)| format!("{value} on {}", servers.join(", ")))).join("; ")
}
