//! Flags for the cluster's pod, Service, DNS and load balancer addresses.

use std::net::IpAddr;

use apiserver::{DEFAULT_CLUSTER_DOMAIN, NodePortRange};
use clap::Args;
use controllers::loadbalancer::pool::{Pool, Range};
use netdata::{Cidr, Dual, Family};

/// Validates one CIDR, or a dual-stack pair.
fn cidrs(text: &str) -> Result<String, String> {
    let message =
        "must be a CIDR such as 10.96.0.0/16 or fd00:10:96::/112, or a comma-separated pair with one of each IP family";
    text.parse::<Dual<Cidr>>().map(|_| text.to_owned()).map_err(|_| message.to_owned())
}

/// Validates a DNS domain, and normalizes its case and final dot.
fn domain(text: &str) -> Result<String, String> {
    let domain = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    match api::validation::names::dns1123_subdomain(&domain).is_empty() {
        true => Ok(domain),
        false => Err("must be a DNS domain such as cluster.local".to_owned()),
    }
}

#[derive(Args, Clone, Debug)]
pub struct Networks {
    /// CIDR for pod IPs. Each node gets a /24 (IPv6: a /64). For dual-stack, give one of each family, such as
    /// 10.244.0.0/16,fd00:10:244::/56; the first sets the default IP family of Services.
    #[arg(long, env = "MINIK8S_CLUSTER_CIDR", default_value = DEFAULT_CLUSTER_CIDR, value_name = "CIDR", value_parser = cidrs)]
    pub cluster_cidr: String,
    /// CIDR for Service cluster IPs, with the same IP families as --cluster-cidr, such as
    /// 10.96.0.0/16,fd00:10:96::/112.
    #[arg(long, env = "MINIK8S_SERVICE_CIDR", default_value = DEFAULT_SERVICE_CIDR, value_name = "CIDR", value_parser = cidrs)]
    pub service_cidr: String,
    /// Cluster IP of the DNS service. Must be within --service-cidr; if the default is not, the tenth address of that
    /// range is used.
    #[arg(long, env = "MINIK8S_CLUSTER_DNS", default_value = DEFAULT_CLUSTER_DNS, value_name = "IP")]
    pub cluster_dns: IpAddr,
    /// DNS domain of Services, which are named NAME.NAMESPACE.svc.DOMAIN. Cannot be changed after the first start.
    #[arg(long, env = "MINIK8S_CLUSTER_DOMAIN", default_value = DEFAULT_CLUSTER_DOMAIN, value_name = "DOMAIN", value_parser = domain)]
    pub cluster_domain: String,
    /// Ports for NodePort and LoadBalancer Services. Existing Services keep their ports if it changes.
    #[arg(long, env = "MINIK8S_SERVICE_NODE_PORT_RANGE", default_value_t, value_name = "FIRST-LAST")]
    pub service_node_port_range: NodePortRange,
    /// Unused addresses on the nodes' subnet for LoadBalancer Services, which otherwise use the node IPs. Accepts
    /// ranges, CIDRs and single addresses, such as 192.168.1.240-192.168.1.250,fd77::100/120.
    #[arg(long, env = "MINIK8S_LOAD_BALANCER_POOL", value_name = "RANGE", value_delimiter = ',')]
    pub load_balancer_pool: Vec<Range>,
}

const DEFAULT_CLUSTER_CIDR: &str = "10.244.0.0/16";
const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";
const DEFAULT_CLUSTER_DNS: &str = "10.96.0.10";

impl Networks {
    /// Formats the non-default network flags, for a server that joins a cluster which keeps no settings yet. Each has a
    /// leading space.
    pub fn non_default_flags(&self) -> String {
        let mut defaults =
            Networks { cluster_dns: DEFAULT_CLUSTER_DNS.parse().unwrap_or(self.cluster_dns), ..self.clone() };
        defaults.default_cluster_dns();
        let pool = Pool { ranges: self.load_balancer_pool.clone() };
        let node_ports = self.service_node_port_range;
        let flags = [
            ("cluster-cidr", self.cluster_cidr.clone(), self.cluster_cidr == DEFAULT_CLUSTER_CIDR),
            ("service-cidr", self.service_cidr.clone(), self.service_cidr == DEFAULT_SERVICE_CIDR),
            ("cluster-dns", self.cluster_dns.to_string(), self.cluster_dns == defaults.cluster_dns),
            ("cluster-domain", self.cluster_domain.clone(), self.cluster_domain == DEFAULT_CLUSTER_DOMAIN),
            ("service-node-port-range", node_ports.to_string(), node_ports == NodePortRange::default()),
            ("load-balancer-pool", pool.to_string(), pool.ranges.is_empty()),
        ];
        flags
            .iter()
            .filter(|(.., is_default)| !is_default)
            .map(|(flag, value, _)| format!(" --{flag} {value}"))
            .collect()
    }

    /// Returns the load balancer address pool. Fails if it overlaps the pod or Service CIDR.
    pub fn pool(&self) -> Result<Pool, String> {
        for (flag, cidrs_text) in [("cluster-cidr", &self.cluster_cidr), ("service-cidr", &self.service_cidr)] {
            for network in cidrs_text.parse().into_iter().flat_map(Dual::<Cidr>::iter) {
                if let Some(range) = self.load_balancer_pool.iter().find(|range| range.overlaps(network)) {
                    return Err(format!("--load-balancer-pool {range} overlaps --{flag} {network}"));
                }
            }
        }
        Ok(Pool { ranges: self.load_balancer_pool.clone() })
    }

    /// Returns the default of `--cluster-dns` with this `--service-cidr`, or with its default.
    pub fn default_dns(service_cidr: Option<&str>) -> Option<IpAddr> {
        let services = service_cidr.unwrap_or(DEFAULT_SERVICE_CIDR).parse::<Dual<Cidr>>().ok()?.first();
        let dns: IpAddr = DEFAULT_CLUSTER_DNS.parse().ok()?;
        if services.contains(dns) { Some(dns) } else { services.nth(10) }
    }

    /// Moves the DNS address to the tenth address of the primary Service CIDR, unless it is already within that CIDR.
    pub fn default_cluster_dns(&mut self) {
        let Ok(services) = self.service_cidr.parse::<Dual<Cidr>>() else { return };
        let services = services.first();
        if let Some(dns) = services.nth(10).filter(|_| !services.contains(self.cluster_dns)) {
            self.cluster_dns = dns;
        }
    }

    /// Returns the cluster's primary IP family.
    pub fn primary_family(&self) -> Family {
        self.service_cidr.parse().map_or(Family::V4, |services: Dual<Cidr>| Family::of(services.first().base()))
    }
}
