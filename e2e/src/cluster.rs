//! A test cluster: starts and stops a server and agents, runs kubectl, and cleans up.

use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    api::{Api, NAMESPACE, items},
    host::{Host, Network, binary, sh, stdout_of},
    images::start_registry,
    registry::Registry,
    wait::{seconds, wait},
};

/// How long a process may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The IP families of a cluster. Its hosts always have IPv4 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpFamilies {
    V4,
    Both,
    V6,
}

impl IpFamilies {
    fn flags(self) -> &'static [&'static str] {
        match self {
            IpFamilies::V4 => &[],
            IpFamilies::Both => {
                &["--cluster-cidr", "10.244.0.0/16,fd00:10:244::/56", "--service-cidr", "10.96.0.0/16,fd00:10:96::/112"]
            }
            IpFamilies::V6 => &["--cluster-cidr", "fd00:10:244::/56", "--service-cidr", "fd00:10:96::/112"],
        }
    }
}

/// The server on host `m`, a registry on host `r`, an external client on host `x`, and one agent per worker.
pub struct Cluster {
    pub test: String,
    pub server_host: Host,
    /// A host outside the cluster.
    pub client_host: Host,
    pub registry: Registry,
    pub workers: Vec<Worker>,
    /// Extra flags for the server's next start.
    pub server_flags: Vec<&'static str>,
    /// The binary that the server and the agents run at their next start.
    pub binary: PathBuf,
    families: IpFamilies,
    server: Option<Child>,
    pub dir: TempDir,
    // Declared last, so that the namespaces are dropped after everything that runs in them.
    pub network: Network,
}

pub struct Worker {
    /// Names the worker's host, data directory and log.
    pub name: String,
    /// The `--node-name` for the agent's next start. Initially equal to `name`.
    pub node: String,
    pub host: Host,
    pub labels: Vec<String>,
    /// Extra flags for the agent's next start.
    pub flags: Vec<String>,
    agent: Option<Child>,
}

impl Cluster {
    /// Starts everything and waits until each worker is a Ready node. `workers` are names with labels and flags:
    /// `a disk=ssd --node-taint=a=b:NoSchedule`.
    pub fn start(test: &str, workers: &[&str]) -> Result<Cluster> {
        Cluster::start_binary(test, workers, binary()?, &[])
    }

