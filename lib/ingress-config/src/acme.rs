//! The annotations through which users, the ACME controller and the nodes communicate.

use std::{collections::BTreeMap, sync::Arc};

use api::net::ingress_class;
use k8s_openapi::api::networking::v1::IngressClass;

use super::class_annotation;

/// On an Ingress or Gateway: "true" requests certificates for its TLS Secrets.
pub const REQUEST_ANNOTATION: &str = "minik8s.io/acme";

/// On an Ingress, Gateway or route: other namespaces that may get certificates for its hosts, separated by commas.
pub const ALLOW_ANNOTATION: &str = "minik8s.io/acme-allow-namespaces";

/// On the built-in IngressClass. The leader sets it to "true" if it has `--acme-email`.
pub const ENABLED_ANNOTATION: &str = "minik8s.io/acme-enabled";

/// On the built-in IngressClass, which all nodes watch and tenants cannot write: [`Challenges`] as JSON.
pub const CHALLENGES_ANNOTATION: &str = "minik8s.io/acme-challenges";

pub const ISSUER_LABEL: &str = api::well_known::ACME_ISSUER_LABEL;

/// The event reason for a request that is not sent to the CA.
pub const REFUSED_REASON: &str = "CertificateRefused";
/// The event reason for an order that failed or has to wait.
pub const FAILED_REASON: &str = "CertificateFailed";

pub const DISABLED_MESSAGE: &str = "The annotation minik8s.io/acme has no effect unless the servers have --acme-email";

pub const CHALLENGE_PORT: u16 = 80;
/// The path of an HTTP-01 challenge, without its token.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The key authorizations (`TOKEN.THUMBPRINT`) of the pending HTTP-01 challenges, by host.
pub type Challenges = BTreeMap<String, String>;

pub fn token(key_authorization: &str) -> &str {
    key_authorization.split('.').next().unwrap_or_default()
}

/// The name of the built-in IngressClass.
pub fn class_name() -> String {
    api::meta::name(&ingress_class::built_in_class()).to_owned()
}

pub fn is_enabled(classes: &[Arc<IngressClass>]) -> bool {
    class_annotation(classes, ENABLED_ANNOTATION) == Some("true")
}

pub fn challenges(classes: &[Arc<IngressClass>]) -> Challenges {
    let json = class_annotation(classes, CHALLENGES_ANNOTATION).filter(|_| is_enabled(classes));
    json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}
