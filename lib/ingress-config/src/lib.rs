//! Selects the Ingresses that the built-in controller serves, and parses their annotations. Pure, including its
//! submodules.

pub mod acme;
mod class_defaults;
pub mod classes;
pub mod compress;
pub mod edits;
mod entry_points;
mod environment;
mod equivalents;
mod guards;
mod host_paths;
pub mod host_ports;
pub mod hosts;
mod middlewares;
mod nginx_annotations;
mod snippets;

use std::{collections::BTreeSet, sync::Arc};

use api::{
    net::{
        gateway::{Listener, Protocol},
        ingress_class,
    },
    well_known::DEFAULT_CERTIFICATE_ANNOTATION,
};
use client::object;
use k8s_openapi::api::{
    core::v1::Node,
    networking::v1::{Ingress, IngressClass},
};

pub use self::guards::{Cause, Guards, Ports, Unenforced, has_access_restriction, service_guards};
pub use self::host_paths::{HostPaths, HostRule, WildcardFallbacks};
pub use self::nginx_annotations::{
    Annotations, Auth, AuthServer, AuthUrl, BackendProtocol, Cookie, Cors, ForwardAuth, InvalidAnnotation, Limits,
    Redirect, SIGNIN_VARIABLES, Sources,
    access::{Access, BasicAuth, ClientAuth, UsersFormat, VerifyClient},
    traffic::{Canary, RateLimits, TokenBucket},
};
pub use self::{
    class_defaults::ClassDefaults, entry_points::EntryPoints, environment::Environment, middlewares::Middlewares,
};

/// On an IngressClass: "true" turns the built-in controller off. Servers set it for `--disable-ingress`.
pub const DISABLED_ANNOTATION: &str = "minik8s.io/disabled";

/// On a Node: the ports of Ingresses and Gateways that it cannot listen on, separated by commas. The node sets it.
pub const PORTS_TAKEN_ANNOTATION: &str = "minik8s.io/ingress-ports-taken";

/// On a Node: the `IP:PORT` pairs that it cannot listen on although it serves that port at its node IPs, separated by
/// commas. The node sets it.
pub const ADDRESSES_TAKEN_ANNOTATION: &str = "minik8s.io/ingress-addresses-taken";

/// The event reason for an Ingress or route that nodes do not serve in full, because its namespace has too many.
pub const LIMIT_REASON: &str = "NamespaceLimitExceeded";

/// In the message of an `InvalidAuthSecret` event, if the Secret's other users can log in. The doctor looks for it.
pub const FAILS_FOR_SOME_USERS: &str = "fails for some users";

/// How much the compiled regular expressions of one namespace may take. Enough for 4,000 usual ones.
pub const MAX_NAMESPACE_PATTERN_BYTES: usize = 32 << 20;

pub fn is_ingress_port(port: u16) -> bool {
    matches!(port, 80 | 443)
}

/// Returns whether a Gateway listener on the node addresses would break the Ingresses on its port.
pub fn conflicts_with_ingresses(port: u16, listener: &Listener<'_>) -> bool {
    let Some(protocol) = listener.protocol.filter(|_| !listener.is_udp()) else { return false };
    // Without a hostname, such a listener would decide on the handshakes of all Ingresses.
    let needs_hostname = protocol != Protocol::Https || listener.client_validation().is_some();
    match port {
        80 => protocol != Protocol::Http,
        443 => !protocol.is_secure() || needs_hostname && listener.host.is_empty(),
        _ => false,
    }
}

/// Parses a node's [`PORTS_TAKEN_ANNOTATION`].
pub fn taken_ports(node: &Node) -> BTreeSet<u16> {
    let ports = object::annotation(node, PORTS_TAKEN_ANNOTATION).unwrap_or_default();
    ports.split(',').filter_map(|port| port.parse().ok()).collect()
}

/// Returns the namespace and name of the default TLS Secret.
pub fn default_certificate(classes: &[Arc<IngressClass>]) -> Option<(&str, &str)> {
    let ours = classes.iter().filter(|class| has_built_in_controller(class));
    ours.filter_map(|class| object::annotation(&**class, DEFAULT_CERTIFICATE_ANNOTATION)?.split_once('/')).min()
}

pub fn has_built_in_controller(class: &IngressClass) -> bool {
    class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(ingress_class::CONTROLLER)
}

/// Whether the built-in controller is turned off.
pub fn is_disabled(classes: &[Arc<IngressClass>]) -> bool {
    classes.iter().any(|class| object::annotation(&**class, DISABLED_ANNOTATION) == Some("true"))
}

/// Whether the built-in controller serves an Ingress: it has no class, or a class of that controller.
pub fn is_served(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    if is_disabled(classes) {
        return false;
    }
    ingress_class::is_built_in_class(class_name(ingress), None, |name| {
        classes.iter().any(|class| object::name(&**class) == name && has_built_in_controller(class))
    })
}

/// Whether an Ingress names an IngressClass that does not exist. Its paths may have been for some clients only.
pub fn has_missing_class(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    let name = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    name.is_some_and(|name| {
        name != ingress_class::BUILT_IN_CLASS && classes.iter().all(|class| object::name(&**class) != name)
    })
}

pub fn class_name(ingress: &Ingress) -> Option<&str> {
    let class = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    class.or(object::annotation(ingress, ingress_class::LEGACY_CLASS_ANNOTATION))
}

/// Whether two versions of an Ingress route alike. They may differ in their status and labels.
pub fn has_same_routes(old: &Ingress, new: &Ingress) -> bool {
    object::uid(old) == object::uid(new)
        && object::is_deleting(old) == object::is_deleting(new)
        && old.metadata.annotations == new.metadata.annotations
        && old.spec == new.spec
}

pub fn names_middlewares(ingress: &Ingress) -> bool {
    object::annotation(ingress, api::net::middleware::ANNOTATION).is_some_and(|names| !names.is_empty())
}

/// Returns an annotation of the built-in IngressClass.
fn class_annotation<'a>(classes: &'a [Arc<IngressClass>], name: &str) -> Option<&'a str> {
    let built_in = acme::class_name();
    let class = classes.iter().find(|class| object::name(&***class) == built_in)?;
    object::annotation(&**class, name)
}
