//! The parts of `--help` that clap does not derive: the order of commands, examples, and the topics of flags.

use clap::CommandFactory;

use super::flags::Cli;

/// All commands in display order, each with optional examples.
const ORDER: &[(&str, &str)] = &[
    (
        "install",
        "  minik8s install server               # a cluster that starts at boot; run it again to upgrade\n  \
         minik8s install server --tls-san k8s.example.org --dry-run\n  \
         minik8s install agent --join https://10.0.0.1:6443 --token TOKEN",
    ),
    (
        "dev",
        "  minik8s dev                          # then, in another terminal: minik8s kubeconfig --merge\n  \
         minik8s dev --name b                 # a second cluster on the same machine\n  \
         minik8s dev --nodes 3 --detach       # three nodes, in the background",
    ),
    (
        "server",
        "  minik8s server --node                # single-node cluster: control plane and node\n  \
         minik8s server                       # control plane only; prints the join command\n  \
         minik8s server --join https://10.0.0.1:6443 --token TOKEN    # an additional server",
    ),
    (
        "agent",
        "  minik8s agent --join https://10.0.0.1:6443 --token TOKEN     # as printed by the server\n  \
         minik8s agent --join ... --node-label disk=ssd --registries /etc/minik8s/registries.yaml\n  \
         minik8s agent --join ... --hollow 1000 --data-dir /tmp/hollow # simulated nodes",
    ),
    (
        "kubeconfig",
        "  minik8s kubeconfig --merge                            # into KUBECONFIG, or ~/.kube/config\n  \
         minik8s kubeconfig --server https://k8s.example.org   # print one for another machine",
    ),
    ("token", ""),
    ("status", "  minik8s status                       # on a server, or anywhere with KUBECONFIG"),
    (
        "doctor",
        "  minik8s doctor                       # the whole cluster\n  \
         minik8s doctor deploy/web -n shop\n  \
         minik8s doctor --bundle support.tar.gz",
    ),
    (
        "history",
        "  minik8s history -n shop --since 2h\n  \
         minik8s history deploy/web -n shop\n  \
         minik8s history deploy/web -n shop --logs   # of its last deleted pod",
    ),
    (
        "console",
        "  minik8s console                      # prints a login URL; Enter prints another\n  \
         ssh -tL 9480:127.0.0.1:9480 HOST sudo minik8s console --port 9480",
    ),
    (
        "trace",
        "  minik8s trace shop/front-0 shop/web:80       # from a pod to a Service\n  \
         minik8s trace 192.0.2.1 node-a:30080         # from outside to a NodePort\n  \
         minik8s trace shop/front-0 10.96.0.10:53/udp # to cluster DNS",
    ),
    (
        "drain",
        "  minik8s drain node-a --ignore-daemonsets --dry-run\n  \
         minik8s drain node-a --ignore-daemonsets                  # moves pods and local volumes\n  \
         minik8s drain node-a --ignore-daemonsets --keep-volumes   # before a reboot",
    ),
    (
        "upgrade",
        "  minik8s upgrade ./release --dry-run  # verify, show the plan and save a snapshot\n  \
         minik8s upgrade ./release            # or the URL of that directory\n  \
         minik8s upgrade --continue           # after a failure or an interruption\n  \
         minik8s upgrade --rollback",
    ),
    ("remove", "  minik8s remove 10.0.0.3"),
    (
        "backup",
        "  minik8s backup create --repository /mnt/backups --passphrase-file FILE\n  \
         minik8s backup verify ... --restore           # rehearse in a scratch directory\n  \
         minik8s backup restore ...                    # the whole cluster, on a new machine\n  \
         minik8s backup restore ... --volumes          # the volumes that nodes lack\n  \
         minik8s backup restore ... --namespace shop   # into a running cluster\n  \
         minik8s backup recover-node NODE ...          # the claims of a node that is gone",
    ),
    (
        "snapshot",
        "  minik8s snapshot save cluster.tar\n  \
         minik8s snapshot restore --data-dir /var/lib/minik8s cluster.tar",
    ),
    (
        "import",
        "  minik8s import --kubeconfig k3s.yaml --dry-run\n  \
         minik8s import --kubeconfig k3s.yaml -n shop --storage-class longhorn=local",
    ),
    ("export", "  minik8s export manifests/"),
    ("encryption", ""),
    (
        "certificate",
        "  minik8s certificate revoke --file leaked-kubeconfig.yaml\n  \
         minik8s certificate rotate-ca",
    ),
    ("signing", ""),
    ("ps", "  minik8s ps -n shop\n  minik8s ps -a -o json"),
    ("logs", "  minik8s logs -n shop web-0 -c nginx --tail 20 -f\n  minik8s logs shop/web-0 --previous"),
    (
        "image",
        "  minik8s image ls\n  \
         docker save web:1 | minik8s image import -",
    ),
    (
        "volume",
        "  minik8s volume ls\n  \
         minik8s volume move data-db-0 -n shop --to node-2\n  \
         minik8s volume ls -o json | jq -r '.volumes[] | select(.claim == \"data\") | .path'",
    ),
    (
        "check",
        "  minik8s check                        # node requirements and CIS benchmark\n  \
         minik8s check -o json | jq '.checks[] | select(.result == \"FAIL\")'",
    ),
    ("envtest", "  export KUBEBUILDER_ASSETS=$(minik8s envtest bin/envtest) && go test ./..."),
    ("uninstall", ""),
    ("version", ""),
    ("completion", "  source <(minik8s completion bash)"),
];

