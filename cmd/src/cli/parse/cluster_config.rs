//! Translates a config file of kind or k3d to the flags of `minik8s dev`.
//!
//! Invariant: no field that asks for something is ignored silently. One without an equivalent gets a note if it
//! is known to be harmless, and is refused otherwise.

mod arguments;
mod containerd;
mod field;
mod harmless;
mod k3d;
mod kind;
mod kubeadm;
mod mirrors;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use clap::{ArgAction, ArgMatches, parser::ValueSource};
use dev_cluster::{mounts::Mount, registries::InlineRegistries, restart};
use machine::dev::workers::MAX_NODES;
use node::dev::HostMount;
use utils::user::is_rootless;

use self::field::{Field, Problem};
pub use self::mirrors::add_registries_file;
use super::{
    command_line::Environment,
    schema::Schema,
    setting::{Report, Setting, Settings, Source},
};

const FEATURE_GATES: &str = "minik8s has no feature gates; it has the features that Kubernetes enables by default";
const BUILT_IN_NETWORK: &str = "ignored: the built-in pod network, Service proxy and NetworkPolicies stay on; to \
    replace them, give --cni-conf, --disable-kube-proxy or --disable-network-policy";

/// The paths at which the programs of a kind or k3d node look for files, and what minik8s has instead.
const NODE_SOFTWARE_PATHS: [(&str, &str); 7] = [
    ("/etc/containerd", "use --registries"),
    ("/etc/rancher/k3s/registries.yaml", "use --registries"),
    ("/etc/ssl/certs", "nodes trust the machine's CAs, and those in --registries"),
    ("/usr/local/share/ca-certificates", "nodes trust the machine's CAs, and those in --registries"),
    ("/var/lib/rancher/k3s/server/manifests", "apply the manifests with kubectl"),
    ("/var/lib/rancher/k3s/storage", "volumes are in the data directory, or in --default-local-storage-path"),
    ("/var/local-path-provisioner", "volumes are in the data directory, or in --default-local-storage-path"),
];

/// Answers a flag that users of kind, k3d or minikube try.
pub fn flag_hint(name: &str) -> Option<String> {
    match name {
        "kubernetes-version" | "image" => Some(one_version()),
        "feature-gates" | "runtime-config" => Some(FEATURE_GATES.to_owned()),
        "servers" | "agents" => Some("a development cluster has one server; --nodes counts all its nodes".to_owned()),
        _ => None,
    }
}

fn one_version() -> String {
    let version = api::VERSION.split('+').next().unwrap_or_default();
    format!("this release of minik8s is Kubernetes {version}, and runs no other version and no node image")
}

/// What a file of kind or k3d adds to the values of flags.
#[derive(Debug, Default)]
pub struct ClusterConfigExtras {
    pub registries: InlineRegistries,
    /// Those of `--forward-host-port`, for the mirrors on this machine.
    pub forwarded_ports: Vec<u16>,
    /// The address of `--bind`, whose port is chosen later.
    pub api_address: Option<IpAddr>,
    /// The variables that the file expands, which `dev start` needs again.
    pub variables: BTreeSet<String>,
    /// Whether the file has selected the cluster, by its name or by having none, and `--name` has not.
    pub selects_cluster: bool,
}

pub struct Input<'a> {
    pub path: &'a Path,
    /// That of `dev`.
    pub schema: &'a Schema,
    /// The command line and the variables, which take precedence.
    pub given: &'a ArgMatches,
    pub environment: &'a Environment,
}

