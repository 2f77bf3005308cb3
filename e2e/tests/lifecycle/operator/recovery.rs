//! Brings the cluster back, with only the manual and the advice in messages.

use std::{fs, path::Path};

use anyhow::{Context, Result, bail, ensure};
use e2e::{api::items, cluster::condition, wait};

use super::{
    DEADLINE,
    process::tail,
    run::{AGENT, Operator, SERVERS},
};

const RESET_ADVICE: &str = "minik8s server reset";
const DELETE_ADVICE: &str = " is damaged: delete it";
/// One piece of advice may lead to another, but not in a circle.
const MAX_ADVICE: usize = 5;

impl Operator {
    /// Starts what is stopped, and waits until all servers are voters that reach all nodes, and no change of
    /// the settings restarts them.
    pub fn recover(&mut self) -> Result<()> {
        for _ in 0..MAX_ADVICE {
            SERVERS.into_iter().try_for_each(|index| self.bring_back(index))?;
            if self.machines[AGENT].process.is_none() {
                self.machines[AGENT].start()?;
            }
            let is_healthy = wait("healthy cluster", DEADLINE, || {
                if self.machines[SERVERS].iter_mut().any(|server| !server.is_running()) {
                    return Ok(Some(false));
                }
                self.check_rollout_ended()?;
                SERVERS.into_iter().try_for_each(|index| self.check_health(index))?;
                Ok(Some(true))
            })?;
            if is_healthy {
                return Ok(());
            }
        }
        bail!("servers keep exiting")
    }

    /// Starts a server if it is stopped, and follows its advice until it is ready.
    pub fn bring_back(&mut self, index: usize) -> Result<()> {
        if self.machines[index].process.is_none() {
            self.machines[index].start()?;
        }
        for _ in 0..MAX_ADVICE {
            if self.becomes_ready(index)? {
                return Ok(());
            }
            self.follow_advice(index)?;
        }
        bail!("the advice of server {} does not bring it back", self.machines[index].name)
    }

    /// Returns false if the server exits.
    pub fn becomes_ready(&mut self, index: usize) -> Result<bool> {
        let api = self.api();
        let server = &mut self.machines[index];
        wait(&format!("response or advice from server {}", server.name), DEADLINE, || {
            // Unlike /readyz, this needs the credentials and a quorum.
            match api.get(&server.url(), "/api/v1/namespaces/default") {
                Ok(_) => Ok(Some(true)),
                Err(_) if !server.is_running() => Ok(Some(false)),
                Err(error) => Err(error),
            }
        })
    }

    /// Configures a machine with the address and the current token of a server.
    pub fn configure_join(&mut self, index: usize, through: usize) -> Result<()> {
        let server = &self.machines[through];
        let token = fs::read_to_string(server.data_dir.join(if index == AGENT { "token" } else { "server-token" }))?;
        self.machines[index].join_flags = format!("--join {} --token {}", server.url(), token.trim());
        Ok(())
    }

    fn follow_advice(&mut self, index: usize) -> Result<()> {
        let server = &mut self.machines[index];
        let error = tail(&server.stop()?, 1);
        if let Some((subject, _)) = error.split_once(DELETE_ADVICE) {
            let file = Path::new(subject.rsplit(' ').next().unwrap_or_default());
            ensure!(file.starts_with(&server.data_dir), "the advice names no file of the server: {error}");
            fs::remove_file(file)?;
            return server.start();
        }
        let mut needs_join_address = false;
        if error.contains(RESET_ADVICE) {
            // An old disk may know only addresses that the other servers have left.
            let reset = server.attempt("server reset")?;
            ensure!(reset.is_success || reset.output.contains("--join"), "the reset failed: {}", reset.output);
            needs_join_address = !reset.is_success;
        } else {
            ensure!(
                error.contains("--join") || error.contains("token"),
                "server {} exited without advice that keeps the cluster's data: {error}",
                server.name
            );
        }
        let other = SERVERS.into_iter().find(|other| self.machines[*other].is_running());
        let other = other.context("the advice is to join, but no other server runs")?;
        if needs_join_address {
            self.machines[index].run(&format!("server reset --join {}", self.machines[other].url()))?;
        }
        self.configure_join(index, other)?;
        self.machines[index].start()
    }

    fn check_health(&self, index: usize) -> Result<()> {
        let get = |path: &str| self.api().get(&self.machines[index].url(), path);
        let status = get("/minik8s/v1/status")?;
        let members = items(&status["members"]);
        let has_voter =
            |url: String| members.iter().any(|it| it["url"] == url && it["voter"] == true && it["reachable"] == true);
        let is_complete = self.machines[SERVERS].iter().all(|server| has_voter(server.url()));
        ensure!(status["ready"] == true && members.len() == SERVERS.len() && is_complete, "{status}");
        for node in self.cluster.workers.iter().map(|worker| &worker.name) {
            ensure!(condition(&get(&format!("/api/v1/nodes/{node}"))?, "Ready") == "True", "node {node} is not Ready");
            get(&format!("/api/v1/nodes/{node}/proxy/pods"))?;
        }
        Ok(())
    }
}