/// The commands with too many flags for one list.
const GROUPED_COMMANDS: [&str; 3] = ["server", "agent", "dev"];

/// Each heading, with the prefixes of its flags. The first match counts, and other flags stay under `Options`.
pub const TOPICS: &[(&str, &[&str])] = &[
    ("Store", &["datastore-", "store-", "etcd-listen"]),
    ("Snapshots and backups", &["snapshot-", "skip-upgrade-snapshot", "backup-", "s3-", "etcd-s3"]),
    ("Upgrades", &["release-key", "disable-upgrade"]),
    ("Security", &["encrypt", "authentication-", "authorization-", "audit-"]),
    ("Admission", &["admission-", "enable-admission-", "default-not-ready-", "default-unreachable-"]),
    ("Scheduler and controllers", &["scheduler-", "controllers", "helm-", "node-monitor-"]),
    ("ACME certificates", &["acme-"]),
    ("History", &["history-"]),
    ("Cluster network", &["cluster-cidr", "cluster-dns", "cluster-domain", "service-", "load-balancer-"]),
    ("Node", &["node-", "run-dir", "kubelet-"]),
    ("Images", &["registries", "image-", "minimum-image-", "disable-image-"]),
    ("Node resources", &["max-pods", "pod-max-", "swap-", "system-reserved", "kube-reserved", "eviction-"]),
    ("Pods", &["pod-", "container-", "max-container-", "runtime-", "allowed-unsafe-", "default-local-"]),
    ("Ingress", &["ingress-", "disable-ingress"]),
    ("Pod network", &["cni-", "resolv-conf", "vxlan", "wireguard", "disable-failure-detector"]),
    ("Built-in components", &["disable-"]),
];

const FIRST_STEPS: &str = "First steps:
  minik8s dev                   # run a local cluster until Ctrl-C
  minik8s kubeconfig --merge    # in another terminal: configure kubectl
  kubectl get nodes
  minik8s console               # see the cluster in a browser
  minik8s install server        # or: run a cluster as a service

Run `minik8s help COMMAND` for details and for environment variables, such as MINIK8S_DATA_DIR.";

/// Builds the clap command that parses arguments and renders help.
pub fn command() -> clap::Command {
    let cli = Cli::command();
    let exists = |name: &str| cli.find_subcommand(name).is_some();
    let rows = ORDER.iter().enumerate().filter(|(_, (name, _))| exists(name));
    let command = cli.clone().after_help(FIRST_STEPS);
    rows.fold(command, |command, (order, (name, examples))| {
        command.mut_subcommand(name, |sub| {
            let sub = sub.display_order(order);
            let sub = if GROUPED_COMMANDS.contains(name) { sub.mut_args(with_topic) } else { sub };
            if examples.is_empty() { sub } else { sub.after_help(format!("Examples:\n{examples}")) }
        })
    })
}

fn with_topic(flag: clap::Arg) -> clap::Arg {
    let name = flag.get_long().unwrap_or_default();
    let topic = TOPICS.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    flag.help_heading(topic.map(|(heading, _)| *heading))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_command_in_order() {
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            assert!(ORDER.iter().any(|(listed_name, _)| *listed_name == name), "{name} is missing from ORDER");
        }
        let help = command().render_help().to_string();
        let positions: Vec<usize> = ["dev ", "server ", "agent ", "kubeconfig ", "status ", "version ", "help "]
            .iter()
            .map(|name| help.find(&format!("\n  {name}")).unwrap_or_else(|| panic!("{name}: {help}")))
            .collect();
        assert!(positions.is_sorted(), "{help}");
        assert!(help.contains("First steps"), "{help}");
    }

    /// Longer lines would wrap in the middle of a command.
    #[test]
    fn examples_fit_the_help_width() {
        for line in ORDER.iter().flat_map(|(_, examples)| examples.lines()) {
            assert!(line.len() <= 100, "{line}");
        }
    }

    #[test]
    fn help_succeeds_and_typos_get_a_suggestion() {
        for args in [&["minik8s", "help"][..], &["minik8s", "help", "server"], &["minik8s", "server", "--help"]] {
            let error = command().try_get_matches_from(args).expect_err("help");
            assert_eq!(error.exit_code(), 0, "{args:?}");
        }
        let error = command().try_get_matches_from(["minik8s", "statsu"]).expect_err("unknown");
        assert!(error.exit_code() == 2 && error.to_string().contains("status"), "{error}");
    }
}