    /// Starts a cluster that runs another binary, such as a recorded release, with these server flags.
    pub fn start_binary(test: &str, workers: &[&str], binary: PathBuf, flags: &[&'static str]) -> Result<Cluster> {
        Cluster::launch(test, workers, IpFamilies::V4, binary, flags)
    }

    /// Starts a cluster with the given IP families.
    pub fn start_with(test: &str, workers: &[&str], families: IpFamilies) -> Result<Cluster> {
        Cluster::launch(test, workers, families, binary()?, &[])
    }

    /// Starts a cluster with server flags that must be set from the first start.
    pub fn start_with_server_flags(test: &str, workers: &[&str], flags: &[&'static str]) -> Result<Cluster> {
        Cluster::launch(test, workers, IpFamilies::V4, binary()?, flags)
    }

    /// Starts a second cluster on hosts of its own, with the same server flags and no link to this one.
    pub fn start_second(&self, test: &str, workers: &[&str]) -> Result<Cluster> {
        Cluster::launch(test, workers, IpFamilies::V4, binary()?, &self.server_flags)
    }

    fn launch(
        test: &str,
        workers: &[&str],
        families: IpFamilies,
        binary: PathBuf,
        server_flags: &[&'static str],
    ) -> Result<Cluster> {
        let dir = tempfile::Builder::new().prefix(&format!("m8s-{test}-")).tempdir()?;
        let mut network = Network::new(test)?;
        let server_host = network.host(test, "m", "10.77.0.1")?;
        let client_host = network.host(test, "x", "10.77.0.200")?;
        let registry_host = network.host(test, "r", "10.77.0.9")?;
        let registry = start_registry(registry_host, dir.path())?;
        let mut hosts = Vec::new();
        for (i, spec) in workers.iter().enumerate() {
            let name = spec.split(' ').next().unwrap_or_default();
            hosts.push(network.host(test, name, &format!("10.77.0.{}", 11 + i))?);
        }
        if families != IpFamilies::V4 {
            hosts.iter().chain([&server_host, &client_host]).try_for_each(Host::enable_v6)?;
        }
        let test = test.to_owned();
        let mut cluster = Cluster {
            test,
            server_host,
            client_host,
            registry,
            workers: Vec::new(),
            server_flags: server_flags.to_vec(),
            binary,
            families,
            server: None,
            dir,
            network,
        };
        fs::write(
            cluster.path("registries.yaml"),
            format!("mirrors:\n  docker.io:\n    endpoint: [\"{}\"]\n", cluster.registry.url()),
        )?;
        cluster.start_server()?;
        workers.iter().zip(hosts).try_for_each(|(spec, host)| cluster.join(spec, host))?;
        cluster.wait_nodes_ready()?;
        Ok(cluster)
    }

    /// Starts the agent of an additional worker, specified as for [`start`](Cluster::start).
    pub fn join(&mut self, worker: &str, host: Host) -> Result<()> {
        let mut tokens = worker.split(' ').map(str::to_owned);
        let name = tokens.next().unwrap_or_default();
        let (flags, labels) = tokens.partition(|word| word.starts_with("--"));
        self.workers.push(Worker { node: name.clone(), name, host, labels, flags, agent: None });
        self.start_agent(self.workers.len() - 1)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.path("m/kubeconfig.yaml")
    }

    /// Writes the admin certificate and key to one file, for clients that do not read kubeconfigs.
    pub fn client_certificate(&self) -> Result<PathBuf> {
        let file = self.path("admin.pem");
        let extract =
            |data: &str| format!("kubectl config view --raw -o jsonpath={{.users[0].user.{data}}} | base64 -d");
        sh(&format!(
            "export KUBECONFIG={}; {{ {}; {}; }} >{}",
            self.kubeconfig().display(),
            extract("client-certificate-data"),
            extract("client-key-data"),
            file.display()
        ))?;
        Ok(file)
    }

    pub fn start_server(&mut self) -> Result<()> {
        let (data, address) = (self.path_string("m"), self.address(&self.server_host));
        let args = ["server", "--data-dir", &data, "--advertise-address", &address];
        let child =
            self.spawn(&self.server_host, "server", &[&args, self.families.flags(), &self.server_flags].concat())?;
        self.server = Some(child);
        wait("ready API server", seconds(60), || self.get_raw("/readyz").map(|_| Some(()))).inspect_err(|_| self.dump())
    }

    pub fn start_agent(&mut self, index: usize) -> Result<()> {
        let token = fs::read_to_string(self.path("m/token")).context("read the join token")?;
        let worker = &self.workers[index];
        let server = match self.families {
            IpFamilies::V4 | IpFamilies::Both => format!("https://{}:6443", self.server_host.address),
            IpFamilies::V6 => format!("https://[{}]:6443", self.server_host.address_v6()),
        };
        let (data, run) = (self.path_string(&worker.name), self.path_string(&format!("{}-run", worker.name)));
        let registries = self.path_string("registries.yaml");
        let mut args =
            vec!["agent", "--join", &server, "--token", token.trim(), "--data-dir", &data, "--run-dir", &run];
        args.extend(["--registries", &registries, "--node-name", &worker.node]);
        // With dual-stack, the first node gets `--node-ip` and the others detect their addresses.
        let dual_stack_ips = format!("{},{}", worker.host.address, worker.host.address_v6());
        match self.families {
            IpFamilies::V4 => args.extend(["--node-ip", &worker.host.address]),
            IpFamilies::Both if index == 0 => args.extend(["--node-ip", &dual_stack_ips]),
            IpFamilies::Both | IpFamilies::V6 => {}
        }
        args.extend(worker.labels.iter().flat_map(|label| ["--node-label", label]));
        args.extend(worker.flags.iter().map(String::as_str));
        let child = self.spawn(&worker.host, &worker.name, &args)?;
        self.workers[index].agent = Some(child);
        Ok(())
    }

    /// Returns a host's address in the cluster's primary IP family.
    fn address(&self, host: &Host) -> String {
        if self.families == IpFamilies::V6 { host.address_v6() } else { host.address.clone() }
    }

    fn path_string(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Runs the binary on a host, with its output in `NAME.log`.
    pub fn spawn(&self, host: &Host, name: &str, args: &[&str]) -> Result<Child> {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path(&format!("{name}.log")))?;
        let mut command = host.command(self.binary.to_str().context("a path in UTF-8")?);
        command.args(args).env("MINIK8S_LOG", "info").stdout(log.try_clone()?).stderr(log);
        // On a disk that is 85% full, nodes would remove unused images and shared layers. A flag overrides this.
        command.env("MINIK8S_IMAGE_GC_HIGH_THRESHOLD", "100");
        command.spawn().with_context(|| format!("start {name}"))
    }

    pub fn wait_nodes_ready(&self) -> Result<()> {
        self.wait("Ready nodes", seconds(60), || {
            let ready = self.list("/api/v1/nodes")?.iter().filter(|n| condition(n, "Ready") == "True").count();
            Ok((ready == self.workers.len()).then_some(()))
        })
    }

    /// Like [`wait`], but prints the cluster's state on timeout.
    pub fn wait<T>(&self, description: &str, timeout: Duration, query: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        wait(description, timeout, query).inspect_err(|_| self.dump())
    }

    /// Waits for an event on the object with this name, and returns all its events with that reason.
    pub fn wait_for_events(&self, name: &str, reason: &str) -> Result<Vec<Value>> {
        let query = format!("{NAMESPACE}/events?fieldSelector=involvedObject.name={name},reason={reason}");
        self.wait(&format!("event {reason} on {name}"), seconds(30), || {
            Ok(Some(self.list(&query)?).filter(|events| !events.is_empty()))
        })
    }

    pub fn kubectl_command(&self) -> Command {
        let mut command = self.client_host.command("kubectl");
        command.arg("--kubeconfig").arg(self.kubeconfig());
        command.env("HOME", self.dir.path());
        command
    }

    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        stdout_of(
            self.kubectl_command().args(args).output().context("run kubectl")?,
            &format!("kubectl {}", args.join(" ")),
        )
    }

    /// Runs `kubectl apply -f -` with a manifest.
    pub fn apply(&self, manifest: &str) -> Result<String> {
        self.kubectl_with_input(&["apply"], manifest)
    }

    pub fn create(&self, objects: &[Value]) -> Result<String> {
        self.kubectl_with_input(&["create"], &objects.iter().map(Value::to_string).collect::<String>())
    }

    /// Runs kubectl with `-f -` and a manifest on standard input.
    pub fn kubectl_with_input(&self, args: &[&str], manifest: &str) -> Result<String> {
        let mut command = self.kubectl_command();
        command.args(args).args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("run kubectl")?;
        child.stdin.take().context("kubectl's input")?.write_all(manifest.as_bytes())?;
        stdout_of(child.wait_with_output()?, &format!("kubectl {}", args.join(" ")))
    }

    /// Returns the items of `kubectl get QUERY`, or the one object that it names. `query` may include flags.
    pub fn get(&self, query: &str) -> Result<Vec<Value>> {
        let mut args: Vec<&str> = vec!["get", "-o", "json"];
        args.extend(query.split(' '));
        let list: Value = serde_json::from_str(&self.kubectl(&args)?)?;
        Ok(list["items"].as_array().cloned().unwrap_or_else(|| vec![list]))
    }

    /// Waits until exactly `count` pods match and all are Ready.
    pub fn pods_ready(&self, selector: &str, count: usize, timeout: Duration) -> Result<Vec<Value>> {
        self.pods_ready_in("default", selector, count, timeout)
    }

    pub fn pods_ready_in(
        &self,
        namespace: &str,
        selector: &str,
        count: usize,
        timeout: Duration,
    ) -> Result<Vec<Value>> {
        self.wait(&format!("{count} Ready pods of {selector}"), timeout, || {
            let pods = self.list(&format!("/api/v1/namespaces/{namespace}/pods?labelSelector={selector}"))?;
            let ready = pods.iter().filter(|pod| condition(pod, "Ready") == "True").count();
            ensure!(pods.len() == count && ready == count, "{ready} of {} are Ready", pods.len());
            Ok(Some(pods))
        })
    }

    /// Requests a path as the admin. For polls: a start of kubectl takes many times the CPU.
    fn get_raw(&self, path: &str) -> Result<Value> {
        let api = Api::new(&self.client_host, &self.kubeconfig())?;
        api.get(&api.server, path)
    }

    fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(items(&self.get_raw(path)?["items"]).to_vec())
    }

    pub fn server_pid(&self) -> Result<u32> {
        self.server.as_ref().map(Child::id).context("the server is not running")
    }

    pub fn agent_pid(&self, index: usize) -> Result<u32> {
        self.workers[index].agent.as_ref().map(Child::id).context("the agent is not running")
    }

    /// Returns the ingress proxy processes of a worker, including those that drain.
    pub fn ingress_pids(&self, index: usize) -> Result<Vec<u32>> {
        self.pids_named(index, "minik8s-ingress")
    }

    /// Returns the processes in a worker's network namespace that have this name.
    pub fn pids_named(&self, index: usize, name: &str) -> Result<Vec<u32>> {
        let host = &self.workers[index].host;
        let has_name = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == name);
        let pids = host.sh(&format!("ip netns pids {}", host.netns))?;
        Ok(pids.lines().filter_map(|pid| pid.parse().ok()).filter(has_name).collect())
    }

