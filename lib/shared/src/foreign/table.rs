//! The settings of other programs, each with its equivalent in minik8s. The first row that matches applies.

use self::Setting::{Annotation, Class, ConfigMap, Custom, Label, LocalParameter};
use super::Consumer;

pub struct Program {
    pub consumer: Consumer,
    /// How the repositories of its images end, with `-` for `/`.
    pub images: &'static [&'static str],
    pub settings: &'static [(Setting, &'static str)],
}

/// See [`super::matches`].
type Pattern = &'static str;

pub enum Setting {
    /// A built-in kind, and the key.
    Annotation(&'static str, Pattern),
    Label(&'static str, Pattern),
    /// A parameter of a StorageClass for local volumes.
    LocalParameter(Pattern),
    /// An IngressClass or GatewayClass with this controller, or a StorageClass with this provisioner.
    Class(Pattern),
    ConfigMap {
        namespace: Pattern,
        name: Pattern,
    },
    Custom {
        groups: &'static [&'static str],
        kind: Pattern,
        name: Pattern,
    },
}

/// Keys that match a row, but that minik8s implements, or that only record a state.
pub const IMPLEMENTED: &[&str] = &[
    "kube-vip.io/active-endpoint",
    "kube-vip.io/active-endpoint-ipv6",
    "kube-vip.io/vipHost",
    "metallb.io/allow-shared-ip",
    "metallb.io/ip-allocated-from-pool",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/allow-shared-ip",
    "metallb.universe.tf/ip-allocated-from-pool",
    "metallb.universe.tf/loadBalancerIPs",
    // It makes the Service's Ingresses fail closed, which is reported on them.
    "traefik.ingress.kubernetes.io/service.middlewares",
    crate::views::service::SCHEME_ANNOTATION,
];

pub const PROGRAMS: &[Program] = &[
    HELM,
    TRAEFIK,
    INGRESS_NGINX,
    CERT_MANAGER,
    METALLB,
    KUBE_VIP,
    CILIUM,
    SERVICE_LB,
    LOCAL_PATH,
    COREDNS,
    FLANNEL,
    UPGRADES,
];

const BUILT_IN_CLASS: &str = "Delete the class, and create it again with the controller minik8s.io/ingress";
const BACKEND_TLS: &str = "Use a BackendTLSPolicy to verify a backend's certificate. Without one, none is verified";
const POOL: &str = "Give the address ranges to the servers' --load-balancer-pool";
const REQUEST_ADDRESS: &str = "Request an address of --load-balancer-pool with metallb.io/loadBalancerIPs";
const EXCLUDE_NODES: &str = "Every Ready node serves load balancers, unless it has the label \
                             node.kubernetes.io/exclude-from-external-load-balancers";
const STORAGE_PATH: &str = "Set the directory of local volumes with each node's --default-local-storage-path";
const VOLUME_TYPE: &str = "Remove it: backup tools find local volumes below /var/lib/kubelet/pods";

const HELM: Program = Program {
    consumer: Consumer::HelmChart,
    images: &[],
    settings: &[
        (
            helm_chart_config("traefik|traefik-crd|rke2-traefik|rke2-ingress-nginx"),
            "The ingress is built in. Use --ingress-trusted-proxies for trusted IPs and the PROXY protocol, \
             --acme-email and --acme-dns-config for certificate resolvers, --ingress-default-certificate, \
             --ingress-access-log, a Gateway for more ports, and nginx.ingress.kubernetes.io/force-ssl-redirect on an \
             Ingress to redirect to HTTPS. Its middlewares protect no Ingress",
        ),
        (helm_chart_config("*"), "Give it the namespace and name of the HelmChart, not the release's namespace"),
    ],
};

const TRAEFIK: Program = Program {
    consumer: Consumer::Program("Traefik"),
    images: &["traefik", "traefik-hub"],
    settings: &[
        (Class("traefik.io/ingress-controller"), BUILT_IN_CLASS),
        (
            Class("traefik.io/gateway-controller"),
            "Delete the class, and create it again with the controllerName minik8s.io/gateway",
        ),
        (traefik("IngressRoute"), "Use an Ingress or an HTTPRoute"),
        (traefik("IngressRouteTCP"), "Use a LoadBalancer Service, a TCPRoute or a TLSRoute"),
        (traefik("IngressRouteUDP"), "Use a LoadBalancer Service or a UDPRoute"),
        (traefik("MiddlewareTCP"), "Use a LoadBalancer Service with loadBalancerSourceRanges"),
        (traefik("TraefikService"), "Use an HTTPRoute with weights or a RequestMirror filter"),
        (traefik("TLSStore"), "Use the servers' --ingress-default-certificate"),
        (traefik("TLSOption"), super::TLS_OPTIONS_EQUIVALENT),
        (traefik("ServersTransport*"), BACKEND_TLS),
        (
            Annotation("Service", "traefik.ingress.kubernetes.io/service.sticky*|traefik.*/affinity"),
            "Set nginx.ingress.kubernetes.io/affinity: cookie on the Ingress",
        ),
        (
            Annotation("Service", "traefik.ingress.kubernetes.io/service.passhostheader"),
            "Backends get the client's Host header, unless the Ingress has nginx.ingress.kubernetes.io/upstream-vhost",
        ),
        (Annotation("Service", "traefik.ingress.kubernetes.io/service.serverstransport"), BACKEND_TLS),
        (
            // Also those of Traefik 1, and of its Gateway API provider.
            Annotation("Service", "traefik.ingress.kubernetes.io/*|traefik.backend.*|traefik.io/service.*"),
            "The ingress follows the Service's sessionAffinity and trafficDistribution",
        ),
    ],
};

const INGRESS_NGINX: Program = Program {
    consumer: Consumer::Program("ingress-nginx"),
    images: &["ingress-nginx-controller", "ingress-nginx-controller-chroot", "nginx-ingress-controller"],
    settings: &[
        // A second installation has a name such as k8s.io/internal-ingress-nginx.
        (Class("k8s.io/*ingress-nginx|k8s.io/ingress-nginx*"), BUILT_IN_CLASS),
        (
            config_map("*ingress-nginx-custom-add-headers|*ingress-nginx-custom-proxy-headers"),
            "Use an HTTPRoute with a RequestHeaderModifier or ResponseHeaderModifier filter",
        ),
        (
            config_map("tcp-services|*ingress-nginx-tcp|nginx-ingress-tcp-microk8s-conf"),
            "Use a LoadBalancer Service or a TCPRoute for each port",
        ),
        (
            config_map("udp-services|*ingress-nginx-udp|nginx-ingress-udp-microk8s-conf"),
            "Use a LoadBalancer Service or a UDPRoute for each port",
        ),
        (config_map("*ingress-nginx-controller|nginx-load-balancer-microk8s-conf"), NGINX_CONFIG),
        (ConfigMap { namespace: "ingress-nginx", name: "nginx-configuration" }, NGINX_CONFIG),
    ],
};
const NGINX_CONFIG: &str = "Use --ingress-trusted-proxies for forwarded headers and the PROXY protocol, and \
                            --ingress-access-log. Set limits, timeouts and redirects with annotations on each Ingress. \
                            Its source ranges and global-auth-url protect no Ingress";

const CERT_MANAGER: Program = Program {
    consumer: Consumer::Program("cert-manager"),
    images: &["cert-manager-controller", "cert-manager"],
    settings: &[(
        Annotation("Ingress", "cert-manager.io/issuer|cert-manager.io/cluster-issuer|kubernetes.io/tls-acme"),
        "Replace it with minik8s.io/acme: \"true\", and give the servers --acme-email",
    )],
};

const METALLB: Program = Program {
    consumer: Consumer::Program("MetalLB"),
    images: &["metallb-controller", "metallb-speaker"],
    settings: &[
        (ConfigMap { namespace: "metallb-system|metallb", name: "config|metallb|metallb-config" }, POOL),
        (metallb("IPAddressPool|AddressPool"), POOL),
        (metallb("L2Advertisement"), "Nodes announce all addresses of --load-balancer-pool with ARP and NDP"),
        (
            metallb("BGP*|BFDProfile|Community"),
            "--load-balancer-pool has no BGP. For that, install MetalLB and give the servers --disable servicelb",
        ),
        (Annotation("Service", "metallb.io/*|metallb.universe.tf/*"), REQUEST_ADDRESS),
    ],
};

const KUBE_VIP: Program = Program {
    consumer: Consumer::Program("kube-vip"),
    images: &["kube-vip", "kube-vip-iptables", "kube-vip-cloud-provider"],
    settings: &[
        (ConfigMap { namespace: "kube-system", name: "kubevip" }, POOL),
        (Annotation("Service", "kube-vip.io/loadbalancerIPs|kube-vip.io/requestedIP"), REQUEST_ADDRESS),
        (Annotation("Service", "kube-vip.io/ignore"), "Set spec.loadBalancerClass"),
        (Annotation("Service", "kube-vip.io/serviceInterface"), "Nodes announce an address on its subnet's interface"),
        (Annotation("Service", "kube-vip.io/egress*"), "Pods connect from their node's address"),
        (Annotation("Service", "kube-vip.io/*"), "Addresses come from --load-balancer-pool, without DHCP, UPnP or BGP"),
    ],
};

const CILIUM: Program = Program {
    consumer: Consumer::Program("Cilium"),
    images: &["cilium"],
    settings: &[
        (Annotation("Service", "lbipam.cilium.io/ips|io.cilium/lb-ipam-ips"), REQUEST_ADDRESS),
        (Annotation("Service", "lbipam.cilium.io/sharing-key"), "Use metallb.io/allow-shared-ip"),
    ],
};

const SERVICE_LB: Program = Program {
    consumer: Consumer::Program("k3s' ServiceLB"),
    images: &[],
    settings: &[
        (Label("Node", "svccontroller.k3s.cattle.io/*"), EXCLUDE_NODES),
        (Label("Service", "svccontroller.k3s.cattle.io/lbpool"), REQUEST_ADDRESS),
        (Annotation("Service", "svccontroller.k3s.cattle.io/*"), "Remove it: the built-in load balancer has no pods"),
    ],
};

const LOCAL_PATH: Program = Program {
    consumer: Consumer::Program("local-path-provisioner"),
    images: &["local-path-provisioner"],
    settings: &[
        (Class("rancher.io/local-path"), "Delete the class, and create it again with the provisioner local.minik8s.io"),
        (config_map("local-path-config"), STORAGE_PATH),
        (LocalParameter("nodePath|pathPattern"), STORAGE_PATH),
        (Annotation("StorageClass", "defaultVolumeType"), VOLUME_TYPE),
        (Annotation("PersistentVolumeClaim", "volumeType"), VOLUME_TYPE),
    ],
};

const COREDNS: Program = Program {
    consumer: Consumer::Program("CoreDNS"),
    images: &["coredns"],
    settings: &[(
        ConfigMap { namespace: "kube-system", name: "coredns" },
        "Put forward, hosts, rewrite and template in the ConfigMap coredns-custom, or use the nodes' --resolv-conf",
    )],
};

const FLANNEL: Program = Program {
    consumer: Consumer::Program("Flannel"),
    images: &["flannel"],
    settings: &[(
        Annotation("Node", "flannel.alpha.coreos.com/*-overwrite|flannel.alpha.coreos.com/node-public-ip*"),
        "Use the node's --node-ip and --node-external-ip",
    )],
};

const UPGRADES: Program = Program {
    consumer: Consumer::Program("system-upgrade-controller"),
    images: &["system-upgrade-controller"],
    settings: &[(
        Custom { groups: &["upgrade.cattle.io"], kind: "Plan", name: "*" },
        "To upgrade minik8s, install the new release on each machine",
    )],
};

const fn config_map(name: Pattern) -> Setting {
    ConfigMap { namespace: "*", name }
}

const fn helm_chart_config(name: Pattern) -> Setting {
    Custom { groups: &["helm.cattle.io"], kind: "HelmChartConfig", name }
}

const fn traefik(kind: Pattern) -> Setting {
    Custom { groups: &["traefik.io", "traefik.containo.us"], kind, name: "*" }
}

const fn metallb(kind: Pattern) -> Setting {
    Custom { groups: &["metallb.io"], kind, name: "*" }
}
