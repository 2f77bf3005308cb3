//! The names of the annotations that the pod network or the ingress defines, and that [`crate::last_known`] saves.

/// On a Namespace: the recent changes of the owners of Ingress hosts.
pub const HOST_OWNER_CHANGES: &str = "minik8s.io/host-owner-changes";
/// On a Node: the host ports of its pods.
pub const INGRESS_HOST_PORTS: &str = "minik8s.io/ingress-host-ports";
/// On a Node: the key with which it proves its node IPs.
pub const NODE_IP_KEY: &str = "minik8s.io/node-ip-key";
/// On a Node: whether it asks for VXLAN tunnels, or accepts them.
pub const VXLAN_MODE: &str = "minik8s.io/vxlan";
/// On a Node: the node IPs to which its direct route is blocked.
pub const VXLAN_PEERS: &str = "minik8s.io/vxlan-peers";
