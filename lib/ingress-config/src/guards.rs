//! Guards: annotations by which other ingress controllers restrict access. Nodes enforce those that limit an Ingress to
//! HTTP or HTTPS, and those that have a translation. Pure, including its submodules.
//!
//! Any other annotation of an ingress controller makes the Ingress fail closed, unless it is known to be harmless.

pub(super) mod harmless;
#[cfg(test)]
mod tests;
pub(super) mod translations;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use api::net::middleware;
use client::Key;
use k8s_openapi::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use shared::{
    foreign::ingress_annotations::{IGNORE_ANNOTATIONS, setting_name},
    views,
};

use self::{harmless::is_harmless, translations::translate};
use super::{
    acme::REQUEST_ANNOTATION,
    edits::quote,
    entry_points,
    equivalents::{counterpart, equivalent},
    nginx_annotations::is_implemented,
};

pub(super) const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
pub(super) const TRAEFIK_PREFIX: &str = "traefik.ingress.kubernetes.io/";
pub(super) const PRIORITY_ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.priority";

/// Each reported annotation becomes an event, and an Ingress can have thousands.
const MAX_REPORTED: usize = 16;

const UNKNOWN_EFFECT: &str = "may restrict access, and minik8s cannot enforce it";

/// The entries of [`IGNORE_ANNOTATIONS`].
pub(super) type Skipped<'i> = BTreeSet<&'i str>;

/// The annotations of an object that are neither empty nor ignored, by their full names.
pub(super) type EffectiveAnnotations<'i> = BTreeMap<&'i str, &'i str>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guards {
    pub ports: Ports,
    /// If there is any, the Ingress refuses all requests.
    pub unenforced: Vec<Unenforced>,
    /// Annotations of ingress controllers that are not implemented, and do not decide who has access.
    pub ignored: Vec<String>,
    /// The same for Middlewares, each with its type.
    pub ignored_middlewares: Vec<(Key, String)>,
    /// A sentence for each directive or field that has no effect.
    pub ignored_parts: Vec<String>,
    /// Annotations of other controllers that apply as their counterparts of ingress-nginx do.
    pub translated: Vec<String>,
}

/// The ports on which an Ingress is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    pub http: bool,
    pub https: bool,
}

/// A guard that nodes cannot enforce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unenforced {
    /// `None` if the Ingress as a whole is at fault.
    pub annotation: Option<String>,
    pub cause: Cause,
}

/// Why an annotation cannot be enforced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The end of a sentence about the annotation.
    pub reason: Cow<'static, str>,
    /// The entry of [`IGNORE_ANNOTATIONS`] that is advised. It never stands for a restriction that nodes can enforce.
    pub skip: Option<String>,
}

pub(super) fn skipped(metadata: &ObjectMeta) -> Skipped<'_> {
    let list = metadata.annotations.as_ref().and_then(|annotations| annotations.get(IGNORE_ANNOTATIONS));
    list.into_iter().flat_map(|list| list.split(',')).map(str::trim).collect()
}

/// The annotations that are neither empty nor listed in [`IGNORE_ANNOTATIONS`].
pub(super) fn effective_annotations(metadata: &ObjectMeta) -> EffectiveAnnotations<'_> {
    let ignored = skipped(metadata);
    let annotations = metadata.annotations.iter().flatten();
    // Trim only after filtering, so that a value of only white space still counts as set: a template may have rendered
    // an empty allowlist.
    let effective = annotations.filter(|(name, value)| !value.is_empty() && !ignored.contains(name.as_str()));
    effective.map(|(name, value)| (name.as_str(), value.trim())).collect()
}

/// The guards on a Service. Traefik, HAProxy and Kong apply them to every Ingress that has the Service as a backend.
pub fn service_guards(service: &Service) -> Vec<Unenforced> {
    let mut guards = Guards::default();
    for (annotation, value) in effective_annotations(&service.metadata) {
        let Some(name) = setting_name(annotation) else { continue };
        // Charts often give all their objects the same annotations. No controller reads these from a Service.
        let is_unread = annotation.starts_with(NGINX_PREFIX)
            || annotation.starts_with("nginx.org/")
            || translate(annotation, value).is_some() && !name.starts_with("limit-");
        if !is_unread && !is_harmless(annotation, name, value) {
            guards.fail_closed(annotation, UNKNOWN_EFFECT);
        }
    }
    guards.unenforced
}

