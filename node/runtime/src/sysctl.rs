//! The sysctl allowlist: the kubelet's safe set plus the node's allowed unsafe ones, all namespaced.

use api::validation::names::dotted_sysctl;

use crate::protocol::SandboxSpec;

/// The kubelet's safe sysctls, which can harm neither another pod nor the node.
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Which namespaces a pod shares with the host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostNamespaces {
    pub network: bool,
    pub ipc: bool,
}

impl From<&SandboxSpec> for HostNamespaces {
    fn from(spec: &SandboxSpec) -> HostNamespaces {
        HostNamespaces { network: spec.host_network, ipc: spec.host_ipc }
    }
}

/// Allowed unsafe sysctls: names, or prefixes such as `net.*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedSysctls(Vec<String>);

impl AllowedSysctls {
    /// Fails for a pattern that is not known to be namespaced, since it would affect the host.
    pub fn parse(patterns: &[String]) -> Result<AllowedSysctls, String> {
        let dotted: Vec<String> = patterns.iter().map(|pattern| dotted_sysctl(pattern)).collect();
        match dotted.iter().find(|pattern| namespace_of(pattern.trim_end_matches('*')).is_none()) {
            Some(other) => Err(format!("the sysctl {other:?} is not known to be namespaced")),
            None => Ok(AllowedSysctls(dotted)),
        }
    }

    fn allows(&self, dotted: &str) -> bool {
        self.0.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => dotted.starts_with(start),
            None => pattern == dotted,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SysctlNamespace {
    Network,
    Ipc,
}

/// Returns the namespace of a sysctl or prefix.
fn namespace_of(dotted: &str) -> Option<SysctlNamespace> {
    let has_prefix = |starts: &[&str]| starts.iter().any(|start| dotted.starts_with(start));
    match dotted {
        "kernel.sem" => Some(SysctlNamespace::Ipc),
        _ if has_prefix(&["net."]) => Some(SysctlNamespace::Network),
        _ if has_prefix(&["kernel.shm", "kernel.msg", "fs.mqueue."]) => Some(SysctlNamespace::Ipc),
        _ => None,
    }
}

/// Returns why a pod may not set a sysctl, worded as by the kubelet.
pub fn rejection(name: &str, shared: HostNamespaces, allowed: &AllowedSysctls) -> Option<String> {
    let dotted = dotted_sysctl(name);
    let forbid = |reason: &str| Some(format!("forbidden sysctl: {name:?} {reason}"));
    if !SAFE_SYSCTLS.contains(&dotted.as_str()) && !allowed.allows(&dotted) {
        return forbid("not allowlisted");
    }
    match namespace_of(&dotted) {
        Some(SysctlNamespace::Network) if shared.network => forbid("not allowed with host net enabled"),
        Some(SysctlNamespace::Ipc) if shared.ipc => forbid("not allowed with host ipc enabled"),
        Some(SysctlNamespace::Network | SysctlNamespace::Ipc) => None,
        None => forbid("not allowlisted"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_safe_namespaced_sysctls() {
        let private = HostNamespaces::default();
        let host = HostNamespaces { network: true, ipc: true };
        for (name, shared, expected) in [
            ("net.ipv4.ip_unprivileged_port_start", private, None),
            ("net/ipv4/tcp_rmem", private, None),
            ("kernel.shm_rmid_forced", private, None),
            ("net.ipv4.tcp_rmem", host, Some("not allowed with host net enabled")),
            ("kernel.shm_rmid_forced", host, Some("not allowed with host ipc enabled")),
            ("vm.stat_interval", private, Some("not allowlisted")),
            ("kernel.core_pattern", private, Some("not allowlisted")),
            ("kernel/core_pattern", private, Some("not allowlisted")),
            ("kernel.msgmax", private, Some("not allowlisted")),
            ("net.ipv4/../../kernel/core_pattern", private, Some("not allowlisted")),
            ("", private, Some("not allowlisted")),
        ] {
            let expected = expected.map(|reason| format!("forbidden sysctl: {name:?} {reason}"));
            assert_eq!(rejection(name, shared, &AllowedSysctls::default()), expected);
        }
    }

    #[test]
    fn allowlist_accepts_only_namespaced_patterns() {
        let parse =
            |patterns: &[&str]| AllowedSysctls::parse(&patterns.iter().map(|&it| it.to_owned()).collect::<Vec<_>>());
        for (pattern, is_valid) in [
            ("net.*", true),
            ("net.core.somaxconn", true),
            ("kernel.msg*", true),
            ("kernel.sem", true),
            ("fs.mqueue.*", true),
            ("kernel.*", false),
            ("vm.swappiness", false),
            ("*", false),
            ("", false),
        ] {
            assert_eq!(parse(&[pattern]).is_ok(), is_valid, "{pattern}");
        }
        let allowed = parse(&["net.core.*", "kernel.msgmax"]).expect("patterns");
        let (private, host) = (HostNamespaces::default(), HostNamespaces { network: true, ipc: true });
        for (name, shared, is_rejected) in [
            ("net.core.somaxconn", private, false),
            ("net/core/somaxconn", private, false),
            ("net.core.somaxconn", host, true),
            ("net.ipv4.ip_forward", private, true),
            ("kernel.msgmax", private, false),
            ("kernel.msgmax", host, true),
            ("kernel.msgmni", private, true),
        ] {
            assert_eq!(rejection(name, shared, &allowed).is_some(), is_rejected, "{name}");
        }
    }
}
