//! Selects pods by label. Replicas with equal labels form one group, so that a selector is evaluated once for them.

use std::collections::HashMap;

use api::meta::selector::{Operator, Selector};

use super::Index;
use crate::{
    graph::Id,
    views::{
        Labels, View,
        network::Service,
        pod::{Pod, PodSpec},
    },
};

/// Unfinished pods with the same owner and labels, or a workload's template, which stands for its future pods.
pub struct PodGroup<'a> {
    /// The workload, or a pod without one.
    pub id: Id<'a>,
    pub labels: &'a Labels,
    pub spec: &'a PodSpec,
    /// Empty for a template.
    pub pods: Vec<&'a Pod>,
    /// The position in [`PodGroups::all`].
    pub position: usize,
}

#[derive(Default)]
pub struct PodGroups<'a> {
    pub all: Vec<PodGroup<'a>>,
    /// By namespace, label key and value. An empty namespace or key stands for any.
    positions: HashMap<[&'a str; 3], Vec<usize>>,
}

impl<'a> PodGroups<'a> {
    pub fn new(index: &Index<'a>) -> PodGroups<'a> {
        let (mut groups, mut known) = (PodGroups::default(), HashMap::new());
        for workload in index.cluster.workloads().filter(|workload| index.owner(*workload).is_none()) {
            groups.add(workload.id(), &workload.template().metadata.labels, &workload.template().spec);
        }
        for pod in index.cluster.pods.iter().filter(|pod| !pod.is_finished()) {
            let (id, labels) = (index.top_owner(pod), &pod.metadata.labels);
            let position = *known.entry((id, labels)).or_insert_with(|| groups.add(id, labels, &pod.spec));
            groups.all[position].pods.push(pod);
        }
        groups
    }

    /// Selects in one namespace or, if that is empty, in all.
    pub fn select(&self, namespace: &str, selector: &Selector) -> Vec<&PodGroup<'a>> {
        self.select_first(namespace, selector, usize::MAX)
    }

    pub fn select_first(&self, namespace: &str, selector: &Selector, limit: usize) -> Vec<&PodGroup<'a>> {
        let required = selector.requirements().iter().filter_map(|requirement| match &requirement.operator {
            Operator::In(values) if values.len() == 1 => Some([namespace, &requirement.key, &values[0]]),
            _ => None,
        });
        let lists =
            required.chain([[namespace, "", ""]]).map(|key| self.positions.get(&key).map_or(&[][..], Vec::as_slice));
        let shortest = lists.min_by_key(|list| list.len()).unwrap_or_default();
        let candidates = shortest.iter().map(|position| &self.all[*position]);
        candidates.filter(|group| selector.matches(Some(group.labels))).take(limit).collect()
    }

    fn add(&mut self, id: Id<'a>, labels: &'a Labels, spec: &'a PodSpec) -> usize {
        let position = self.all.len();
        for (key, value) in labels.iter().map(|(key, value)| (key.as_str(), value.as_str())).chain([("", "")]) {
            for namespace in [id.namespace, ""] {
                self.positions.entry([namespace, key, value]).or_default().push(position);
            }
        }
        self.all.push(PodGroup { id, labels, spec, pods: Vec::new(), position });
        position
    }
}

impl<'a> Index<'a> {
    pub fn backends(&self, service: &Service) -> Vec<&PodGroup<'a>> {
        if !service.selects_pods() {
            return Vec::new();
        }
        self.groups.select(service.namespace(), &Selector::from_map(&service.spec.selector))
    }

    /// One ready pod of a Service, which stands for the others.
    pub fn ready_backend(&self, service: &Service) -> Option<(&PodGroup<'a>, &'a Pod)> {
        self.backends(service)
            .into_iter()
            .find_map(|group| Some((group, *group.pods.iter().find(|pod| pod.is_ready())?)))
    }

    /// Whether all pods and templates of a namespace are known.
    pub fn knows_groups(&self, namespace: &str) -> bool {
        self.cluster.pods.covers(namespace)
            && self.cluster.workload_tables().iter().all(|table| table.covers(namespace))
    }
}
