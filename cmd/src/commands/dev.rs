//! `minik8s dev`: a single-node cluster in one foreground process.

pub mod instance;

use std::pin::{Pin, pin};

use anyhow::{Context, Result};

use crate::{
    cli::flags::{self, EtcdListen},
    commands::{
        agent,
        server::{self, Config, ControlPlane, StopReason},
    },
    util::{rollback::Rollback, signals},
};

pub async fn run(mut flags: flags::Dev) -> Result<()> {
    // The slow preflight checks run while the server starts.
    node::preflight::begin()?;
    // The ports and CIDRs of a named cluster. They are saved below, once the configuration has been validated.
    let allocation = match flags.name.clone() {
        Some(name) => Some(instance::apply_defaults(&mut flags, &name).await?),
        None => None,
    };
    let node = agent::config(flags.data.data_dir.clone(), flags.node)?;
    node.validate()?;
    // Check for conflicts first, so that a cluster that cannot run here is never created.
    agent::check_conflicts(&node, &flags.networks).await?;
    let config = Config {
        cluster_name: flags.name.map_or_else(|| "minik8s".to_owned(), |name| format!("minik8s-{name}")),
        node: Some(node.node_name.clone()),
        access: flags.access.resolve(&flags.data.data_dir).map_err(anyhow::Error::msg)?,
        profiles: flags.scheduling.profiles()?,
        data_dir: flags.data.data_dir,
        bind: flags.bind,
        advertise_address: node.node_ips.map(|ips| ips.first()),
        join: Vec::new(),
        token: None,
        etcd: Some(EtcdListen::Disabled),
        quota_bytes: store::DEFAULT_QUOTA_BYTES,
        tls_sans: Vec::new(),
        networks: flags.networks,
        encrypt: flags.encrypt.encrypt,
        snapshots: None,
    };
    config.validate().await?;
    let mut rollback = config.track_first_start(Some(&node))?;
    allocation.map_or(Ok(()), |allocation| allocation.write(&mut rollback))?;
    // Keep one signal listener across restarts, so that no signal is lost.
    let mut shutdown = pin!(signals::shutdown_requested());
    while let StopReason::IpChanged(new_ip) =
        run_cluster(config.clone(), node.clone(), flags.keep, shutdown.as_mut(), &mut rollback).await?
    {
        agent::report_ip_change(new_ip);
    }
    Ok(())
}

/// Runs the cluster until it is stopped or must restart. Removes its pods on exit unless `keep` is set.
async fn run_cluster(
    config: Config,
    node: node::Config,
    keep: bool,
    shutdown: Pin<&mut impl Future<Output = Result<()>>>,
    rollback: &mut Rollback,
) -> Result<StopReason> {
    let mut control_plane =
        ControlPlane::start(config, rollback).await.map_err(|error| match error.downcast_ref() {
            Some(store::Error::InUse { .. }) => anyhow::anyhow!(
                "another cluster is running in {}: start a second one with `minik8s dev --name b`",
                node.data_dir.display()
            ),
            _ => error,
        })?;
    let kubeconfig = control_plane.server.kubeconfig_path();
    let node = agent::embedded_config(&control_plane.server, node);
    let name = node.node_name.clone();
    let role_label_task = control_plane.server.maintain_role_label(&name);
    let stop_reason = async {
        let mut end = pin!(server::wait_for_stop(&mut control_plane, shutdown));
        let agent = tokio::select! {
            started = node::Agent::start(node) => started.context("start the node")?,
            stop_reason = &mut end => return stop_reason,
        };
        rollback.commit();
        println!("kubeconfig: {}", kubeconfig.display());
        println!("node {name} is starting. In another terminal:");
        println!("  export KUBECONFIG={}", kubeconfig.display());
        println!("  kubectl get nodes");
        println!("  kubectl create deployment web --image=nginx && kubectl get pods -o wide");
        println!(
            "Ctrl-C stops the cluster{}.",
            if keep { ", but not its pods" } else { " and its pods; its objects are kept in the data directory" }
        );
        let stop_reason = agent::report_progress_until(&agent, &name, role_label_task, end).await;
        if keep || matches!(stop_reason, Ok(StopReason::IpChanged(_))) {
            agent.stop().await;
        } else {
            agent.remove_all().await;
        }
        stop_reason
    };
    let stop_reason = stop_reason.await;
    if stop_reason.is_ok() {
        rollback.commit();
    }
    let stopped = control_plane.stop().await;
    stop_reason.and_then(|stop_reason| stopped.map(|()| stop_reason))
}
