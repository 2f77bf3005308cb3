//! How the annotations of one Ingress change the paths of the others on its host. Pure, including its submodules.
//!
//! <https://kubernetes.github.io/ingress-nginx/user-guide/ingress-path-matching/>

mod priorities;
#[cfg(test)]
mod tests;
mod wildcards;

use std::collections::{BTreeMap, BTreeSet};

use client::object;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress};

use self::priorities::Priorities;
pub use self::wildcards::WildcardFallbacks;
use super::{
    Annotations, class_name,
    guards::{NGINX_PREFIX, PRIORITY_ANNOTATION},
};

/// A rule of an Ingress, for a host that its namespace may use.
#[derive(Clone, Copy)]
pub struct HostRule<'a> {
    pub ingress: &'a Ingress,
    pub settings: &'a Annotations,
    /// Empty for any host.
    pub host: &'a str,
    pub paths: &'a [HTTPIngressPath],
}

/// The rules that affect each other: those of one host, in the same separate class. Without a host, each namespace has
/// its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group<'a> {
    Host(&'a str, Option<&'a str>),
    AnyHostOf(&'a str, Option<&'a str>),
}

pub struct HostPaths<'a> {
    /// The hosts on which all paths are patterns, each with its `Exact` paths.
    with_patterns: BTreeMap<Group<'a>, BTreeSet<&'a str>>,
    priorities: Priorities<'a>,
}

impl<'a> HostRule<'a> {
    /// Returns the rules of an Ingress. A canary has no routes of its own.
    pub fn all(ingress: &'a Ingress, settings: &'a Annotations) -> impl Iterator<Item = HostRule<'a>> {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.filter(move |_| settings.canary.is_none()).map(move |rule| HostRule {
            ingress,
            settings,
            host: rule.host.as_deref().unwrap_or_default(),
            paths: rule.http.as_ref().map_or(&[][..], |http| &http.paths),
        })
    }

    fn group(&self) -> Group<'a> {
        let class = self.settings.separate_class.as_deref();
        if self.host.is_empty() {
            Group::AnyHostOf(object::namespace(self.ingress), class)
        } else {
            Group::Host(self.host, class)
        }
    }

    /// ingress-nginx would not have served it together with the host's other Ingresses.
    fn is_for_traefik(&self) -> bool {
        self.settings.has_middlewares || class_name(self.ingress).is_some_and(|class| class.contains("traefik"))
    }

    /// A `rewrite-target` that equals each location of the rule rewrites nothing. ingress-nginx adds the location `/a/`
    /// for the prefix `/a`, and `/` if `gets_root`.
    fn needs_patterns(&self, gets_root: bool) -> bool {
        let rewrites = |target: &String| {
            let differs =
                |path: &HTTPIngressPath| text(path) != target || path.path_type == "Prefix" && !target.ends_with('/');
            gets_root && target != "/" || self.paths.iter().any(differs)
        };
        let settings = self.settings;
        !self.is_for_traefik() && (settings.use_regex || settings.rewrite_target.as_ref().is_some_and(rewrites))
    }

    /// Whether one of the paths matches all requests.
    pub fn has_root(&self) -> bool {
        self.paths.iter().any(|path| !is_exact(path) && text(path) == "/")
    }
}

impl<'a> HostPaths<'a> {
    /// `rules` are ordered by the age of their Ingresses.
    pub fn new(rules: &[HostRule<'a>]) -> HostPaths<'a> {
        let mut with_root: BTreeSet<_> = rules.iter().filter(|rule| rule.has_root()).map(HostRule::group).collect();
        let mut with_patterns = BTreeMap::new();
        for rule in rules {
            // The oldest Ingress of a host gets the location `/`, unless one has that path.
            let gets_root = with_root.insert(rule.group());
            if rule.needs_patterns(gets_root) {
                with_patterns.insert(rule.group(), BTreeSet::new());
            }
        }
        for rule in rules {
            if let Some(exact) = with_patterns.get_mut(&rule.group()) {
                exact.extend(rule.paths.iter().filter(|path| is_exact(path)).map(text));
            }
        }
        HostPaths { with_patterns, priorities: Priorities::new(rules) }
    }

    /// Whether an Ingress may change the paths of others. It needs no parsing of the annotations.
    pub fn may_be_changed_by(ingress: &Ingress) -> bool {
        let mut names = ingress.metadata.annotations.iter().flatten().map(|(name, _)| name);
        names.any(|name| {
            name == PRIORITY_ANNOTATION
                || matches!(name.strip_prefix(NGINX_PREFIX), Some("use-regex" | "rewrite-target"))
        })
    }

    /// Returns the regular expression for a path, if it is one. It matches the start of a request's path.
    pub fn pattern(&self, rule: &HostRule<'a>, path: &'a HTTPIngressPath) -> Option<String> {
        let (text, has_own) = (text(path), rule.settings.has_patterns());
        let anchored = |pattern: &str| format!("(?i)^(?:{pattern})");
        if rule.is_for_traefik() {
            return (has_own && !is_exact(path)).then(|| anchored(text));
        }
        let exact_paths = self.with_patterns.get(&rule.group())?;
        if has_own || path.path_type != "Prefix" {
            return Some(anchored(text));
        }
        match text.trim_end_matches('/') {
            // It matches all requests either way.
            "" => None,
            // ingress-nginx leaves the path itself to the `Exact` one.
            trimmed if exact_paths.contains(text) => Some(anchored(&format!("{trimmed}/"))),
            // In Kubernetes, the prefix `/a/` includes `/a`.
            trimmed if trimmed != text => Some(anchored(&format!("{trimmed}(?:/|$)"))),
            _ => Some(anchored(text)),
        }
    }

    /// Returns the Ingress to which Traefik gives requests for this path, because its `router.priority` is higher. The
    /// path is then not served.
    pub fn outranked_by(&self, rule: &HostRule<'a>, path: &'a HTTPIngressPath) -> Option<&'a Ingress> {
        self.priorities.outranked_by(rule, path)
    }
}

fn text(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().unwrap_or_default()
}

fn is_exact(path: &HTTPIngressPath) -> bool {
    path.path_type == "Exact"
}
