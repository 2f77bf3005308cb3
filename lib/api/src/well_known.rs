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
/// On a Node: the comma-separated names of the nodes that it avoids, because they do not respond to its probes.
pub const AVOIDED_NODES_ANNOTATION: &str = "minik8s.io/avoided-nodes";

pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
pub const OS_LABEL: &str = "kubernetes.io/os";
pub const ARCH_LABEL: &str = "kubernetes.io/arch";
pub const INSTANCE_TYPE_LABEL: &str = "node.kubernetes.io/instance-type";
pub const BETA_OS_LABEL: &str = "beta.kubernetes.io/os";
pub const BETA_ARCH_LABEL: &str = "beta.kubernetes.io/arch";
pub const BETA_INSTANCE_TYPE_LABEL: &str = "beta.kubernetes.io/instance-type";
pub const BETA_ZONE_LABEL: &str = "failure-domain.beta.kubernetes.io/zone";
pub const BETA_REGION_LABEL: &str = "failure-domain.beta.kubernetes.io/region";
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// On the Secrets that the ACME controller created. Its value identifies the ACME directory.
pub const ACME_ISSUER_LABEL: &str = "minik8s.io/acme-issuer";
pub const DISK_PRESSURE_TAINT: &str = "node.kubernetes.io/disk-pressure";
pub const MEMORY_PRESSURE_TAINT: &str = "node.kubernetes.io/memory-pressure";
pub const PID_PRESSURE_TAINT: &str = "node.kubernetes.io/pid-pressure";
pub const NETWORK_UNAVAILABLE_TAINT: &str = "node.kubernetes.io/network-unavailable";
pub const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";
pub const PREFER_AVOID_PODS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";

// Pods

/// Marks the mirror pod of a static pod. Mirror pods have no service account.
pub const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Names the container that kubectl takes if none is given.
pub const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";
pub const DELETION_COST_ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";
/// The commands that a backup runs before and after it reads a pod's volumes, and their container.
pub const PRE_HOOK_ANNOTATION: &str = "backup.minik8s.io/pre-hook";
pub const POST_HOOK_ANNOTATION: &str = "backup.minik8s.io/post-hook";
pub const HOOK_CONTAINER_ANNOTATION: &str = "backup.minik8s.io/hook-container";

// Services and DNS

/// An annotation of the EndpointSlice `default/kubernetes`: all API servers as comma-separated `https://HOST:PORT`,
/// including those that are not ready or use another port.
pub const SERVERS_ANNOTATION: &str = "minik8s.io/servers";
/// Beside it, for a node that reaches none of them: the URLs of the virtual IPs, and the servers' discovery IDs.
pub const SERVER_HINTS_ANNOTATION: &str = "minik8s.io/server-hints";
/// On the Namespace `kube-system`: nodes send pod traffic to public addresses through WireGuard, unless it is "false".
pub const ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION: &str = "minik8s.io/encrypt-public-traffic";
/// The time of the change that triggered an endpoints update.
pub const LAST_CHANGE_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// The older form of `spec.loadBalancerSourceRanges`, as a comma-separated list. The field takes precedence.
pub const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// The namespace and name of the ConfigMap with stub domains for cluster DNS, the same as in k3s.
pub const CUSTOM_DNS: (&str, &str) = ("kube-system", "coredns-custom");

/// Names an EndpointSlice's Service.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// Assigns a Service to a service proxy other than the default one.
pub const SERVICE_PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// Opts an Endpoints object out of mirroring.
pub const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
pub const TOPOLOGY_MODE_ANNOTATION: &str = "service.kubernetes.io/topology-mode";
/// The deprecated name of `TOPOLOGY_MODE_ANNOTATION`.
pub const TOPOLOGY_HINTS_ANNOTATION: &str = "service.kubernetes.io/topology-aware-hints";
/// On an IngressClass of the built-in controller: `NAMESPACE/NAME` of the TLS Secret for hosts without a certificate.
/// Servers set it for `--ingress-default-certificate`. The Node authorizer reads it too.
pub const DEFAULT_CERTIFICATE_ANNOTATION: &str = "minik8s.io/default-certificate";

// Storage

