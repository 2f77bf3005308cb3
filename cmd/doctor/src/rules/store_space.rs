//! The store is near its quota, or its disk is full.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
};

const WARNING_PERCENT: u64 = 80;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let (id, status) = (index.cluster.servers.id(), &index.cluster.servers.status);
    let percent = status.bytes.saturating_mul(100).checked_div(status.quota_bytes).unwrap_or(0);
    let is_full = !status.alarms.is_empty();
    if is_full || percent >= WARNING_PERCENT {
        let cause = if is_full {
            "The store has reached its quota, and accepts only deletions"
        } else {
            "The store is near its quota"
        };
        let usage =
            format!("It uses {percent}% of {} MiB: delete objects, or raise --store-quota", status.quota_bytes >> 20);
        let next = "kubectl get all,configmaps,secrets,events -A -o name | cut -d/ -f1 | uniq -c";
        diagnosis.report(Problem::new(id, cause).warning_if(!is_full).evidence(&usage).next(next));
    }
    if status.disk_full {
        let problem = Problem::new(id, "The server's disk is full");
        diagnosis.report(problem.evidence("The store is using its reserved space").next("df -h"));
    }
}
