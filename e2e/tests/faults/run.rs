//! One run: injects faults one after another while clients work, then checks the history.

use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use e2e::wait::{seconds, wait, wait_at_most};
use tokio::task::JoinHandle;

use super::{
    check::check,
    clients::{self, FIRST_PROBE_NAME, Shared},
    disk::DiskFailure,
    history::{History, Items, Micros, Name, Operation, Outcome, Request, Revision, WatchEvent},
    kube::{self, Protocol},
    partition::{self, NetworkFault},
    report::{Death, Report, acks},
    schedule::{Fault, FaultKind, Role, Schedule, SecondFault},
    servers::Servers,
    watchers::{self, Affinity, Goal, last_revision},
};

const WORKERS: usize = 8;
/// The pause between faults, long enough to measure a baseline.
const FAULT_FREE_PERIOD: Duration = Duration::from_secs(1);
/// The interval between checks that the servers are still running.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a server that cannot write may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that exits because of a full disk does so within this time, even if space was freed.
const DISK_FULL_EXIT_WINDOW: Duration = Duration::from_secs(2);
/// How long writes and watchers may take to recover after a fault is healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The first of the objects that `write_marker` writes, one per server. The names lie between those of the workers and
/// those of the probers.
const FIRST_MARKER_NAME: Name = FIRST_PROBE_NAME - 100;

pub struct Config {
    pub seed: u64,
    pub duration: Duration,
    pub servers: usize,
}

struct Run {
    servers: Servers,
    shared: Arc<Shared>,
    schedule: Schedule,
    goal: Arc<Goal>,
    writers: Vec<JoinHandle<Vec<Operation>>>,
    watchers: Vec<JoinHandle<History>>,
    history: History,
    report: Report,
}

/// Fails only if the run could not be set up, or its logs could not be saved. Violations are in the report.
pub fn run(config: &Config) -> Result<Report> {
    let started = Instant::now();
    let mut run = Run::start(config)?;
    let faults_started = Instant::now();
    let failure = loop {
        if faults_started.elapsed() >= config.duration {
            break None;
        }
        if let Err(error) = run.run_fault() {
            break Some(error);
        }
    };
    if let Some(error) = failure {
        run.violation(format!("{error:#}"));
        run.servers.dump();
    }
    run.finish();
    run.report.elapsed = started.elapsed();
    if !run.report.violations.is_empty() {
        eprintln!("logs and history are kept in {}", run.save_artifacts()?.display());
    }
    Ok(run.report)
}

impl Run {
    fn start(config: &Config) -> Result<Run> {
        let servers = Servers::start("faults", config.servers)?;
        let addresses = servers.addresses();
        let (client, first) = (servers.client.clone(), addresses[0].clone());
        servers.runtime.run(async move { kube::create_namespace(&client, &first).await })??;
        let mut run = Run {
            shared: Shared::new(addresses, config.seed),
            schedule: Schedule::new(config.seed, config.servers),
            goal: Arc::default(),
            writers: Vec::new(),
            watchers: Vec::new(),
            history: History::default(),
            report: Report { seed: config.seed, ..Report::default() },
            servers,
        };
        // Start the watchers before any write, because their events define the order of changes.
        let affinities = (0..config.servers).map(Affinity::Pinned).chain([Affinity::Rotating(0)]);
        for affinity in affinities {
            let client = run.servers.credentials.client(Protocol::Http2)?;
            let work = watchers::watch_until_goal(run.shared.clone(), client, affinity, run.goal.clone());
            run.watchers.push(run.servers.runtime.spawn(work));
        }
        wait("initial list by all watchers", RECOVERY_TIMEOUT, || {
            Ok((run.shared.initial_lists.load(Ordering::Relaxed) >= run.watchers.len() as u64).then_some(()))
        })?;
        for number in 0..WORKERS {
            let client = run.servers.credentials.client([Protocol::Http1, Protocol::Http2][number % 2])?;
            run.writers.push(run.servers.runtime.spawn(clients::work(run.shared.clone(), client, number)));
        }
        for preferred_server in 0..config.servers {
            let client = run.servers.credentials.client(Protocol::Http1)?;
            run.writers.push(run.servers.runtime.spawn(clients::probe(run.shared.clone(), client, preferred_server)));
        }
        run.settle()?;
        Ok(run)
    }

    fn violation(&mut self, message: String) {
        eprintln!("{:8.3} VIOLATION: {message}", self.shared.now() as f64 / 1e6);
        self.report.violations.push(message);
    }

    fn log(&self, message: &str) {
        eprintln!("{:8.3} {message}", self.shared.now() as f64 / 1e6);
    }

