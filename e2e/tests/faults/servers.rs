//! Starts and stops server processes, each with its own host and disk.

use std::{
    fs,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{Child, Command, ExitStatus, Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use e2e::{
    host::{Host, Network, binary},
    netns_runtime::NetnsRuntime,
    wait::wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use reqwest::Client;

use super::{
    disk::{self, Disk},
    kube::{self, Credentials, Protocol, Status},
};

/// How long a server may take to become a ready, voting member.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a start that must fail may take.
const FAILED_START_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of log lines to print.
const TAIL_LINES: usize = 30;

pub struct Server {
    pub name: String,
    pub host: Host,
    pub disk: Disk,
    child: Option<Child>,
    log: PathBuf,
    /// The number of log bytes that have been checked.
    checked_len: usize,
}

impl Server {
    fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    /// Builds a minik8s command for this server's host and data directory.
    pub fn command(&self, name: &str) -> Result<Command> {
        let mut command = self.host.command(binary()?.to_str().context("a path in UTF-8")?);
        command.args([name, "--data-dir"]).arg(self.data_dir());
        Ok(command)
    }

    /// Runs `server recover --force`.
    pub fn recover(&self) -> Result<Output> {
        let mut command = self.host.command(binary()?.to_str().context("a path in UTF-8")?);
        Ok(command.args(["server", "recover", "--force", "--data-dir"]).arg(self.data_dir()).output()?)
    }

    fn server_command(&self, extra_args: &[&str]) -> Result<Command> {
        let mut command = self.command("server")?;
        command.env("MINIK8S_ADVERTISE_ADDRESS", &self.host.address).args(extra_args);
        Ok(command)
    }

    /// Starts the server with the current contents of its disk.
    pub fn start(&mut self, extra_args: &[&str]) -> Result<()> {
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = self.server_command(extra_args)?;
        command.env("MINIK8S_LOG", "info").stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().with_context(|| format!("start {}", self.name))?);
        Ok(())
    }

    /// Runs the server with arguments that must make it exit, and returns its output.
    pub fn run(&self, extra_args: &[&str]) -> Result<Output> {
        let mut command = self.server_command(extra_args)?;
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let exit =
            wait(&format!("exit of {} with {extra_args:?}", self.name), FAILED_START_TIMEOUT, || Ok(child.try_wait()?));
        if exit.is_err() {
            child.kill()?;
        }
        let output = child.wait_with_output()?;
        exit.with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        Ok(output)
    }

    /// Reads a file in the data directory.
    pub fn read(&self, file: &str) -> Result<String> {
        let path = self.data_dir().join(file);
        fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    }

    fn ensure_running(&mut self) -> Result<()> {
        match self.exit_status()? {
            Some(status) => bail!("{} ended with {status}: {}", self.name, self.last_log_line()),
            None => Ok(()),
        }
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let child = self.child.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let pid = Pid::from_raw(i32::try_from(child.id())?);
        kill(pid, signal).with_context(|| format!("{signal} to {}", self.name))
    }

    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM without waiting.
    pub fn terminate(&self) -> Result<()> {
        self.signal(Signal::SIGTERM)
    }

    pub fn wait_stopped(&mut self) -> Result<()> {
        let name = self.name.clone();
        let status = wait(&format!("exit of {name} after SIGTERM"), STOP_TIMEOUT, || self.exit_status())?;
        ensure!(status.success(), "{name}: {status} after SIGTERM: {}", self.last_log_line());
        Ok(())
    }

    /// Returns the exit status if the server has exited.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub fn log_contains(&self, fragment: &str) -> Result<bool> {
        Ok(String::from_utf8_lossy(&fs::read(&self.log)?).contains(fragment))
    }

    pub fn last_log_line(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }

    /// Checks an exit caused by the disk: code 1, and an error line that names a file on it.
    pub fn ensure_disk_exit(&self, status: ExitStatus) -> Result<()> {
        let (name, last_line) = (&self.name, self.last_log_line());
        ensure!(status.code() == Some(1), "{name} ended with {status} (signal {:?}): {last_line}", status.signal());
        let disk_path = self.disk.path().display().to_string();
        ensure!(
            last_line.starts_with("minik8s: ") && last_line.contains(&disk_path),
            "{name} exited without naming its disk: {last_line}"
        );
        Ok(())
    }

    /// Returns the log since the last check, and its current length.
    fn new_log(&self) -> Result<(String, usize)> {
        let log = fs::read(&self.log)?;
        Ok((String::from_utf8_lossy(&log[self.checked_len.min(log.len())..]).into_owned(), log.len()))
    }

    /// Whether the server has logged that its store is stopping, which means that it must exit soon.
    pub fn is_stopping(&self) -> Result<bool> {
        Ok(self.new_log()?.0.contains("the store stopped after a fatal error"))
    }

    /// Fails if the log has a new panic.
    pub fn check_log(&mut self) -> Result<()> {
        let (new, checked_len) = self.new_log()?;
        self.checked_len = checked_len;
        let lines: Vec<&str> = new.lines().collect();
        let Some(index) = lines.iter().position(|line| line.contains("panicked")) else { return Ok(()) };
        bail!("{} panicked: {}", self.name, lines[index..lines.len().min(index + 3)].join(" | "))
    }

    fn tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Kill the process before its disk is unmounted.
        let _ = self.kill();
    }
}

