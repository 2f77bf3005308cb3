//! Egress rules forget DNS. The built-in cluster DNS then answers only for the cluster's own names.

use api::components::Component;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    policies::Policies,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    if index.lacks_policy_engine() {
        return;
    }
    let policies = Policies::new(index);
    let has_dns_pods = index.is_disabled(Component::Dns);
    let is_node_filtered = !has_dns_pods && index.other_policy_engine().is_some();
    let cause = if has_dns_pods {
        "No egress rule allows DNS"
    } else if is_node_filtered {
        "No egress rule allows DNS: the CNI plugin enforces this policy, and no pod selector matches cluster DNS"
    } else {
        "No egress rule allows DNS: names outside the cluster do not resolve"
    };
    for group in index.groups.all.iter().filter(|it| !["Default", "None"].contains(&it.spec.dns_policy.as_str())) {
        let blocking = if is_node_filtered { policies.blocking_node_dns(group) } else { policies.blocking_dns(group) };
        let Some(policy) = blocking else { continue };
        let problem = Problem::new(policy.id(), cause)
            .evidence("Add the egress rule {ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]}");
        let problem = problem.warning().field("spec.egress").affects([group.id]).next_edit();
        // A pod that may connect to nothing needs no names.
        diagnosis.report(problem.on_request_if(policy.spec.egress.is_empty()));
    }
}
