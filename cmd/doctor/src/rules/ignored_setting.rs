//! A setting is meant for a program that minik8s replaces, and has no effect.

use std::collections::{BTreeSet, HashSet};

use api::well_known::CUSTOM_DNS;
use shared::foreign::{Consumer, IGNORED_REASON, Subject};

use crate::{
    Cluster,
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let cluster = index.cluster;
    let tables = [&cluster.deployments, &cluster.daemon_sets, &cluster.stateful_sets];
    let knows_workloads = tables.iter().all(|table| table.covers(""));
    let running = tables.iter().flat_map(|table| table.iter()).filter(|it| it.spec.replicas != Some(0));
    let containers = running.flat_map(|it| &it.template().spec.containers);
    let installed: BTreeSet<Consumer> = containers.filter_map(|it| Consumer::of_image(&it.image)).collect();
    let custom_objects: HashSet<Id<'a>> = cluster.others.iter().map(View::id).collect();
    for object in cluster.objects().into_iter().filter(|object| !object.is_deleting()) {
        let id = object.id();
        for setting in subject(cluster, object, id.group()).foreign_settings() {
            let chart = Id { kind: "HelmChart", ..id };
            let is_known = match setting.consumer {
                Consumer::HelmChart if custom_objects.contains(&chart) => continue,
                Consumer::HelmChart => cluster.others.has_listed(chart.api_version, chart.kind),
                program if installed.contains(&program) => continue,
                Consumer::Program(_) => knows_workloads,
            };
            let cause = setting.cause();
            // The controller sees the consumers that this user cannot.
            if is_known || index.warnings(object).any(|it| it.reason == IGNORED_REASON && it.message.contains(&cause)) {
                diagnosis.report(Problem::new(id, cause).warning().evidence(setting.equivalent));
            }
        }
    }
    if !cluster.ignored_dns_directives.is_empty() {
        let (namespace, name) = CUSTOM_DNS;
        let problem = Problem::new(Id::core("ConfigMap", namespace, name), "Cluster DNS ignores part of the ConfigMap")
            .evidence(&cluster.ignored_dns_directives.join("; "))
            .evidence("Use forward, hosts, rewrite and template, or forward the zone to a name server of your own");
        diagnosis.report(problem.warning().next_edit());
    }
}

fn subject<'a>(cluster: &'a Cluster, object: &'a dyn View, group: &'a str) -> Subject<'a> {
    let Id { kind, namespace, name, .. } = object.id();
    let annotations = Some(&object.meta().annotations);
    let labels = Some(&object.meta().labels);
    let mut subject = Subject { group, kind, namespace, name, annotations, labels, ..Subject::default() };
    if kind == "IngressClass"
        && let Some(class) = cluster.ingress_classes.get(namespace, name)
    {
        subject.controller = &class.spec.controller;
    }
    if kind == "GatewayClass"
        && let Some(class) = cluster.gateway_classes.get(namespace, name)
    {
        subject.controller = &class.spec.controller;
    }
    if kind == "StorageClass"
        && let Some(class) = cluster.storage_classes.get(namespace, name)
    {
        subject.controller = &class.provisioner;
        subject.parameters = Some(&class.parameters);
    }
    subject
}
