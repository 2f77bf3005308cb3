//! What servers and nodes have recently seen of pods and their traffic, for the doctor. Times are Unix seconds.

mod disk;
mod recent;
mod store;
mod traffic;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use disk::{DiskObservations, DiskUser, FILLING_PERCENT};
pub use recent::{Recent, WINDOW_SECONDS};
pub use store::{STORE_FILLING_PERCENT, StoreBreakdown, StoreUser};
pub use traffic::{
    EndpointFailures, FINE_RETENTION_SECONDS, RouteTraffic, SLOW_SECONDS, TrafficSample, UNANSWERED_SECONDS,
};

/// The response of [`super::paths::OBSERVATIONS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Observations {
    pub pods: Vec<PodObservations>,
    pub ingress_failures: Vec<IngressFailure>,
    pub traffic: Vec<RouteTraffic>,
    pub denied_requests: Vec<DeniedRequest>,
    /// Only for a user who may read the kubelets' stats, and then whatever the namespaces.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskObservations>,
    /// Only once the store is filling up, and then whatever the namespaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreBreakdown>,
    /// Why observations may be missing, for people.
    pub warnings: Vec<String>,
}

/// How often something happened, and when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Occurrences {
    pub count: u64,
    pub first: i64,
    pub last: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodObservations {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// `None` if unknown, as for a pod on the host's network.
    pub listeners: Option<Vec<ListeningSocket>>,
    pub dns_misses: Vec<DnsMiss>,
    pub policy_drops: Vec<PolicyDrop>,
    /// Only the containers that are not ready, have restarted, or have a volume that can fill up.
    pub containers: Vec<ContainerObservations>,
    /// Only the containers that have recently had an OOM kill, throttling or a failed connection.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<ContainerCounters>,
}

/// What the kernel has counted for a container, across its restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerCounters {
    pub name: String,
    /// Oldest first.
    pub samples: Vec<CounterSample>,
}

/// The increase of a container's counters since the previous sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CounterSample {
    /// When the counters were read.
    pub time: i64,
    /// Processes, so the container may have survived.
    pub oom_kills: u32,
    /// CFS periods in which it ran.
    pub periods: u32,
    pub throttled_periods: u32,
    /// TCP connections that its pod has tried to open.
    pub connections: u32,
    pub failed_connections: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListeningSocket {
    /// `TCP` or `UDP`.
    pub protocol: String,
    pub address: IpAddr,
    pub port: u16,
}

/// A name that the pod looked up, and that resolved with none of its search domains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsMiss {
    /// As the program gave it: without a search domain or a final dot. Empty if it is hidden from the user.
    pub name: String,
    pub seen: Occurrences,
}

/// Connections of the pod that its NetworkPolicies did not allow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyDrop {
    /// Whether the pod was the client.
    pub egress: bool,
    /// The other end; for a Service, its endpoint.
    pub peer: IpAddr,
    pub protocol: String,
    /// The destination port.
    pub port: u16,
    pub seen: Occurrences,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerObservations {
    pub name: String,
    /// `None` if the node does not have the image.
    pub image: Option<ImageObservations>,
    pub user: Option<ProcessUser>,
    /// The file that the container executes; `None` if it was not examined.
    pub program: Option<Program>,
    pub mounts: Vec<MountObservations>,
    /// The share of its CPU periods in which the running container was throttled.
    pub throttled_percent: Option<u8>,
    /// If one of its claims is empty: where it has written files that go with the container, largest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub written: Vec<WrittenDirectory>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WrittenDirectory {
    pub path: String,
    pub bytes: u64,
    /// Whether the image has files there too, which a volume would hide.
    pub in_image: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageObservations {
    /// Whether it came from `minik8s image import`.
    pub imported: bool,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub working_dir: String,
    pub user: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessUser {
    pub uid: u32,
    /// The primary group first.
    pub groups: Vec<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Program {
    /// Absolute, unless a search of `PATH` found nothing.
    pub path: String,
    /// Whether the image has it, even if a volume hides it.
    pub in_image: bool,
    /// The file that the container sees.
    pub file: Option<FileInfo>,
    /// A script's interpreter or a binary's dynamic loader, if the container lacks it.
    pub missing_interpreter: Option<String>,
    /// The architecture of a binary that the node cannot run.
    pub foreign_architecture: Option<String>,
    /// Whether it is neither a binary nor a script with `#!`.
    pub unknown_format: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MountObservations {
    pub mount_path: String,
    /// What is mounted there.
    pub file: Option<FileInfo>,
    /// The first names in the image's directory that the mount hides.
    pub hidden: Vec<String>,
    /// Whether its file system has no space left.
    pub full: bool,
    /// Whether it is a directory without files.
    pub empty: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileInfo {
    pub directory: bool,
    pub uid: u32,
    pub gid: u32,
    /// The permission bits.
    pub mode: u32,
}

/// Requests for one backend that failed in the same way in the built-in ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IngressFailure {
    /// `Ingress` or the kind of a route.
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub service: String,
    pub reason: IngressFailureReason,
    pub seen: Occurrences,
    /// When this route and backend last served a request without any of these failures.
    pub last_success: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IngressFailureReason {
    NoEndpoints,
    ConnectionRefused,
    ConnectTimeout,
    ResponseTimeout,
    /// The backend closed the connection without a response, or did not speak the expected protocol.
    InvalidResponse,
    TlsHandshake,
    BodyTooLarge,
    /// The backend responded with 400.
    BadRequest,
    /// The backend responded with 404.
    NotFound,
    /// The backend redirected a request to its own URL.
    RedirectLoop,
    /// The backend responded with a status of 500 or above.
    ServerError,
    /// The backend responded with 503 and `Retry-After`, as a maintenance page does.
    RetryLater,
    /// Any other reason, such as one of a later release.
    #[default]
    #[serde(other)]
    Other,
}

/// Requests of a ServiceAccount that authorization denied, and would still deny.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeniedRequest {
    pub namespace: String,
    pub service_account: String,
    /// The pod that the token is bound to, if any.
    pub pod: String,
    pub verb: String,
    pub group: String,
    /// With the subresource, as in `pods/log`; or a path that starts with `/`.
    pub resource: String,
    pub name: String,
    /// Empty at the cluster scope.
    pub resource_namespace: String,
    pub seen: Occurrences,
}