    /// Injects one fault and waits until the cluster has recovered.
    fn run_fault(&mut self) -> Result<()> {
        let fault = self.schedule.next();
        let leader = self.servers.leader()?;
        let followers = self.servers.others(leader);
        let victim = match fault.role {
            Role::Leader => leader,
            Role::Follower => *self.schedule.pick(&followers),
        };
        let others = self.servers.others(victim);
        self.log(&format!("{:?} of {:?} s{victim} for {:?}", fault.kind, fault.role, fault.duration));
        *self.report.faults.entry((fault.kind, fault.role)).or_default() += 1;
        let second_victim = match fault.second {
            None => None,
            Some(second) => {
                let index = *self.schedule.pick(&others);
                self.log(&format!("    concurrently on s{index}: {second:?}"));
                let addresses = self.addresses(&self.servers.others(index));
                let network_fault = match second {
                    SecondFault::Loss(percent) => NetworkFault::Loss(percent),
                    SecondFault::DropOutbound => NetworkFault::DropOutbound(addresses),
                    SecondFault::DropInbound => NetworkFault::DropInbound(addresses),
                };
                network_fault.apply(&self.servers.all[index].host)?;
                Some(index)
            }
        };
        let result = self.inject(&fault, victim);
        if let Some(index) = second_victim {
            partition::heal(&self.servers.all[index].host)?;
        }
        let message = || format!("{:?} of {:?} s{victim} at {}", fault.kind, fault.role, self.shared.now());
        let message = message();
        result.with_context(|| message.clone())?;
        self.settle().with_context(|| format!("after {message}"))
    }

    /// Waits for `duration`, and fails if a server exits meanwhile.
    fn hold(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while let Some(remaining) = end.checked_duration_since(Instant::now()) {
            for server in &mut self.servers.all {
                if let Some(status) = server.exit_status()? {
                    bail!("{} exited unexpectedly with {status}: {}", server.name, server.last_log_line());
                }
            }
            thread::park_timeout(remaining.min(POLL_INTERVAL));
        }
        Ok(())
    }

    fn addresses(&self, indexes: &[usize]) -> Vec<String> {
        indexes.iter().map(|index| self.servers.all[*index].host.address.clone()).collect()
    }

    fn inject(&mut self, fault: &Fault, victim: usize) -> Result<()> {
        let others = self.servers.others(victim);
        let addresses = self.addresses(&others);
        let injected_at = self.shared.now();
        match fault.kind {
            FaultKind::Kill => {
                self.servers.all[victim].kill()?;
                self.hold(fault.duration)?;
                self.restart(fault, victim, injected_at)
            }
            FaultKind::Stop => {
                let terminated_at = Instant::now();
                self.servers.all[victim].terminate()?;
                self.servers.all[victim].wait_stopped()?;
                self.hold(fault.duration.saturating_sub(terminated_at.elapsed()))?;
                self.restart(fault, victim, injected_at)
            }
            FaultKind::KillAll => {
                self.servers.all.iter_mut().try_for_each(|server| server.kill())?;
                self.hold(fault.duration)?;
                (0..self.servers.all.len()).try_for_each(|index| self.servers.spawn(index))
            }
            FaultKind::Pause => {
                self.servers.all[victim].pause()?;
                let result = self.hold(fault.duration);
                self.servers.all[victim].resume()?;
                result
            }
            FaultKind::Unplug => self.apply_network_fault(fault, victim, &NetworkFault::Unplugged),
            FaultKind::PartitionFromPeers => {
                self.apply_network_fault(fault, victim, &NetworkFault::PartitionFrom(addresses))
            }
            FaultKind::PartitionFromOnePeer => {
                let other = *self.schedule.pick(&others);
                let address = self.addresses(&[other]);
                self.apply_network_fault(fault, victim, &NetworkFault::PartitionFrom(address))
            }
            FaultKind::DropOutbound => self.apply_network_fault(fault, victim, &NetworkFault::DropOutbound(addresses)),
            FaultKind::DropInbound => self.apply_network_fault(fault, victim, &NetworkFault::DropInbound(addresses)),
            FaultKind::Loss => self.apply_network_fault(fault, victim, &NetworkFault::Loss(fault.loss_percent)),
            FaultKind::DiskFull => self.fill_disk(fault, victim),
            FaultKind::DiskFails => self.break_disk(victim),
            FaultKind::Replace => {
                self.servers.all[victim].kill()?;
                self.servers.all[victim].disk.replace()?;
                self.hold(fault.duration)?;
                self.servers.spawn(victim)
            }
        }
    }

