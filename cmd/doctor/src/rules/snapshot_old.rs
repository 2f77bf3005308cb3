//! A server's scheduled snapshots have stopped.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for member in &index.cluster.servers.status.members {
        let Some(snapshots) = member.snapshots.filter(|it| it.overdue) else { continue };
        let name = member.name.as_ref().unwrap_or(&member.id);
        let cause = match snapshots.last_success {
            Some(time) => {
                format!("The newest scheduled snapshot on {name} is from {}", text::ago(time, index.cluster.now))
            }
            None => format!("No scheduled snapshot has succeeded on {name}"),
        };
        let hint = "Check the server's clock, and its log for \"failed to take a snapshot\"";
        let problem = Problem::new(Id::server(name), cause).warning().evidence(hint);
        diagnosis.report(problem.next("minik8s snapshot save backup.snapshot"));
    }
}