/// Returns whether a cached Service has any [`service_guards`].
pub fn has_access_restriction(service: &views::service::Service) -> bool {
    let has_guards = |annotated: &Service| !service_guards(annotated).is_empty();
    service.ingress_annotations.as_ref().is_some_and(|annotations| annotations.restricts_access(has_guards))
}

/// Parses `router.priority`. Zero stands for the default.
pub(super) fn priority(annotations: &EffectiveAnnotations<'_>) -> Option<i64> {
    annotations.get(PRIORITY_ANNOTATION)?.parse().ok().filter(|priority| *priority != 0)
}

/// Describes an entry of [`Guards::ignored`], with its equivalent.
fn ignored_message(annotation: &str) -> String {
    let effect = if requests_certificate(annotation) { "orders no certificate" } else { "has no effect" };
    let advice = equivalent(annotation).unwrap_or_else(|| "minik8s has no equivalent".to_owned());
    format!("The annotation {annotation} {effect}. {advice}")
}

impl Guards {
    pub(super) fn from_annotations(annotations: &EffectiveAnnotations<'_>) -> Guards {
        let mut guards = Guards::default();
        for (annotation, value) in annotations {
            // Traefik reads names in any case.
            let lowercase = annotation.to_ascii_lowercase();
            match allowed_ports(&lowercase, value) {
                Some(Ok(ports)) => guards.limit_ports(annotation, ports),
                Some(Err(reason)) => guards.fail_closed(annotation, reason),
                None if *annotation == middleware::ANNOTATION || lowercase == entry_points::ANNOTATION => {}
                None if *annotation == PRIORITY_ANNOTATION && value.parse::<i64>().is_ok() => {}
                None => guards.classify(annotation, value),
            }
            if requests_certificate(&lowercase) && annotations.get(REQUEST_ANNOTATION) != Some(&"true") {
                guards.ignore(annotation);
            }
        }
        let allowlist = |name: &str| annotations.get(format!("{NGINX_PREFIX}{name}-source-range").as_str());
        if allowlist("allowlist").zip(allowlist("whitelist")).is_some_and(|(new, old)| new != old) {
            let annotation = format!("{NGINX_PREFIX}whitelist-source-range");
            guards.refuse(Some(&annotation), "differs from allowlist-source-range");
        }
        guards
    }

    /// Refuses the Ingress, with the advice to ignore the annotation.
    fn fail_closed(&mut self, annotation: &str, reason: &'static str) {
        self.refuse(Some(annotation), Cause { reason: reason.into(), skip: Some(annotation.to_owned()) });
    }

    pub(super) fn refuse(&mut self, annotation: Option<&str>, cause: impl Into<Cause>) {
        if self.unenforced.len() < MAX_REPORTED {
            self.unenforced.push(Unenforced { annotation: annotation.map(str::to_owned), cause: cause.into() });
        }
    }

    pub(super) fn limit_ports(&mut self, annotation: &str, allowed: Ports) {
        let ports = Ports { http: self.ports.http && allowed.http, https: self.ports.https && allowed.https };
        if ports.http || ports.https {
            self.ports = ports;
        } else {
            self.fail_closed(annotation, "excludes the only port that another annotation allows");
        }
    }

    /// Records an annotation as an unenforced guard or as ignored, unless it is implemented.
    fn classify(&mut self, annotation: &str, value: &str) {
        let Some(name) = setting_name(annotation) else { return };
        if annotation.starts_with(NGINX_PREFIX) && is_implemented(name) {
            return;
        }
        if translate(annotation, value).is_some() {
            self.translated.extend((self.translated.len() < MAX_REPORTED).then(|| annotation.to_owned()));
        } else if is_harmless(annotation, name, value) {
            self.ignore(annotation);
        } else if counterpart(annotation).is_some() {
            self.refuse(Some(annotation), "may restrict access, and minik8s does not read it");
        } else {
            self.fail_closed(annotation, UNKNOWN_EFFECT);
        }
    }