    /// Restarts a stopped server, and records its death if no other fault was active.
    fn restart(&mut self, fault: &Fault, victim: usize, injected_at: Micros) -> Result<()> {
        let until = self.shared.now();
        if fault.second.is_none() && self.servers.all.len() > 1 {
            let Fault { kind, role, .. } = *fault;
            self.report.deaths.push(Death { kind, role, server: victim, at: injected_at, restarted_at: until });
        }
        self.servers.spawn(victim)
    }

    fn apply_network_fault(&mut self, fault: &Fault, victim: usize, network_fault: &NetworkFault) -> Result<()> {
        network_fault.apply(&self.servers.all[victim].host)?;
        let result = self.hold(fault.duration);
        partition::heal(&self.servers.all[victim].host)?;
        result
    }

    fn fill_disk(&mut self, fault: &Fault, victim: usize) -> Result<()> {
        self.servers.all[victim].disk.fill()?;
        let filled_at = Instant::now();
        let mut exit_status = None;
        while exit_status.is_none() && filled_at.elapsed() < fault.duration {
            // The preallocated space of the WAL segment would absorb the clients' small writes, so write bulk data.
            let (client, address) = (self.servers.client.clone(), self.shared.servers[victim].clone());
            let value = self.shared.unique_value();
            let _ = self.servers.runtime.run(async move { kube::write_bulk(&client, &address, value).await })?;
            exit_status = self.servers.all[victim].exit_status()?;
        }
        let server = &mut self.servers.all[victim];
        server.disk.free_space()?;
        if exit_status.is_none() {
            // The server may survive a full disk.
            exit_status = wait_at_most("exit after a full disk", DISK_FULL_EXIT_WINDOW, || server.exit_status()).ok();
        }
        if exit_status.is_none() && server.is_stopping()? {
            exit_status =
                Some(wait("exit of a server whose store has stopped", EXIT_TIMEOUT, || server.exit_status())?);
        }
        let Some(status) = exit_status else {
            self.log("    the server kept running");
            return Ok(());
        };
        server.ensure_disk_exit(status)?;
        let message = format!(
            "    the server exited {:.1} s later: {}",
            filled_at.elapsed().as_secs_f64(),
            server.last_log_line()
        );
        self.log(&message);
        self.servers.spawn(victim)
    }

    fn break_disk(&mut self, victim: usize) -> Result<()> {
        let server = &mut self.servers.all[victim];
        let failure = *self.schedule.pick(&[DiskFailure::Blocks, DiskFailure::FileSystem]);
        eprintln!("    {failure:?}");
        server.disk.fail(failure)?;
        let failed_at = Instant::now();
        let status = wait("exit of the server with the failed disk", EXIT_TIMEOUT, || server.exit_status())?;
        server.ensure_disk_exit(status)?;
        let message = format!(
            "    the server exited {:.1} s later: {}",
            failed_at.elapsed().as_secs_f64(),
            server.last_log_line()
        );
        server.disk.replace()?;
        self.log(&message);
        self.servers.spawn(victim)
    }

    /// Waits until all servers are ready members, checks for panics, and writes through each. Then records a
    /// period without faults as a baseline.
    fn settle(&mut self) -> Result<()> {
        self.servers.wait_members(self.servers.all.len())?;
        self.servers.all.iter_mut().try_for_each(|server| server.check_log())?;
        for server in 0..self.servers.all.len() {
            self.write_marker(server)?;
        }
        let from = self.shared.now();
        self.hold(FAULT_FREE_PERIOD)?;
        self.report.fault_free_periods.push((from, self.shared.now()));
        Ok(())
    }

    fn perform(&mut self, server: usize, request: Request) -> Result<Outcome> {
        let (shared, client) = (self.shared.clone(), self.servers.client.clone());
        let work = async move { shared.perform(&client, server, request, REQUEST_TIMEOUT).await };
        let operation = self.servers.runtime.run(work)?;
        let outcome = operation.outcome.clone();
        self.history.operations.push(operation);
        Ok(outcome)
    }

    /// Writes through a server, retrying until the write is acknowledged.
    fn write_marker(&mut self, server: usize) -> Result<Revision> {
        let name = FIRST_MARKER_NAME + server as Name;
        wait(&format!("write through s{server}"), RECOVERY_TIMEOUT, || {
            let value = self.shared.unique_value();
            let mut outcome = self.perform(server, Request::Update { name, value, precondition: None })?;
            if outcome == Outcome::NotFound {
                let value = self.shared.unique_value();
                outcome = self.perform(server, Request::Create { name, value })?;
            }
            match outcome {
                Outcome::Wrote(item) => Ok(Some(item.revision)),
                other => bail!("{other:?}"),
            }
        })
    }

