//! A node has dropped packets that were evidently wanted. This runs before the rules about the pods that fail for it.

use std::{collections::HashMap, net::IpAddr};

use api::cluster_api::observations::PolicyDrop;

use super::{blocked, suffers};
use crate::{
    diagnosis::{Diagnosis, Problem},
    explain::log::Line,
    index::{Index, PodContainer, RECENT_SECONDS},
    policies::{Connection, Policies},
    text,
    views::{Time, View, network::Service, pod::Pod},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    if index.cluster.observations.pods.iter().all(|pod| pod.policy_drops.is_empty()) {
        return;
    }
    let policies = Policies::new(index);
    let mut pods: Vec<_> = index.pods.iter().copied().filter(|pod| !pod.spec.host_network).collect();
    // A failed pod still shows its address, so one that runs with it must come later.
    pods.sort_by_key(|pod| !pod.is_finished());
    let by_ip: HashMap<IpAddr, &Pod> =
        pods.iter().filter_map(|pod| Some((pod.status.pod_ip.parse().ok()?, *pod))).collect();
    for pod in pods {
        let drops = index.observed(pod).into_iter().flat_map(|it| &it.policy_drops);
        for drop in drops.filter(|drop| index.age(Time(drop.seen.last)) < RECENT_SECONDS) {
            // An address may have passed to a newer pod.
            let peer = by_ip.get(&drop.peer).copied().filter(|it| it.metadata.creation_timestamp.0 <= drop.seen.last);
            if let Some(problem) = explain(index, &policies, pod, peer, drop) {
                diagnosis.report(problem.next_edit());
            }
        }
    }
}

fn explain<'a>(
    index: &Index<'a>,
    policies: &Policies<'_, 'a>,
    pod: &'a Pod,
    peer: Option<&'a Pod>,
    drop: &'a PolicyDrop,
) -> Option<Problem<'a>> {
    let (client, server) = if drop.egress { (Some(pod), peer) } else { (peer, Some(pod)) };
    let is_configured = |service: &'a Service| {
        client.is_some_and(|client| index.all_clients_of(service).any(|(group, _)| group.id == index.top_owner(client)))
    };
    let service = server.and_then(|server| services_of(index, server, drop).max_by_key(|it| is_configured(it)));
    let connection = Connection {
        is_egress: drop.egress,
        local: index.group_of(pod)?,
        peer: peer.and_then(|peer| index.group_of(peer)),
        peer_ip: Some(drop.peer),
        service,
        port: drop.port,
        protocol: &drop.protocol,
    };
    // The policy may have been fixed since, or the peer's address had not reached the node yet.
    let policy = policies.blocking(connection)?;
    let (problem, is_mistake) = blocked(index, policies, policy, connection);
    let name = |end: Option<&Pod>| {
        end.map_or(drop.peer.to_string(), |it| format!("{} ({})", it.id().to_ref(), text::labels(&it.metadata.labels)))
    };
    let evidence = format!(
        "Packets from {} to port {}/{} of {} were dropped, the last {}",
        name(client),
        drop.port,
        drop.protocol,
        name(server),
        text::ago(drop.seen.last, index.cluster.now)
    );
    let problem = problem.evidence(&evidence).affects(service.map(View::id));
    let Some(client) = client else {
        let is_exposed = service.is_some_and(|it| matches!(it.spec.r#type.as_str(), "NodePort" | "LoadBalancer"));
        let has_ip_block = policy.spec.ingress.iter().flat_map(|rule| &rule.peers).any(|peer| peer.ip_block.is_some());
        let advice = "External clients need an ipBlock, and keep their address only with externalTrafficPolicy: Local";
        return is_exposed.then(|| problem.evidence(advice).suspected().warning().on_request_if(has_ip_block));
    };
    let owner = index.top_owner(client);
    let problem = problem.seen_by(owner);
    let is_wanted =
        is_mistake || service.is_some_and(is_configured) || server.is_some_and(|it| index.top_owner(it) == owner);
    let suffers = suffers(index, client);
    Some(if is_mistake || suffers && (is_wanted || logs_symptom(index, client)) {
        problem.affects(index.group_of(client)?.members().map(View::id)).suspected_if(!is_wanted)
    } else {
        // To block what a pod attempts is what a policy is for.
        problem.affects([client.id(), owner]).suspected().warning().on_request_if(!suffers && !is_wanted)
    })
}

fn services_of<'a>(index: &Index<'a>, pod: &'a Pod, drop: &PolicyDrop) -> impl Iterator<Item = &'a Service> {
    index.cluster.services.in_namespace(pod.namespace()).filter(move |service| {
        service.selects(&pod.metadata.labels)
            && service.spec.ports.iter().any(|port| pod.port_number(&port.target(), &port.protocol) == Some(drop.port))
    })
}

fn logs_symptom(index: &Index<'_>, pod: &Pod) -> bool {
    let mut last_lines = PodContainer::all(pod).filter_map(|it| index.log(&it.log()).lines().next_back());
    last_lines.any(|line| Line::new(line).is_about_connection())
}