    /// Returns the name of a worker's cgroup, below the cgroup that all nodes share.
    pub fn cgroup(&self, index: usize) -> Result<String> {
        let file = self.path(&format!("{}/agent/id", self.workers[index].name));
        Ok(fs::read_to_string(file).context("read the node's id")?.trim().to_owned())
    }

    /// Returns the processes in a worker's cgroups, of v1 or v2, whose paths contain `fragment`.
    pub fn cgroup_pids(&self, index: usize, fragment: &str) -> Result<BTreeSet<u32>> {
        let pattern = format!("*/minik8s/{}/*{fragment}*", self.cgroup(index)?);
        // `find` fails if a cgroup disappears meanwhile, such as another test's.
        let line = format!("find /sys/fs/cgroup -path '{pattern}' -name cgroup.procs -exec cat {{}} + || true");
        Ok(self.workers[index].host.sh(&line)?.lines().filter_map(|pid| pid.parse().ok()).collect())
    }

    /// Kills the server with SIGKILL.
    pub fn kill_server(&mut self) -> Result<()> {
        kill(self.server.take().context("the server is not running")?)
    }

    pub fn kill_agent(&mut self, index: usize) -> Result<()> {
        kill(self.workers[index].agent.take().context("the agent is not running")?)
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop_agent(&mut self, index: usize) -> Result<()> {
        stop(self.workers[index].agent.take().context("the agent is not running")?)
    }

    pub fn stop_server(&mut self) -> Result<()> {
        stop(self.server.take().context("the server is not running")?)
    }

    /// Prints the cluster's state and logs, to debug a failed wait.
    pub fn dump(&self) {
        let queries: [&[&str]; 4] = [
            &["get", "nodes", "-o", "wide"],
            &["get", "all,endpoints,endpointslices", "-A", "-o", "wide"],
            &["get", "events", "-A"],
            &["describe", "pods", "-A"],
        ];
        for query in queries {
            let mut args = vec!["--request-timeout", "5s"];
            args.extend(query);
            let out = self.kubectl(&args).unwrap_or_else(|e| format!("{e:#}"));
            eprintln!("---- {}: kubectl {}\n{out}", self.test, query.join(" "));
        }
        let mut logs = vec!["server".to_owned()];
        logs.extend(self.workers.iter().map(|w| w.name.clone()));
        for name in logs {
            let log = fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!("---- {}: {name}.log", self.test);
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.dump();
        }
        for worker in &mut self.workers {
            let _ = worker.agent.take().map(kill);
        }
        let _ = self.server.take().map(kill);
        for worker in &self.workers {
            // An agent that never joined has no cgroup.
            let cgroup = fs::read_to_string(self.path(&format!("{}/agent/id", worker.name))).unwrap_or_default();
            remove_node(cgroup.trim(), self.dir.path());
        }
        if self.workers.is_empty() {
            // The test itself may have mounted something.
            remove_node("", self.dir.path());
        }
    }
}

/// Kills the containers and shims in a node's cgroup, which outlive the agent by design, and every process whose
/// command line names `dir`. Removes the cgroup and the node's record of host resources, and unmounts all below `dir`.
pub fn remove_node(cgroup: &str, dir: &Path) {
    // An empty name would make the patterns below match every node's cgroup.
    let cgroup = if cgroup.is_empty() { "no-group" } else { cgroup };
    let id = cgroup.rsplit('-').next().unwrap_or_default();
    let _ = fs::remove_file(format!("/run/minik8s-claims/{id}.json"));
    // When a pod mounts /var/lib/kubelet, the agent symlinks that host path into its own directory. Remove the link.
    if fs::canonicalize("/var/lib/kubelet").is_ok_and(|target| target.starts_with(dir)) {
        let _ = fs::remove_file("/var/lib/kubelet");
    }
    // The kernel removes a cgroup only after its last process has exited, which takes a moment.
    let script = format!(
        "for d in $(find /sys/fs/cgroup -depth -type d -path '*/minik8s/{cgroup}*' 2>/dev/null); do
           for p in $(cat $d/cgroup.procs 2>/dev/null); do kill -KILL $p 2>/dev/null; done
         done
         for p in $(grep -alF -- '{dir}' /proc/[0-9]*/cmdline 2>/dev/null | cut -d/ -f3); do
           [ $p = {me} ] || [ $p = $$ ] || kill -KILL $p 2>/dev/null
         done
         for n in /var/run/netns/minik8s-{id}-*; do umount -l $n; rm -f $n; done 2>/dev/null
         i=0
         while [ $i -lt 50 ]; do
           awk -v d={dir}/ 'index($2, d) == 1 {{print $2}}' /proc/mounts | sort -r | xargs -r -n1 umount -l
           find /sys/fs/cgroup -depth -type d -path '*/minik8s/{cgroup}*' -exec rmdir {{}} ';' 2>/dev/null
           [ -z \"$(find /sys/fs/cgroup -type d -path '*/minik8s/{cgroup}*' 2>/dev/null)\" ] && break
           i=$((i+1)); sleep 0.1
         done",
        dir = dir.display(),
        me = std::process::id(),
    );
    let _ = sh(&script);
}

fn kill(mut child: Child) -> Result<()> {
    child.kill()?;
    child.wait()?;
    Ok(())
}

fn stop(mut child: Child) -> Result<()> {
    // A process that has just started has no handler yet, and the signal would kill it.
    wait("SIGTERM handler", STOP_TIMEOUT, || {
        Ok((child.try_wait()?.is_some() || handles_sigterm(child.id())).then_some(()))
    })?;
    sh(&format!("kill -TERM {}", child.id()))?;
    let status = wait("exit after SIGTERM", STOP_TIMEOUT, || Ok(child.try_wait()?))?;
    if status.success() { Ok(()) } else { bail!("{status} after SIGTERM") }
}

/// Whether a process has a handler for SIGTERM.
fn handles_sigterm(pid: u32) -> bool {
    /// The bit of signal 15 in `SigCgt`.
    const SIGTERM_MASK: u64 = 1 << (15 - 1);
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & SIGTERM_MASK != 0)
}

/// Returns a condition's status, or an empty string.
pub fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let conditions = object["status"]["conditions"].as_array();
    let found = conditions.and_then(|list| list.iter().find(|c| c["type"] == kind));
    found.and_then(|c| c["status"].as_str()).unwrap_or_default()
}

/// Returns a line that changes if the pod's first container restarts, or the pod gets another address.
pub fn pod_identity(pod: &Value) -> String {
    let (status, container) = (&pod["status"], &pod["status"]["containerStatuses"][0]);
    let (name, id, restarts) = (&pod["metadata"]["name"], &container["containerID"], &container["restartCount"]);
    format!("{name} {} {} {id} {restarts}\n", status["phase"], status["podIP"])
}