/// The directory with logs and disks. It is removed on drop.
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = disk::clean(&self.0);
    }
}

/// All servers, and a host for their clients. The fields are declared in drop order.
pub struct Servers {
    pub all: Vec<Server>,
    pub runtime: NetnsRuntime,
    pub credentials: Credentials,
    /// For the harness's own requests, which are not recorded.
    pub client: Client,
    /// The token that servers join with. Empty if there is only one server.
    token: String,
    _directory: Directory,
    _network: Network,
}

impl Servers {
    /// Starts all servers and waits until all are voting members.
    pub fn start(test: &str, count: usize) -> Result<Servers> {
        let mut servers = Servers::start_first(test, count)?;
        for index in 1..count {
            servers.join(index)?;
        }
        Ok(servers)
    }

    /// Creates all hosts, and starts only the first server.
    pub fn start_first(test: &str, count: usize) -> Result<Servers> {
        let mut network = Network::new(test)?;
        // The name is fixed per test, so that the next run cleans up after an aborted one.
        let directory = Directory(std::env::temp_dir().join(format!("m8s-{test}")));
        disk::clean(&directory.0)?;
        fs::create_dir_all(&directory.0)?;
        let clients = network.host(test, "x", "10.77.0.200")?;
        let mut all = Vec::new();
        for index in 0..count {
            let name = format!("s{index}");
            let host = network.host(test, &name, &format!("10.77.0.{}", index + 1))?;
            let (disk, log) = (Disk::new(&directory.0, &name)?, directory.0.join(format!("{name}.log")));
            all.push(Server { name, host, disk, child: None, log, checked_len: 0 });
        }
        all[0].start(&[])?;
        let kubeconfig = all[0].data_dir().join("kubeconfig.yaml");
        // An inner error (the server has exited) ends the wait at once; an outer one is retried.
        let credentials = wait("kubeconfig", READY_TIMEOUT, || {
            if let Err(error) = all[0].ensure_running() {
                return Ok(Some(Err(error)));
            }
            Credentials::read(&kubeconfig).map(|credentials| Some(Ok(credentials)))
        })??;
        let runtime = NetnsRuntime::new(&clients)?;
        let client = credentials.client(Protocol::Http1)?;
        let mut servers = Servers {
            all,
            runtime,
            credentials,
            client,
            token: String::new(),
            _directory: directory,
            _network: network,
        };
        wait("first server that is ready", READY_TIMEOUT, || servers.ready(0).map(Some))?;
        if count > 1 {
            let token = servers.all[0].read("server-token")?;
            token.trim().clone_into(&mut servers.token);
        }
        Ok(servers)
    }

