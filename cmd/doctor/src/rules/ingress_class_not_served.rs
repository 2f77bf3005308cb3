//! A class of the built-in ingress has Ingresses, and no annotation that says where they are served, or one with an
//! address that no node has.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use api::net::{
    cidr::Cidr,
    ingress_class::{
        BUILT_IN_CLASS,
        listen::{self, Listen},
    },
};
use ingress_config::classes;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{
        View,
        network::{Class, Ingress},
    },
};

/// Every node has these, and reports neither.
const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut sharing: Vec<&Class> = Vec::new();
    for class in index.cluster.ingress_classes.live() {
        let ingresses = index.cluster.ingresses.live().filter(|it| index.serves(it));
        let ingresses = Vec::from_iter(ingresses.filter(|it| it.class().unwrap_or(BUILT_IN_CLASS) == class.name()));
        let settings = index.ingress_environment().classes.get(Some(class.name()));
        let Some(settings) = settings.filter(|_| !ingresses.is_empty()) else { continue };
        check_addresses(index, class, settings, &ingresses, diagnosis);
        match settings.listen {
            Err(reason) => {
                let problem = Problem::new(class.id(), "The Ingresses of the class are not served")
                    .evidence(&reason.message(class.name()))
                    .affects(ingresses.iter().map(|it| it.id()));
                diagnosis.report(problem.field("metadata.annotations").next(annotate(class, "source-ranges=CIDR")));
            }
            Ok(ref listen) if class.name() != BUILT_IN_CLASS && **listen == Listen::default() => sharing.push(class),
            Ok(_) => {}
        }
    }
    for class in sharing.iter().filter(|class| !class.metadata.annotations.contains_key(listen::ANNOTATION)) {
        let Some(other) = sharing.iter().find(|other| other.name() != class.name()) else { continue };
        let cause = format!("Every client of IngressClass {} also reaches this class's Ingresses", other.name());
        let problem = Problem::new(class.id(), cause)
            .evidence("If they are for other clients, give the class source-ranges=CIDR,... in place of default");
        diagnosis.report(problem.warning().next(annotate(class, "default")));
    }
}

/// Reports the `addresses=` of a class and its entry points that no node has.
fn check_addresses<'a>(
    index: &Index<'a>,
    class: &'a Class,
    settings: &classes::Class,
    ingresses: &[&'a Ingress],
    diagnosis: &mut Diagnosis<'a>,
) {
    let nodes = &index.cluster.nodes;
    let Some(own) = settings.listen.as_ref().ok().filter(|_| nodes.covers("") && !nodes.is_empty()) else { return };
    let ips: BTreeSet<IpAddr> = nodes.iter().flat_map(|node| node.interface_ips()).collect();
    let is_missing = |range: &&Cidr| !range.base().is_loopback() && !ips.iter().any(|ip| range.contains(*ip));
    let of_entry_points = settings.entry_points.iter();
    let of_entry_points =
        of_entry_points.filter_map(|(name, it)| Some((format!("{}{name}", listen::ENTRY_POINT_PREFIX), it.as_ref()?)));
    for (annotation, listen) in [(listen::ANNOTATION.to_owned(), own)].into_iter().chain(of_entry_points) {
        let missing = Vec::from_iter(listen.addresses.iter().filter(is_missing));
        if missing.is_empty() {
            continue;
        }
        let is_unreachable = |ingress: &&&Ingress| {
            let entry_points = index.settings(ingress).entry_points;
            entry_points.is_some_and(|it| !ips.iter().chain(&LOCALHOST).any(|ip| it.has_address(*ip)))
        };
        let is_total = missing.len() == listen.addresses.len();
        let unreachable = Vec::from_iter(ingresses.iter().filter(|_| is_total).filter(is_unreachable));
        let cause = format!("No node has an address in {}, so no Ingress is served there", text::list(missing.iter()));
        let problem = Problem::new(class.id(), cause)
            .evidence(&format!("The nodes' addresses: {}", text::list(ips.iter())))
            .evidence("Set addresses= to those of the machines' interfaces, and not to that of a router")
            .suspected_if(!nodes.iter().all(|node| node.reports_machine()))
            .warning_if(unreachable.is_empty())
            .affects(unreachable.iter().map(|ingress| ingress.id()));
        diagnosis.report(problem.field(format!("metadata.annotations[{annotation}]")).next_edit());
    }
}

fn annotate(class: &Class, value: &str) -> String {
    format!("kubectl annotate --overwrite ingressclass {} {}={value}", text::name(class.name()), listen::ANNOTATION)
}
