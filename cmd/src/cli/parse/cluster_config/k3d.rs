//! Reads k3d's `Simple` config. Its servers are the first nodes, and its agents follow.

use std::{
    ops::RangeInclusive,
    path::{Component, Path, PathBuf},
};

use dev_cluster::{ports::PortRequest, registries::OWN_REGISTRY};
use node::dev::HostMount;

use super::{
    Cluster, arguments,
    field::{Field, Problem},
    mirrors, one_version,
};
use crate::cli::k3s;

const KEYS: &[&str] = &[
    "apiVersion",
    "kind",
    "metadata",
    "name",
    "servers",
    "agents",
    "kubeAPI",
    "image",
    "network",
    "subnet",
    "token",
    "volumes",
    "ports",
    "labels",
    "env",
    "files",
    "registries",
    "hostAliases",
    "options",
];
const NO_CONTAINERS: &str = "nodes are not Docker containers";
/// The fields without an equivalent.
const IGNORED: [(&str, &str); 5] = [
    ("network", NO_CONTAINERS),
    ("subnet", "nodes get addresses that overlap no route of this machine"),
    ("token", "the cluster generates its join token"),
    ("labels", NO_CONTAINERS),
    ("hostAliases", "add the names to the ConfigMap kube-system/coredns-custom"),
];
/// Each mapped port takes sockets. Larger ranges are those of node ports, which need no mapping.
const MAX_RANGE_PORTS: usize = 101;
/// Where a registry's container listens.
const REGISTRY_CONTAINER_PORT: u16 = 5000;
const K3S_CONFIG_PATHS: [&str; 2] = ["/etc/rancher/k3s/config.yaml", "/etc/rancher/k3s/config.yaml.d"];
/// Where k3s finds the settings of containerd and the kubelet, with k3d's shortcuts.
const AGENT_CONFIG_PATHS: [&str; 3] = ["/var/lib/rancher/k3s/agent/etc", "/k3s-containerd", "/k3s-containerd-tmpl"];

pub fn read(cluster: &mut Cluster, root: &Field) -> Result<(), Problem> {
    if root.get("kind").text()?.as_deref() != Some("Simple") {
        return Err(root.get("kind").problem("expected Simple"));
    }
    root.expect_keys(KEYS)?;
    root.get("metadata").expect_keys(&["name"])?;
    // Before v1alpha4, the name was at the top.
    let name = Some(root.get("name")).filter(Field::is_in_effect).unwrap_or_else(|| root.get("metadata").get("name"));
    cluster.set_name(&name, "k3d", "k3s-default")?;
    let servers: u8 = root.get("servers").parse("expected a number of nodes")?.unwrap_or(1);
    let agents: u8 = root.get("agents").parse("expected a number of nodes")?.unwrap_or(0);
    cluster.set_nodes(&root.get("servers"), servers.into(), usize::from(servers) + usize::from(agents))?;
    cluster.ignore(&root.get("image"), &one_version());
    for (key, reason) in IGNORED {
        cluster.ignore(&root.get(key), reason);
    }
    let mut file = File { cluster, servers };
    for result in [
        file.read_api(&root.get("kubeAPI")),
        file.read_ports(&root.get("ports")),
        file.read_volumes(&root.get("volumes")),
        file.read_files(&root.get("files")),
        file.read_env(&root.get("env")),
        file.read_registries(&root.get("registries")),
        file.read_options(&root.get("options")),
    ] {
        cluster.check(result);
    }
    Ok(())
}

struct File<'a, 'b> {
    cluster: &'a mut Cluster<'b>,
    servers: u8,
}

impl File<'_, '_> {
    fn read_api(&mut self, api: &Field) -> Result<(), Problem> {
        api.expect_keys(&["host", "hostIP", "hostPort"])?;
        self.cluster.ignore(&api.get("host"), "the kubeconfig has an address of this machine");
        self.cluster.set_api_listener(&api.get("hostIP"), &api.get("hostPort"))
    }

