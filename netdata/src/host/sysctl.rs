//! Sets the sysctls that pod routing needs, and restores their previous values.

use std::{collections::BTreeMap, fs, path::Path, sync::Once};

use api::net::ip_family::Family;

use crate::error::{Error, Result};

/// Namespace-wide settings, restored on removal.
///
/// Traffic between local pods enters and leaves through the bridge. With redirects on, the host would tell the pods to
/// talk directly, and replies would bypass the rules. `all` is ORed with each interface's value, so other interfaces
/// are unaffected.
const HOST_SETTINGS: [(&str, &str); 2] = [(FORWARDING_V4, "1"), ("net/ipv4/conf/all/send_redirects", "0")];
const FORWARDING_V4: &str = "net/ipv4/ip_forward";
const ROUTE_LOCALNET: &str = "net/ipv4/conf/all/route_localnet";
/// Enabling IPv6 forwarding makes the host ignore router advertisements and drop default routes learned from them,
/// except on links with `accept_ra=2`.
const FORWARDING_V6: &str = "net/ipv6/conf/all/forwarding";
const IPV6_CONF_DIR: &str = "net/ipv6/conf";

/// Saved settings, in restore order: disabling forwarding re-enables `accept_redirects`, which the host may have had
/// off.
const SAVED_SETTINGS: [&str; 4] =
    [FORWARDING_V4, "net/ipv4/conf/all/accept_redirects", "net/ipv4/conf/all/send_redirects", ROUTE_LOCALNET];

