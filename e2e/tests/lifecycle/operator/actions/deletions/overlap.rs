//! What else happens during a deletion and its undo. A command may fail because of either.

use std::thread;

use anyhow::Result;

use crate::{
    operator::{
        actions::{
            moves::return_volumes,
            overlaps::{any_delay, restart_any_machine},
        },
        jobs::{Job, Started},
        process::Process,
        run::Operator,
    },
    volume_move::fixture::other_node,
};

/// What a move prints as it advances. A delay alone would mostly end before its first step.
const MOVE_STEPS: [&str; 5] = ["moving from", "copying (pass", "stopping pods", "verifying", "switching to"];

pub enum Overlap {
    Alone,
    Job(Box<Started>),
    /// Of the application's volume.
    Move(Process),
    /// Of the application's node.
    Drain {
        process: Process,
        node: &'static str,
    },
    /// A machine is off from before the deletion until the first undo has begun.
    Outage,
    /// A machine is killed while the cluster carries out the deletion.
    Restart,
}

impl Overlap {
    /// Returns when it is time for the deletion. `node` has the application's volume.
    pub fn begin(operator: &mut Operator, namespace: &str, node: &'static str) -> Result<Overlap> {
        let server = operator.any_server();
        let rotation = operator.any_of(&[Job::RotateEncryptionKey, Job::RotateSigningKey, Job::RotateToken]);
        let choice = operator.rng.usize(..8);
        let mut begin = |job| operator.begin_on(server, job).map(Box::new).map(Overlap::Job);
        let mut overlap = match choice {
            0 => Overlap::Alone,
            1 => begin(rotation)?,
            2 => begin(Job::Backup)?,
            3 => begin(Job::Snapshot)?,
            4 => {
                let command = format!("volume move app -n {namespace} --to {}", other_node(node));
                Overlap::Move(operator.machines[server].spawn(&command)?)
            }
            5 => {
                let process = operator.machines[server].spawn(&format!("drain {node} --leave-hostpath-data"))?;
                Overlap::Drain { process, node }
            }
            6 => {
                // kubectl and Helm know only the first server.
                let index = operator.rng.usize(1..operator.machines.len());
                operator.machines[index].stop()?;
                Overlap::Outage
            }
            _ => Overlap::Restart,
        };
        match &mut overlap {
            Overlap::Job(started) => _ = started.process.exits_within(any_delay(&mut operator.rng) / 2),
            Overlap::Move(process) | Overlap::Drain { process, .. } => {
                process.wait_for_output(operator.any_of(&MOVE_STEPS))?
            }
            Overlap::Alone | Overlap::Outage | Overlap::Restart => {}
        }
        Ok(overlap)
    }

    pub fn after_deletion(&self, operator: &mut Operator) -> Result<()> {
        if !matches!(self, Overlap::Restart) {
            return Ok(());
        }
        thread::park_timeout(any_delay(&mut operator.rng));
        restart_any_machine(operator)
    }

    /// Waits for the command, and takes back a drain. Returns a job that has failed. Needs a healthy cluster.
    pub fn end(self, operator: &mut Operator) -> Result<Option<Job>> {
        match self {
            Overlap::Job(started) => {
                let job = started.job;
                return Ok((!operator.end(*started)?).then_some(job));
            }
            Overlap::Move(process) => _ = process.finish()?,
            Overlap::Drain { process, node } => {
                process.finish()?;
                operator.kubectl(&format!("uncordon {node}"))?;
                return_volumes(operator)?;
            }
            Overlap::Alone | Overlap::Outage | Overlap::Restart => {}
        }
        Ok(None)
    }
}
