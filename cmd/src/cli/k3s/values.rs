//! Converts the k3s flags whose meaning depends on their value.

use super::Effect::{self, Add, Note, Refuse, Set};
use crate::cli::parse::disable_hint;

pub(super) fn disable(components: &str) -> Vec<Effect> {
    let effect = |component: &str| match component {
        "traefik" => Some(Set("disable-ingress", "true".to_owned())),
        "servicelb" => Some(Add("controllers", "-service")),
        "coredns" => Some(Set("disable-dns", "true".to_owned())),
        "local-storage" => Some(Set("disable-local-storage", "true".to_owned())),
        "metrics-server" => Some(Set("disable-metrics-api", "true".to_owned())),
        "runtimes" | "" => None,
        _ => Some(Refuse(unknown_component(component))),
    };
    components.split(',').map(str::trim).filter_map(effect).collect()
}

fn unknown_component(component: &str) -> String {
    let advice = match disable_hint::flag_for(component) {
        Some(flag) => format!("use {flag}"),
        None => "other components have flags such as --disable-kube-proxy; for a manifest, remove its file from \
                 <data-dir>/manifests"
            .to_owned(),
    };
    format!(
        "{component:?} is not one of coredns, local-storage, metrics-server, runtimes, servicelb, traefik; {advice}"
    )
}

pub(super) fn flannel_backend(backend: &str) -> Vec<Effect> {
    let per_node = Note("unlike in k3s, this applies to one node: set it on every server and agent");
    match backend {
        "host-gw" => Vec::new(),
        "vxlan" => vec![Set("vxlan", "true".to_owned())],
        "wireguard-native" | "wireguard" => vec![Set("wireguard", "true".to_owned()), per_node],
        "none" => vec![Set("cni-conf", "/etc/cni/net.d".to_owned()), per_node],
        _ => vec![Refuse("expected vxlan, host-gw, wireguard-native or none".to_owned())],
    }
}

/// Converts a cron schedule with equal intervals.
pub(super) fn snapshot_schedule(schedule: &str) -> Vec<Effect> {
    let is_below = |field: &str, limit: u8| field.parse::<u8>().is_ok_and(|number| number < limit);
    let step = |field: &str, unit: char| {
        let count: u8 = if field == "*" { 1 } else { field.strip_prefix("*/")?.parse().ok()? };
        (count > 0).then(|| format!("{count}{unit}"))
    };
    let interval = match schedule.split_whitespace().collect::<Vec<_>>()[..] {
        ["@every", interval] => Some(interval.to_owned()),
        ["@hourly"] => Some("1h".to_owned()),
        ["@daily" | "@midnight"] => Some("1d".to_owned()),
        ["@weekly"] => Some("7d".to_owned()),
        [minute, hour, "*", "*", weekday] if is_below(minute, 60) && is_below(hour, 24) => match weekday {
            "*" => Some("1d".to_owned()),
            _ => is_below(weekday, 8).then(|| "7d".to_owned()),
        },
        [minute, hours, "*", "*", "*"] if is_below(minute, 60) => step(hours, 'h'),
        [minutes, "*", "*", "*", "*"] => step(minutes, 'm'),
        _ => None,
    };
    match interval {
        Some(interval) => {
            vec![Set("snapshot-interval", interval), Note("snapshots keep this interval, but not the time of day")]
        }
        None => vec![Refuse("this schedule is not a fixed interval: use --snapshot-interval, such as 6h".to_owned())],
    }
}

/// The arguments of a Kubernetes component.
#[derive(Default)]
struct Component {
    /// We have these as flags.
    same: &'static [&'static str],
    /// The component's name for an argument, and ours.
    renamed: &'static [(&'static str, &'static str)],
    /// Arguments with values that describe how minik8s behaves.
    already_true: &'static [&'static str],
    /// Advice for refused arguments, by the start of their names.
    advice: &'static [(&'static str, &'static str)],
}

impl Component {
    fn convert(&self, argument: &str) -> Vec<Effect> {
        let argument = argument.trim().trim_start_matches('-');
        if self.already_true.contains(&argument) {
            return Vec::new();
        }
        let name = argument.split(['=', ' ', ':']).next().unwrap_or_default();
        let renamed = self.renamed.iter().find(|(theirs, _)| *theirs == name).map(|(_, ours)| ours);
        let effect = match (
            self.same.iter().find(|same| **same == name).or(renamed),
            argument[name.len()..].strip_prefix('='),
        ) {
            (Some(ours), Some(value)) => Set(ours, value.to_owned()),
            (Some(_), None) => Refuse(format!("expected {name}=VALUE")),
            (None, _) => {
                let advice = self.advice.iter().find(|(start, _)| name.starts_with(start));
                let advice = advice.map_or("minik8s has no such setting; remove it", |(_, advice)| advice);
                Refuse(format!("{name:?} is not supported: {advice}"))
            }
        };
        vec![effect]
    }
}