impl Input<'_> {
    /// Returns `None` for a file with our own keys, or with invalid YAML.
    pub fn translate(&self, text: &str, report: &mut Report) -> Option<(Settings, ClusterConfigExtras)> {
        let yaml = input::Yaml::new(text).ok()?;
        // A second document is an error, so no further one matters.
        let documents: Vec<input::Node> = yaml.documents().take(2).collect::<Result<_, _>>().ok()?;
        let document = documents.iter().find(|it| it.get("apiVersion").or(it.get("kind")).is_some())?;
        let version = document.get("apiVersion").and_then(input::Node::as_text).unwrap_or_default();
        let file = self.path.display().to_string();
        let root = Field::root(&file, document.clone());
        let mut cluster = Cluster {
            input: self,
            report,
            settings: Settings::default(),
            extras: ClusterConfigExtras::default(),
            mounts: Vec::new(),
            nodes: 1,
            noted: BTreeSet::new(),
        };
        let result = match version.split('/').next() {
            _ if documents.len() > 1 => {
                Err(root.problem("the file has several YAML documents, but only one is allowed"))
            }
            Some("kind.x-k8s.io" | "kind.sigs.k8s.io") => kind::read(&mut cluster, &root),
            Some("k3d.io") => {
                let root = root.expanding(self.environment);
                let result = k3d::read(&mut cluster, &root);
                cluster.extras.variables = root.expanded_variables();
                result
            }
            _ => Err(root.get("apiVersion").problem("expected kind.x-k8s.io/v1alpha4 or k3d.io/v1alpha5")),
        };
        cluster.check(result);
        if !is_rootless() && !cluster.is_given("from") {
            let message = "as root, the first node is this machine: its ports are open at the machine's addresses, \
                           whatever the file maps. Without sudo, they are not";
            cluster.report.note(&file, message);
        }
        if self.given.get_flag("detach") && restart::is_stream(self.path) {
            cluster.report.problem(&file, "--detach and `dev start` read the file again: save it, and give its path");
        }
        Some((cluster.settings, cluster.extras))
    }
}

/// The translation so far.
struct Cluster<'a> {
    input: &'a Input<'a>,
    report: &'a mut Report,
    settings: Settings,
    extras: ClusterConfigExtras,
    /// For the settings that name a file on a node.
    mounts: Vec<HostMount>,
    nodes: u8,
    /// Files repeat a field for each node.
    noted: BTreeSet<String>,
}

