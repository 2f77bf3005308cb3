//! Finds the files on this machine that k3s would read and minik8s does not, unless their equivalent is in use.

use std::{
    fs,
    path::{Path, PathBuf},
};

use client::events::EventNote;
use doctor::IgnoredFile;
use machine::{install::record::ENVIRONMENT_FILE, paths::DEFAULT_CONFIG};
use shared::foreign::IGNORED_REASON;

use super::flags::{Command, Node};

const K3S_CONFIG: &str = "etc/rancher/k3s/config.yaml";
const K3S_DATA_DIR: &str = "var/lib/rancher/k3s";
const K3S_ENVIRONMENT_FILES: [&str; 2] =
    ["etc/systemd/system/k3s.service.env", "etc/systemd/system/k3s-agent.service.env"];
const K3S_REGISTRIES: &str = "etc/rancher/k3s/registries.yaml";
const CREDENTIAL_PROVIDER_CONFIG: &str = "var/lib/rancher/credentialprovider/config.yaml";
/// Name prefixes of the files that k3s installs for itself.
const BUNDLED: [&str; 11] = [
    ".",
    "00-k3s-defaults.conf",
    "ccm.yaml",
    "coredns.yaml",
    "gateway-api-crd",
    "k3s-airgap-images",
    "local-storage.yaml",
    "metrics-server",
    "rolebindings.yaml",
    "runtimes.yaml",
    "traefik.yaml",
];
/// Events are rate-limited for each object, and a starting node has others to record.
const MAX_EVENTS: usize = 8;

pub fn ignored_by(command: &Command) -> Vec<IgnoredFile> {
    find(Path::new("/"), command)
}

pub fn events(files: &[IgnoredFile]) -> Vec<EventNote> {
    let mut messages: Vec<String> = files.iter().take(MAX_EVENTS).map(ToString::to_string).collect();
    if files.len() > MAX_EVENTS {
        messages.push(format!("{} files of k3s are not read by minik8s: its log names them all", files.len()));
    }
    messages.into_iter().map(|message| EventNote::warning(IGNORED_REASON, message)).collect()
}

fn find(root: &Path, command: &Command) -> Vec<IgnoredFile> {
    let (data, config, node) = match command {
        Command::Server(server) => (&server.data, &server.config, server.is_node.then_some(&server.node)),
        Command::Agent(agent) => (&agent.data, &agent.config, Some(&agent.node)),
        _ => return Vec::new(),
    };
    let mut search = Search { root, data_dir: &data.data_dir, found: Vec::new() };
    search.config_files(config.file.as_deref().unwrap_or(Path::new(DEFAULT_CONFIG)));
    if matches!(command, Command::Server(_)) {
        search.server_files();
    }
    if let Some(node) = node {
        search.node_files(node);
    }
    search.found
}

struct Search<'a> {
    root: &'a Path,
    data_dir: &'a Path,
    found: Vec<IgnoredFile>,
}

impl Search<'_> {
    fn config_files(&mut self, config: &Path) {
        let with_drop_ins = |file: &Path| [vec![file.to_owned()], user_files(&file.with_added_extension("d"))].concat();
        let ours: Vec<String> = with_drop_ins(config).iter().flat_map(|file| lines(file)).collect();
        for file in with_drop_ins(&self.root.join(K3S_CONFIG)) {
            if input::has_extension(&file, &["yaml", "yml"]) && lines(&file).iter().any(|line| !ours.contains(line)) {
                self.report(&file, &format!("move its settings to {}", config.display()));
            }
        }
        for file in K3S_ENVIRONMENT_FILES.map(|file| self.root.join(file)) {
            let has_proxy = lines(&file).iter().any(|line| line.to_uppercase().contains("_PROXY="));
            if has_proxy && !Path::new(ENVIRONMENT_FILE).exists() {
                self.report(&file, &format!("copy its proxy variables to {ENVIRONMENT_FILE}"));
            }
        }
    }

    fn server_files(&mut self) {
        self.report_uncopied("server/manifests", &self.data_dir.join("manifests"));
        for chart in self.data_files("server/static/charts") {
            if !chart.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b"traefik-") {
                self.report(&chart, "put the chart in the HelmChart's spec.chartContent, or in a repository");
            }
        }
    }

    fn node_files(&mut self, node: &Node) {
        let default_file = self.root.join(image::Registries::DEFAULT_FILE.trim_start_matches('/'));
        if node.registries.is_none() && !default_file.exists() {
            self.report(&self.root.join(K3S_REGISTRIES), "copy it to /etc/minik8s, or name it with --registries");
        }
        if node.images.image_credential_provider_config.is_none() {
            self.report(&self.root.join(CREDENTIAL_PROVIDER_CONFIG), "name it with --image-credential-provider-config");
        }
        self.report_uncopied("agent/images", &self.data_dir.join("agent/images"));
        let static_pods = node.pod_manifest_path.clone().unwrap_or_else(|| self.data_dir.join("agent/pod-manifests"));
        self.report_uncopied("agent/pod-manifests", &static_pods);
        for file in self.data_files("agent/etc/containerd") {
            if input::has_extension(&file, &["tmpl"]) {
                self.report(&file, "there is no containerd; use --registries and --runtime-handler");
            }
        }
        for file in self.data_files("agent/etc/kubelet.conf.d") {
            self.report(&file, "give its settings as flags, which `minik8s agent --help` lists");
        }
    }

    /// Lists a part of k3s' data directory, and the same part of ours, where a script for k3s would write.
    fn data_files(&self, part: &str) -> Vec<PathBuf> {
        [user_files(&self.root.join(K3S_DATA_DIR).join(part)), user_files(&self.data_dir.join(part))].concat()
    }

    fn report_uncopied(&mut self, part: &str, ours: &Path) {
        for file in self.data_files(part) {
            if !ours.join(file.file_name().unwrap_or_default()).exists() {
                self.report(&file, &format!("copy it to {}", ours.display()));
            }
        }
    }

    fn report(&mut self, path: &Path, advice: &str) {
        if path.exists() {
            let path = utils::text::escape(&path.to_string_lossy());
            self.found.push(IgnoredFile { path, advice: advice.to_owned() });
        }
    }
}

