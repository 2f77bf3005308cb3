//! Egress rules forget DNS. That works here, where a pod's own node answers, and fails on a cluster with DNS pods.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    policies::Policies,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let policies = Policies::new(index);
    for group in index.groups.all.iter().filter(|it| !["Default", "None"].contains(&it.spec.dns_policy.as_str())) {
        // A pod that may connect to nothing needs no names.
        let Some(policy) = policies.blocking_dns(group).filter(|it| !it.spec.egress.is_empty()) else { continue };
        let cause = "No egress rule allows DNS: names resolve here, but would not on a cluster with DNS pods";
        let problem = Problem::new(policy.id(), cause)
            .evidence("Add the egress rule {ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]}");
        diagnosis.report(problem.warning().affects([group.id]).next_edit());
    }
}
