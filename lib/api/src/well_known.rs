//! Well-known labels, annotations, taints, finalizers and names that several components use.

// Nodes

/// The taints of nodes that report not ready, and of those that do not report.
pub const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
/// Topology labels of nodes and volumes.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// Set on a Node that its running kubelet re-created after a deletion. The value is the UID of the deleted Node.
pub const PREVIOUS_UID_ANNOTATION: &str = "minik8s.io/previous-uid";

// Pods

/// Marks the mirror pod of a static pod. Mirror pods have no service account.
pub const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";

// Services and DNS

/// An annotation of the EndpointSlice `default/kubernetes`: all API servers as comma-separated `https://HOST:PORT`,
/// including those that are not ready or use another port.
pub const SERVERS_ANNOTATION: &str = "minik8s.io/servers";
/// The time of the change that triggered an endpoints update.
pub const LAST_CHANGE_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// The older form of `spec.loadBalancerSourceRanges`, as a comma-separated list. The field takes precedence.
pub const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The namespace and name of the ConfigMap with stub domains for cluster DNS, the same as in k3s.
pub const CUSTOM_DNS: (&str, &str) = ("kube-system", "coredns-custom");

// Storage

/// The finalizer that delays deletion while a claim is bound.
pub const PV_PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";
pub const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// Keeps a deleted class until no volume or claim refers to it.
pub const VAC_PROTECTION_FINALIZER: &str = "kubernetes.io/vac-protection";
/// The deprecated annotations for the storage class and mount options.
pub const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// Marks the class for claims that specify none.
pub const DEFAULT_STORAGE_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
/// The built-in provisioner, whose volumes are directories on nodes.
pub const LOCAL_PROVISIONER: &str = "local.minik8s.io";
/// Labels a volume of `LOCAL_PROVISIONER` with its node, so that each node watches only its own.
pub const VOLUME_NODE_LABEL: &str = "minik8s.io/node";
/// Annotates a volume of `LOCAL_PROVISIONER` with whether its node has created the directory. Volumes provisioned
/// before this annotation was introduced lack it.
pub const DIRECTORY_ANNOTATION: &str = "minik8s.io/directory";
/// The value of `DIRECTORY_ANNOTATION` that the provisioner sets: the node may create the directory.
pub const DIRECTORY_PENDING: &str = "pending";
/// The value that the node sets once it has created the directory. From then on a missing directory means lost data, so
/// the node does not create it again.
pub const DIRECTORY_CREATED: &str = "created";

// ServiceAccount tokens

/// The type of legacy, long-lived service account token Secrets.
pub const LEGACY_TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
/// The annotations that name such a Secret's service account.
pub const SERVICE_ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
pub const SERVICE_ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";