    fn read_ports(&mut self, list: &Field) -> Result<(), Problem> {
        for item in list.items()? {
            let (field, nodes) = self.filtered(&item, "port")?;
            let text = field.required_text()?;
            let (text, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
            let mut parts = text.rsplitn(3, ':');
            let ports = range(parts.next().unwrap_or_default());
            let host_ports = parts.next().filter(|text| !text.is_empty()).map(range).unwrap_or(Some(0..=0));
            let address = parts.next().unwrap_or_default();
            let ranges = ports.zip(host_ports).filter(|(ports, host)| ports.len() == host.len() || *host == (0..=0));
            let (ports, host_ports) =
                ranges.ok_or_else(|| field.problem("expected ports such as 8080:80, or two ranges of one length"))?;
            if ports.len() > MAX_RANGE_PORTS {
                self.cluster.ignore(&field, "the range is too large; node ports are at localhost without a mapping");
                continue;
            }
            // k3d's load balancer would spread the connections over the nodes.
            let Some(node) = nodes.first() else { continue };
            for (port, host_port) in ports.zip(host_ports.cycle()) {
                let request = format!("{address}:{host_port}:{port}/{protocol}@{node}").parse::<PortRequest>();
                self.cluster.set("port", &request.map_err(|cause| field.problem(cause))?.to_string(), &field);
            }
        }
        Ok(())
    }

    fn read_volumes(&mut self, list: &Field) -> Result<(), Problem> {
        for item in list.items()? {
            let (field, nodes) = self.filtered(&item, "volume")?;
            let text = field.required_text()?;
            let (host_path, path, options) = match text.split(':').collect::<Vec<_>>()[..] {
                [path] => (path, path, ""),
                [host_path, path] => (host_path, path, ""),
                [host_path, path, options] => (host_path, path, options),
                _ => return Err(field.problem("expected SOURCE:DESTINATION[:OPTIONS]")),
            };
            check_destination(&field, path)?;
            let is_known = |option| ["", "ro", "rw", "z", "Z", "cached", "delegated", "consistent"].contains(&option);
            let is_propagation = |option: &str| ["shared", "slave", "private"].iter().any(|it| option.ends_with(it));
            if !options.split(',').all(|option| is_known(option) || is_propagation(option)) {
                return Err(field.problem("expected options such as ro"));
            }
            if options.split(',').any(is_propagation) {
                self.cluster.note(&field, "its propagation is ignored: only the mountPropagation of a pod applies");
            }
            if !host_path.contains('/') && !host_path.starts_with('.') {
                self.cluster.ignore(&field, "this is a Docker volume; the cluster's data lasts until `minik8s dev rm`");
            } else if path.starts_with("k3s-") {
                self.cluster.ignore(&field, "nodes have no directories of k3s; apply manifests with kubectl");
            } else {
                let is_read_only = options.split(',').any(|it| it == "ro");
                let paths = HostMount { host_path: host_path.into(), node_path: path.into(), is_read_only };
                self.cluster.add_mount(&field, &paths, &nodes)?;
            }
        }
        Ok(())
    }

    fn read_files(&mut self, list: &Field) -> Result<(), Problem> {
        for item in list.items()? {
            let destination = item.get("destination");
            check_destination(&destination, &destination.required_text()?)?;
        }
        self.cluster.ignore(list, "apply manifests with kubectl, and give other files with --mount");
        Ok(())
    }

    /// A variable of k3s is judged as its flag is.
    fn read_env(&mut self, list: &Field) -> Result<(), Problem> {
        for item in list.items()? {
            let (field, nodes) = self.filtered(&item, "envVar")?;
            // Not expanded, since the variables in an ignored value need not be set.
            let written = field.node().and_then(input::Node::as_text).unwrap_or_default();
            let name = written.split('=').next().unwrap_or_default();
            match k3s::VARIABLES.iter().find(|(variable, _)| *variable == name) {
                None => self.cluster.ignore(&field, "nodes get the environment of `minik8s dev`, such as HTTPS_PROXY"),
                Some(_) if nodes.is_empty() => {}
                Some((_, flag)) => {
                    let text = field.required_text()?;
                    arguments::read(self.cluster, &field, flag, text.split_once('=').map(|(_, value)| value), &nodes);
                }
            }
        }
        Ok(())
    }

    fn read_registries(&mut self, registries: &Field) -> Result<(), Problem> {
        registries.expect_keys(&["create", "use", "config"])?;
        let config = registries.get("config");
        if let Some(mut text) = config.text()? {
            // As in k3d, a single line is a path.
            if !text.contains('\n') {
                text =
                    input::read(Path::new(&text)).map_err(|error| config.problem(format!("read the file: {error}")))?;
            }
            let mut value =
                mirrors::to_value(&text).map_err(|cause| config.problem(format!("in this text: {cause}")))?;
            self.adapt_tls_files(&mut value);
            self.cluster.extras.registries.0 = value;
        }
        for registry in registries.get("use").items()? {
            let text = registry.required_text()?;
            let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            let Some(port) = port else {
                self.cluster.ignore(&registry, "without a port, the container of this registry cannot be found");
                continue;
            };
            mirrors::add(self.cluster, &text, &format!("http://localhost:{port}"));
        }
        let own_names = self.read_own_registry(&registries.get("create"))?;
        mirrors::finish(self.cluster, registries, &own_names)
    }

    /// A file that no mount has may be on the machine at the same path.
    fn adapt_tls_files(&self, registries: &mut serde_json::Value) {
        let configs = registries.get_mut("configs").and_then(|configs| configs.as_object_mut());
        let sections = configs.into_iter().flatten().filter_map(|(_, config)| config.get_mut("tls")?.as_object_mut());
        for (_, value) in sections.flatten() {
            if let Some(path) = value.as_str().and_then(|path| self.cluster.host_path(path)) {
                *value = path.to_string_lossy().into();
            }
        }
    }

    /// Lets the cluster's registry stand in for k3d's, and returns the host names of that.
    fn read_own_registry(&mut self, create: &Field) -> Result<Vec<String>, Problem> {
        if !create.is_in_effect() {
            return Ok(Vec::new());
        }
        // Before v1alpha3, this was a boolean.
        if create.is_true().is_err() {
            create.expect_keys(&["name", "host", "hostPort", "image", "proxy", "volumes", "enforcePortMatch"])?;
        }
        let port_field = create.get("hostPort");
        let is_random = port_field.text()?.as_deref() == Some("random");
        let port: Option<u16> = if is_random { None } else { port_field.parse("expected a port, up to 65535")? };
        if let Some(port) = port {
            self.cluster.set("registry-port", &port.to_string(), &port_field);
        }
        if create.get("host").text()?.is_some_and(|host| !["127.0.0.1", "localhost"].contains(&host.as_str())) {
            self.cluster.ignore(&create.get("host"), "the registry listens only at localhost");
        }
        self.cluster.ignore(&create.get("image"), "the registry is built in");
        self.cluster.ignore(&create.get("volumes"), "the registry's images are in the data directory");
        self.cluster
            .ignore(&create.get("proxy"), "the registry is no pull-through cache; your clusters share an image cache");
        let context = self.cluster.settings.get("context-name").map(|it| it.texts().concat()).unwrap_or_default();
        let name = create.get("name").text()?.unwrap_or_else(|| format!("{context}-registry"));
        let names = vec![format!("k3d-{}", name.trim_start_matches("k3d-")), name];
        for name in &names {
            for port in port.into_iter().chain([REGISTRY_CONTAINER_PORT]) {
                mirrors::add(self.cluster, &format!("{name}:{port}"), OWN_REGISTRY);
            }
        }
        Ok(names)
    }

    fn read_options(&mut self, options: &Field) -> Result<(), Problem> {
        options.expect_keys(&["k3d", "k3s", "kubeconfig", "runtime"])?;
        for (key, field) in options.get("k3d").entries()? {
            match key.as_str() {
                // `--detach` always waits.
                "wait" => {}
                "timeout" if field.text()?.is_some_and(|text| text.starts_with('0')) => {}
                "timeout" => self.cluster.copy("ready-timeout", &field)?,
                _ => self.cluster.ignore(&field, NO_CONTAINERS),
            }
        }
        for (_, field) in options.get("runtime").entries()? {
            self.cluster.ignore(&field, "nodes are not Docker containers, and share the machine's resources");
        }
        if options.get("kubeconfig").entries()?.iter().any(|(_, field)| field.is_in_effect()) {
            self.cluster
                .ignore(&options.get("kubeconfig"), "only `minik8s kubeconfig --merge --use` changes your kubeconfig");
        }
        let k3s = options.get("k3s");
        k3s.expect_keys(&["extraArgs", "extraServerArgs", "extraAgentArgs", "nodeLabels"])?;
        for item in k3s.get("nodeLabels").items()? {
            let (field, nodes) = self.filtered(&item, "label")?;
            self.cluster.add_label(&field, &field.required_text()?, &nodes);
        }
        let mut args = Vec::new();
        for item in k3s.get("extraArgs").items()? {
            args.push(self.filtered(&item, "arg")?);
        }
        for (key, filter) in [("extraServerArgs", "server"), ("extraAgentArgs", "agent")] {
            args.extend(k3s.get(key).items()?.into_iter().map(|item| (item, self.select(filter).unwrap_or_default())));
        }
        for (field, nodes) in args.into_iter().filter(|(_, nodes)| !nodes.is_empty()) {
            let text = field.required_text()?;
            let text = text.trim().trim_start_matches('-');
            let (flag, value) = text.split_once(['=', ' ']).map_or((text, None), |(flag, value)| (flag, Some(value)));
            arguments::read(self.cluster, &field, flag, value, &nodes);
        }
        Ok(())
    }

    /// Returns an item's value, and the nodes that its filters select. Without filters, those are all.
    fn filtered(&mut self, item: &Field, key: &str) -> Result<(Field, Vec<u8>), Problem> {
        item.expect_keys(&[key, "nodeFilters"])?;
        let filters = item.get("nodeFilters").items()?;
        let mut nodes = if filters.is_empty() { Vec::from_iter(1..=self.cluster.nodes) } else { Vec::new() };
        for filter in filters {
            let expected = "expected all, loadbalancer, or nodes of this cluster, such as server:0 or agent:*";
            nodes.extend(self.select(&filter.required_text()?).ok_or_else(|| filter.problem(expected))?);
        }
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.is_empty() {
            self.cluster.ignore(item, "its filters select no node");
        }
        Ok((item.get(key), nodes))
    }

    /// Resolves a filter such as `agent:0,2`, `agent:1-2`, `server:*:direct` or `agent[0]`.
    fn select(&self, filter: &str) -> Option<Vec<u8>> {
        let filter = filter.replace('[', ":").replace(']', "");
        let mut parts = filter.split(':').filter(|part| !["direct", "proxy"].contains(part));
        let group = match parts.next()? {
            "all" | "loadbalancer" => return Some(Vec::from_iter(1..=self.cluster.nodes)),
            "server" | "servers" => Vec::from_iter(1..=self.servers),
            "agent" | "agents" => Vec::from_iter(self.servers + 1..=self.cluster.nodes),
            _ => return None,
        };
        let subset = parts.next().unwrap_or("*");
        if parts.next().is_some() {
            return None;
        }
        match subset.split_once('-') {
            _ if subset == "*" => Some(group),
            Some((first, last)) => {
                let first = if first.is_empty() { 0 } else { first.parse().ok()? };
                let last = if last.is_empty() { group.len().checked_sub(1)? } else { last.parse().ok()? };
                group.get(first..=last).map(<[u8]>::to_vec)
            }
            None => subset.split(',').map(|index| group.get(index.parse::<usize>().ok()?).copied()).collect(),
        }
    }
}

/// Refuses a path on a node at which k3s would find settings.
fn check_destination(field: &Field, text: &str) -> Result<(), Problem> {
    let mut path = PathBuf::from("/");
    for component in Path::new(text).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    if K3S_CONFIG_PATHS.iter().any(|config| path.starts_with(config) || Path::new(config).starts_with(&path)) {
        return Err(field.problem(arguments::K3S_CONFIG));
    }
    if AGENT_CONFIG_PATHS.iter().any(|config| path.starts_with(config)) {
        return Err(field.problem(
            "the config files of containerd and the kubelet are not read, and may restrict access: give their \
             settings as flags, such as --runtime-handler, --registries and --pod-max-pids",
        ));
    }
    Ok(())
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}