    /// Stops the clients, lets the watchers catch up, and checks the history.
    fn finish(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for writer in std::mem::take(&mut self.writers) {
            match self.servers.runtime.join(writer) {
                Ok(operations) => self.history.operations.extend(operations),
                Err(error) => self.violation(format!("a client panicked: {error}")),
            }
        }
        if let Err(error) = self.final_check() {
            self.violation(format!("{error:#}"));
        }
        self.goal.give_up.store(true, Ordering::Relaxed);
        for watcher in std::mem::take(&mut self.watchers) {
            match self.servers.runtime.join(watcher) {
                Ok(history) => {
                    self.history.operations.extend(history.operations);
                    self.history.watches.extend(history.watches);
                }
                Err(error) => self.violation(format!("a watcher panicked: {error}")),
            }
        }
        for lagging in self.late_watchers() {
            self.violation(lagging);
        }
        for violation in check(&self.history) {
            self.violation(violation);
        }
        let report = &mut self.report;
        for operation in &self.history.operations {
            *report.operations.entry((operation.request.verb(), operation.outcome.name())).or_default() += 1;
        }
        report.acks = acks(&self.history.operations);
        let events = self.history.watches.iter().flat_map(|log| &log.events);
        report.watch_events = events.filter(|(_, event)| matches!(event, WatchEvent::Change(_))).count();
    }

    /// Each watcher's last log must reach the goal. Logs from before a relist need not.
    fn late_watchers(&self) -> Vec<String> {
        let goal = self.goal.revision.load(Ordering::Relaxed);
        let last: BTreeMap<&str, Revision> =
            self.history.watches.iter().map(|log| (log.watcher.as_str(), last_revision(log))).collect();
        let lagging = last.into_iter().filter(|(_, reached)| *reached < goal);
        lagging.map(|(name, reached)| format!("watcher {name} reached revision {reached}, expected {goal}")).collect()
    }

    /// Makes a final write through each server, which every watcher must see, and checks that all servers list the same
    /// state.
    fn final_check(&mut self) -> Result<()> {
        let mut newest = 0;
        for server in 0..self.servers.all.len() {
            newest = newest.max(self.write_marker(server)?);
        }
        self.goal.revision.store(newest, Ordering::Relaxed);
        let mut lists: Vec<Items> = Vec::new();
        for server in 0..self.servers.all.len() {
            match self.perform(server, Request::List)? {
                Outcome::Listed(_, items) => lists.push(items),
                other => bail!("the final list from s{server} returned {other:?}"),
            }
        }
        for (server, list) in lists.iter().enumerate() {
            ensure!(*list == lists[0], "s0 ends with {:?} and s{server} with {list:?}", lists[0]);
        }
        wait("watchers that have caught up", RECOVERY_TIMEOUT, || {
            Ok(self.watchers.iter().all(JoinHandle::is_finished).then_some(()))
        })
    }

    /// Saves the logs and the history. The next run with this seed overwrites them.
    fn save_artifacts(&self) -> Result<PathBuf> {
        let artifacts_dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("faults-{}", self.report.seed));
        self.servers.keep_logs(&artifacts_dir)?;
        let mut text = String::new();
        let mut operations: Vec<&Operation> = self.history.operations.iter().collect();
        operations.sort_by_key(|operation| operation.started);
        for operation in operations {
            writeln!(text, "{operation:?}")?;
        }
        for log in &self.history.watches {
            writeln!(text, "watcher {} from {}", log.watcher, log.from)?;
            for event in &log.events {
                writeln!(text, "    {event:?}")?;
            }
        }
        fs::write(artifacts_dir.join("history.txt"), text)?;
        Ok(artifacts_dir)
    }
}

/// Reads a number from the environment.
pub fn env_number(name: &str, default: u64) -> Result<u64> {
    match std::env::var(name) {
        Ok(text) => text.parse().with_context(|| format!("{name}={text}")),
        Err(_) => Ok(default),
    }
}

pub fn config() -> Result<Config> {
    let config = Config {
        seed: env_number("FAULT_SEED", 1)?,
        duration: seconds(env_number("FAULT_SECONDS", 30)?),
        servers: usize::try_from(env_number("FAULT_SERVERS", 3)?)?,
    };
    ensure!([1, 3, 5].contains(&config.servers), "FAULT_SERVERS={}: 1, 3 or 5", config.servers);
    Ok(config)
}
