use std::ffi::OsString;

use super::*;
use crate::cli::parse::command_line::{self, Environment};

/// Translates `VARIABLE=VALUE... SUBCOMMAND ARGUMENT...` to sorted `name=values`.
fn translated(line: &str) -> Result<String, String> {
    let words: Vec<&str> = line.split(' ').collect();
    let variables = words.iter().map_while(|word| word.split_once('='));
    let environment: Environment = variables.map(|(name, value)| (name.into(), value.into())).collect();
    let args: Vec<OsString> = words[environment.len() + 1..].iter().map(OsString::from).collect();
    let (schema, mut report) = (Schema::of(words[environment.len()]), Report::default());
    let given = command_line::read(&schema, &args, &environment, &mut report);
    let settings = translate(&schema, given, &mut report);
    schema.validate(&settings, &mut report);
    report.check("server").map_err(|error| error.to_string())?;
    let mut pairs: Vec<String> = settings.0.iter().map(|it| format!("{}={}", it.name, it.texts().join(","))).collect();
    pairs.sort();
    Ok(pairs.join(" "))
}

#[test]
fn translates_flags_and_variables() {
    for (line, expected) in [
        ("server --tls-san a --pod-max-pids -1 --audit-log-path -", "audit-log-path=- pod-max-pids=-1 tls-san=a"),
        ("agent -s u -t=x -d /d", "data-dir=/d join=u token=x"),
        ("K3S_URL=u K3S_TOKEN=x K3S_NODE_NAME= K3S_KUBECONFIG_MODE=644 agent", "join=u token=x"),
        ("K3S_URL=u MINIK8S_JOIN=v K3S_TOKEN_FILE=/f server --token x", "join=v token=x"),
        ("K3S_TOKEN=x MINIK8S_TOKEN=y server", "token=y"),
        ("MINIK8S_JOIN=v agent --server u", "join=u"),
        ("K3S_CLUSTER_INIT=1 server", "cluster-init=true node=true"),
        ("server --disable-agent --docker=false --secrets-encryption", "encrypt=secrets node=false"),
        ("server --secrets-encryption --encrypt configmaps", "encrypt=configmaps,secrets node=true"),
        ("server --bind-address ::1 --https-listen-port 7", "bind=[::1]:7 node=true"),
        ("MINIK8S_BIND=127.0.0.1:1 server --https-listen-port 7", "bind=127.0.0.1:7 node=true"),
        (
            "server --disable traefik,servicelb --disable-helm-controller",
            "controllers=*,-service,-helm disable-ingress=true node=true",
        ),
        (
            "server --disable coredns,local-storage,metrics-server",
            "disable-dns=true disable-local-storage=true disable-metrics-api=true node=true",
        ),
        ("server --disable-kube-proxy", "disable-kube-proxy=true node=true"),
        ("server --etcd-snapshot-schedule-cron @daily --etcd-disable-snapshots", "node=true snapshot-interval=0"),
        ("server -s u -i 10.0.0.1 -i fd00::1", "advertise-address=10.0.0.1 join=u node-ip=10.0.0.1,fd00::1 node=true"),
        ("agent --kubelet-arg max-pods=5 --kubelet-arg --max-pods=6 --kubelet-arg=port=7", "kubelet-port=7 max-pods=6"),
        (
            "server --kube-apiserver-arg enable-admission-plugins=NodeRestriction,AlwaysPullImages",
            "enable-admission-plugins=NodeRestriction,AlwaysPullImages node=true",
        ),
        (
            "server --kube-controller-manager-arg node-monitor-grace-period=20s \
             --kube-apiserver-arg default-unreachable-toleration-seconds=5",
            "default-unreachable-toleration-seconds=5 node-monitor-grace-period=20s node=true",
        ),
        ("agent --flannel-backend wireguard-native --flannel-iface eth1", "node-interface=eth1 wireguard=true"),
    ] {
        assert_eq!(translated(line).as_deref(), Ok(expected), "{line}");
    }
}

#[test]
fn reports_all_refusals_without_their_values() {
    let line = "server --kine-tls --docker --etcd-s3-proxy hunter2 --tokn hunter2 \
                --disable my-app --kube-apiserver-arg oidc-client-id=hunter2 --kubelet-arg max-pods=x";
    let error = translated(line).expect_err("refused");
    for part in ["7 settings", "SQL datastores", "--runtime-handler", "mean --token", "--authentication-config"] {
        assert!(error.contains(part) && !error.contains("hunter2"), "{part}: {error}");
    }
}

#[test]
fn converts_only_regular_snapshot_schedules() {
    for (schedule, expected) in [
        ("0 */12 * * *", Some("12h")),
        ("*/15 * * * *", Some("15m")),
        ("5 * * * *", Some("1h")),
        ("30 2 * * *", Some("1d")),
        ("0 0 * * 0", Some("7d")),
        ("0 */0 * * *", None),
        ("0 2 * * 1-5", None),
        ("0 0 1 * *", None),
    ] {
        let effects = values::snapshot_schedule(schedule);
        let interval = if let Effect::Set(_, interval) = &effects[0] { Some(interval.as_str()) } else { None };
        assert_eq!(interval, expected, "{schedule}");
    }
}

#[test]
fn table_names_only_existing_flags() {
    let schema = Schema::of("server");
    let exists = |name: &str| schema.own_flag(name).is_some();
    for flag in table::SERVER.iter().chain(table::AGENT).chain(table::BOTH) {
        assert_eq!(exists(flag.name), matches!(flag.rule, Rule::Own), "{}", flag.name);
        if let Rule::Rename(name) | Rule::Set(name, _) | Rule::Add(name, _) = flag.rule {
            assert!(exists(name), "{name}");
        }
    }
    for name in values::KUBELET_FLAGS.iter().chain(values::APISERVER_FLAGS) {
        assert!(exists(name), "{name}");
    }
    for (_, name) in VARIABLES.iter().chain(SHORT_FLAGS) {
        assert!(schema.takes_value(name).is_some(), "{name}");
    }
}
