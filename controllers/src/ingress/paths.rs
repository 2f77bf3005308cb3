//! Warns about the paths of an Ingress that nodes do not serve. Pure.

use std::{collections::BTreeSet, sync::Arc};

use client::{Key, object};
use ingress_config::{Annotations, HostPaths, HostRule, MAX_NAMESPACE_PATTERN_BYTES, is_served};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};

use super::IngressContext;
use crate::framework::plan::EventNote;

/// An Ingress can have thousands of invalid paths.
const MAX_EVENTS: usize = 16;
/// The other Ingresses of the hosts are parsed for each reconcile.
const MAX_NEIGHBORS: usize = 256;

pub fn warnings(ingress: &Ingress, settings: &Annotations, context: &IngressContext<'_>) -> Vec<EventNote> {
    let IngressContext { ingresses, namespace_size, classes, owners, environment, .. } = context;
    let neighbors = neighbors(ingress, settings, ingresses, classes);
    if neighbors.is_empty() && !settings.has_patterns() {
        return Vec::new();
    }
    let neighbors = Vec::from_iter(neighbors.into_iter().map(|it| (it, Annotations::in_environment(it, environment))));
    let may_use =
        |rule: &HostRule<'_>| rule.host.is_empty() || owners.grants(object::namespace(rule.ingress), rule.host);
    let own = Vec::from_iter(HostRule::all(ingress, settings).filter(may_use));
    let others = neighbors.iter().flat_map(|(other, settings)| HostRule::all(other, settings)).filter(may_use);
    let mut rules = Vec::from_iter(others.chain(own.iter().copied()));
    rules.sort_by_key(|rule| &rule.ingress.metadata.creation_timestamp);
    let host_paths = HostPaths::new(&rules);

    // Compiling is slow, so the Ingresses of a namespace share its limit equally. Once an Ingress has used its share,
    // its remaining patterns are not checked.
    let mut bytes_left = MAX_NAMESPACE_PATTERN_BYTES / (*namespace_size).max(1);
    let mut warnings = Vec::new();
    for (rule, path) in own.iter().flat_map(|rule| rule.paths.iter().map(move |path| (rule, path))) {
        let text = path.path.as_deref().unwrap_or_default();
        if let Some(other) = host_paths.outranked_by(rule, path) {
            let message = format!(
                "The path {text:.200} is not served: the Ingress {} has a higher router.priority for its requests",
                Key::of(other)
            );
            warnings.push(EventNote::warning("ShadowedPath", message));
        } else if let Some(pattern) = host_paths.pattern(rule, path).filter(|_| bytes_left > 0) {
            let (compiled, bytes) = settings.pattern_budget().compile_and_measure(&pattern);
            bytes_left = bytes_left.saturating_sub(bytes);
            if compiled.is_none() {
                let message = format!(
                    "Requests for the path {text:.200} are refused: the host's paths are regular expressions, and it \
                     is too large, or not one of RE2 (no lookahead)"
                );
                warnings.push(EventNote::warning("InvalidPath", message));
            }
        }
        if warnings.len() == MAX_EVENTS {
            break;
        }
    }
    warnings
}

/// Returns the other Ingresses that may decide on the paths of this one.
fn neighbors<'a>(
    ingress: &Ingress,
    settings: &Annotations,
    ingresses: &'a [Arc<Ingress>],
    classes: &[Arc<IngressClass>],
) -> Vec<&'a Ingress> {
    let hosts: BTreeSet<&str> = HostRule::all(ingress, settings).map(|rule| rule.host).collect();
    let is_neighbor = |other: &&Ingress| {
        let is_in_namespace = object::namespace(*other) == object::namespace(ingress);
        let is_related =
            |host: &str| hosts.contains(host) || is_in_namespace && (host.is_empty() || host.starts_with('*'));
        (settings.priority.is_some() || HostPaths::may_be_changed_by(other))
            && super::rules(other).any(|rule| is_related(rule.host.as_deref().unwrap_or_default()))
            && !(is_in_namespace && object::name(*other) == object::name(ingress))
            && is_served(other, classes)
    };
    ingresses.iter().map(Arc::as_ref).filter(is_neighbor).take(MAX_NEIGHBORS).collect()
}
