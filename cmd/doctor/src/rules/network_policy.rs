//! NetworkPolicies block traffic that is evidently wanted. Isolation as such is their purpose, and is not reported.

mod clients;

use api::meta::selector::Selector;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::{Index, PodGroup},
    policies::{Destination, Policies, allows_port},
    text,
    views::{
        Labels, View,
        network::{NetworkPolicy, PolicyPeer, Service, ServicePort},
        pod::Pod,
    },
};

/// A peer that selects more pod groups than this is assumed to admit one of them.
const MAX_CLIENTS: usize = 200;
/// The built-in ingress counts as a pod of `kube-system` with these labels.
const INGRESS_LABELS: [(&str, &str); 2] = [("minik8s.io/component", "ingress"), ("app.kubernetes.io/name", "traefik")];

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    if index.cluster.network_policies.is_empty() || index.lacks_policy_engine() {
        return;
    }
    let policies = Policies::new(index);
    let (clients, api_backends) = (clients::by_service(index), index.api_server_backends());
    // The API server connects from the pod's own node, which no policy blocks.
    for service in index.cluster.services.live().filter(|service| !api_backends.contains(&service.id())) {
        let Some((group, pod)) = index.ready_backend(service) else { continue };
        let ingress_labels = INGRESS_LABELS.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let target = Target { index, policies: &policies, service, group, pod, ingress_labels };
        let clients = clients.get(&service.id()).map_or(&[][..], Vec::as_slice);
        let blocked: Vec<_> =
            clients.iter().filter_map(|(client, port)| target.blocked_client(client, *port)).collect();
        let general = if blocked.is_empty() { target.blocked_for_all() } else { None };
        for problem in blocked.into_iter().chain(general.or_else(|| target.blocked_route())) {
            diagnosis.report(problem.affects([service.id()]).next_edit());
        }
    }
}

/// A Service, and the pod that stands for its endpoints.
struct Target<'g, 'a> {
    index: &'g Index<'a>,
    policies: &'g Policies<'g, 'a>,
    service: &'a Service,
    group: &'g PodGroup<'a>,
    pod: &'a Pod,
    ingress_labels: Labels,
}

impl<'g, 'a> Target<'g, 'a> {
    fn destination(&self, port: &'a ServicePort) -> Option<Destination<'g, 'a>> {
        let Target { group, pod, .. } = *self;
        Some(Destination {
            group,
            pod,
            port: pod.port_number(&port.target(), &port.protocol)?,
            protocol: &port.protocol,
        })
    }

    fn blocked_client(&self, client: &PodGroup<'a>, number: Option<u16>) -> Option<Problem<'a>> {
        let ports = self.service.spec.ports.iter().filter(|port| number.is_none_or(|number| number == port.port));
        let mut blocked = None;
        for to in ports.filter_map(|port| self.destination(port)).filter(|_| client.id != self.group.id) {
            let egress = self.policies.blocking_egress(client, to).map(|policy| (policy, "egress", to));
            let ingress =
                || Some((self.policies.blocking_ingress(client.id.namespace, client.labels, to)?, "ingress", to));
            blocked = Some(egress.or_else(ingress)?);
        }
        let (policy, direction, to) = blocked?;
        let cause = format!(
            "The NetworkPolicy blocks clients of Service {}: no {direction} rule allows them",
            self.service.name()
        );
        let evidence = format!(
            "{} names the Service in its environment or command, and has the pod labels {:?}",
            client.id.to_ref(),
            text::labels(client.labels)
        );
        Some(self.problem(policy, cause, to).evidence(&evidence).affects(client.pods.iter().map(|pod| pod.id())))
    }

    /// A node always reaches its own pods, so this matters only with several nodes.
    fn blocked_route(&self) -> Option<Problem<'a>> {
        let routes = self.index.routes_to(self.service).iter().filter(|_| self.index.cluster.nodes.iter().len() > 1);
        routes.filter(|backend| backend.is_built_in(self.index)).find_map(|backend| {
            let to = self.destination(backend.service_port(self.service)?)?;
            let policy = self.policies.blocking_ingress("kube-system", &self.ingress_labels, to)?;
            let cause =
                format!("The NetworkPolicy blocks the ingress of other nodes from Service {}", self.service.name());
            Some(
                self.problem(policy, cause, to)
                    .evidence("Allow the namespaceSelector kubernetes.io/metadata.name=kube-system"),
            )
        })
    }

    fn blocked_for_all(&self) -> Option<Problem<'a>> {
        let ports: Vec<_> = self.service.spec.ports.iter().filter_map(|port| self.destination(port)).collect();
        let first = *ports.first().filter(|_| self.service.spec.cluster_ip != "None")?;
        let isolating = self.policies.isolating(first);
        let mut culprit = *isolating.iter().min_by_key(|policy| policy.spec.ingress.is_empty())?;
        let (mut reason, mut is_certain) = (format!("no ingress rule allows port {}", first.port), true);
        for (policy, rule) in isolating.iter().flat_map(|policy| policy.spec.ingress.iter().map(|rule| (*policy, rule)))
        {
            for to in ports.iter().filter(|to| allows_port(rule, **to)) {
                rule.peers.first()?;
                for peer in &rule.peers {
                    // The clients may not be deployed yet.
                    (culprit, reason, is_certain) = (policy, format!("its peer {peer} matches no pods"), false);
                    for client in self.clients_of(policy, peer)? {
                        culprit = self.policies.blocking_egress(client, *to)?;
                        reason = "no egress rule lets its clients connect".to_owned();
                    }
                }
            }
        }
        let cause = format!("The NetworkPolicy blocks all pods from Service {}: {reason}", self.service.name());
        Some(self.problem(culprit, cause, first).warning_if(!is_certain))
    }

    /// The pod groups that a peer selects. `None` if it may admit other clients too.
    fn clients_of(&self, policy: &NetworkPolicy, peer: &PolicyPeer) -> Option<Vec<&'g PodGroup<'a>>> {
        let namespace = if peer.namespace_selector.is_some() { "" } else { policy.namespace() };
        let everything = Selector::everything();
        let selector = peer.pod_selector.as_ref().map_or(&everything, |selector| &selector.0);
        let mut clients = self.index.groups.select_first(namespace, selector, MAX_CLIENTS);
        if clients.len() == MAX_CLIENTS
            || !self.index.knows_groups(namespace)
            || self.policies.selects(policy, peer, "kube-system", &self.ingress_labels)
        {
            return None;
        }
        clients.retain(|client| self.policies.selects(policy, peer, client.id.namespace, client.labels));
        Some(clients)
    }

    fn problem(&self, policy: &'a NetworkPolicy, cause: String, to: Destination<'_, 'a>) -> Problem<'a> {
        let evidence = format!(
            "The Service leads to port {}/{} of pods with the labels {:?}",
            to.port,
            to.protocol,
            text::labels(&self.service.spec.selector)
        );
        Problem::new(policy.id(), cause).evidence(&evidence)
    }
}
