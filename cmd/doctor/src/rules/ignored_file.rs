//! This server's machine has files that k3s would read, and minik8s does not.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let servers = &index.cluster.servers;
    for file in &servers.local.ignored_files {
        let problem = Problem::new(servers.id(), file.to_string()).warning();
        let hint = "If you no longer need the file, move it out of its directory. A new setting needs a restart";
        diagnosis.report(problem.evidence(hint).next("sudo minik8s install"));
    }
}
