//! Subcommands and their flags. The doc comments on clap types are the `--help` text.

mod agent;
mod cgroups;
mod images;
mod networks;
mod node_resources;
mod pod_network;
mod pods;
mod storage;
mod values;
mod volume;

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

pub use agent::Agent;
use anyhow::Context;
use clap::{Args, Parser, Subcommand};
use netdata::Dual;
pub use networks::Networks;
pub use pods::{Logs, Ps};
use scheduler::profile::Profiles;
pub use values::{EtcdListen, TraceDestination, TracePeer, node_name};
use values::{
    duration, etcd_listen, mebibytes, node_label, node_taint, quota_size, runtime_handler, sysctl, tls_san_value,
    trace_destination, trace_peer, unicast_ip, unicast_ips,
};
pub use volume::VolumeAction;

/// A lightweight Kubernetes distribution: API server, store, scheduler, controllers and node agent in one binary.
#[derive(Parser, Debug)]
#[command(name = "minik8s", version, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run the control plane, and with --node also a node.
    Server(Box<Server>),
    /// Run a worker node and join it to a cluster.
    Agent(Box<Agent>),
    /// Run a single-node development cluster in the foreground.
    Dev(Box<Dev>),
    /// Show the cluster's servers, their health and the current leader.
    Status {
        #[command(flatten)]
        server: RunningServer,
        /// Print the full status as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Trace a connection through Services and NetworkPolicies and report what blocks it. Sends no packets.
    Trace {
        #[command(flatten)]
        server: RunningServer,
        /// Source: a pod as NAMESPACE/NAME, a node name, or an IP address.
        #[arg(value_name = "FROM", value_parser = trace_peer)]
        from: TracePeer,
        /// Destination: a Service or pod as NAMESPACE/NAME, a node name, or an IP address, followed by the port. Append
        /// /udp or /sctp for other protocols than TCP. Use pod/NAMESPACE/NAME if a Service has the same name as the
        /// pod.
        #[arg(value_name = "TO:PORT", value_parser = trace_destination)]
        to: TraceDestination,
    },
    /// Permanently remove a server from the cluster.
    Remove {
        #[command(flatten)]
        server: RunningServer,
        /// Name, address or ID of the server, as shown by `minik8s status`.
        #[arg(value_name = "SERVER")]
        member: String,
    },
    /// Delete all pods, volumes, network configuration and cluster data from this machine. Stop minik8s first.
    Uninstall(Uninstall),
    /// Print the admin kubeconfig, or merge it into your kubeconfig.
    Kubeconfig(Kubeconfig),
    /// Print an agent join token that is valid for 24 hours, or manage join tokens.
    Token(Token),
    /// List this node's pods and containers. Works while the servers and the agent are down.
    Ps(Ps),
    /// Print the log of a container on this node. Works while the servers and the agent are down.
    Logs(Logs),
    /// Manage container images on this node.
    Image(Image),
    /// List local persistent volumes on this node.
    #[command(subcommand)]
    Volume(VolumeAction),
    /// Save, list and restore cluster snapshots (backups).
    Snapshot {
        #[command(subcommand)]
        action: SnapshotAction,
    },
    /// Manage encryption at rest for Secrets and other resources.
    Encryption {
        #[command(subcommand)]
        action: EncryptionAction,
    },
    /// Manage the signing keys for service account tokens.
    Signing {
        #[command(subcommand)]
        action: SigningAction,
    },
    /// Check this machine's node requirements and run the CIS Kubernetes Benchmark.
    Check(Check),
    /// Print the version.
    Version,
    /// Print a shell completion script.
    Completion { shell: clap_complete::Shell },
}

/// The data directory of the default (unnamed) cluster.
const DATA_DIR: &str = "/var/lib/minik8s";

