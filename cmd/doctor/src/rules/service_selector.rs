//! A Service selects no pod, and no workload would create one for it.

use api::{
    meta::selector::Selector,
    well_known::{POD_INDEX_LABEL, POD_NAME_LABEL},
};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{Labels, View},
};

/// Labels that a StatefulSet adds to each pod, and that its template therefore lacks.
const PER_POD_LABELS: [&str; 2] = [POD_NAME_LABEL, POD_INDEX_LABEL];
/// Bounds the search for the labels that were meant.
const MAX_CANDIDATES: usize = 100;
/// Two swapped letters are two edits.
const MAX_TYPO_DISTANCE: usize = 2;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let api_backends = index.api_server_backends();
    for service in index.cluster.services.live().filter(|service| service.selects_pods()) {
        let (namespace, selector) = (service.namespace(), &service.spec.selector);
        let of_template = selector.iter().filter(|(key, _)| !PER_POD_LABELS.contains(&key.as_str()));
        let is_per_pod = of_template.clone().next().is_none();
        if is_per_pod || !index.groups.select_first(namespace, &Selector::from_map(of_template), 1).is_empty() {
            continue;
        }
        let is_routed = !index.routes_to(service).is_empty();
        // Operators keep Services for roles that no pod has at the moment, such as a database's replicas.
        if service.controller().is_some() && !is_routed {
            continue;
        }
        let candidates = index.groups.select_first(namespace, &Selector::everything(), MAX_CANDIDATES);
        let closest = candidates
            .iter()
            .map(|group| (distance(selector, group.labels), group))
            .min_by_key(|(distance, group)| (group.id.name != service.name(), *distance));
        let is_typo =
            closest.is_some_and(|(distance, group)| distance <= MAX_TYPO_DISTANCE || group.id.name == service.name());
        let is_certain = index.knows_groups(namespace) || is_typo && index.cluster.pods.covers(namespace);
        // Without a typo to show, the finding about the webhook or APIService says more.
        if !is_certain || !is_typo && api_backends.contains(&service.id()) {
            continue;
        }
        let evidence = closest.map_or("The namespace has no pods or workloads".to_owned(), |(_, group)| {
            format!(
                "The closest match is {} {}, with the pod labels {:?}",
                group.id.kind,
                group.id.name,
                text::labels(group.labels)
            )
        });
        let mut problem =
            Problem::new(service.id(), format!("The selector {} matches no pods", text::labels(selector)));
        if let Some(group) = index.groups.select_first("", &Selector::from_map(selector), 1).first() {
            problem = problem.evidence(&format!(
                "It matches {} {}/{}, but a Service selects pods only in its own namespace",
                group.id.kind, group.id.namespace, group.id.name
            ));
        }
        diagnosis.report(problem.warning_if(!is_typo && !is_routed).evidence(&evidence).next_edit());
    }
}

/// The edits that would make the selector match.
fn distance(selector: &Labels, labels: &Labels) -> usize {
    let edits = |(key, value): (&String, &String)| match labels.get(key) {
        Some(actual) => text::edit_distance(value, actual),
        None => {
            let similar = labels.iter().filter(|(_, actual)| *actual == value);
            similar.map(|(actual, _)| text::edit_distance(key, actual)).min().unwrap_or(key.len() + value.len())
        }
    };
    selector.iter().map(edits).sum()
}