    /// Describes what has no effect.
    pub fn ignored_messages(&self) -> impl Iterator<Item = String> {
        let describe =
            |(key, kind): &(Key, String)| format!("The Middleware {key} has no effect: minik8s has no {kind}");
        let annotations = self.ignored.iter().map(|annotation| ignored_message(annotation));
        annotations.chain(self.ignored_middlewares.iter().map(describe)).chain(self.ignored_parts.iter().cloned())
    }

    pub(super) fn ignore_part(&mut self, sentence: String) {
        if self.ignored_parts.len() < MAX_REPORTED && !self.ignored_parts.contains(&sentence) {
            self.ignored_parts.push(sentence);
        }
    }

    pub(super) fn ignore_middleware(&mut self, key: &Key, kind: &str) {
        if self.ignored_middlewares.len() < MAX_REPORTED {
            self.ignored_middlewares.push((key.clone(), kind.to_owned()));
        }
    }

    fn ignore(&mut self, annotation: &str) {
        if self.ignored.len() < MAX_REPORTED {
            self.ignored.push(annotation.to_owned());
        }
    }
}

/// Whether Traefik would order a certificate. It also serves such an Ingress only with TLS.
fn requests_certificate(annotation: &str) -> bool {
    let name = annotation.strip_prefix(TRAEFIK_PREFIX).unwrap_or_default();
    name == "router.tls.certresolver" || name.starts_with("router.tls.domains")
}

/// The ports that an annotation allows, or `None` if it is not about ports.
fn allowed_ports(annotation: &str, value: &str) -> Option<Result<Ports, &'static str>> {
    let ports_from_names = |http: [&str; 2], https: [&str; 2], reason: &'static str| {
        let contains_any = |names: [&str; 2]| value.split(',').any(|item| names.contains(&item.trim()));
        Some(Ports { http: contains_any(http), https: contains_any(https) })
            .filter(|ports| ports.http || ports.https)
            .ok_or(reason)
    };
    let flag = || value.to_lowercase().parse::<bool>().map_err(|_| "must be true or false");
    Some(match (annotation, annotation.strip_prefix(TRAEFIK_PREFIX)) {
        (_, Some("router.tls")) => flag().map(|has_tls| Ports { http: !has_tls, https: true }),
        _ if requests_certificate(annotation) => Ok(Ports { http: false, https: true }),
        ("konghq.com/protocols", _) => {
            ports_from_names(["http", "grpc"], ["https", "grpcs"], "names neither http nor https")
        }
        ("kubernetes.io/ingress.allow-http", _) => flag().map(|http| Ports { http, https: true }),
        _ => return None,
    })
}

impl Default for Ports {
    fn default() -> Ports {
        Ports { http: true, https: true }
    }
}

impl From<&'static str> for Cause {
    fn from(reason: &'static str) -> Cause {
        Cause { reason: reason.into(), skip: None }
    }
}

impl From<String> for Cause {
    fn from(reason: String) -> Cause {
        Cause { reason: reason.into(), skip: None }
    }
}

impl fmt::Display for Unenforced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unenforced { annotation, cause: Cause { reason, skip } } = self;
        let Some(annotation) = annotation else { return write!(f, "Requests are refused: the Ingress {reason}") };
        write!(f, "Requests are refused: the annotation {annotation} {reason}")?;
        if let Some(advice) = equivalent(annotation) {
            write!(f, ". {advice}")?;
        }
        match skip {
            Some(entry) if entry == annotation => {
                write!(f, ". To serve them without it, list its name in the annotation {IGNORE_ANNOTATIONS}")
            }
            Some(entry) => {
                write!(f, ". To skip only that, add {} to the annotation {IGNORE_ANNOTATIONS}", quote(entry))
            }
            None => Ok(()),
        }
    }
}
