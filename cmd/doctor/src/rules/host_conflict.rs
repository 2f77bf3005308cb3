//! An Ingress names a host that belongs to another namespace.

use ingress_config::hosts::{self, ANY_HOST, CONFLICT_REASON, CONFLICT_REPEAT_INTERVAL, HostOwners, Overlap};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{View, network::Ingress},
};

/// Allows for the controller's queue and for clocks that differ.
const REPEAT_MARGIN_SECONDS: i64 = 60;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let owners = index.built_in_ingress_class().map(|_| index.host_owners());
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        let problem = match &owners {
            Some(owners) => from_record(ingress, owners),
            None => from_event(index, ingress),
        };
        if let Some(problem) = problem {
            diagnosis.report(problem.field("spec.rules").next_edit());
        }
    }
}

fn from_record<'a>(ingress: &'a Ingress, owners: &HostOwners) -> Option<Problem<'a>> {
    let typed = ingress.with_hosts_only();
    let hosts = hosts::ingress_hosts(&typed);
    let host = *owners.lost_hosts(&typed, &hosts).first()?;
    let Overlap { namespace: owner, host: owned, entry } = owners.overlap(ingress.namespace(), host)?;
    let cause = if host == ANY_HOST {
        format!("A rule or default backend names no host, and such requests go to the namespace {owner}")
    } else if owned == host {
        format!("The host {host} belongs to the namespace {owner}")
    } else {
        format!("The host {host} overlaps with {owned}, which belongs to the namespace {owner}")
    };
    Some(Problem::new(ingress.id(), cause).evidence(&hosts::sharing_advice(&entry)))
}

/// For a user who cannot read the IngressClass.
fn from_event<'a>(index: &Index<'a>, ingress: &'a Ingress) -> Option<Problem<'a>> {
    let last = index.last_warning(ingress, &[CONFLICT_REASON])?;
    // An Ingress that has lost all its hosts has no address.
    if ingress.status.load_balancer.ingress.is_empty() {
        let problem = Problem::new(ingress.id(), "The hosts of the Ingress belong to another namespace");
        return Some(problem.evidence(&last.message));
    }
    // The conflict has ended if the Ingress has an address for its only host, if it no longer names the host, or if the
    // controller has not repeated the event.
    let named = hosts::ingress_hosts(&ingress.with_hosts_only());
    if named.len() == 1 {
        return None;
    }
    let max_age = CONFLICT_REPEAT_INTERVAL.as_secs().cast_signed() + REPEAT_MARGIN_SECONDS;
    let recent: Vec<_> = index.warnings(ingress).filter(|event| index.age(event.last_seen()) <= max_age).collect();
    named.iter().find_map(|host| {
        let message = hosts::conflict_message(host);
        let event = recent.iter().find(|event| event.message == message)?;
        let subject = if host == ANY_HOST { "A rule without a host".to_owned() } else { format!("The host {host}") };
        let problem = Problem::new(ingress.id(), format!("{subject} was refused in favor of another namespace"));
        let age = format!("This was last reported {} ago", index.elapsed(event.last_seen()));
        Some(problem.warning().evidence(&message).evidence(&age))
    })
}
