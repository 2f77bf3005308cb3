//! Kills the command, an agent or the leader in each step of a move, and then continues or aborts the move.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, servers::Server};
use serde_json::Value;

use super::{
    fixture::{DEADLINE, Journal, minik8s, node_of, other_node, wait_for_cleanup, write_random},
    slow_link::{FILE_BYTES, SlowLink},
    stepper::{Step, Stepper},
};

const STEPS: [Step; 6] =
    [Step::Copy, Step::StopPods, Step::FinalCopy, Step::Switch, Step::DeleteSource, Step::RollBack];
/// About the duration of a step that is only a few requests.
const SHORT_STEP_MICROS: u64 = 15_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Command,
    Source,
    Target,
    /// Of three servers. The command is connected to it.
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recovery {
    /// A command that was not killed must succeed by itself.
    Continue,
    /// The command is killed too, and `--abort` follows.
    Abort,
}

#[test]
fn killed_command_loses_no_data() -> Result<()> {
    Scenario::start("move-command", Victim::Command)?.kill_in_each_step()
}

#[test]
fn killed_source_agent_loses_no_data() -> Result<()> {
    Scenario::start("move-source", Victim::Source)?.kill_in_each_step()
}

#[test]
fn killed_target_agent_loses_no_data() -> Result<()> {
    Scenario::start("move-target", Victim::Target)?.kill_in_each_step()
}

#[test]
fn killed_leader_loses_no_data() -> Result<()> {
    Scenario::start("move-leader", Victim::Leader)?.kill_in_each_step()
}

#[test]
fn abandoned_move_restarts_the_pod_and_later_copies_its_new_writes() -> Result<()> {
    let mut scenario = Scenario::start("move-abandon", Victim::Command)?;
    let mut command = scenario.spawn("--to b")?;
    command.advance_to(Step::FinalCopy)?;
    let copy = scenario.journal.dir(&scenario.cluster, "b")?;
    scenario.cluster.wait("verified copy", DEADLINE, || Ok(copy.exists().then_some(())))?;
    // The command is stalled, not dead. When it wakes up, its copy is outdated.
    scenario.check_data("a")?;
    scenario.change_file()?;
    ensure!(command.finish()?.is_some(), "the stalled command has switched");
    scenario.check_data("a")?;
    scenario.spawn("--to b")?.succeed()?;
    scenario.check_data("b")?;
    wait_for_cleanup(&scenario.cluster)
}

struct Scenario {
    victim: Victim,
    journal: Journal,
    /// The node that has the volume between moves.
    source: &'static str,
    /// The content of the large file beside the journal.
    file: Vec<u8>,
    leader_url: String,
    other_servers: Vec<Server>,
    cluster: Cluster,
}

impl Scenario {
    fn start(test: &str, victim: Victim) -> Result<Scenario> {
        let mut cluster = Cluster::start(test, &["a", "b"])?;
        let mut other_servers = Vec::new();
        if victim == Victim::Leader {
            other_servers.push(Server::join(&mut cluster, "s2", "10.77.0.2")?);
            other_servers.push(Server::join(&mut cluster, "s3", "10.77.0.3")?);
        }
        let journal = Journal::create(&cluster, "app", "a")?;
        let file = write_random(&journal.dir(&cluster, "a")?.join("file"), FILE_BYTES)?;
        let leader_url = leader_url(&cluster, &first_url(&cluster))?;
        Ok(Scenario { victim, journal, source: "a", file, leader_url, other_servers, cluster })
    }

    fn kill_in_each_step(&mut self) -> Result<()> {
        for step in STEPS {
            for recovery in [Recovery::Continue, Recovery::Abort] {
                let case = format!("kill {:?} in {step:?}, then {recovery:?}", self.victim);
                eprintln!("---- {case}");
                self.run_case(step, recovery).inspect_err(|_| self.cluster.dump()).context(case)?;
            }
        }
        Ok(())
    }

    fn run_case(&mut self, step: Step, recovery: Recovery) -> Result<()> {
        let target = other_node(self.source);
        self.leader_url = leader_url(&self.cluster, &first_url(&self.cluster))?;
        let (command, link) = self.start_step(step)?;
        let survivor = if self.victim == Victim::Command || recovery == Recovery::Abort {
            drop(command);
            None
        } else {
            Some(command)
        };
        self.kill_and_restart(link)?;
        self.check_complete_copy().context("before the recovery")?;
        survivor.map(Stepper::succeed).transpose()?;

        let mut expected = target;
        if recovery == Recovery::Abort {
            let error = self.spawn("--abort")?.finish()?;
            if node_of(&self.journal.volume(&self.cluster)?) == self.source {
                ensure!(error.is_none() && step != Step::DeleteSource, "{error:?}");
                expected = self.source;
            } else {
                ensure!(matches!(step, Step::Switch | Step::DeleteSource), "the volume has switched too early");
                ensure!(error.as_ref().is_none_or(|error| error.contains("already switched")), "{error:?}");
            }
        }
        if expected == target {
            self.spawn(&format!("--to {target}"))?.succeed()?;
        }
        self.source = expected;
        self.check_data(expected)?;
        wait_for_cleanup(&self.cluster)
    }

