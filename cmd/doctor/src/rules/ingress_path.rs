//! A path of an Ingress does not match or rewrite as intended, or another Ingress gets its requests.

use std::collections::HashMap;

use ingress_config::{Annotations, HostPaths, HostRule};
use k8s_openapi::api::networking::v1 as networking;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{
        View,
        network::{HostPath, Ingress},
    },
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let served = index.cluster.ingresses.live().filter(|ingress| index.serves(ingress));
    let mut ingresses: Vec<_> = served.map(|ingress| (ingress, index.settings(ingress))).collect();
    // Of equal paths, the oldest wins.
    ingresses.sort_by_key(|(it, _)| (it.metadata.creation_timestamp, it.namespace(), it.name()));
    let typed: Vec<_> = ingresses.iter().map(|(ingress, _)| ingress.with_paths()).collect();
    let rules = typed.iter().zip(&ingresses).flat_map(|(typed, (_, settings))| HostRule::all(typed, settings));
    let host_paths = HostPaths::new(&Vec::from_iter(rules));
    let mut routes = Vec::new();
    for (typed, (ingress, settings)) in typed.iter().zip(&ingresses) {
        // In the order of `spec.paths`, except that a canary has none.
        let mut typed_paths =
            HostRule::all(typed, settings).flat_map(|rule| rule.paths.iter().map(move |path| (rule, path)));
        for path in ingress.spec.paths() {
            let typed = typed_paths.next();
            let pattern = typed.and_then(|(rule, path)| host_paths.pattern(&rule, path));
            let outranked_by = typed.and_then(|(rule, path)| host_paths.outranked_by(&rule, path));
            routes.push(Route { ingress, settings, path, pattern, outranked_by });
        }
    }
    let mut by_path = HashMap::<_, Vec<_>>::new();
    let mut paths_per_host = HashMap::<_, usize>::new();
    for route in routes.iter().filter(|route| route.settings.canary.is_none() && route.outranked_by.is_none()) {
        by_path.entry((route.path.host, route.path.path)).or_default().push(route);
        *paths_per_host.entry(route.path.host).or_default() += 1;
    }
    for route in &routes {
        let equal = by_path.get(&(route.path.host, route.path.path)).map_or(&[][..], Vec::as_slice);
        let is_alone = paths_per_host.get(route.path.host) == Some(&1);
        let problem = if route.settings.canary.is_some() {
            route.without_main(equal)
        } else if let Some(other) = route.outranked_by {
            Some(route.outranked(other))
        } else {
            route.shadowed(equal, diagnosis).or_else(|| route.unmatched(is_alone)).or_else(|| route.lossy_rewrite())
        };
        if let Some(problem) = problem {
            diagnosis.report(problem.next_edit());
        }
    }
}

struct Route<'s, 'a> {
    ingress: &'a Ingress,
    settings: &'s Annotations,
    path: HostPath<'a>,
    pattern: Option<String>,
    outranked_by: Option<&'s networking::Ingress>,
}

