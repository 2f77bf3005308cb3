//! Identifies a resource by API group and plural name. A custom resource may reuse the plural or the kind name of a
//! built-in one, so generic code never compares either of those alone.

/// A resource in any of its versions. The constants can be used as patterns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupResource<'a> {
    pub group: &'a str,
    pub resource: &'a str,
}

const fn group_resource(group: &'static str, resource: &'static str) -> GroupResource<'static> {
    GroupResource { group, resource }
}

pub const BINDINGS: GroupResource<'static> = group_resource("", "bindings");
pub const CERTIFICATE_SIGNING_REQUESTS: GroupResource<'static> =
    group_resource("certificates.k8s.io", "certificatesigningrequests");
pub const CLUSTER_TRUST_BUNDLES: GroupResource<'static> = group_resource("certificates.k8s.io", "clustertrustbundles");
pub const CONFIG_MAPS: GroupResource<'static> = group_resource("", "configmaps");
pub const CORE_EVENTS: GroupResource<'static> = group_resource("", "events");
pub const CSI_NODES: GroupResource<'static> = group_resource("storage.k8s.io", "csinodes");
pub const EVENTS: GroupResource<'static> = group_resource("events.k8s.io", "events");
pub const LEASES: GroupResource<'static> = group_resource("coordination.k8s.io", "leases");
pub const NAMESPACES: GroupResource<'static> = group_resource("", "namespaces");
pub const NODES: GroupResource<'static> = group_resource("", "nodes");
pub const PERSISTENT_VOLUME_CLAIMS: GroupResource<'static> = group_resource("", "persistentvolumeclaims");
pub const PERSISTENT_VOLUMES: GroupResource<'static> = group_resource("", "persistentvolumes");
pub const POD_CERTIFICATE_REQUESTS: GroupResource<'static> =
    group_resource("certificates.k8s.io", "podcertificaterequests");
pub const PODS: GroupResource<'static> = group_resource("", "pods");
pub const RESOURCE_SLICES: GroupResource<'static> = group_resource("resource.k8s.io", "resourceslices");
pub const SECRETS: GroupResource<'static> = group_resource("", "secrets");
pub const SERVICES: GroupResource<'static> = group_resource("", "services");
