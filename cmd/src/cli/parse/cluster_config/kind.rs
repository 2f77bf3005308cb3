//! Reads kind's `Cluster`.

use node::dev::HostMount;

use super::{
    BUILT_IN_NETWORK, Cluster,
    arguments::Switches,
    containerd,
    field::{Field, Problem},
    kubeadm, mirrors, one_version,
};

const CLUSTER_KEYS: &[&str] = &[
    "kind",
    "apiVersion",
    "name",
    "nodes",
    "networking",
    "featureGates",
    "runtimeConfig",
    "kubeadmConfigPatches",
    "kubeadmConfigPatchesJSON6902",
    "containerdConfigPatches",
    "containerdConfigPatchesJSON6902",
];
const NODE_KEYS: &[&str] = &[
    "role",
    "image",
    "labels",
    "extraMounts",
    "extraPortMappings",
    "kubeadmConfigPatches",
    "kubeadmConfigPatchesJSON6902",
];
const NETWORKING_KEYS: &[&str] = &[
    "ipFamily",
    "apiServerAddress",
    "apiServerPort",
    "podSubnet",
    "serviceSubnet",
    "disableDefaultCNI",
    "kubeProxyMode",
    "dnsSearch",
];

pub fn read(cluster: &mut Cluster, root: &Field) -> Result<(), Problem> {
    if root.get("kind").text()?.as_deref() != Some("Cluster") {
        return Err(root.get("kind").problem("expected Cluster"));
    }
    root.expect_keys(CLUSTER_KEYS)?;
    cluster.set_name(&root.get("name"), "kind", "kind")?;
    let nodes = numbered_nodes(cluster, &root.get("nodes"))?;
    for (number, node) in &nodes {
        let result = read_node(cluster, node, *number);
        cluster.check(result);
    }
    let result = read_networking(cluster, &root.get("networking"));
    cluster.check(result);
    Switches::FeatureGates.read_map(cluster, &root.get("featureGates"));
    Switches::RuntimeConfig.read_map(cluster, &root.get("runtimeConfig"));
    // Patches may name the files of any mount.
    kubeadm::read(cluster, root, &Vec::from_iter(1..=cluster.nodes))?;
    for (number, node) in &nodes {
        kubeadm::read(cluster, node, &[*number])?;
    }
    for patch in root.get("containerdConfigPatches").items()? {
        containerd::read(cluster, &patch)?;
    }
    kubeadm::explain_json_patches(cluster, &root.get("containerdConfigPatchesJSON6902"))?;
    mirrors::finish(cluster, &root.get("containerdConfigPatches"), &[])
}

/// The first control plane node is node 1, and the others follow in the file's order.
fn numbered_nodes(cluster: &mut Cluster, list: &Field) -> Result<Vec<(u8, Field)>, Problem> {
    let mut nodes = list.items()?;
    let mut servers = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        node.expect_keys(NODE_KEYS)?;
        match node.get("role").text()?.as_deref() {
            None | Some("control-plane") => servers.push(index),
            Some("worker") => {}
            Some(_) => return Err(node.get("role").problem("expected control-plane or worker")),
        }
    }
    cluster.set_nodes(list, if nodes.is_empty() { 1 } else { servers.len() }, nodes.len().max(1))?;
    if let Some(first) = servers.first() {
        nodes[..=*first].rotate_right(1);
    }
    Ok((1..).zip(nodes).collect())
}

fn read_node(cluster: &mut Cluster, node: &Field, number: u8) -> Result<(), Problem> {
    cluster.ignore(&node.get("image"), &one_version());
    for (key, value) in node.get("labels").entries()? {
        cluster.add_label(&value, &format!("{key}={}", value.text()?.unwrap_or_default()), &[number]);
    }
    for mapping in node.get("extraPortMappings").items()? {
        mapping.expect_keys(&["containerPort", "hostPort", "listenAddress", "protocol"])?;
        let protocol = mapping.get("protocol").text()?.unwrap_or_else(|| "TCP".to_owned());
        if protocol.eq_ignore_ascii_case("SCTP") {
            cluster.ignore(&mapping, "only TCP and UDP ports can be mapped");
            continue;
        }
        let address = mapping.get("listenAddress").text()?.unwrap_or_default();
        // -1 also stands for any port.
        let host_port = mapping.get("hostPort").text()?.filter(|text| text != "-1").unwrap_or_default();
        let port = mapping.get("containerPort").required_text()?;
        let text = format!("{address}:{host_port}:{port}/{protocol}@{number}");
        let request: dev_cluster::ports::PortRequest = text.parse().map_err(|cause: &str| mapping.problem(cause))?;
        cluster.set("port", &request.to_string(), &mapping);
    }
    for mount in node.get("extraMounts").items()? {
        mount.expect_keys(&["containerPath", "hostPath", "readOnly", "selinuxRelabel", "propagation"])?;
        let paths = HostMount {
            host_path: mount.get("hostPath").required_text()?.into(),
            node_path: mount.get("containerPath").required_text()?.into(),
            is_read_only: mount.get("readOnly").is_true()?,
        };
        cluster.add_mount(&mount, &paths, &[number])?;
        cluster.ignore(&mount.get("selinuxRelabel"), "containers get no SELinux labels");
        if mount.get("propagation").text()?.is_some_and(|mode| mode != "None") {
            cluster.ignore(&mount.get("propagation"), "only the mountPropagation of a pod applies");
        }
    }
    Ok(())
}

fn read_networking(cluster: &mut Cluster, networking: &Field) -> Result<(), Problem> {
    networking.expect_keys(NETWORKING_KEYS)?;
    let family = networking.get("ipFamily");
    // kind's defaults.
    let subnets = match family.text()?.as_deref() {
        None | Some("ipv4") => None,
        Some("ipv6") => Some(("fd00:10:244::/56", "fd00:10:96::/112")),
        Some("dual") => Some(("10.244.0.0/16,fd00:10:244::/56", "10.96.0.0/16,fd00:10:96::/112")),
        Some(_) => return Err(family.problem("expected ipv4, ipv6 or dual")),
    };
    if let Some((pods, services)) = subnets {
        cluster.set("cluster-cidr", pods, &family);
        cluster.set("service-cidr", services, &family);
    }
    cluster.copy("cluster-cidr", &networking.get("podSubnet"))?;
    cluster.copy("service-cidr", &networking.get("serviceSubnet"))?;
    if networking.get("disableDefaultCNI").is_true()? && !cluster.is_given("cni-conf") {
        cluster.note(&networking.get("disableDefaultCNI"), BUILT_IN_NETWORK);
    }
    let mode = networking.get("kubeProxyMode");
    match mode.text()?.as_deref() {
        Some("none") if !cluster.is_given("disable-kube-proxy") => cluster.note(&mode, BUILT_IN_NETWORK),
        Some("iptables" | "ipvs") => cluster.ignore(&mode, "the Service proxy always uses nftables"),
        None | Some("nftables" | "none") => {}
        Some(_) => return Err(mode.problem("expected iptables, ipvs, nftables or none")),
    }
    if networking.get("dnsSearch").node().is_some() {
        cluster.note(
            &networking.get("dnsSearch"),
            "ignored: pods get the machine's search domains, or those in --resolv-conf",
        );
    }
    cluster.set_api_listener(&networking.get("apiServerAddress"), &networking.get("apiServerPort"))
}
