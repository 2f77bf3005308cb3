//! Finds the clients that a Service is meant to have.

use std::collections::HashMap;

use crate::{
    graph::Id,
    index::{Index, PodGroup},
    views::View,
};

/// Pod groups, each with the Service port that it names.
type Clients<'g, 'a> = Vec<(&'g PodGroup<'a>, Option<u16>)>;

/// Finds the pods that have a Service's address in their environment or command.
pub fn by_service<'g, 'a>(index: &'g Index<'a>) -> HashMap<Id<'a>, Clients<'g, 'a>> {
    let mut clients = HashMap::<_, Clients<'g, 'a>>::new();
    for group in index.groups.all.iter().filter(|group| !group.pods.is_empty() && !group.spec.host_network) {
        for container in group.spec.all_containers() {
            let variables = container.env.iter().map(|variable| (&variable.value, variable.name.ends_with("HOST")));
            for (value, is_host) in
                variables.chain(container.command.iter().chain(&container.args).map(|it| (it, false)))
            {
                let words = value.split(|c: char| c.is_whitespace() || ",;=\"'".contains(c));
                for (service, port) in words.filter_map(|word| resolve(index, group.id.namespace, word, is_host)) {
                    clients.entry(service).or_default().push((group, port));
                }
            }
        }
    }
    clients
}

/// A bare word may equal a Service's name by chance, so it needs a scheme, a port or a namespace, unless `is_host`.
fn resolve<'a>(index: &Index<'a>, namespace: &str, word: &str, is_host: bool) -> Option<(Id<'a>, Option<u16>)> {
    let url = word.split_once("://").map(|(_, rest)| rest);
    let authority = url.unwrap_or(word).split('/').next()?.rsplit('@').next()?;
    let (host, port) = authority.split_once(':').map_or((authority, None), |(host, port)| (host, port.parse().ok()));
    let mut labels = host.split('.');
    let (name, explicit_namespace) = (labels.next()?, labels.next());
    let is_address = is_host || url.is_some() || port.is_some() || explicit_namespace.is_some();
    let service = index.cluster.services.get(explicit_namespace.unwrap_or(namespace), name)?;
    (is_address && labels.next().is_none_or(|label| label == "svc")).then_some((service.id(), port))
}
