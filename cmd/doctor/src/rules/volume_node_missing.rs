//! A claim's local volume is on a node that was deleted.

use super::node_down::{local_claims, recovery_command};
use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for (claim, node) in local_claims(index).filter(|(_, node)| index.cluster.nodes.is_missing("", node)) {
        let problem = Problem::new(claim.id(), format!("The claim's volume is on node {node:?}, which does not exist"))
            .evidence("Join that node again. If it is gone for good, restore its claims from a backup")
            .affects(index.active_pods_of(claim.id()));
        diagnosis.report(problem.shared().next(recovery_command(node)));
    }
}
