//! API server configuration, and the values derived from it and the host.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family, HasIpFamily},
};
use utils::host_address;

use crate::{
    admission::plugins::{default_toleration_seconds::DefaultTolerationSeconds, selection::AdmissionPlugins},
    audit::AuditOptions,
    authn::{AuthenticationOptions, TokenOptions, oidc::OidcOptions},
    cidrs::{AdvertisedAddress, ServiceRanges},
    cluster::{peers::Peers, settings::SettingsHandler, shared_secrets::proof::SharedSecrets},
    error::Error,
    history::options::HistoryOptions,
    registry::node_port_range::NodePortRange,
};

pub const DEFAULT_CLUSTER_DOMAIN: &str = "cluster.local";

#[derive(Clone)]
pub struct Config {
    /// The cluster and context name in its kubeconfig.
    pub cluster_name: String,
    /// The member name; defaults to the hostname.
    pub name: Option<String>,
    pub data_dir: PathBuf,
    /// Port 0 takes a free one.
    pub bind: SocketAddr,
    /// Where nodes and pods reach this server; detected if absent.
    pub advertise_address: Option<IpAddr>,
    /// Takes the place of the detection. Unlike `advertise_address`, it is not written to the admin kubeconfig.
    pub default_address: Option<IpAddr>,
    /// Extra SANs for the serving certificate.
    pub tls_sans: Vec<String>,
    /// The join token or only its secret; generated at first start if absent.
    pub token: Option<String>,
    /// One CIDR, or one per IP family with the primary first.
    pub cluster_cidr: String,
    pub service_cidr: String,
    pub cluster_dns: IpAddr,
    /// The DNS suffix of Services, in lower case and without a final dot.
    pub cluster_domain: String,
    pub node_ports: NodePortRange,
    /// `--load-balancer-pool` as given, empty for none. Here it is only reported, and compared with joining servers'.
    pub load_balancer_pool: String,
    /// The Raft transport that the store was opened with.
    pub peers: Arc<Peers>,
    /// The `--join` URLs. A new member announces its address to them, and any member looks for lost peers there.
    pub join: Vec<String>,
    /// The etcd API's client URLs, for the member list.
    pub etcd_urls: Vec<String>,
    /// Resources whose objects are encrypted in the store, such as `secrets` or `deployments.apps`.
    pub encrypt: Vec<String>,
    pub history: HistoryOptions,
    pub access: AccessControlFiles,
    /// How long a node may miss heartbeats before this server's own node may take over its name. Unlike an
    /// eviction, that locks the node out, so `--node-monitor-grace-period` does not change it.
    pub node_monitor_grace: Duration,
    pub disabled: api::components::Disabled,
    /// A development server keeps no deleted objects, and its claims need no backup.
    pub is_development: bool,
    /// `None` if the cluster keeps no settings, and the flags alone count.
    pub settings: Option<Arc<dyn SettingsHandler>>,
}

/// Authentication, authorization, admission and audit configuration files, and the secrets for joining.
#[derive(Clone, Debug, Default)]
pub struct AccessControlFiles {
    /// An `AuthenticationConfiguration`.
    pub authentication: Option<PathBuf>,
    /// Takes the place of `authentication`.
    pub oidc: Option<OidcOptions>,
    /// `--anonymous-auth=false`, which applies whatever `authentication` allows.
    pub rejects_anonymous: bool,
    pub tokens: TokenOptions,
    /// The token authentication webhook's kubeconfig.
    pub token_webhook: Option<PathBuf>,
    /// An `AuthorizationConfiguration`.
    pub authorization: Option<PathBuf>,
    /// An `AdmissionConfiguration`.
    pub admission: Option<PathBuf>,
    pub admission_plugins: AdmissionPlugins,
    pub toleration_seconds: DefaultTolerationSeconds,
    /// `None` disables auditing.
    pub audit: Option<AuditOptions>,
    pub shared_secrets: SharedSecrets,
}

impl AccessControlFiles {
    pub(crate) fn authentication_options(&self) -> AuthenticationOptions {
        AuthenticationOptions {
            config_file: self.authentication.clone(),
            oidc: self.oidc.clone(),
            token_webhook: self.token_webhook.clone(),
            tokens: self.tokens.clone(),
            rejects_anonymous: self.rejects_anonymous,
        }
    }
}

/// Validates and returns the service CIDRs.
pub fn service_ranges(config: &Config) -> Result<ServiceRanges, Error> {
    let services = networks("service-cidr", &config.service_cidr)?;
    let ranges = ServiceRanges { services, dns: config.cluster_dns };
    let reject = |problem| Err(Error::Flag { flag: "cluster-dns", value: config.cluster_dns.to_string(), problem });
    if !ranges.contains(config.cluster_dns) {
        reject("must be an address of --service-cidr")
    } else if config.cluster_dns == ranges.api_server_ip() {
        reject("must not be the first address of --service-cidr, which is the API server's")
    } else {
        Ok(ranges)
    }
}