impl<'a> Route<'_, 'a> {
    fn problem(&self, cause: &str) -> Problem<'a> {
        let location = format!("The path is {:?}, and the host {:?}", self.path.path, self.path.host);
        Problem::new(self.ingress.id(), cause).evidence(&location).field(self.path.field("path"))
    }

    fn shadowed(&self, equal: &[&Self], diagnosis: &Diagnosis<'a>) -> Option<Problem<'a>> {
        let first = equal.iter().find(|it| {
            it.path.is_exact == self.path.is_exact && it.settings.guards.ports == self.settings.guards.ports
        })?;
        let is_harmless_or_reported = if first.ingress.namespace() == self.ingress.namespace() {
            first.path.backend == self.path.backend
        } else {
            // Unless the host is shared, `host-conflict` has explained one of them.
            [first.ingress, self.ingress].iter().any(|it| diagnosis.is_explained(it.id()))
        };
        if is_harmless_or_reported {
            return None;
        }
        let winner = if first.ingress.id() == self.ingress.id() {
            "an earlier rule".to_owned()
        } else {
            first.ingress.id().to_ref().to_string()
        };
        let problem = self.problem(&format!("A rule is shadowed by {winner}, which has the same host and path"));
        Some(problem.evidence(&format!("Its requests go to Service {} of that rule", first.path.service())))
    }

    fn outranked(&self, other: &networking::Ingress) -> Problem<'a> {
        let [namespace, name] = [&other.metadata.namespace, &other.metadata.name].map(|it| it.as_deref().unwrap_or(""));
        self.problem(&format!("A rule is shadowed by Ingress {namespace}/{name}, whose router.priority is higher"))
            .evidence("Remove the path, or raise its traefik.ingress.kubernetes.io/router.priority")
    }

    fn without_main(&self, equal: &[&Self]) -> Option<Problem<'a>> {
        let has_main = equal.iter().any(|it| it.ingress.namespace() == self.ingress.namespace());
        (!has_main).then(|| {
            self.problem("The canary gets no requests: no Ingress of its namespace has the same host and path")
        })
    }

    fn unmatched(&self, is_alone: bool) -> Option<Problem<'a>> {
        let HostPath { path, is_exact, .. } = self.path;
        let looks_like_pattern = ["*", ".+", "|", "[", "\\d"].iter().any(|part| path.contains(part));
        if let Some(pattern) = &self.pattern {
            return self.unintended_pattern(pattern, looks_like_pattern);
        }
        if looks_like_pattern {
            let problem = self.problem("A path has a wildcard or a regular expression, but is matched literally");
            let advice =
                "Use a plain Prefix path, or ImplementationSpecific with nginx.ingress.kubernetes.io/use-regex";
            return Some(problem.evidence(advice).suspected());
        }
        let redirects = self.settings.redirect.is_some() || self.settings.app_root.is_some();
        if !is_exact || !is_alone || redirects || self.ingress.spec.has_default_backend() {
            return None;
        }
        let problem = self
            .problem("The host's only path has the pathType Exact, so all paths below it return 404")
            .evidence("To serve them, use the pathType Prefix")
            .field(self.path.field("pathType"));
        Some(problem.warning().suspected().on_request_if(!path.ends_with('/')))
    }

    /// One `use-regex` or `rewrite-target` makes patterns of all paths of its host.
    fn unintended_pattern(&self, pattern: &str, looks_like_pattern: bool) -> Option<Problem<'a>> {
        const REASON: &str = "As in ingress-nginx, all paths of a host are regular expressions if one of its \
                              Ingresses has use-regex or rewrite-target";
        if !api::validation::regex::is_valid_pattern(pattern) {
            return Some(self.problem("A path is no RE2 regular expression, so its requests fail").evidence(REASON));
        }
        (self.path.is_exact && !looks_like_pattern && !self.path.path.ends_with('$')).then(|| {
            self.problem("A path with the pathType Exact also matches all paths that start with it")
                .evidence(REASON)
                .evidence("To match only the path, end it with $")
                .warning()
        })
    }

    fn lossy_rewrite(&self) -> Option<Problem<'a>> {
        let target = self.settings.rewrite_target.as_ref().filter(|_| !self.path.is_exact)?;
        let path = self.path.path;
        let groups = path.matches('(').count() - path.matches("(?:").count();
        let used =
            target.split('$').skip(1).filter_map(|rest| rest.trim_start_matches('{').get(..1)?.parse::<usize>().ok());
        let cause = match used.min() {
            Some(group) if group > groups => {
                format!("The rewrite-target uses ${group}, but a path has no such capture group")
            }
            None if target == "/" && !path.ends_with('$') => {
                "The rewrite-target has no capture group, so every request reaches the backend as /".to_owned()
            }
            _ => return None,
        };
        let advice = "To strip a prefix, use the path /PREFIX(/|$)(.*) and the rewrite-target /$2";
        Some(self.problem(&cause).evidence(advice).warning().suspected())
    }
}
