//! Performs the user's actions, and waits for the cluster to converge after each round.

use std::{collections::BTreeSet, fs, mem::ManuallyDrop, time::Instant};

use anyhow::{Context, Result, anyhow, ensure};
use e2e::{
    Cluster,
    host::{binary, sh, stdout_of},
    wait::seconds,
};

use super::{
    clock,
    disk::Disk,
    invariants::{is_acceptable, violations},
    malformed::MalformedRequest,
    observe::observe_cluster,
    plan::{Action, App, StopMode, Victim, name},
};
use crate::malformed;

/// The first node has its own disk, like the server.
pub const NODES: [&str; 3] = ["a", "b", "c"];
/// A Deployment that the user never touches. Each round creates a new Service for it, to show that caches are current.
const STEADY_DEPLOYMENT: &str = "steady";
const IMAGE: &str = "nginx:latest";
/// In seconds. A lost node is noticed after 40 s, and its pods must then start elsewhere.
const CONVERGE_SECONDS: u64 = 120;

pub struct User {
    // The server's disk, then the first node's. They are never dropped, because the cluster unmounts everything below
    // its directory.
    disks: [ManuallyDrop<Disk>; 2],
    cluster: Cluster,
    apps: BTreeSet<App>,
    namespaces_created: usize,
    /// The path of the client certificate for curl.
    certificate: String,
}

fn deployment(namespace: &str, name: &str, replicas: u64) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: {IMAGE}
        readinessProbe: {{httpGet: {{port: 80}}, periodSeconds: 1}}
        volumeMounts: [{{name: scratch, mountPath: /scratch}}]
      volumes: [{{name: scratch, emptyDir: {{}}}}]
"
    )
}

fn service(name: &str, app: &str) -> String {
    format!(
        "apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: default}}
spec:
  selector: {{app: {app}}}
  ports: [{{port: 80}}]
"
    )
}

/// Moves the data directory of a stopped process to its own disk.
fn move_to_own_disk(cluster: &Cluster, name: &str) -> Result<ManuallyDrop<Disk>> {
    let (dir, backup) = (cluster.path(name), cluster.path(&format!("{name}-aside")));
    fs::rename(&dir, &backup)?;
    let disk = Disk::new(cluster.dir.path(), name)?;
    sh(&format!("cp -a {}/. {}/ && rm -rf {}", backup.display(), dir.display(), backup.display()))?;
    Ok(ManuallyDrop::new(disk))
}

impl User {
    pub fn start() -> Result<User> {
        let mut cluster = Cluster::start("user", &NODES)?;
        cluster.stop_agent(0)?;
        cluster.stop_server()?;
        let disks = [move_to_own_disk(&cluster, "m")?, move_to_own_disk(&cluster, NODES[0])?];
        cluster.start_server()?;
        cluster.start_agent(0)?;
        cluster.wait_nodes_ready()?;
        let certificate = cluster.client_certificate()?.display().to_string();
        cluster.apply(&deployment("default", STEADY_DEPLOYMENT, 3))?;
        Ok(User { disks, cluster, apps: BTreeSet::new(), namespaces_created: 0, certificate })
    }

    pub fn round(&mut self, number: usize, actions: &[Action]) -> Result<()> {
        for action in actions {
            let started = Instant::now();
            let description = match action {
                Action::Malformed { body } => {
                    let MalformedRequest { method, path, .. } = malformed::BODIES[*body];
                    format!("{action:?}: {method} {path}")
                }
                _ => format!("{action:?}"),
            };
            self.act(action).with_context(|| description.clone())?;
            eprintln!("round {number}: {description}, {} ms", started.elapsed().as_millis());
        }
        let started = Instant::now();
        let marker = format!("marker-{number}");
        self.cluster.apply(&service(&marker, STEADY_DEPLOYMENT))?;
        self.cluster.wait("converged cluster", seconds(CONVERGE_SECONDS), || {
            let found = violations(&observe_cluster(&self.cluster)?);
            if found.is_empty() { Ok(Some(())) } else { Err(anyhow!("{}", found.join("\n"))) }
        })?;
        self.cluster.kubectl(&["delete", "service", &marker])?;
        eprintln!("round {number}: converged after {} ms", started.elapsed().as_millis());
        Ok(())
    }

    fn act(&mut self, action: &Action) -> Result<()> {
        match *action {
            Action::Apply { app, replicas } => self.apply(app, replicas),
            Action::Scale { app, replicas } if self.apps.contains(&app) => {
                let (target, replicas) = (format!("deployment/{}", name(app)), format!("--replicas={replicas}"));
                self.cluster.kubectl(&["scale", &target, &replicas]).map(drop)
            }
            Action::Scale { app, replicas } => self.apply(app, replicas),
            Action::DeletePods { app } => {
                let selector = format!("app={}", name(app));
                self.cluster.kubectl(&["delete", "pods", "-l", &selector, "--wait=false"]).map(drop)
            }
            Action::DeleteApp { app } => {
                self.apps.remove(&app);
                let name = name(app);
                self.cluster.kubectl(&["delete", "deployment,service", &name, "--ignore-not-found"]).map(drop)
            }
            Action::Namespace => self.create_and_delete_namespace(),
            Action::Malformed { body } => self.send_malformed_request(&malformed::BODIES[body]),
            Action::Images { node } => self.remove_images(node),
            Action::DeleteNode { node } => self.cluster.kubectl(&["delete", "node", NODES[node]]).map(drop),
            Action::RestartAgent { node, mode: stop_mode } => {
                match stop_mode {
                    StopMode::Stop => self.cluster.stop_agent(node)?,
                    StopMode::Kill => self.cluster.kill_agent(node)?,
                }
                self.cluster.start_agent(node)
            }
            Action::RestartServer { mode: stop_mode } => {
                match stop_mode {
                    StopMode::Stop => self.cluster.stop_server()?,
                    StopMode::Kill => self.cluster.kill_server()?,
                }
                self.cluster.start_server()
            }
            Action::DiskFull { victim: Victim::Server } => self.fill_server_disk(),
            Action::DiskFull { victim: Victim::Node } => self.fill_node_disk(),
            Action::Clock { .. } if !clock::CAN_STEP => Ok(()),
            Action::Clock { victim: Victim::Server, seconds_ahead } => self.step_server_clock(seconds_ahead),
            Action::Clock { victim: Victim::Node, seconds_ahead } => {
                clock::step(self.cluster.agent_pid(0)?, seconds_ahead)
            }
        }
    }

