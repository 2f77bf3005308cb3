//! Limits what the Ingresses of one namespace cost on every node. Pure.

use std::collections::{BTreeMap, BTreeSet};

use client::object;
use ingress_config::Annotations;
use k8s_openapi::api::networking::v1::Ingress;

/// Each takes about a kilobyte.
const MAX_PATHS: usize = 20_000;
/// Each is read again every 20 seconds.
const MAX_TLS_SECRETS: usize = 5_000;
/// Four times the limit of one Ingress.
const MAX_COPIED_BYTES: usize = 32 << 20;
/// The paths of Ingresses beyond a limit. They let a namespace exceed it a little without losing whole hosts.
const MAX_REFUSED_PATHS: usize = 1_000;

#[derive(Default)]
pub struct NamespaceLimits<'i>(BTreeMap<&'i str, Usage<'i>>);

#[derive(Default)]
struct Usage<'i> {
    paths: usize,
    refused_paths: usize,
    copied_bytes: usize,
    /// Also counts the Ingresses beyond a limit.
    parsed_bytes: usize,
    secrets: BTreeSet<&'i str>,
}

impl<'i> NamespaceLimits<'i> {
    /// Counts an Ingress, or returns the limit that it exceeds.
    pub fn admit(&mut self, ingress: &'i Ingress, annotations: &Annotations) -> Result<(), String> {
        let usage = self.0.entry(object::namespace(ingress)).or_default();
        usage.parsed_bytes += annotations.copied_bytes;
        let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
        let secrets = entries.filter_map(|entry| entry.secret_name.as_deref());
        let new_secrets: BTreeSet<&str> = secrets.filter(|name| !usage.secrets.contains(name)).collect();
        let paths = path_count(ingress);
        if usage.paths + paths > MAX_PATHS {
            return Err(format!("{MAX_PATHS} paths"));
        }
        if usage.secrets.len() + new_secrets.len() > MAX_TLS_SECRETS {
            return Err(format!("{MAX_TLS_SECRETS} TLS Secrets"));
        }
        if usage.copied_bytes + annotations.copied_bytes > MAX_COPIED_BYTES {
            return Err(format!("{} MiB of annotations, counted once for each path", MAX_COPIED_BYTES >> 20));
        }
        usage.paths += paths;
        usage.copied_bytes += annotations.copied_bytes;
        usage.secrets.extend(new_secrets);
        Ok(())
    }

    /// Whether the namespace is so far beyond its limit that its Middlewares are no longer worth translating. A short
    /// annotation can name large ones.
    pub fn is_exhausted(&self, ingress: &Ingress) -> bool {
        self.0.get(object::namespace(ingress)).is_some_and(|usage| usage.parsed_bytes > 2 * MAX_COPIED_BYTES)
    }

    /// Counts an Ingress that exceeds a limit. Returns whether there is room for a refusing route for each path.
    pub fn admit_refused(&mut self, ingress: &'i Ingress) -> bool {
        let usage = self.0.entry(object::namespace(ingress)).or_default();
        let total = usage.refused_paths + path_count(ingress);
        let has_room = total <= MAX_REFUSED_PATHS;
        if has_room {
            usage.refused_paths = total;
        }
        has_room
    }
}

/// A default backend counts as a path. So does a rule without paths, which may have redirects.
fn path_count(ingress: &Ingress) -> usize {
    let Some(spec) = &ingress.spec else { return 0 };
    let of_rules = spec.rules.iter().flatten().map(|rule| rule.http.as_ref().map_or(0, |http| http.paths.len()).max(1));
    of_rules.sum::<usize>() + usize::from(spec.default_backend.is_some())
}
