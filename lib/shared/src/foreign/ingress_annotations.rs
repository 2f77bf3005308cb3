//! Tells the annotations of ingress controllers from others, and keeps those of a cached Service.

use std::{collections::BTreeMap, sync::OnceLock};

use k8s_openapi::{api::core::v1::Service, apimachinery::pkg::apis::meta::v1::ObjectMeta};

use super::matches;

/// The annotation that lists, comma-separated, what nodes treat as absent: other annotations, Middlewares, and the
/// directives of snippets. It takes names instead of a blanket `true`, so that a guard added later still fails closed.
pub const IGNORE_ANNOTATIONS: &str = "ingress.minik8s.io/ignore-annotations";

/// A prefix with one of these belongs to an ingress controller. That includes a misspelled or a custom one.
const CONTROLLERS: &[&str] = &[
    "apisix",
    "bunkerweb",
    "contour",
    "f5.com",
    "haproxy",
    "higress",
    "ingress",
    "konghq",
    "nginx",
    "ngrok",
    "traefik",
    "tyk.io",
    "zalando",
];

/// The prefixes of other programs that have such a word.
const OTHER_PROGRAMS: &str = "*minik8s.io|*cattle.io|*cert-manager.io|*stakater.com|*argoproj.io|external-dns.*|\
    ingressclass.*|ingress.operator.openshift.io|ingress-dashboard*|ingress-monitor*|ingressmonitor*|acid.zalando.org|\
    mesh.traefik.io|*nsm.nginx.com";

/// A Service's annotations for ingress controllers, and its [`IGNORE_ANNOTATIONS`].
#[derive(Clone, Debug)]
pub struct IngressAnnotations {
    values: BTreeMap<String, String>,
    /// Derived from `values` on first use, because every request needs it.
    restricts_access: OnceLock<bool>,
}

impl IngressAnnotations {
    /// Returns `None` if there are none, as on most Services.
    pub fn of(metadata: &ObjectMeta) -> Option<IngressAnnotations> {
        let is_kept = |name: &str| name == IGNORE_ANNOTATIONS || setting_name(name).is_some();
        let kept = metadata.annotations.iter().flatten().filter(|(name, _)| is_kept(name));
        let values: BTreeMap<String, String> = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
        (!values.is_empty()).then(|| IngressAnnotations { values, restricts_access: OnceLock::new() })
    }

    pub fn values(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    /// Returns what `decide` says of a Service with only these annotations. Only the first call asks it.
    pub fn restricts_access(&self, decide: impl FnOnce(&Service) -> bool) -> bool {
        *self.restricts_access.get_or_init(|| {
            let metadata = ObjectMeta { annotations: Some(self.values.clone()), ..ObjectMeta::default() };
            decide(&Service { metadata, ..Service::default() })
        })
    }
}

impl PartialEq for IngressAnnotations {
    fn eq(&self, other: &IngressAnnotations) -> bool {
        self.values == other.values
    }
}

impl Eq for IngressAnnotations {}

/// Returns the name without its prefix, if the annotation is for an ingress controller.
pub fn setting_name(annotation: &str) -> Option<&str> {
    let Some((prefix, name)) = annotation.split_once('/').or_else(|| annotation.split_once("kubernetes.io.")) else {
        return annotation.starts_with("traefik.").then_some(annotation);
    };
    let is_controller = CONTROLLERS.iter().any(|word| prefix.contains(word)) && !matches(OTHER_PROGRAMS, prefix);
    is_controller.then_some(name)
}