/// The finalizer that delays deletion while a claim is bound.
pub const PV_PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";
pub const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// Keeps a deleted class until no volume or claim refers to it.
pub const VAC_PROTECTION_FINALIZER: &str = "kubernetes.io/vac-protection";
/// The deprecated predecessor of `storageClassName`.
pub const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// The deprecated predecessor of `mountOptions`.
pub const MOUNT_OPTIONS_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";
/// Marks the class for claims that specify none.
pub const DEFAULT_STORAGE_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";
/// The built-in provisioner, whose volumes are directories on nodes.
pub const LOCAL_PROVISIONER: &str = "local.minik8s.io";
/// Labels a volume of `LOCAL_PROVISIONER` with its node, so that each node watches only its own.
pub const VOLUME_NODE_LABEL: &str = "minik8s.io/node";
/// Annotates a volume of `LOCAL_PROVISIONER` with whether its node has created the directory. A stored volume may
/// lack it.
pub const DIRECTORY_ANNOTATION: &str = "minik8s.io/directory";
/// The value of `DIRECTORY_ANNOTATION` that the provisioner sets: the node may create the directory.
pub const DIRECTORY_PENDING: &str = "pending";
/// The value that the node sets once it has created the directory. From then on a missing directory means lost data, so
/// the node does not create it again.
pub const DIRECTORY_CREATED: &str = "created";
/// On a `hostPath` or `local` volume: the machines whose pods have used it, as `NODE/INSTALLATION_TIME`, with commas.
/// Each node writes its own entry.
pub const USED_ON_ANNOTATION: &str = "minik8s.io/used-on";
/// On the volume that `minik8s backup recover-node` leaves on a lost node: its former claim, as `NAMESPACE/NAME`.
pub const OLD_COPY_ANNOTATION: &str = "backup.minik8s.io/old-copy-of";

pub const BIND_COMPLETED_ANNOTATION: &str = "pv.kubernetes.io/bind-completed";
/// Marks a binding that the controller chose, not a user.
pub const BOUND_BY_CONTROLLER_ANNOTATION: &str = "pv.kubernetes.io/bound-by-controller";
/// Names the provisioner of a volume.
pub const PROVISIONED_BY_ANNOTATION: &str = "pv.kubernetes.io/provisioned-by";
/// Set once a provisioner has been asked for a volume; not while the claim waits for its first consumer.
pub const STORAGE_PROVISIONER_ANNOTATION: &str = "volume.kubernetes.io/storage-provisioner";
pub const BETA_STORAGE_PROVISIONER_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-provisioner";

// ServiceAccount tokens

/// The type of legacy, long-lived service account token Secrets.
pub const LEGACY_TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
/// The annotations that name such a Secret's service account.
pub const SERVICE_ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
pub const SERVICE_ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

// Workloads

pub const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";
pub const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
pub const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";
pub const JOB_CONTROLLER_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
pub const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// Stays on a pod until its Job has counted it.
pub const JOB_TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// Marks the objects that the HelmChart controller creates. The value is the HelmChart's name.
pub const HELM_CHART_LABEL: &str = "minik8s.io/helm-chart";

// Other objects

/// The annotation of client-side `kubectl apply`.
pub const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Lets label selectors match a namespace by name.
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";
pub const BOOTSTRAPPING_LABEL: &str = "kubernetes.io/bootstrapping";
/// Marks FlowSchemas and priority levels whose spec the API server keeps up to date.
pub const APF_AUTO_UPDATE_ANNOTATION: &str = "apf.kubernetes.io/autoupdate-spec";
/// On the `kube-system` Namespace, which nodes watch anyway. Users may be able to edit it, so it only tells nodes when
/// to ask a server for the trust state.
pub const TRUST_VERSION_ANNOTATION: &str = "minik8s.io/trust-version";
/// On `kube-system`: the ID of the key that signs ServiceAccount tokens, once the first one has been replaced. On a
/// Node: the key for which it has replaced its pods' tokens.
pub const SIGNING_KEY_ANNOTATION: &str = "minik8s.io/signing-key";
/// On `kube-system`: the number of the latest rotation of all credentials that has replaced the CA. A node replaces its
/// WireGuard key when it changes.
pub const CREDENTIAL_ROTATION_ANNOTATION: &str = "minik8s.io/credential-rotation";