#[derive(Args, Debug)]
pub struct DataDir {
    /// Directory for persistent state.
    #[arg(long, env = "MINIK8S_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// Selects a cluster on this machine, for commands that do not start one.
#[derive(Args, Debug)]
pub struct LocalCluster {
    #[command(flatten)]
    data: DataDir,
    /// Use the cluster created by `minik8s dev --name NAME`, instead of --data-dir.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME", conflicts_with = "data_dir")]
    name: Option<String>,
}

impl LocalCluster {
    pub fn data_dir(&self) -> PathBuf {
        self.name
            .as_deref()
            .map_or_else(|| self.data.data_dir.clone(), |name| named_cluster_dir(&self.data.data_dir, name))
    }

    /// Whether the user selected a cluster other than the default one, with `--name` or `--data-dir`.
    pub fn is_non_default(&self) -> bool {
        self.name.is_some() || self.data.data_dir != Path::new(DATA_DIR)
    }
}

/// Derives the data or run directory of a named cluster from that of the default cluster.
pub fn named_cluster_dir(default_dir: &Path, name: &str) -> PathBuf {
    let parts = [default_dir.as_os_str().to_owned(), "-".into(), name.into()];
    parts.into_iter().collect::<std::ffi::OsString>().into()
}

#[derive(Args, Debug)]
pub struct Kubeconfig {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// Merge into the file named by KUBECONFIG, or ~/.kube/config. Other entries are kept.
    #[arg(long)]
    pub merge: bool,
    /// With --merge, switch the current context to this cluster. By default this happens only if no context is set, or
    /// if the current one is for an earlier cluster at the same URL.
    #[arg(long = "use", requires = "merge")]
    pub select: bool,
    /// API server URL for clients on other machines, such as https://10.0.0.1:6443. Defaults to the server's
    /// --advertise-address or --bind address if one is set, and otherwise to 127.0.0.1.
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
}

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Token {
    #[command(flatten)]
    pub cluster: LocalCluster,
    #[command(subcommand)]
    pub action: Option<TokenAction>,
}

#[derive(Subcommand, Debug)]
pub enum TokenAction {
    /// Create and print a revocable join token that expires after --ttl.
    Create {
        #[command(flatten)]
        server: RunningServer,
        /// How long the token is valid, such as 30m, 24h or 7d. At most 365d.
        #[arg(long, default_value = "24h", value_name = "TIME", value_parser = duration)]
        ttl: Duration,
        /// Description of the token, shown by `token ls`.
        #[arg(long, default_value = "", value_name = "TEXT")]
        note: String,
        /// Print the full `minik8s agent` command instead of only the token.
        #[arg(long)]
        print_join_command: bool,
    },
    /// List the tokens created by `token create`.
    Ls(RunningServer),
    /// Revoke a token by the ID shown by `token ls`. Nodes that have already joined are not affected.
    Rm {
        #[command(flatten)]
        server: RunningServer,
        id: String,
    },
    /// Replace the permanent agent token in <data-dir>/token and print the new one. This also revokes the 24-hour
    /// tokens that the server and `minik8s token` print. Tokens from `token create` and nodes that have already joined
    /// are not affected.
    Rotate(RunningServer),
}

/// Reads the token from a file. On the command line, other users can see it until the process has overwritten it.
#[derive(Args, Debug)]
pub struct TokenFile {
    /// Read the token from the first line of this file. Safer than --token, which other users can see in the process
    /// list.
    #[arg(long, env = "MINIK8S_TOKEN_FILE", value_name = "FILE", group = "some_token")]
    pub token_file: Option<PathBuf>,
}

impl TokenFile {
    /// Returns the token from the file if one is set, otherwise `token_flag`.
    pub fn read_or(&self, token_flag: Option<String>) -> anyhow::Result<Option<String>> {
        let Some(path) = &self.token_file else {
            // `--token "$(cat FILE)"` includes the file's byte order mark and carriage return.
            return Ok(token_flag.map(|token| input::first_line(&token).to_owned()));
        };
        let text = input::read(path).with_context(|| format!("--token-file {}", path.display()))?;
        let token = input::first_line(&text);
        anyhow::ensure!(!token.is_empty(), "--token-file {}: the file contains no token", path.display());
        Ok(Some(token.to_owned()))
    }
}

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
#[command(group = clap::ArgGroup::new("some_token").multiple(true))]
pub struct Server {
    #[command(subcommand)]
    pub action: Option<ServerAction>,
    #[command(flatten)]
    pub data: DataDir,
    /// Address and port for the API server to listen on.
    #[arg(long, env = "MINIK8S_BIND", default_value = "0.0.0.0:6443", value_name = "ADDRESS:PORT")]
    pub bind: SocketAddr,
    /// IP address that nodes and clients use to reach this server. Defaults to the --bind address if that is a specific
    /// one, and is otherwise detected automatically.
    #[arg(long, env = "MINIK8S_ADVERTISE_ADDRESS", value_name = "IP", value_parser = unicast_ip)]
    pub advertise_address: Option<IpAddr>,
    /// Join an existing cluster as an additional server, through these comma-separated server URLs
    /// (`https://HOST:6443`). Ignored after the server has joined.
    #[arg(long, env = "MINIK8S_JOIN", value_name = "URL", value_delimiter = ',', requires = "some_token")]
    pub join: Vec<String>,
    /// With --join: the server token, from the file server-token in an existing server's data directory. Without
    /// --join: sets the permanent agent token in <data-dir>/token. Give a full token (m8s1.CA-HASH.SECRET) or only
    /// the secret. The 24-hour tokens are derived from it, and `token rotate` is disabled.
    #[arg(long, env = "MINIK8S_TOKEN", value_name = "TOKEN", group = "some_token", hide_env_values = true)]
    pub token: Option<String>,
    #[command(flatten)]
    pub token_file: TokenFile,
    /// Additional host name or IP address (subject alternative name) for the API server's certificate.
    #[arg(long, env = "MINIK8S_TLS_SAN", value_name = "NAME", value_delimiter = ',', value_parser = tls_san_value)]
    pub tls_san: Vec<String>,
    /// URL to serve the etcd API on, or "none". Defaults to https://127.0.0.1:2379 if that port is free. https://
    /// requires an admin client certificate, such as <data-dir>/tls/etcd-client.crt. http:// is unauthenticated and
    /// allowed only on a loopback address.
    #[arg(long, env = "MINIK8S_ETCD_LISTEN", value_name = "URL", value_parser = etcd_listen)]
    pub etcd_listen: Option<EtcdListen>,
    /// Maximum size of the store, such as 2Gi or 512Mi (at least 16MiB). A full store accepts no writes except deletes.
    #[arg(long, env = "MINIK8S_STORE_QUOTA", default_value = "2GiB", value_name = "SIZE", value_parser = quota_size)]
    pub store_quota: usize,
    /// Interval between automatic snapshots in <data-dir>/snapshots, such as 12h or 1h30m. 0 disables them.
    #[arg(long, env = "MINIK8S_SNAPSHOT_INTERVAL", default_value = "12h", value_name = "TIME", value_parser = duration)]
    pub snapshot_interval: Duration,
    /// Encrypt automatic snapshots with the passphrase on the first line of this file.
    #[arg(long, env = "MINIK8S_SNAPSHOT_PASSPHRASE_FILE", value_name = "FILE")]
    pub snapshot_passphrase_file: Option<PathBuf>,
    /// Number of automatic snapshots to keep.
    #[arg(long, env = "MINIK8S_SNAPSHOT_KEEP", default_value = "5", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub snapshot_keep: u32,
    #[command(flatten)]
    pub encrypt: Encrypt,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub scheduling: Scheduling,
    #[command(flatten)]
    pub networks: Networks,
    /// Also run a node in this process, so that pods can run on this server. The flags below configure that node.
    #[arg(long = "node", env = "MINIK8S_NODE")]
    pub is_node: bool,
    /// IDs of the flags set on the command line or in the config file.
    #[arg(skip)]
    pub explicit_flags: Vec<String>,
    #[command(flatten)]
    pub node: Node,
    #[command(flatten)]
    pub config: ConfigFile,
}

impl Server {
    /// Returns the node flags if `--node` is set. Fails if node flags are given without it.
    pub fn node(&self) -> Result<Option<Node>, String> {
        if self.is_node {
            return Ok(Some(self.node.clone()));
        }
        // Environment variables are ignored here: they may be meant for an agent.
        // `--run-dir` is harmless without a node, and existing server configurations contain it.
        let node_flags = Node::augment_args(clap::Command::new("node"));
        let mut node_flags = node_flags.get_arguments().filter(|flag| flag.get_id() != "run_dir");
        match node_flags.find(|flag| self.explicit_flags.iter().any(|id| flag.get_id() == id.as_str())) {
            Some(flag) => {
                let flag = flag.get_long().unwrap_or_default();
                Err(format!("--{flag} applies only to nodes: add --node to run a node on this server"))
            }
            None => Ok(None),
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct Encrypt {
    /// Resources to encrypt at rest, such as secrets,configmaps,deployments.apps. An empty value disables encryption.
    #[arg(long, env = "MINIK8S_ENCRYPT", default_value = "secrets", value_name = "RESOURCE", value_delimiter = ',')]
    pub encrypt: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub struct Scheduling {
    /// KubeSchedulerConfiguration file with scheduling profiles, such as bin packing. Use the same file on all servers.
    #[arg(long, env = "MINIK8S_SCHEDULER_CONFIG", value_name = "FILE")]
    pub scheduler_config: Option<PathBuf>,
}

impl Scheduling {
    pub fn profiles(&self) -> anyhow::Result<Profiles> {
        let Some(path) = &self.scheduler_config else { return Ok(Profiles::default()) };
        let read = || {
            let text = input::read(path).map_err(|error| error.to_string())?;
            let document = input::document(&text).map_err(|error| error.to_string())?;
            let file = document.to_value().map_err(|error| error.to_string())?;
            scheduler::config::read(&file).map_err(|error| document.locate(&error))
        };
        read().map_err(|error| anyhow::anyhow!("--scheduler-config {}: {error}", path.display()))
    }
}

#[derive(Args, Clone, Debug)]
pub struct Access {
    /// AuthenticationConfiguration file with OIDC (JWT) issuers and the paths that allow anonymous access.
    #[arg(long, env = "MINIK8S_AUTHENTICATION_CONFIG", value_name = "FILE")]
    pub authentication_config: Option<PathBuf>,
    /// Kubeconfig file of a webhook that authenticates bearer tokens (TokenReview).
    #[arg(long, env = "MINIK8S_AUTHENTICATION_TOKEN_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    pub authentication_token_webhook_config_file: Option<PathBuf>,
    /// AuthorizationConfiguration file with authorization webhooks.
    #[arg(long, env = "MINIK8S_AUTHORIZATION_CONFIG", value_name = "FILE")]
    pub authorization_config: Option<PathBuf>,
    /// AdmissionConfiguration file for the EventRateLimit plugin and the cluster-wide PodSecurity defaults.
    #[arg(long, env = "MINIK8S_ADMISSION_CONTROL_CONFIG_FILE", value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,
    /// Audit Policy file that selects the requests to log. Enables audit logging.
    #[arg(long, env = "MINIK8S_AUDIT_POLICY_FILE", value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Path of the audit log, or - for standard output. Defaults to <data-dir>/audit.log.
    #[arg(long, env = "MINIK8S_AUDIT_LOG_PATH", value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Size at which the audit log is rotated, in megabytes or as a quantity such as 1Gi.
    #[arg(long, env = "MINIK8S_AUDIT_LOG_MAXSIZE", default_value = "100", value_name = "MB", value_parser = mebibytes)]
    pub audit_log_maxsize: u32,
    /// Number of rotated audit log files to keep.
    #[arg(long, env = "MINIK8S_AUDIT_LOG_MAXBACKUP", default_value = "10", value_name = "N")]
    pub audit_log_maxbackup: u32,
    /// Kubeconfig file of a webhook that receives audit events.
    #[arg(long, env = "MINIK8S_AUDIT_WEBHOOK_CONFIG_FILE", value_name = "FILE")]
    pub audit_webhook_config_file: Option<PathBuf>,
}

impl Access {
    pub fn resolve(self, data_dir: &Path) -> Result<apiserver::AccessControlFiles, String> {
        let audit_flags =
            [("log-path", &self.audit_log_path), ("webhook-config-file", &self.audit_webhook_config_file)];
        if let Some((flag, _)) = audit_flags.iter().find(|(_, path)| self.audit_policy_file.is_none() && path.is_some())
        {
            return Err(format!("--audit-{flag} needs --audit-policy-file, which selects the requests to log"));
        }
        let audit = self.audit_policy_file.map(|policy| apiserver::AuditOptions {
            policy,
            log: self.audit_log_path.unwrap_or_else(|| data_dir.join("audit.log")),
            max_bytes: u64::from(self.audit_log_maxsize) << 20,
            max_backups: self.audit_log_maxbackup,
            webhook: self.audit_webhook_config_file,
        });
        Ok(apiserver::AccessControlFiles {
            authentication: self.authentication_config,
            token_webhook: self.authentication_token_webhook_config_file,
            authorization: self.authorization_config,
            admission: self.admission_control_config_file,
            audit,
        })
    }
}

#[derive(Subcommand, Debug)]
pub enum ServerAction {
    /// Recover from permanent quorum loss by turning this server into a single-server cluster. Stop the server first.
    Recover {
        #[command(flatten)]
        data: DataDir,
        /// Proceed even though writes that were not replicated to this server are lost.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args, Debug)]
pub struct Uninstall {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// The node's run directory. Needed only if the data directory does not record it.
    #[arg(long, env = "MINIK8S_RUN_DIR", value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// Do not prompt for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Uninstall even if this server may still be a member of a multi-server cluster.
    #[arg(long)]
    pub force: bool,
}

#[derive(Args, Debug)]
pub struct ConfigFile {
    /// YAML config file with flag names as keys, such as `data-dir: /srv/minik8s`.
    #[arg(long = "config", env = "MINIK8S_CONFIG", value_name = "FILE")]
    pub file: Option<PathBuf>,
}

/// The default run directory. It is cleared at boot.
pub const RUN_DIR: &str = "/run/minik8s";

#[derive(Args, Clone, Debug)]
pub struct RunDir {
    /// Directory for sockets, mounts and other state that does not survive a reboot.
    #[arg(long, env = "MINIK8S_RUN_DIR", default_value = RUN_DIR, value_name = "DIR")]
    pub run_dir: PathBuf,
}

#[derive(Args, Clone, Debug)]
pub struct Node {
    #[command(flatten)]
    pub run: RunDir,
    /// Name of the node. Defaults to the host name at the time of the first join, with _ replaced by -.
    #[arg(long, env = "MINIK8S_NODE_NAME", value_name = "NAME", value_parser = node_name)]
    pub node_name: Option<String>,
    /// IP address that other nodes use to reach this node. For dual-stack, give one of each family, comma-separated,
    /// with the cluster's primary family first. Detected automatically by default.
    #[arg(long, env = "MINIK8S_NODE_IP", value_name = "IP", value_parser = unicast_ips)]
    pub node_ip: Option<Dual<IpAddr>>,
    /// IP address at which clients outside the cluster reach this node, such as a cloud machine's public address. For
    /// dual-stack, give one of each family, comma-separated.
    #[arg(long, env = "MINIK8S_NODE_EXTERNAL_IP", value_name = "IP", value_parser = unicast_ips)]
    pub node_external_ip: Option<Dual<IpAddr>>,
    /// Port of the kubelet API, which servers use for logs and exec.
    #[arg(long, env = "MINIK8S_KUBELET_PORT", default_value_t = node::server::PORT, value_name = "PORT")]
    pub kubelet_port: u16,
    /// Label to set on the node, as `key=value`.
    #[arg(long, env = "MINIK8S_NODE_LABEL", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = node_label)]
    pub node_label: Vec<String>,
    /// Taint to set on the node, as `key=value:Effect`.
    #[arg(long, env = "MINIK8S_NODE_TAINT", value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = node_taint)]
    pub node_taint: Vec<String>,
    /// File with image registry mirrors and credentials, in the format of k3s' registries.yaml.
    #[arg(long, env = "MINIK8S_REGISTRIES", value_name = "FILE")]
    pub registries: Option<PathBuf>,
    #[command(flatten)]
    pub images: images::Images,
    /// Unsafe sysctls or patterns that pods may set, such as net.core.somaxconn or net.*
    #[arg(long, env = "MINIK8S_ALLOWED_UNSAFE_SYSCTLS", value_name = "NAME", value_delimiter = ',', value_parser = sysctl)]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// OCI runtime for a RuntimeClass handler, such as runc=/usr/sbin/runc. crun is found without this flag.
    #[arg(long, env = "MINIK8S_RUNTIME_HANDLER", value_name = "NAME=PATH", value_delimiter = ',', value_parser = runtime_handler)]
    pub runtime_handler: Vec<String>,
    /// Directory of static pod manifests. Defaults to <data-dir>/agent/pod-manifests.
    #[arg(long, env = "MINIK8S_POD_MANIFEST_PATH", value_name = "DIR")]
    pub pod_manifest_path: Option<PathBuf>,
    #[command(flatten)]
    pub cgroups: cgroups::Cgroups,
    #[command(flatten)]
    pub resources: node_resources::NodeResources,
    #[command(flatten)]
    pub storage: storage::Storage,
    #[command(flatten)]
    pub ingress: agent::Ingress,
    #[command(flatten)]
    pub cni: agent::Cni,
    #[command(flatten)]
    pub pod_network: pod_network::PodNetwork,
    #[command(flatten)]
    pub encryption: agent::Encryption,
}

#[derive(Args, Debug)]
pub struct Dev {
    /// Run an additional cluster with this name on the same machine. It stores its data in /var/lib/minik8s-NAME and
    /// picks unused ports and CIDRs.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME")]
    pub name: Option<String>,
    /// IDs of the flags that were left at their defaults.
    #[arg(skip)]
    pub defaulted_flags: Vec<String>,
    #[command(flatten)]
    pub data: DataDir,
    /// Leave pods running on exit. The next start adopts them.
    #[arg(long)]
    pub keep: bool,
    /// Address and port for the API server to listen on.
    #[arg(long, env = "MINIK8S_BIND", default_value = "0.0.0.0:6443", value_name = "ADDRESS:PORT")]
    pub bind: SocketAddr,
    #[command(flatten)]
    pub node: Node,
    #[command(flatten)]
    pub encrypt: Encrypt,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub scheduling: Scheduling,
    #[command(flatten)]
    pub networks: Networks,
    #[command(flatten)]
    pub config: ConfigFile,
}

#[derive(Subcommand, Debug)]
pub enum SnapshotAction {
    /// Save a snapshot from a running server to a file. It contains all Secrets and keys, so store it securely.
    Save {
        #[command(flatten)]
        server: RunningServer,
        #[command(flatten)]
        secret: PassphraseFile,
        /// File to create, or - for standard output.
        file: PathBuf,
    },
    /// List and verify the server's automatic snapshots.
    Ls {
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: PassphraseFile,
    },
    /// Restore a snapshot into an empty data directory, or with --in-place over a stopped server's store.
    Restore {
        /// Replace the store of a stopped server, keeping its node, images and volumes. The old store is kept as a
        /// backup.
        #[arg(long)]
        in_place: bool,
        #[command(flatten)]
        cluster: LocalCluster,
        #[command(flatten)]
        secret: PassphraseFile,
        /// Snapshot file to restore, or - for standard input.
        file: PathBuf,
    },
}

#[derive(Args, Debug)]
pub struct PassphraseFile {
    /// File whose first line is the passphrase that encrypts or decrypts the snapshot.
    #[arg(long, env = "MINIK8S_PASSPHRASE_FILE", value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub enum EncryptionAction {
    /// Show the encryption keys, the encrypted resources and the progress of a key rotation.
    Status(RunningServer),
    /// Create a new data key and re-encrypt all encrypted resources with it.
    Rotate(RunningServer),
}

#[derive(Subcommand, Debug)]
pub enum SigningAction {
    /// List the signing keys and how long the old ones remain valid.
    Status(RunningServer),
    /// Sign new tokens with a new key. Tokens signed by old keys remain valid.
    Rotate(RunningServer),
    /// Revoke an old key immediately. Tokens signed by it are rejected, including those of pods until they are
    /// refreshed.
    Forget {
        #[command(flatten)]
        server: RunningServer,
        /// Key ID, as shown by `signing status`.
        id: String,
    },
}

/// Selects the running server that a command connects to.
#[derive(Args, Debug)]
pub struct RunningServer {
    #[command(flatten)]
    pub cluster: LocalCluster,
    /// Kubeconfig of the server to connect to. Defaults to the one in --data-dir, then to KUBECONFIG.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct Check {
    #[command(flatten)]
    pub server: RunningServer,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Text,
    Json,
}

#[derive(Args, Debug)]
pub struct Image {
    /// The node's data directory. Accepted before or after the subcommand.
    #[arg(long, env = "MINIK8S_DATA_DIR", default_value = DATA_DIR, value_name = "DIR", global = true)]
    pub data_dir: PathBuf,
    /// Use the cluster created by `minik8s dev --name NAME`, instead of --data-dir.
    #[arg(long, env = "MINIK8S_NAME", value_name = "NAME", conflicts_with = "data_dir", global = true)]
    pub name: Option<String>,
    /// Ignored. Accepted for backward compatibility.
    #[arg(long, value_name = "DIR", global = true, hide = true)]
    pub run_dir: Option<PathBuf>,
    #[command(subcommand)]
    pub action: ImageAction,
}

#[derive(Subcommand, Debug)]
pub enum ImageAction {
    /// Import images from a `docker save` archive or a tar archive of an OCI image layout.
    Import {
        /// Archive file, or - for standard input: `docker save IMAGE | minik8s image import -`
        file: PathBuf,
    },
    /// List the node's images with name, digest and size.
    Ls,
    /// Remove images by name or digest. If a container uses the image, the command fails and lists the pods.
    Rm {
        /// Image names or digests, as shown by `image ls`.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// Remove unused images to free disk space. Running containers and pulls in progress are not affected.
    Gc,
}

impl Image {
    pub fn data_dir(&self) -> PathBuf {
        self.name.as_deref().map_or_else(|| self.data_dir.clone(), |name| named_cluster_dir(&self.data_dir, name))
    }
}

impl Command {
    /// Returns the secret that a long-running process must hide from its command line.
    pub fn secret(&self) -> Option<&str> {
        match self {
            Command::Server(flags) => flags.token.as_deref(),
            Command::Agent(flags) => flags.token.as_deref(),
            _ => None,
        }
    }
}