/// Validates and returns the pod CIDRs.
pub fn pod_cidrs(config: &Config, ranges: &ServiceRanges) -> Result<Dual<Cidr>, Error> {
    let pods = networks("cluster-cidr", &config.cluster_cidr)?;
    let reject = |problem| Err(Error::Flag { flag: "cluster-cidr", value: config.cluster_cidr.clone(), problem });
    if !pods.families().eq(ranges.services.families()) {
        reject("must have the same IP families as --service-cidr, in the same order")
    } else if pods.iter().any(|pods| ranges.services.iter().any(|services| services.overlaps(pods))) {
        reject("must not overlap --service-cidr")
    } else if pods.get(Family::V6).is_some_and(|pods| pods.prefix() >= Family::V6.node_prefix_len()) {
        reject("must be larger than a /64 for IPv6, since each node takes a /64: a /56 is enough for 256 nodes")
    } else {
        Ok(pods)
    }
}

/// Returns the advertised address. It must be in the primary IP family, like the `kubernetes` Service.
pub fn advertised(config: &Config, ranges: &ServiceRanges) -> Result<IpAddr, Error> {
    let address = advertise_address(config);
    if Some(Family::of(address)) == ranges.services.families().next() {
        return Ok(address);
    }
    let flag = if config.advertise_address.is_some() { "advertise-address" } else { "bind" };
    let problem = "must be in the primary IP family, which is that of the first --service-cidr range";
    Err(Error::Flag { flag, value: address.to_string(), problem })
}

fn networks(flag: &'static str, text: &str) -> Result<Dual<Cidr>, Error> {
    let problem = "must be a range such as 10.96.0.0/16 or fd00:10:96::/112, or one of each family with a comma between them; \
                prefixes are from 8 to 28, and for IPv6 from 16 to 120";
    // Smaller ranges have too few addresses; larger ones make no sense.
    let has_valid_prefix = |cidr: Cidr| match cidr.family() {
        Family::V4 => (8..=28).contains(&cidr.prefix()),
        Family::V6 => (16..=120).contains(&cidr.prefix()),
    };
    let parsed = text.parse().ok().filter(|cidrs: &Dual<Cidr>| cidrs.iter().all(has_valid_prefix));
    parsed.ok_or_else(|| Error::Flag { flag, value: text.to_owned(), problem })
}

/// The cluster's IP families, primary first.
fn families(config: &Config) -> impl Iterator<Item = Family> {
    let networks = config.service_cidr.parse().ok().map(|networks: Dual<Cidr>| networks.families());
    networks.into_iter().flatten()
}

/// Returns the listen address. `0.0.0.0` becomes `[::]` if the cluster has IPv6.
pub fn listen_address(config: &Config) -> SocketAddr {
    let needs_dual_stack =
        config.bind.ip() == Ipv4Addr::UNSPECIFIED && families(config).any(|family| family == Family::V6);
    if needs_dual_stack { (Ipv6Addr::UNSPECIFIED, config.bind.port()).into() } else { config.bind }
}

/// Returns the configured address, else the bind address, else the default address, else the machine's.
pub fn advertise_address(config: &Config) -> IpAddr {
    let family = families(config).next().unwrap_or(Family::V4);
    match (config.advertise_address, config.bind.ip()) {
        (Some(address), _) => address,
        (None, bound) if !bound.is_unspecified() => bound,
        (None, _) => config.default_address.or_else(|| outgoing_address(family)).unwrap_or(family.loopback()),
    }
}

/// Returns the address at which pods reach a server that advertises `advertised`, if there is one.
pub fn endpoint_address(config: &Config, advertised: AdvertisedAddress) -> Option<IpAddr> {
    let family = Family::of(advertised.address);
    let routable = advertised.is_routable().then_some(advertised.address);
    let is_offline = config.bind.ip().is_unspecified()
        && !routable.is_some_and(host_address::is_assigned)
        && outgoing_address(family).is_none();
    if is_offline { Some(family.offline_address()) } else { routable }
}

/// Returns the default route's source address, else the address of an interface.
pub fn outgoing_address(family: Family) -> Option<IpAddr> {
    default_route_source(family).or_else(|| host_address::candidates().into_iter().find(|ip| Family::of(*ip) == family))
}

/// Returns the default route's source address, if any. Connecting a UDP socket only looks up the route.
pub fn default_route_source(family: Family) -> Option<IpAddr> {
    let socket = UdpSocket::bind((family.unspecified(), 0)).ok()?;
    socket.connect((family.documentation_address(), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified() && *ip != family.offline_address())
}

/// Returns this server's member name.
pub fn name(config: &Config) -> String {
    config.name.clone().or_else(hostname).unwrap_or_else(|| advertise_address(config).to_string())
}

pub fn hostname() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned();
    // Only a DNS name can be a certificate SAN.
    api::validation::names::dns1123_subdomain(&name).is_empty().then_some(name)
}