pub(super) const KUBELET_FLAGS: &[&str] = &[
    "allowed-unsafe-sysctls",
    "container-log-max-files",
    "container-log-max-size",
    "eviction-hard",
    "eviction-max-pod-grace-period",
    "eviction-pressure-transition-period",
    "eviction-soft",
    "eviction-soft-grace-period",
    "image-credential-provider-bin-dir",
    "image-credential-provider-config",
    "image-gc-high-threshold",
    "image-gc-low-threshold",
    "kube-reserved",
    "max-pods",
    "minimum-image-ttl-duration",
    "node-ip",
    "pod-manifest-path",
    "pod-max-pids",
    "resolv-conf",
    "seccomp-default",
    "system-reserved",
];

pub(super) fn kubelet_arg(argument: &str) -> Vec<Effect> {
    let kubelet = Component {
        same: KUBELET_FLAGS,
        renamed: &[
            ("hostname-override", "node-name"),
            ("node-labels", "node-label"),
            ("port", "kubelet-port"),
            ("register-with-taints", "node-taint"),
        ],
        already_true: &["anonymous-auth=false", "fail-swap-on=false", "read-only-port=0"],
        advice: &[
            ("config", "give the file's settings as flags, such as --max-pods and --eviction-hard"),
            ("cluster-d", "set --cluster-dns and --cluster-domain on the servers"),
            ("node-status-update-frequency", "nodes renew their Lease every 10s and report changes at once; remove it"),
            ("root-dir", "use --data-dir"),
        ],
    };
    kubelet.convert(argument)
}

pub(super) const APISERVER_FLAGS: &[&str] = &[
    "admission-control-config-file",
    "advertise-address",
    "audit-log-maxbackup",
    "audit-log-maxsize",
    "audit-log-path",
    "audit-policy-file",
    "audit-webhook-config-file",
    "authentication-config",
    "authentication-token-webhook-config-file",
    "authorization-config",
    "default-not-ready-toleration-seconds",
    "default-unreachable-toleration-seconds",
    "enable-admission-plugins",
    "service-node-port-range",
];

pub(super) fn apiserver_arg(argument: &str) -> Vec<Effect> {
    let apiserver = Component {
        same: APISERVER_FLAGS,
        renamed: &[("service-cluster-ip-range", "service-cidr")],
        already_true: &["authorization-mode=Node,RBAC", "profiling=false"],
        advice: &[
            ("oidc-", "describe the issuer in --authentication-config"),
            ("anonymous-auth", "set `anonymous` in --authentication-config"),
            ("authorization-", "use --authorization-config"),
            ("audit-log-maxage", "limit the log with --audit-log-maxsize and --audit-log-maxbackup"),
            ("disable-admission-plugins", "the default admission plugins cannot be disabled; remove it"),
            ("encryption-provider-config", "use --encrypt"),
        ],
    };
    apiserver.convert(argument)
}

pub(super) fn controller_manager_arg(argument: &str) -> Vec<Effect> {
    let controller_manager = Component {
        same: &["controllers", "node-monitor-grace-period"],
        already_true: &["profiling=false"],
        advice: &[
            ("node-monitor-period", "a node is marked as soon as --node-monitor-grace-period ends; remove it"),
            ("pod-eviction-timeout", "use --default-unreachable-toleration-seconds"),
        ],
        ..Component::default()
    };
    controller_manager.convert(argument)
}

pub(super) fn scheduler_arg(argument: &str) -> Vec<Effect> {
    let renamed = &[("config", "scheduler-config")];
    Component { renamed, already_true: &["profiling=false"], ..Component::default() }.convert(argument)
}

pub(super) fn etcd_arg(argument: &str) -> Vec<Effect> {
    let (renamed, advice) = (&[("quota-backend-bytes", "store-quota")], &[("listen-client-urls", "use --etcd-listen")]);
    Component { renamed, advice, ..Component::default() }.convert(argument)
}
