//! A server's scheduled snapshots have stopped, or fail.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for member in &index.cluster.servers.status.members {
        let Some(snapshots) = member.snapshots.filter(|it| it.overdue || it.failures > Some(0)) else { continue };
        let name = member.name.as_ref().unwrap_or(&member.id);
        let cause = match snapshots.last_success {
            Some(time) => {
                format!("The newest scheduled snapshot on {name} is from {}", text::ago(time, index.cluster.now))
            }
            None => format!("No scheduled snapshot has succeeded on {name}"),
        };
        let hint = "Check the server's clock, and its log for \"failed to take a snapshot\"";
        let mut problem = Problem::new(Id::server(name), cause).warning();
        if let Some(failures @ 1..) = snapshots.failures {
            problem = problem.evidence(&format!("Attempts that have failed, or during which it stopped: {failures}"));
        }
        let problem = problem.evidence(hint);
        diagnosis.report(problem.next("minik8s snapshot save backup.snapshot"));
    }
}
