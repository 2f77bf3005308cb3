//! `minik8s drain`: `kubectl drain` that also moves the node's local volumes.
//!
//! Volumes move first, so that no evicted pod takes the room that their pods need. A rerun continues.

mod plan;
mod targets;

use std::{collections::BTreeSet, pin::pin, time::Duration};

use anyhow::{Error, Result, anyhow, bail, ensure};
use api::{conditions, meta};
use futures_util::{
    FutureExt,
    future::{FusedFuture, join_all},
};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;

use self::{
    plan::{Input, Plan},
    targets::Targets,
};
use crate::{
    cli::{
        flags::drain::{Drain, DrainOptions},
        output,
    },
    commands::{
        backup::manifest::reference,
        volume::{
            mover,
            state::{ClusterState, Group},
        },
    },
    migration::cluster::Cluster,
    util::{
        admin_client::AdminClient,
        eviction::{self, Eviction, describe_pod},
    },
};

/// kubectl's interval, while it waits for an evicted pod to be gone.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Drainer {
    cluster: Cluster,
    options: DrainOptions,
    move_options: mover::Options,
}

struct Move {
    group: Group,
    to: String,
}

struct Steps {
    moves: Vec<Move>,
    /// The pods that no move stops.
    evictions: Vec<Value>,
}

pub async fn run(Drain { server, options }: Drain) -> Result<()> {
    let node = options.node.clone();
    ensure!(options.to.as_ref() != Some(&node), "--to: {node} is the node to drain");
    let grace_period = u32::try_from(options.grace_period).ok();
    let eviction = Eviction { grace_period, bypass_budgets: options.disable_eviction };
    let move_options = mover::Options { eviction, force: options.force, waits_for_budget: true };
    let drainer = Drainer { cluster: Cluster::connect(AdminClient::find(server)?).await?, options, move_options };

    let (state, plan) = drainer.observe().await?;
    let planned = uids(&plan);
    let steps = drainer.prepare(state, plan).await.map_err(|error| anyhow!("{error}; nothing was changed"))?;
    if drainer.options.dry_run.is_some() {
        println!("node {node} can be drained (dry run)");
        return Ok(());
    }
    drainer.cluster.merge_patch(&reference("Node", "", &node), &json!({"spec": {"unschedulable": true}})).await?;
    println!("node {node} cordoned");
    let drain = async {
        // Pods may have been scheduled until now.
        let (state, plan) = drainer.observe().await?;
        let steps = if uids(&plan) == planned { steps } else { drainer.prepare(state, plan).await? };
        drainer.execute(&steps).await
    };
    if let Err(error) = drain.await {
        bail!(
            "{}. No new pod starts on the node: run this again to continue, or run `kubectl uncordon {node}`",
            output::one_line(&error)
        );
    }
    println!("node {node} drained");
    Ok(())
}

impl Drainer {
    async fn observe(&self) -> Result<(ClusterState, Plan)> {
        let Drainer { cluster, options, .. } = self;
        let state = ClusterState::read(&cluster.admin).await?;
        for name in std::iter::once(&options.node).chain(&options.to) {
            ensure!(state.node(name).is_some(), "there is no node {name}");
        }
        let resource = cluster.resource(&json!({"apiVersion": "apps/v1", "kind": "DaemonSet"}))?;
        let daemon_sets = cluster.list(resource, "").await?;
        let input = Input {
            pods: &state.pods,
            volumes: &state.volumes,
            daemon_sets: &daemon_sets,
            groups: state.groups_on(&options.node),
            now: Timestamp::now().as_second(),
        };
        let plan = plan::plan(input, options);
        Ok((state, plan))
    }

    /// Chooses the nodes, and prints the steps or all that prevents them. Changes nothing.
    async fn prepare(&self, state: ClusterState, plan: Plan) -> Result<Steps> {
        let Plan { pods: mut evictions, groups, mut warnings, mut obstacles } = plan;
        let mut targets = Targets::new(&self.cluster.admin, state, &self.move_options);
        let mut moves = Vec::new();
        let mut advice = "";
        for group in groups {
            match targets.choose(&group, self.options.to.as_deref()).await {
                Ok(to) => moves.push(Move { group, to }),
                Err(error) if self.options.keep_unmovable_volumes => {
                    warnings.push(format!("not moving {group}: {}", output::one_line(&error)));
                }
                Err(error) => {
                    obstacles.push(format!("cannot move {group}: {}", output::one_line(&error)));
                    advice = " (--keep-unmovable-volumes leaves such volumes there, and their pods without a node)";
                }
            }
        }
        for warning in &warnings {
            eprintln!("warning: {}", output::escape(warning));
        }
        for obstacle in &obstacles {
            eprintln!("{obstacle}");
        }
        ensure!(obstacles.is_empty(), "cannot drain node {}, for the reasons above{advice}", self.options.node);
        for Move { group, to } in &moves {
            evictions.retain(|pod| !plan::contains(&group.pods, pod));
            println!("{group} will move to node {to}, with {}", output::count(group.pods.len(), "pod"));
        }
        for pod in &evictions {
            println!("{} will be evicted", describe_pod(pod));
        }
        Ok(Steps { moves, evictions })
    }

    /// A step that fails does not stop the others.
    async fn execute(&self, steps: &Steps) -> Result<()> {
        let mut cancel = pin!(cancellation(self.options.timeout).fuse());
        // The budget of a move may wait for their replacements. A failure is retried and reported below.
        for pod in steps.evictions.iter().filter(|pod| !conditions::is_ready(pod)) {
            let _ = self.move_options.eviction.try_evict(&self.cluster.admin, pod).await;
        }
        let mut failures = 0;
        for Move { group, to } in &steps.moves {
            let result = mover::run(&self.cluster.admin, group, to, &self.move_options, &mut cancel).await;
            if cancel.is_terminated() {
                return Err(result.err().unwrap_or_else(|| anyhow!("stopped after the move of {group}")));
            }
            if let Err(error) = result {
                eprintln!("cannot move {group}: {}", output::one_line(&error));
                failures += 1;
            }
        }
        let evictions = steps.evictions.iter().map(|pod| async move {
            self.evict(pod).await.inspect_err(|error| eprintln!("{}", output::one_line(error)))
        });
        tokio::select! {
            results = join_all(evictions) => failures += results.iter().filter(|result| result.is_err()).count(),
            error = &mut cancel => return Err(error),
        }
        ensure!(failures == 0, "{} of the drain failed", output::count(failures, "step"));
        Ok(())
    }

    async fn evict(&self, pod: &Value) -> Result<()> {
        let admin = &self.cluster.admin;
        self.move_options.eviction.evict(admin, pod).await?;
        while let Some(current) = eviction::current(admin, pod).await? {
            if plan::is_overdue(&current, &self.options, Timestamp::now().as_second()) {
                println!("{} is still terminating: not waiting for it", describe_pod(pod));
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        println!("{} evicted", describe_pod(pod));
        Ok(())
    }
}

async fn cancellation(timeout: Duration) -> Error {
    tokio::select! {
        error = mover::interrupted() => error,
        () = sleep(timeout), if !timeout.is_zero() => {
            anyhow!("the drain did not finish within its --timeout of {} s", timeout.as_secs())
        }
    }
}

fn uids(plan: &Plan) -> BTreeSet<String> {
    let volumes = plan.groups.iter().flat_map(|group| &group.volumes);
    plan.pods.iter().chain(volumes).map(|object| meta::uid(object).to_owned()).collect()
}
