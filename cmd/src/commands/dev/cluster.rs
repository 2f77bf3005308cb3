//! Starts and stops the parts of a development cluster: control plane, node bridge, embedded node, then workers.

use std::{
    convert::Infallible,
    ffi::OsString,
    future::pending,
    net::SocketAddr,
    pin::{Pin, pin},
    time::Duration,
};

use anyhow::{Context, Result};
use client::Client;
use dev_cluster::{
    detach::Parent,
    isolation::network::HostNetwork,
    mounts::Mount,
    node_control::Control,
    ports::Ports,
    readiness::Readiness,
    registry_hosting::{self, RegistryPort, RunningRegistry},
    supervisor::Supervisor,
    worker::{NodeLabel, Template},
};
use futures_util::future::join_all;
use machine::{
    dev::{
        process,
        state::{self, State},
        workers::{self, Worker},
    },
    rollback::Rollback,
};
use netdata::dev::{bridge::NodeBridge, firewall::Firewall, localhost, network::Network};
use tokio::{sync::watch, task::JoinSet};

use super::console::{self, DevConsole};
use crate::{
    cli::{output::out, terminal::terminal},
    wiring::{
        agent,
        config::Config,
        control_plane::ControlPlane,
        stop::{StopReason, wait_for_stop},
    },
};

/// The user name of this command's own API requests.
const USER: &str = "system:minik8s-dev";

pub struct Cluster {
    pub config: Config,
    pub node: node::Config,
    pub state: State,
    /// `None` for a single node.
    pub bridge: Option<NodeBridge>,
    /// `None` for an isolated cluster, which other machines cannot reach.
    pub firewall: Option<Firewall>,
    pub host: HostNetwork,
    pub worker_args: Vec<OsString>,
    pub labels: Vec<NodeLabel>,
    pub mounts: Vec<Mount>,
    pub registry: Option<RegistryPort>,
    pub ports: Ports,
    pub keeps_pods: bool,
    pub ready_timeout: Duration,
    pub console: DevConsole,
    pub instructions: String,
}

impl Cluster {
    /// Runs the cluster until it is stopped or must restart. Reports to `parent` when it is ready.
    pub async fn run(
        &self,
        shutdown: Pin<&mut impl Future<Output = Result<()>>>,
        rollback: &mut Rollback,
        parent: &mut Option<Parent>,
    ) -> Result<StopReason> {
        let running = Box::pin(self.run_server(shutdown, rollback, parent));
        let Some(firewall) = &self.firewall else { return running.await };
        firewall.ensure().await.context("close the cluster to other machines")?;
        let stop_reason = tokio::select! {
            stop_reason = running => stop_reason,
            never = firewall.maintain() => match never {},
        };
        let removed = Firewall::remove(&firewall.id).await.context("remove the firewall rules");
        stop_reason.and_then(|stop_reason| removed.map(|()| stop_reason))
    }

    async fn run_server(
        &self,
        shutdown: Pin<&mut impl Future<Output = Result<()>>>,
        rollback: &mut Rollback,
        parent: &mut Option<Parent>,
    ) -> Result<StopReason> {
        let started = ControlPlane::start(self.config.clone(), rollback).await;
        let mut control_plane = started.map_err(|error| match error.downcast_ref() {
            Some(store::Error::InUse { .. }) => process::already_running(&self.node.data_dir).into(),
            _ => error,
        })?;
        let stop_reason = self.run_nodes(&mut control_plane, shutdown, rollback, parent).await;
        if stop_reason.is_ok() {
            rollback.commit();
        }
        let stopped = control_plane.stop().await;
        stop_reason.and_then(|stop_reason| stopped.map(|()| stop_reason))
    }

    async fn run_nodes(
        &self,
        control_plane: &mut ControlPlane,
        shutdown: Pin<&mut impl Future<Output = Result<()>>>,
        rollback: &mut Rollback,
        parent: &mut Option<Parent>,
    ) -> Result<StopReason> {
        let server = &control_plane.server;
        let data_dir = &self.node.data_dir;
        let name = &self.node.node_name;
        let client = Client::in_process(server.service(apiserver::Identity::master(USER)));
        let node = agent::embedded_config(server, self.node.clone());
        let role_label_task = server.maintain_role_label(name);
        let template = self.bridge.as_ref().map(|bridge| Template {
            first: &self.node,
            bridge,
            server_url: format!("https://{}", SocketAddr::new(server.advertised_address(), server.address().port())),
            token: server.join_token(),
            args: &self.worker_args,
            labels: &self.labels,
            mounts: &self.mounts,
        });
        rollback.track_file(&data_dir.join(state::FILE));
        self.state.save(data_dir)?;
        workers::delete_surplus(data_dir, self.state.nodes, &client, terminal()).await?;
        rollback.track_tree(&data_dir.join(registry_hosting::STORAGE_DIR));
        // The embedded node pulls images as soon as it runs.
        let registry = self.registry.as_ref().map(|port| port.serve(data_dir, &self.state)).transpose()?;
        let mut end = pin!(wait_for_stop(control_plane, shutdown));
        let agent = tokio::select! {
            started = self.start_embedded(node) => match started {
                Ok(agent) => agent,
                Err(error) => return self.abandon_start(Err(error)).await,
            },
            stop_reason = &mut end => return self.abandon_start(stop_reason).await,
        };
        rollback.commit();
        if parent.is_none() {
            out!("{}{}", self.instructions, self.console.announce(data_dir, console::is_output_private()));
        }
        let running = self.run_workers(template, registry, &agent, &client, parent, end);
        let stop_reason = agent::report_progress_until(&agent, name, role_label_task, running).await;
        if self.keeps_pods || matches!(stop_reason, Ok(StopReason::IpChanged(_))) {
            agent.stop().await;
            return stop_reason;
        }
        agent.remove_all().await;
        self.tear_down_workers(stop_reason).await
    }

