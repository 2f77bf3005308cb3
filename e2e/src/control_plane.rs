//! Servers without nodes, each with its own flags, config file and binary.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    api::{Api, items},
    host::{Host, Network, Running, sh, stdout_of},
    wait::{seconds, wait},
};

pub const DEADLINE: Duration = seconds(60);
/// The URL of a port on the clients' host where nothing listens, for settings that name an outside service.
pub const CLOSED_PORT_URL: &str = "https://10.77.0.200:9";
/// How much of each server's log a failed test prints.
const LOG_LINES: usize = 40;

pub struct ControlPlane {
    pub servers: Vec<Server>,
    pub client_host: Host,
    test: String,
    dir: TempDir,
    // Declared last, so that the namespaces are dropped after everything that runs in them.
    network: Network,
}

/// It is killed when dropped.
pub struct Server {
    pub name: String,
    pub host: Host,
    pub data_dir: PathBuf,
    /// What it runs at its next start, and what runs its commands.
    pub binary: PathBuf,
    /// The flags for its next start, besides `--data-dir`.
    pub flags: Vec<String>,
    client_host: Host,
    process: Option<Running>,
}

impl ControlPlane {
    /// Runs `steps` on a network that has no servers yet. Prints their logs if it fails.
    pub fn run(test: &str, steps: impl FnOnce(&mut ControlPlane) -> Result<()>) -> Result<()> {
        let dir = tempfile::Builder::new().prefix(&format!("m8s-{test}-")).tempdir()?;
        let mut network = Network::new(test)?;
        let client_host = network.host(test, "x", "10.77.0.200")?;
        let mut plane = ControlPlane { servers: Vec::new(), client_host, test: test.to_owned(), dir, network };
        steps(&mut plane).inspect_err(|_| {
            let tail = format!("tail -v -n {LOG_LINES} {}/*.log", plane.dir().display());
            eprintln!("{}", plane.client_host.sh(&tail).unwrap_or_default());
        })
    }

    /// The working directory of all servers and commands.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a host for a server, and does not start it.
    pub fn add(&mut self, binary: &Path) -> Result<&mut Server> {
        let index = self.servers.len();
        let name = format!("s{index}");
        let host = self.network.host(&self.test, &name, &format!("10.77.0.{}", index + 1))?;
        self.servers.push(Server {
            data_dir: self.dir.path().join(&name),
            name,
            host,
            binary: binary.to_owned(),
            flags: Vec::new(),
            client_host: self.client_host.clone(),
            process: None,
        });
        Ok(&mut self.servers[index])
    }

    /// Creates a cluster with one server for each config file, and waits until all are voters.
    pub fn start(&mut self, binary: &Path, configs: &[String]) -> Result<()> {
        for config in configs {
            let mut flags = Vec::new();
            if let Some(first) = self.servers.first() {
                let token = fs::read_to_string(first.data_dir.join("server-token"))?;
                flags.extend([format!("--join={}", first.url()), format!("--token={}", token.trim())]);
            }
            let server = self.add(binary)?;
            fs::write(server.config_file(), config)?;
            flags.push(format!("--config={}", server.config_file().display()));
            flags.push(format!("--advertise-address={}", server.host.address));
            server.flags = flags;
            server.start()?;
        }
        Ok(())
    }
}

impl Server {
    pub fn url(&self) -> String {
        format!("https://{}:6443", self.host.address)
    }

    pub fn config_file(&self) -> PathBuf {
        self.data_dir.with_extension("yaml")
    }

    pub fn log_file(&self) -> PathBuf {
        self.data_dir.with_extension("log")
    }

    /// A client on the clients' host, with this server's admin certificate.
    pub fn api(&self) -> Result<Api> {
        Api::new(&self.client_host, &self.data_dir.join("kubeconfig.yaml"))
    }

    /// The arguments of its next start, after the program's name.
    pub fn arguments(&self) -> Vec<String> {
        let first = ["server".to_owned(), format!("--data-dir={}", self.data_dir.display())];
        [&first[..], &self.flags[..]].concat()
    }

    /// Starts the process, and does not wait.
    pub fn spawn(&mut self) -> Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log_file())?;
        let mut command = self.command()?;
        command.args(self.arguments()).env("MINIK8S_LOG", "info").stdout(log.try_clone()?).stderr(log);
        self.process = Some(Running(command.spawn().with_context(|| format!("start {}", self.name))?));
        Ok(())
    }

    /// Starts the process, and waits until it is a ready voter.
    pub fn start(&mut self) -> Result<()> {
        self.spawn()?;
        wait(&format!("ready voter {}", self.name), DEADLINE, || {
            let (api, url) = (self.api()?, self.url());
            api.get(&url, "/readyz")?;
            let status = api.get(&url, "/minik8s/v1/status")?;
            let is_voter = |member: &Value| member["url"] == url && member["voter"] == true;
            ensure!(items(&status["members"]).iter().any(is_voter), "{status}");
            Ok(Some(()))
        })
    }

    /// Sends SIGTERM, and waits for a clean exit.
    pub fn stop(&mut self) -> Result<()> {
        sh(&format!("kill -TERM {}", self.process.as_ref().context("the server is not running")?.0.id()))?;
        let code = self.wait_for_exit()?;
        ensure!(code == Some(0), "{} exited with {code:?} after SIGTERM", self.name);
        Ok(())
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Returns the exit code.
    pub fn wait_for_exit(&mut self) -> Result<Option<i32>> {
        let mut process = self.process.take().context("the server is not running")?;
        Ok(wait(&format!("exit of {}", self.name), DEADLINE, || Ok(process.0.try_wait()?))?.code())
    }

    /// Runs `minik8s` on this server's host and data directory. `line` is split at spaces.
    pub fn output(&self, line: &str) -> Result<Output> {
        let mut command = self.command()?;
        command.args(line.split(' ')).env("MINIK8S_DATA_DIR", &self.data_dir).output().context("run minik8s")
    }

    /// Like [`Server::output`], for a command that must succeed. Returns its standard output.
    pub fn run(&self, line: &str) -> Result<String> {
        stdout_of(self.output(line)?, &format!("minik8s {line}"))
    }

    /// Waits until every member has the cluster's settings, and no change is under way. Returns `settings -o json`.
    pub fn wait_for_settings(&self) -> Result<Value> {
        wait("end of the rollout", DEADLINE, || {
            let status: Value = serde_json::from_str(&self.run("settings -o json")?)?;
            let is_current = |server: &Value| server["version"] == status["version"];
            let is_complete = status["version"] != 0 && items(&status["servers"]).iter().all(is_current);
            ensure!(is_complete && status["rollingOut"] == false, "{status}");
            Ok(Some(status))
        })
    }

    /// Builds a command of this server's binary on its host.
    pub fn command(&self) -> Result<Command> {
        let mut command = self.host.command(self.binary.to_str().context("a path in UTF-8")?);
        command.current_dir(self.data_dir.parent().context("the data directory has no parent")?).env("NO_PROXY", "*");
        Ok(command)
    }
}