/// Applies the host settings. The original values are saved to the given file once and survive agent restarts.
pub fn prepare_host(saved_path: &Path, mut families: impl Iterator<Item = Family>) -> Result<()> {
    let v6_settings = if families.any(|family| family == Family::V6) { settings_v6() } else { Vec::new() };
    let saved: BTreeMap<String, String> =
        fs::read(saved_path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let names = || SAVED_SETTINGS.into_iter().chain(v6_settings.iter().map(|(name, _)| name.as_str()));
    // The file may be missing, or lack the settings of a new link or a new release. Values already saved take priority.
    if names().any(|name| !saved.contains_key(name)) {
        let current = names().filter_map(|name| Some((name.to_owned(), read(name)?)));
        let originals: BTreeMap<String, String> = current.chain(saved).collect();
        let bytes = serde_json::to_vec(&originals).unwrap_or_default();
        fs::write(saved_path, bytes).map_err(Error::file("write", saved_path))?;
    }
    let v6_settings = v6_settings.iter().map(|(name, value)| (name.as_str(), *value));
    HOST_SETTINGS.into_iter().chain(v6_settings).try_for_each(|(name, value)| set(name, value))
}

pub fn is_forwarding(family: Family) -> bool {
    read(if family == Family::V4 { FORWARDING_V4 } else { FORWARDING_V6 }).as_deref() != Some("0")
}

/// Returns the IPv6 settings. Per-link settings must be applied before forwarding.
fn settings_v6() -> Vec<(String, &'static str)> {
    let links = fs::read_dir(Path::new("/proc/sys").join(IPV6_CONF_DIR)).into_iter().flatten().flatten();
    let links = links.map(|link| link.file_name().to_string_lossy().into_owned());
    let links = links.filter(|link| link != "all" && link != "default");
    let setting = |link: &str, name: &str| read(&format!("{IPV6_CONF_DIR}/{link}/{name}"));
    let accepting = links.filter(|link| {
        accepts_router_adverts(setting(link, "accept_ra").as_deref(), setting(link, "forwarding").as_deref())
    });
    let accepting = accepting.map(|link| (format!("{IPV6_CONF_DIR}/{link}/accept_ra"), "2"));
    accepting.chain([(FORWARDING_V6.to_owned(), "1")]).collect()
}

/// Returns whether a link accepts router advertisements now but would stop once forwarding is on. Links that already
/// forward are left alone. Pure.
fn accepts_router_adverts(accept_ra: Option<&str>, forwarding: Option<&str>) -> bool {
    (accept_ra, forwarding) == (Some("1"), Some("0"))
}

/// Minimum conntrack table size, as in kube-proxy. The kernel's default scales with memory (4096 at 512 MB), and each
/// DNS query holds an entry for 30 s.
const MIN_CONNTRACK_ENTRIES: u32 = 131_072;

/// As in kube-proxy. With the kernel's 60 s, a half-closed connection loses its NAT while a slow response is pending.
const MIN_CLOSE_WAIT_SECONDS: u32 = 3600;

/// Raises the conntrack limits and the timeout of half-closed connections. They are not restored.
pub fn tune_conntrack() {
    for (name, min) in [
        // One bucket per four entries keeps hash chains short.
        ("nf_conntrack_buckets", MIN_CONNTRACK_ENTRIES / 4),
        ("nf_conntrack_max", MIN_CONNTRACK_ENTRIES),
        ("nf_conntrack_tcp_timeout_close_wait", MIN_CLOSE_WAIT_SECONDS),
    ] {
        let name = format!("net/netfilter/{name}");
        if read(&name).and_then(|current| current.parse::<u32>().ok()).is_some_and(|current| current < min) {
            try_set(&name, &min.to_string());
        }
    }
}

/// Enables NodePorts on 127.0.0.1. The Service table must be installed first: it blocks remote access to loopback
/// listeners.
pub fn enable_route_localnet() -> Result<()> {
    set(ROUTE_LOCALNET, "1")
}

/// Restores the values saved by `prepare_host`.
pub fn restore_host(saved_path: &Path) -> Result<()> {
    let Ok(bytes) = fs::read(saved_path) else { return Ok(()) };
    let originals: BTreeMap<String, String> = serde_json::from_slice(&bytes).unwrap_or_default();
    for name in SAVED_SETTINGS.into_iter().chain([FORWARDING_V6]) {
        if let Some(value) = originals.get(name) {
            set(name, value)?;
        }
    }
    // Links may no longer exist.
    for (name, value) in originals.iter().filter(|(name, _)| name.starts_with(IPV6_CONF_DIR)) {
        try_set(name, value);
    }
    fs::remove_file(saved_path).map_err(Error::file("remove", saved_path))
}

/// Configures the bridge: no redirects, loose reverse-path filtering, no router advertisements (only a pod could send
/// them), and IPv6 only if the cluster uses it.
pub fn prepare_bridge(bridge: &str, mut families: impl Iterator<Item = Family>) -> Result<()> {
    set(&format!("net/ipv4/conf/{bridge}/send_redirects"), "0")?;
    ignore_adverts_and_redirects(bridge);
    if families.any(|family| family == Family::V6) {
        enable_ipv6(bridge)?;
    } else {
        try_set(&format!("net/ipv6/conf/{bridge}/disable_ipv6"), "1");
    }
    set_loose_rp_filter(bridge)
}

/// Warns once if `br_netfilter` is not loaded.
pub fn warn_if_no_br_netfilter() {
    static WARNED: Once = Once::new();
    if read("net/bridge/bridge-nf-call-iptables").is_none() {
        WARNED.call_once(|| {
            tracing::warn!(
                "Services and NetworkPolicies do not work between pods on the CNI bridge: run `modprobe br_netfilter`"
            );
        });
    }
}

/// Warns once if bridged packets traverse the IP rules, for a node whose IP is on a bridge. The kernel then bridges
/// packets DNATed to a neighbor instead of routing them, and a bridge never sends a frame back out of its ingress port.
pub fn warn_if_bridge_calls_iptables(family: Family) {
    static WARNED: [Once; 2] = [const { Once::new() }; 2];
    let (warned, rules) = if family == Family::V4 { (&WARNED[0], "iptables") } else { (&WARNED[1], "ip6tables") };
    if read(&format!("net/bridge/bridge-nf-call-{rules}")).is_some_and(|value| value == "1") {
        warned.call_once(|| {
            tracing::warn!(
                "NodePorts and load balancers cannot reach pods of other nodes on this link because the node IP is on a \
                 bridge: run `sysctl net.bridge.bridge-nf-call-{rules}=0`"
            );
        });
    }
}

/// Configures a pod's network namespace. The calling thread must be in it.
pub fn prepare_pod(link: &str, mut families: impl Iterator<Item = Family>) -> Result<()> {
    ["all", "default", link].into_iter().for_each(ignore_adverts_and_redirects);
    // New interfaces inherit from `default`.
    if families.any(|family| family == Family::V6) { enable_ipv6("default") } else { Ok(()) }
}

/// Enables IPv6 on an interface; some hosts disable it by default.
pub fn enable_ipv6(interface: &str) -> Result<()> {
    set(&format!("net/ipv6/conf/{interface}/disable_ipv6"), "0")
}

/// Makes an interface ignore IPv6 router advertisements and redirects. Only a malicious pod would advertise a router. A
/// redirect from the host would make pods talk to each other directly, and the nftables rules on the bridge drop such
/// traffic. IPv6 has no `send_redirects` to turn off on the host, so the receiver must ignore them.
pub fn ignore_adverts_and_redirects(interface: &str) {
    for setting in ["accept_ra", "accept_redirects"] {
        try_set(&format!("net/ipv6/conf/{interface}/{setting}"), "0");
    }
}

/// Enables loose reverse-path filtering, because routes between nodes may be asymmetric.
pub fn set_loose_rp_filter(interface: &str) -> Result<()> {
    set(&format!("net/ipv4/conf/{interface}/rp_filter"), "2")
}

fn read(name: &str) -> Option<String> {
    fs::read_to_string(Path::new("/proc/sys").join(name)).ok().map(|text| text.trim().to_owned())
}

/// Sets an optional sysctl and ignores failure: it may be missing (no IPv6) or read-only (in a container). The nftables
/// rules on the pod bridge apply even without these settings.
fn try_set(name: &str, value: &str) {
    if let (Some(_), Err(error)) = (read(name), set(name, value)) {
        tracing::debug!(%error, "failed to set optional sysctl");
    }
}

fn set(name: &str, value: &str) -> Result<()> {
    // Some hosts give a read-only /proc/sys with everything already set.
    if read(name).as_deref() == Some(value) {
        return Ok(());
    }
    let path = Path::new("/proc/sys").join(name);
    fs::write(&path, value).map_err(Error::file("set", &path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_forwarding_links_keep_accepting_adverts() {
        for (accept_ra, forwarding, expected) in [
            (Some("1"), Some("0"), true),
            (Some("1"), Some("1"), false),
            (Some("0"), Some("0"), false),
            (Some("2"), Some("1"), false),
            (None, None, false),
        ] {
            assert_eq!(accepts_router_adverts(accept_ra, forwarding), expected, "{accept_ra:?} {forwarding:?}");
        }
    }
}