    async fn start_embedded(&self, node: node::Config) -> Result<node::Agent> {
        match &self.bridge {
            Some(bridge) => bridge.ensure().await.context("create the node bridge")?,
            None => NodeBridge::remove(&self.state.id).await.context("remove the node bridge")?,
        }
        agent::start_node(node).await.context("start the node")
    }

    /// Cleans up when the embedded node has failed to start, or the cluster was stopped before it had.
    async fn abandon_start(&self, stop_reason: Result<StopReason>) -> Result<StopReason> {
        // The pods of an earlier run still need the bridge.
        if workers::are_up(&self.node.data_dir)? {
            return stop_reason;
        }
        self.tear_down_workers(stop_reason).await
    }

    /// Runs the workers and the loopback services until `end`, or until the cluster has failed to become ready.
    async fn run_workers(
        &self,
        template: Option<Template<'_>>,
        mut registry: Option<RunningRegistry>,
        agent: &node::Agent,
        client: &Client,
        parent: &mut Option<Parent>,
        end: impl Future<Output = Result<StopReason>>,
    ) -> Result<StopReason> {
        let mut workers = Vec::new();
        let mut controls = Vec::new();
        if let Some(template) = template {
            for number in 2..=self.state.nodes {
                workers.push(template.prepare(number).await.with_context(|| format!("prepare node {number}"))?);
                controls.push(Control::bind(Worker::new(&self.node.data_dir, number))?);
            }
        }
        if let Some(registry) = &mut registry {
            for Supervisor { name, netns, .. } in &workers {
                registry.serve_node(name, &Network::Worker(netns.clone()))?;
            }
        }
        let mut services = self.start_loopback_services(client, &workers)?;
        let readiness = Readiness { client, agent, name: &self.node.node_name, workers: &workers };
        let (stop, stopping) = watch::channel(false);
        let until_end = async {
            let stop_reason = tokio::select! {
                stop_reason = end => stop_reason,
                Err(error) = self.finish_start(&readiness, parent) => Err(error),
                never = self.maintain_bridge() => match never {},
            };
            stop.send_replace(true);
            stop_reason
        };
        let agents = controls.iter().zip(&workers);
        let agents = join_all(agents.map(|(control, worker)| control.run(worker, stopping.clone(), terminal())));
        let (stop_reason, _) = tokio::join!(until_end, agents);
        services.shutdown().await;
        if let Some(registry) = registry {
            registry.stop().await;
        }
        stop_reason
    }

    fn start_loopback_services(&self, client: &Client, workers: &[Supervisor]) -> Result<JoinSet<()>> {
        let mut tasks = JoinSet::new();
        for worker in workers {
            self.host.services.serve(&Network::Worker(worker.netns.clone()), &mut tasks)?;
        }
        let kubelet = node::registration::node_id::address(&self.node.data_dir);
        if let Some(kubelet) = kubelet {
            let settings = self.ports.relay_settings(kubelet.ip(), self.bridge.as_ref(), &self.node.data_dir);
            tasks.spawn(localhost::run(client.clone(), settings));
        }
        Ok(tasks)
    }

    async fn finish_start(&self, readiness: &Readiness<'_>, parent: &mut Option<Parent>) -> Result<()> {
        let port = self.registry.as_ref().map(|registry| registry.number);
        // Not fatal: an admission webhook may reject the write because its pods are not running yet.
        if let Err(error) = registry_hosting::announce(readiness.client, port).await {
            tracing::warn!(%error, "failed to update the ConfigMap kube-public/local-registry-hosting");
        }
        readiness.wait(parent.is_some().then_some(self.ready_timeout)).await?;
        if let Some(parent) = parent.take() {
            let console = self.console.announce(&self.node.data_dir, parent.has_private_output);
            parent.report(&Ok(format!("{}{console}", self.instructions)));
        }
        Ok(())
    }

    async fn maintain_bridge(&self) -> Infallible {
        match &self.bridge {
            Some(bridge) => bridge.maintain_rules().await,
            None => pending().await,
        }
    }

    /// Returns `stop_reason`, unless only the cleanup has failed.
    async fn tear_down_workers(&self, stop_reason: Result<StopReason>) -> Result<StopReason> {
        let removed = workers::tear_down(&self.node.data_dir).await;
        stop_reason.and_then(|stop_reason| Ok(removed.map(|()| stop_reason)?))
    }
}
