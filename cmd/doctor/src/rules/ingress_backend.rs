//! The requests of a route fail because of its own settings. `requests` reports the other failures.

mod protocol;

use api::cluster_api::observations::{IngressFailure, IngressFailureReason as Reason};
use ingress_config::Annotations;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::{Index, MIN_FAILURES, RouteBackend},
    text,
    views::{
        Time, View,
        network::{Ingress, Service},
    },
};

const ANNOTATIONS: &str = "metadata.annotations";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for route in index.route_backends.values().flatten().filter(|it| it.is_built_in(index)) {
        let Some(service) = index.cluster.services.get(route.service.namespace, route.service.name) else { continue };
        let ingress = route.ingress(index);
        let settings = ingress.map(|it| index.settings(it)).unwrap_or_default();
        if diagnosis.is_explained(service.id()) || settings.ssl_passthrough || settings.redirect.is_some() {
            continue;
        }
        let backend = Backend { index, route, service, ingress, settings };
        let failures = route.failures(index);
        let observed = failures.iter().find_map(|failure| {
            let count = format!(
                "Failed requests: {}, the last {}",
                failure.seen.count,
                text::ago(failure.seen.last, index.cluster.now)
            );
            Some(backend.explain(failure)?.evidence(&count).since(failure.seen.first))
        });
        let has_worked = failures.iter().any(|failure| failure.last_success.is_some());
        if let Some(problem) = observed.or_else(|| protocol::from_port(&backend).filter(|_| !has_worked)) {
            diagnosis.report(problem);
        }
    }
}

struct Backend<'i, 'a> {
    index: &'i Index<'a>,
    route: &'i RouteBackend<'a>,
    service: &'a Service,
    ingress: Option<&'a Ingress>,
    settings: Annotations,
}

impl<'a> Backend<'_, 'a> {
    fn problem(&self, cause: String) -> Problem<'a> {
        Problem::new(self.route.route, cause)
            .field(if self.ingress.is_some() { ANNOTATIONS } else { "spec.rules" })
            .next_edit()
    }

    fn explain(&self, failure: &IngressFailure) -> Option<Problem<'a>> {
        let name = self.service.name();
        let is_frequent = failure.seen.count >= MIN_FAILURES;
        // Clients cause a 400 or 404 too, so one success shows that the route is right.
        let has_never_worked = failure.last_success.is_none();
        // A loop often starts with a redirect to HTTPS, which counts as a success.
        let is_looping = failure.reason == Reason::RedirectLoop && failure.last_success <= Some(failure.seen.last);
        let is_down =
            has_never_worked || is_frequent && (is_looping || failure.last_success < Some(failure.seen.first));
        let limits = &self.settings.limits;
        match failure.reason {
            Reason::BodyTooLarge => {
                let cause = format!(
                    "Requests get a 413: their bodies exceed the proxy-body-size of {} bytes",
                    limits.body_size?
                );
                Some(self.problem(cause).warning().on_request_if(!is_frequent && !is_down))
            }
            Reason::ResponseTimeout => {
                let limit = limits
                    .read_timeout
                    .map_or("route's timeout".to_owned(), |it| format!("proxy-read-timeout of {}s", it.as_secs()));
                let problem = self.problem(format!("Requests get a 504: Service {name} takes longer than the {limit}"));
                Some(problem.warning_if(!is_down).on_request_if(!is_frequent && !is_down))
            }
            _ if !is_down || self.predates_pods(failure) => None,
            Reason::BadRequest if has_never_worked => protocol::from_failure(self, failure.reason),
            Reason::TlsHandshake | Reason::InvalidResponse => protocol::from_failure(self, failure.reason),
            Reason::NotFound if has_never_worked => self.wrong_path(),
            Reason::RedirectLoop => {
                let advice = if self.settings.rewrite_target.is_some() {
                    "The rewrite-target may remove a prefix that the backend adds again"
                } else {
                    "If it redirects to HTTPS: TLS ends at the ingress, so make it trust X-Forwarded-Proto, or set \
                     backend-protocol: HTTPS"
                };
                Some(
                    self.problem(format!("Service {name} redirects requests to their own URL, in a loop"))
                        .evidence(advice)
                        .suspected(),
                )
            }
            _ => None,
        }
    }

    /// Whether the pods have been replaced or restarted since.
    fn predates_pods(&self, failure: &IngressFailure) -> bool {
        let Some((_, pod)) = self.index.ready_backend(self.service) else { return self.service.selects_pods() };
        pod.statuses().filter_map(|it| it.state.running.as_ref()).any(|run| run.started_at > Time(failure.seen.last))
    }

    fn wrong_path(&self) -> Option<Problem<'a>> {
        let name = self.service.name();
        let unstripped = || {
            self.problem(format!(
                "Service {name} returns only 404: it gets the path with its prefix, because nothing rewrites it"
            ))
        };
        let problem = match self.ingress {
            Some(ingress) => {
                let path = ingress.spec.paths().filter(|it| it.service() == name).min_by_key(|it| it.path.len())?;
                match &self.settings.rewrite_target {
                    Some(target) => self
                        .problem(format!(
                            "Service {name} returns only 404 for the paths that the rewrite-target produces"
                        ))
                        .evidence(&format!("{} is rewritten to {target}", path.path)),
                    None if path.path.len() <= 1 => return None,
                    None => unstripped().field(path.field("path")).evidence(&format!(
                        "To strip it, use the path {}(/|$)(.*) and nginx.ingress.kubernetes.io/rewrite-target: /$2",
                        path.path.trim_end_matches('/')
                    )),
                }
            }
            None => {
                let route = self.index.cluster.http_routes.get(self.route.route.namespace, self.route.route.name)?;
                let rule = route.spec.rules.iter().find(|rule| rule.backend_refs.iter().any(|it| it.name == name))?;
                let prefix = rule.matches.first()?["path"]["value"].as_str()?;
                if prefix == "/" || rule.filters.iter().any(|filter| filter["type"] == "URLRewrite") {
                    return None;
                }
                unstripped().evidence(&format!("To strip {prefix}, add a URLRewrite filter with ReplacePrefixMatch"))
            }
        };
        Some(problem.suspected())
    }
}