impl Cluster<'_> {
    /// Reports a problem, so that the other fields are still read.
    fn check(&mut self, result: Result<(), Problem>) {
        if let Err(Problem { origin, message }) = result {
            self.report.problem(&origin, message);
        }
    }

    fn note(&mut self, field: &Field, message: &str) {
        if self.noted.insert(format!("{} {message}", field.key())) {
            self.report.note(&field.origin(), message);
        }
    }

    /// Explains a field that has no equivalent, if it asks for something.
    fn ignore(&mut self, field: &Field, reason: &str) {
        if field.is_in_effect() {
            self.note(field, &format!("ignored: {reason}"));
        }
    }

    fn is_given(&self, flag: &str) -> bool {
        let source =
            self.input.schema.own_flag(flag).and_then(|it| self.input.given.value_source(it.get_id().as_str()));
        matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
    }

    /// Sets a flag, or adds a value to a repeatable one.
    fn set(&mut self, flag: &str, text: &str, field: &Field) {
        let is_repeatable =
            self.input.schema.own_flag(flag).is_some_and(|it| matches!(it.get_action(), ArgAction::Append));
        if !is_repeatable {
            self.settings.remove(flag);
        }
        if self.settings.get(flag).is_none_or(|setting| setting.values.iter().all(|value| value.text != text)) {
            self.settings.append(Setting::new(flag, text, &field.origin(), self.source()));
        }
    }

    fn copy(&mut self, flag: &str, field: &Field) -> Result<(), Problem> {
        if let Some(text) = field.text()? {
            self.set(flag, &text, field);
        }
        Ok(())
    }

    fn source(&self) -> Source {
        Source::File { index: 0, path: self.input.path.to_owned() }
    }

    /// Names the context as the tool does. A file without a name is for the default cluster.
    fn set_name(&mut self, field: &Field, tool: &str, default: &str) -> Result<(), Problem> {
        let written =
            self.input.given.get_one::<String>("name").cloned().map_or_else(|| field.text(), |it| Ok(Some(it)))?;
        if let Some(written) = &written {
            let name = written.to_lowercase().replace(['.', '_'], "-");
            if !self.is_given("name") {
                dev_cluster::instance::validate_name(&name)
                    .map_err(|_| field.problem("expected at most 40 letters, digits and dashes; or give --name"))?;
                if name != *written {
                    self.note(field, &format!("the cluster is called {name}"));
                }
                self.set("name", &name, field);
            }
        }
        self.extras.selects_cluster = !self.is_given("name");
        self.set("context-name", &format!("{tool}-{}", written.as_deref().unwrap_or(default)), field);
        Ok(())
    }

    fn set_nodes(&mut self, field: &Field, servers: usize, nodes: usize) -> Result<(), Problem> {
        let count = u8::try_from(nodes).ok().filter(|count| i64::from(*count) <= MAX_NODES);
        self.nodes = count.ok_or_else(|| field.problem(format!("a cluster has at most {MAX_NODES} nodes")))?;
        if servers == 0 {
            return Err(field.problem("a cluster needs a control plane node"));
        }
        if servers > 1 {
            self.note(field, "a development cluster has one server, so the other control plane nodes are workers");
        }
        self.set("nodes", &nodes.to_string(), field);
        Ok(())
    }

    fn add_label(&mut self, field: &Field, label: &str, nodes: &[u8]) {
        let key = label.split('=').next().unwrap_or_default();
        if api::validation::names::is_kubelet_label(key) {
            let label = if label.contains('=') { label.to_owned() } else { format!("{label}=") };
            nodes.iter().for_each(|node| self.set("label", &format!("{label}@{node}"), field));
        } else if key != "node-role.kubernetes.io/control-plane" || nodes != [1] {
            self.note(field, &format!("ignored: a node may not give itself the label {key}; use `kubectl label node`"));
        }
    }

    fn add_mount(&mut self, field: &Field, paths: &HostMount, nodes: &[u8]) -> Result<(), Problem> {
        let HostMount { host_path, node_path, is_read_only } = paths;
        let mode = if *is_read_only { "ro" } else { "rw" };
        let text = format!("{}:{}:{mode}", host_path.display(), node_path.display());
        if host::paths::is_node_dir(node_path) {
            self.note(
                field,
                "ignored: /var/lib/kubelet and /var/log belong to the node; pull credentials go into --registries",
            );
            return Ok(());
        }
        self.mounts.push(text.parse::<Mount>().map_err(|cause| field.problem(cause))?.paths);
        if let Some((_, advice)) = NODE_SOFTWARE_PATHS.iter().find(|(known, _)| node_path.starts_with(known)) {
            self.note(
                field,
                &format!("only the volumes of pods see this mount, and the node does not read it: {advice}"),
            );
        }
        if nodes.len() == usize::from(self.nodes) {
            self.set("mount", &text, field);
        } else {
            nodes.iter().for_each(|node| self.set("mount", &format!("{text}@{node}"), field));
        }
        Ok(())
    }

    /// Returns the machine's path of a file that a mount brings to a node.
    fn host_path(&self, node_path: &str) -> Option<PathBuf> {
        let (_, path) = node::dev::find_mount(&self.mounts, Path::new(node_path))?;
        std::path::absolute(path).ok()
    }

    /// Without an address, the API server is for this machine alone, although k3d's listens at all addresses.
    fn set_api_listener(&mut self, address_field: &Field, port_field: &Field) -> Result<(), Problem> {
        let address: Option<IpAddr> = address_field.parse("expected an IP address")?;
        // kind takes 0 and -1, and k3d "random", for any port.
        let is_any = port_field.text()?.is_none_or(|text| ["0", "-1", "random"].contains(&text.as_str()));
        let port: Option<u16> = if is_any { None } else { port_field.parse("expected a port, up to 65535")? };
        if self.is_given("bind") {
            return Ok(());
        }
        let nodes = self.input.given.get_one::<u8>("nodes").copied().unwrap_or(self.nodes);
        let address = if is_rootless() || self.is_given("from") {
            if address.is_some_and(|address| !address.is_loopback()) {
                self.ignore(address_field, "the API server of a rootless cluster or a clone listens only at localhost");
            }
            Ipv4Addr::LOCALHOST.into()
        } else if let Some(address) = address.filter(|address| !address.is_loopback()) {
            if nodes > 1 && !address.is_unspecified() {
                return Err(address_field.problem(
                    "with several nodes, the API server serves this machine alone or all its addresses: use 127.0.0.1 \
                     or 0.0.0.0",
                ));
            }
            self.extras.api_address = port.is_none().then_some(address);
            address
        } else {
            Ipv4Addr::LOCALHOST.into()
        };
        if let Some(port) = port {
            self.set("bind", &SocketAddr::new(address, port).to_string(), port_field);
        }
        Ok(())
    }
}
