//! Subresource descriptors: the body type, verbs and action of each.

use std::sync::Arc;

use api::schema::CowStr;

/// A subresource such as `status` or `scale`.
#[derive(Debug)]
pub struct Subresource {
    pub name: CowStr,
    /// The request and response type.
    pub body: Body,
    pub verbs: &'static [&'static str],
    pub action: SubresourceAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body {
    /// The object itself.
    Object,
    /// Another type, such as `Scale` or an options type.
    Type { group: &'static str, version: &'static str, kind: &'static str },
}

/// How requests to a subresource are handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubresourceAction {
    /// Reads and writes `status` alone.
    Status,
    /// Approves or denies a CSR.
    Approve,
    /// Reads and writes the replica count.
    Scale(Scale),
    /// Writes a namespace's finalizers.
    Finalize,
    /// Binds a pod to a node.
    Bind,
    /// Adds ephemeral containers to a pod.
    EphemeralContainers,
    /// Resizes a pod's containers in place.
    Resize,
    /// Evicts a pod, subject to disruption budgets.
    Evict,
    /// Issues a token.
    Token,
    /// This and the next three are served by the kubelet.
    Log,
    Exec,
    Attach,
    PortForward,
    /// Proxies to a pod, service or node.
    Proxy,
}

/// Where a kind keeps what `/scale` shows, as JSON pointers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scale {
    pub replicas: CowStr,
    pub status_replicas: CowStr,
    /// A label selector object, a map of labels, or a selector string.
    pub selector: CowStr,
}

impl Scale {
    /// The paths in built-in kinds.
    pub const STANDARD: Scale = Scale {
        replicas: CowStr::Borrowed("/spec/replicas"),
        status_replicas: CowStr::Borrowed("/status/replicas"),
        selector: CowStr::Borrowed("/spec/selector"),
    };
}

pub(crate) const READ_WRITE: &[&str] = &["get", "patch", "update"];
const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

impl Subresource {
    pub fn status() -> Arc<Subresource> {
        Subresource::new("status", Body::Object, READ_WRITE, SubresourceAction::Status)
    }

    pub fn scale(scale: Scale) -> Arc<Subresource> {
        let body = Body::Type { group: "autoscaling", version: "v1", kind: "Scale" };
        Subresource::new("scale", body, READ_WRITE, SubresourceAction::Scale(scale))
    }

    pub fn proxy(options_kind: &'static str) -> Arc<Subresource> {
        Subresource::new(
            "proxy",
            Body::Type { group: "", version: "v1", kind: options_kind },
            PROXY_VERBS,
            SubresourceAction::Proxy,
        )
    }

    pub fn new(
        name: &'static str,
        body: Body,
        verbs: &'static [&'static str],
        action: SubresourceAction,
    ) -> Arc<Subresource> {
        Arc::new(Subresource { name: name.into(), body, verbs, action })
    }
}