fn user_files(dir: &Path) -> Vec<PathBuf> {
    let is_bundled =
        |entry: &fs::DirEntry| BUNDLED.iter().any(|it| entry.file_name().to_string_lossy().starts_with(it));
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.filter(|entry| !is_bundled(entry)).map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// Returns the lines of a regular file, without comments. `--config` may name a pipe, which can be read only once.
fn lines(file: &Path) -> Vec<String> {
    let text = if file.is_file() { input::read(file).unwrap_or_default() } else { String::new() };
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::flags::Cli;

    #[test]
    fn events_name_the_equivalent_and_are_bounded() {
        let file = |number: usize| IgnoredFile { path: format!("/{number}.yaml"), advice: "copy it".to_owned() };
        let expected = EventNote::warning("IgnoredSetting", "/0.yaml is not read by minik8s: copy it");
        assert_eq!(events(&[file(0)]), [expected]);
        let many = events(&Vec::from_iter((0..30).map(file)));
        assert_eq!(many.len(), MAX_EVENTS + 1);
        assert!(many[MAX_EVENTS].message.starts_with("30 files"));
    }

    #[test]
    fn reports_a_file_until_its_equivalent_is_used() {
        for (files, flags, advice) in [
            ("etc/rancher/k3s/config.yaml", "", Some("move its settings")),
            ("etc/rancher/k3s/config.yaml.d/a.yaml", "", Some("move its settings")),
            ("etc/rancher/k3s/config.yaml", "-c ROOT/etc/rancher/k3s/config.yaml", None),
            ("etc/rancher/k3s/config.yaml copy.yaml", "-c ROOT/copy.yaml", None),
            ("etc/rancher/k3s/registries.yaml", "--node", Some("--registries")),
            ("etc/minik8s/registries.yaml", "--node", None),
            ("etc/rancher/k3s/registries.yaml", "--node --registries r.yaml", None),
            ("etc/rancher/k3s/registries.yaml", "", None),
            ("K3S/server/manifests/traefik-config.yaml", "", Some("data/manifests")),
            ("data/server/manifests/app.yaml", "", Some("data/manifests")),
            ("K3S/server/manifests/app.yaml data/manifests/app.yaml", "", None),
            ("K3S/server/manifests/traefik.yaml K3S/server/static/charts/traefik-1.tgz", "", None),
            ("K3S/server/static/charts/app.tgz", "", Some("chartContent")),
            ("K3S/agent/images/app.tar data/agent/images/other.tar", "--node", Some("data/agent/images")),
            ("K3S/agent/etc/containerd/config.toml.tmpl", "--node", Some("no containerd")),
        ] {
            let root = tempfile::tempdir().unwrap();
            for file in files.split(' ').map(|file| root.path().join(file.replace("K3S", K3S_DATA_DIR))) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "key: value").unwrap();
            }
            let line =
                format!("minik8s server --data-dir ROOT/data {flags}").replace("ROOT", root.path().to_str().unwrap());
            let found = find(root.path(), &Cli::try_parse_from(line.split_whitespace()).unwrap().command);
            assert_eq!(found.len(), usize::from(advice.is_some()), "{files} {flags}: {found:?}");
            assert!(advice.is_none_or(|advice| found[0].advice.contains(advice)), "{found:?}");
        }
    }
}