    fn apply(&mut self, app: App, replicas: u64) -> Result<()> {
        self.apps.insert(app);
        let name = name(app);
        self.cluster
            .apply(&format!("{}---\n{}", deployment("default", &name, replicas), service(&name, &name)))
            .map(drop)
    }

    fn create_and_delete_namespace(&mut self) -> Result<()> {
        self.namespaces_created += 1;
        let namespace = format!("space-{}", self.namespaces_created);
        self.cluster.kubectl(&["create", "namespace", &namespace])?;
        self.cluster.apply(&deployment(&namespace, "web", 2))?;
        let pods = format!("pods -n {namespace}");
        self.cluster
            .wait("pods in the namespace", seconds(30), || Ok((self.cluster.get(&pods)?.len() == 2).then_some(())))?;
        self.cluster.kubectl(&["delete", "namespace", &namespace, "--wait=false"]).map(drop)
    }

    /// Sends the body with curl, because kubectl would reject most of these on the client.
    fn send_malformed_request(&self, malformed: &MalformedRequest) -> Result<()> {
        let app = self.apps.first().map_or_else(|| STEADY_DEPLOYMENT.to_owned(), |app| name(*app));
        let path = malformed.path.replace("{app}", &app).replace("{node}", NODES[1]);
        let file = self.cluster.path("odd-body");
        fs::write(&file, malformed.body.text())?;
        let response = self.cluster.client_host.sh(&format!(
            "curl -sk -m 20 -o {answer} -w '%{{http_code}}' --cert {cert} -X {method} -H 'content-type: {kind}' \
             --data-binary @{file} https://{server}:6443{path} || true",
            answer = self.cluster.path("odd-answer").display(),
            cert = self.certificate,
            method = malformed.method,
            kind = malformed.content_type,
            file = file.display(),
            server = self.cluster.server_host.address,
        ))?;
        let code: u16 = response.trim().parse().with_context(|| format!("curl printed {response:?}"))?;
        let body = || fs::read_to_string(self.cluster.path("odd-answer")).unwrap_or_default();
        ensure!(is_acceptable(code), "the server responded with {code}: {}", body());
        Ok(())
    }

    /// Whatever the commands report, images in use must be kept. The round's check for empty pod roots detects a loss.
    fn remove_images(&self, node: usize) -> Result<()> {
        let data = self.cluster.path(NODES[node]);
        for verb in [&["rm", IMAGE][..], &["gc"]] {
            let mut command = self.cluster.workers[node].host.command(binary()?.to_str().context("a path in UTF-8")?);
            command.arg("image").arg("--data-dir").arg(&data).args(verb);
            let output = stdout_of(command.output()?, "minik8s image");
            eprintln!("image {}: {}", verb.join(" "), output.unwrap_or_else(|e| format!("{e:#}")).trim());
        }
        Ok(())
    }

    /// Fills the server's disk, attempts a write, frees the space, and checks that the server restarts after SIGKILL.
    fn fill_server_disk(&mut self) -> Result<()> {
        self.disks[0].fill()?;
        // The write may or may not be acknowledged, so its result is not checked.
        let _ = self.cluster.kubectl(&[
            "annotate",
            "deployment",
            STEADY_DEPLOYMENT,
            "full=yes",
            "--overwrite",
            "--request-timeout=5s",
        ]);
        self.disks[0].free_space()?;
        self.cluster.kill_server()?;
        self.cluster.start_server()
    }

    fn step_server_clock(&self, seconds_ahead: i32) -> Result<()> {
        clock::step(self.cluster.server_pid()?, seconds_ahead)?;
        let args = ["create", "namespace", "x", "--dry-run=server", "-o", "jsonpath={.metadata.creationTimestamp}"];
        let server_time = self.cluster.kubectl(&args)?;
        let offset = self.cluster.client_host.sh(&format!("echo $(($(date -d {server_time} +%s) - $(date +%s)))"))?;
        let offset: i32 = offset.trim().parse()?;
        ensure!((offset - seconds_ahead).abs() < 20, "the server's clock is {offset} s ahead");
        Ok(())
    }

    fn fill_node_disk(&mut self) -> Result<()> {
        self.disks[1].fill()?;
        // The node must recover from whatever fails now. It may also free some space itself.
        let result = self.apply(0, 4).and_then(|()| self.cluster.kubectl(&["get", "pods"]).map(drop));
        self.disks[1].free_space()?;
        result
    }
}