    /// Starts a move, and returns while it works on the step.
    fn start_step(&mut self, step: Step) -> Result<(Stepper, Option<SlowLink>)> {
        if step == Step::RollBack {
            drop(self.start_step(Step::FinalCopy)?);
        }
        let target = other_node(self.source);
        let flags = if step == Step::RollBack { "--abort".to_owned() } else { format!("--to {target}") };
        let mut command = self.spawn(&flags)?;
        if step == Step::FinalCopy {
            command.advance_to(Step::StopPods)?;
            self.change_file()?;
        }
        let is_transfer = matches!(step, Step::Copy | Step::FinalCopy);
        let link = if is_transfer { Some(SlowLink::to(&self.cluster, target)?) } else { None };
        command.advance_to(step)?;
        if let Some(link) = &link {
            link.wait_for_transfer()?;
        } else if step == Step::StopPods {
            self.cluster.wait("eviction", DEADLINE, || {
                let pod = &self.cluster.get("pod app-0")?[0];
                let is_terminating = pod["metadata"]["deletionTimestamp"].is_string();
                Ok((is_terminating || pod["status"]["phase"] == "Pending").then_some(()))
            })?;
        } else {
            let delay = Duration::from_micros(fastrand::u64(..SHORT_STEP_MICROS));
            eprintln!("the kill follows {delay:?} after the start of the step");
            thread::park_timeout(delay);
        }
        Ok((command, link))
    }

    fn kill_and_restart(&mut self, link: Option<SlowLink>) -> Result<()> {
        let node = match self.victim {
            Victim::Command => return Ok(()),
            Victim::Leader => return self.replace_leader(link),
            Victim::Source => self.source,
            Victim::Target => other_node(self.source),
        };
        let index = self.cluster.workers.iter().position(|worker| worker.name == node).context("unknown node")?;
        self.cluster.kill_agent(index)?;
        drop(link);
        self.cluster.start_agent(index)
    }

    /// Kills the leader, and starts it again once another server leads.
    fn replace_leader(&mut self, link: Option<SlowLink>) -> Result<()> {
        let Scenario { cluster, other_servers, leader_url: killed, .. } = self;
        let index = other_servers.iter().position(|server| server.url() == *killed);
        match index {
            Some(index) => other_servers[index].kill(),
            None => cluster.kill_server()?,
        }
        drop(link);
        let survivor = if index.is_some() { first_url(cluster) } else { other_servers[0].url() };
        cluster.wait("new leader", DEADLINE, || Ok((leader_url(cluster, &survivor)? != *killed).then_some(())))?;
        match index {
            Some(index) => other_servers[index].start(cluster),
            None => cluster.start_server(),
        }
    }

    fn spawn(&self, flags: &str) -> Result<Stepper> {
        let leader = self.other_servers.iter().find(|server| server.url() == self.leader_url);
        let mut command = minik8s(&self.cluster, &format!("volume move app {flags}"));
        if let Some(leader) = leader {
            command.env("MINIK8S_DATA_DIR", self.cluster.path(&leader.name));
        }
        Stepper::spawn(command)
    }

    fn change_file(&mut self) -> Result<()> {
        self.file = write_random(&self.journal.dir(&self.cluster, self.source)?.join("file"), FILE_BYTES)?;
        Ok(())
    }

    fn check_data(&self, node: &str) -> Result<()> {
        self.journal.check(&self.cluster, node)?;
        self.check_complete_copy()
    }

    fn check_complete_copy(&self) -> Result<()> {
        let dir = self.journal.check_records(&self.cluster)?;
        ensure!(fs::read(dir.join("file"))? == self.file, "the large file differs");
        Ok(())
    }
}

fn first_url(cluster: &Cluster) -> String {
    format!("https://{}:6443", cluster.server_host.address)
}

/// Waits until `server` knows a leader.
fn leader_url(cluster: &Cluster, server: &str) -> Result<String> {
    cluster.wait("leader", DEADLINE, || {
        let request = ["--server", server, "--request-timeout=5s", "get", "--raw", "/minik8s/v1/status"];
        let status: Value = serde_json::from_str(&cluster.kubectl(&request)?)?;
        let leader = status["members"].as_array().into_iter().flatten().find(|it| it["id"] == status["leader"]);
        Ok(leader.and_then(|member| member["url"].as_str()).map(str::to_owned))
    })
}