    pub fn addresses(&self) -> Vec<String> {
        self.all.iter().map(|server| server.host.address.clone()).collect()
    }

    pub fn others(&self, except: usize) -> Vec<usize> {
        (0..self.all.len()).filter(|index| *index != except).collect()
    }

    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the other servers' URLs in `--join` format.
    pub fn join_urls(&self, except: usize) -> String {
        let urls =
            self.others(except).into_iter().map(|index| format!("https://{}:6443", self.all[index].host.address));
        urls.collect::<Vec<_>>().join(",")
    }

    /// Starts a server with `--join`, which takes effect only if its disk is empty.
    pub fn spawn(&mut self, index: usize) -> Result<()> {
        let urls = self.join_urls(index);
        let token = self.token.clone();
        match self.all.len() {
            1 => self.all[index].start(&[]),
            _ => self.all[index].start(&["--join", &urls, "--token", &token]),
        }
    }

    /// Joins a new server and waits until it is a voter. Servers must join in index order.
    pub fn join(&mut self, index: usize) -> Result<()> {
        let (first, token) = (format!("https://{}:6443", self.all[0].host.address), self.token.clone());
        self.all[index].start(&["--join", &first, "--token", &token])?;
        self.wait_members(index + 1)
    }

    pub fn status(&self, index: usize) -> Result<Status> {
        let (client, address) = (self.client.clone(), self.all[index].host.address.clone());
        self.runtime.run(async move { kube::status(&client, &address).await })?
    }

    pub fn ready(&self, index: usize) -> Result<()> {
        let (client, address) = (self.client.clone(), self.all[index].host.address.clone());
        self.runtime.run(async move { kube::ready(&client, &address).await })?
    }

    /// Waits until the first `count` servers are ready and agree on the leader, with all of them as voting members.
    pub fn wait_members(&mut self, count: usize) -> Result<()> {
        // An inner error (a server has exited) ends the wait at once; an outer one is retried.
        wait(&format!("{count} servers in one cluster"), READY_TIMEOUT, || {
            let mut leaders = Vec::new();
            for index in 0..count {
                if let Err(error) = self.all[index].ensure_running() {
                    return Ok(Some(Err(error)));
                }
                self.ready(index).with_context(|| format!("server {index}"))?;
                if self.all.len() == 1 {
                    return Ok(Some(Ok(())));
                }
                let status = self.status(index).with_context(|| format!("server {index}"))?;
                let expected = (0..count).map(|index| (self.all[index].host.address.clone(), true)).collect();
                ensure!(status.members == expected, "server {index} has {:?}", status.members);
                leaders.push(status.leader.with_context(|| format!("server {index} has no leader"))?);
            }
            leaders.dedup();
            ensure!(leaders.len() == 1, "the leaders are {leaders:?}");
            Ok(Some(Ok(())))
        })?
    }

    pub fn leader(&self) -> Result<usize> {
        if self.all.len() == 1 {
            return Ok(0);
        }
        let addresses = self.addresses();
        wait("leader", READY_TIMEOUT, || {
            for index in 0..self.all.len() {
                let Ok(status) = self.status(index) else { continue };
                let found = status.leader.and_then(|leader| addresses.iter().position(|address| *address == leader));
                if found.is_some() {
                    return Ok(found);
                }
            }
            Ok(None)
        })
    }

    /// Prints the tail of each log.
    pub fn dump(&self) {
        for server in &self.all {
            eprintln!("---- the end of {}.log\n{}", server.name, server.tail());
        }
    }

    /// Copies the logs to a directory that outlives the test.
    pub fn keep_logs(&self, dir: &std::path::Path) -> Result<()> {
        fs::create_dir_all(dir)?;
        for server in &self.all {
            fs::copy(&server.log, dir.join(format!("{}.log", server.name)))?;
        }
        Ok(())
    }
}
