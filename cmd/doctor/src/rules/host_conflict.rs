//! An Ingress names a host that belongs to another namespace.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressClass;
use shared::ingress::hosts::{self, ANY_HOST, CONFLICT_REASON, HostOwners};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{View, network::Ingress},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let owners = index.built_in_ingress_class().map(|view| {
        let mut class = IngressClass::default();
        class.metadata.name = Some(view.name().to_owned());
        class.metadata.annotations = Some(view.metadata.annotations.clone());
        HostOwners::recorded(&[Arc::new(class)])
    });
    for ingress in index.cluster.ingresses.live().filter(|ingress| index.serves(ingress)) {
        let problem = match &owners {
            Some(owners) => from_record(ingress, owners),
            None => from_event(index, ingress),
        };
        if let Some(problem) = problem {
            diagnosis.report(problem.next_edit());
        }
    }
}

fn from_record<'a>(ingress: &'a Ingress, owners: &HostOwners) -> Option<Problem<'a>> {
    let typed = ingress.with_hosts_only();
    let hosts = hosts::ingress_hosts(&typed);
    let host = *owners.lost_hosts(&typed, &hosts).first()?;
    let owner = owners.conflict(ingress.namespace(), host)?;
    let cause = if host == ANY_HOST {
        format!("A rule or default backend names no host, and such requests go to the namespace {owner}")
    } else {
        format!("The host {host} belongs to the namespace {owner}")
    };
    Some(Problem::new(ingress.id(), cause).evidence(&hosts::conflict_message(host)))
}

/// For a user who cannot read the IngressClass. An Ingress that has lost all its hosts has no address.
fn from_event<'a>(index: &Index<'a>, ingress: &'a Ingress) -> Option<Problem<'a>> {
    let event = index.last_warning(ingress, &[CONFLICT_REASON])?;
    let problem = Problem::new(ingress.id(), "The hosts of the Ingress belong to another namespace");
    ingress.status.load_balancer.ingress.is_empty().then(|| problem.evidence(&event.message))
}
