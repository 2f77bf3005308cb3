//! `minik8s server`: store, API server, scheduler and controllers in one process.

mod address;
mod generate_keys;
mod ingress_class;
mod kubeconfig_copy;
mod migrate;
mod recover;
mod reset;
mod secrets;
mod startup_events;
mod uplink;

use std::{
    io::IsTerminal,
    net::IpAddr,
    pin::{Pin, pin},
    sync::Arc,
};

use anyhow::{Context, Result};
use apiserver::SharedSecrets;
use client::events::EventNote;
use futures_util::TryFutureExt;
use machine::{
    data_dir::{reject_k3s_data_dir, store_dir},
    dev::state::disown,
    rollback::Rollback,
    sd_notify,
    updater::{Role, Updater},
};
use operations::snapshot::{Schedule, passphrase::Passphrase, store_version};
use tokio::task::JoinSet;

use self::{address::Address, kubeconfig_copy::KubeconfigCopy, secrets::TokenFlags, uplink::Uplink};
use crate::{
    cli::{
        flags::{self, ServerAction},
        hide_secrets,
        output::outln,
        terminal::terminal,
    },
    wiring::{
        agent,
        config::{Config, DefaultAddress},
        control_plane::{ControlPlane, TokenDisplay},
        credential::read_join_token,
        join,
        stop::{StopReason, wait_for_stop},
        vip,
    },
};

pub async fn run(flags: flags::Server, startup_events: Vec<EventNote>) -> Result<()> {
    match &flags.action {
        Some(ServerAction::Recover { data, force, output }) => {
            let change = output.begin();
            recover::run(&data.data_dir, *force).await?;
            change.finish(true, serde_json::json!({}))
        }
        Some(ServerAction::Reset(flags)) => {
            let change = flags.output.begin();
            reset::run(flags).await?;
            change.finish(true, serde_json::json!({}))
        }
        Some(ServerAction::GenerateKeys { cluster, force, output }) => {
            let change = output.begin();
            generate_keys::run(&cluster.data_dir(), *force)?;
            change.finish_operation()
        }
        None => {
            if let Some(secret) = &flags.agent_token.agent_token {
                hide_secrets::hide(secret);
            }
            flags.schedules.secrets().for_each(hide_secrets::hide);
            let updater = Updater::start(
                &flags.data.data_dir,
                &flags.upgrade.release_key,
                flags.upgrade.disable_upgrade,
                terminal(),
            )?;
            updater.finish(serve(flags, startup_events, &updater).await)
        }
    }
}

async fn serve(flags: flags::Server, startup_events: Vec<EventNote>, updater: &Arc<Updater>) -> Result<()> {
    let schedules = flags.schedules.resolve(&flags)?;
    let node = match flags.node().map_err(anyhow::Error::msg)? {
        Some(node) => {
            let config = agent::config(flags.data.data_dir.clone(), node)?;
            Some(node::Config { startup_events: startup_events.clone(), ..config })
        }
        None => None,
    };
    let (token, shared_secrets) = read_secrets(&flags)?;
    let access = flags.access.resolve(&flags.data.data_dir).map_err(anyhow::Error::msg)?;
    let access = flags.authentication.add_to(access);
    let advertises_interface = flags.node.node_interface.is_some()
        && flags.node.node_external_ip.is_none()
        && flags.bind.ip().is_unspecified();
    let interface_ips = node.as_ref().and_then(|node| node.node_ips).filter(|_| advertises_interface);
    let passphrase = flags.snapshot_passphrase_file.as_deref().map(Passphrase::read).transpose()?;
    // The way back must not need disk space, nor displace the snapshot from before the trial.
    let skips_snapshot = flags.skip_upgrade_snapshot || updater.has_reverted();
    let upgrade = store_version::Options { has_skip_flag: true, skips_snapshot, passphrase };
    let mut config = Config {
        cluster_name: "minik8s".to_owned(),
        node: node.as_ref().map(|node| node.node_name.clone()),
        access: apiserver::AccessControlFiles { shared_secrets, ..access },
        profiles: flags.scheduling.profiles()?,
        disabled: flags.components.disabled(&flags.controllers),
        history: flags.history.options(),
        controllers: flags.controllers,
        data_dir: flags.data.data_dir,
        bind: flags.bind,
        advertise_address: flags.advertise_address.or(interface_ips.map(|ips| ips.first())),
        default_address: DefaultAddress::Detect,
        join: flags.join,
        token,
        etcd: flags.etcd_listen,
        datastore: flags.datastore.resolve(flags.etcd_listen)?,
        quota_bytes: flags.store_quota,
        tls_sans: flags.tls_san,
        networks: flags.networks,
        encrypt: flags.encrypt.encrypt,
        schedules,
        is_development: false,
        snapshots: (!flags.snapshot_interval.is_zero()).then_some(Schedule {
            interval: flags.snapshot_interval,
            keep: flags.snapshot_keep as usize,
            passphrase: upgrade.passphrase.clone(),
        }),
    };
    let node_addresses = node.iter().flat_map(|node| node.node_ips.into_iter().chain(node.external_ips));
    config.tls_sans.extend(node_addresses.flat_map(|ips| ips.iter()).map(|ip| ip.to_string()));
    reject_k3s_data_dir(&config.data_dir)?;
    store_version::check_format(&config.data_dir)?;
    let after_start = AfterStart {
        updater: Arc::clone(updater),
        node_name: config.node.clone(),
        api_vip: flags.api_vip,
        events: if node.is_none() { startup_events } else { Vec::new() },
        kubeconfig_copy: KubeconfigCopy::from_flags(flags.kubeconfig)?,
        ingress: ingress_class::Settings {
            is_disabled: flags.disable_ingress,
            default_certificate: flags.ingress_default_certificate,
        },
    };
    config.resume_join()?;
    if let Some(node) = node.as_ref().filter(|_| config.is_first_start()) {
        node.validate()?;
    }
    config.validate().await?;
    if let Some(ips) = flags.api_vip {
        vip::validate(ips, &config, node.as_ref()).await?;
        config.tls_sans.extend(ips.iter().map(|ip| ip.to_string()));
    }
    store_version::prepare(&config.data_dir, config.datastore.as_ref(), &upgrade, terminal()).await?;
    let mut rollback = config.track_first_start(node.as_ref())?;
    // Keep one signal listener across restarts, so that no signal is lost.
    let mut shutdown = pin!(updater.shutdown_requested().map_err(anyhow::Error::from));
    loop {
        // An existing server must start even if its node cannot. A new one is checked first: a member that joins and
        // then exits can cost the cluster its quorum.
        if let Some(node) = node.as_ref().filter(|_| config.is_first_start()) {
            agent::check(node, config.bind, &config.networks).await?;
        }
        let url = match run_server(config.clone(), node.clone(), &after_start, shutdown.as_mut(), &mut rollback).await?
        {
            StopReason::Signal => return Ok(()),
            StopReason::IpChanged(new_ip) => {
                agent::report_ip_change(new_ip);
                continue;
            }
            StopReason::Superseded(url) => url,
        };
        tracing::warn!(url, "rejoining the cluster as a new member");
        // Persist the intent first: after a crash from here on, the next start must not bootstrap a new cluster.
        join::record_rejoin(&config.data_dir, &url)?;
        let backup_dir = store::set_aside(&store_dir(&config.data_dir)).context("move the old store aside")?;
        tracing::warn!(path = %backup_dir.display(), "kept the old store as a backup");
        config.resume_join()?;
    }
}

fn read_secrets(flags: &flags::Server) -> Result<(Option<String>, SharedSecrets)> {
    let token = read_token(flags)?;
    let is_joining = !flags.join.is_empty() && !join::keeps_agent_token(&flags.data.data_dir, token.as_deref());
    let tokens = TokenFlags {
        token,
        agent_token: flags.agent_token.read()?,
        cluster_init: flags.cluster_init,
        is_joining,
    };
    let weak_flags = tokens.weak_flags();
    // If the file is unreadable, the API server fails to start and reports why.
    let secrets = tokens.resolve(&std::fs::read_to_string(flags.data.data_dir.join("token")).unwrap_or_default())?;
    for flag in weak_flags {
        tracing::warn!(
            "{flag} is short, and any client that reaches this server can try to guess it offline; generate one with `openssl rand -hex 16`"
        );
    }
    Ok(secrets)
}

/// A member whose token file has become unusable falls back to the server token that it received when it joined.
fn read_token(flags: &flags::Server) -> Result<Option<String>> {
    if flags.join.is_empty() {
        // The token sets who may join, so ignoring it could leave a revoked one valid.
        return flags.token_file.read_or(flags.token.clone());
    }
    let data_dir = &flags.data.data_dir;
    let is_member = store::store_exists(&store_dir(data_dir));
    let stored = std::fs::read_to_string(data_dir.join("server-token")).ok().filter(|_| is_member);
    let given = read_join_token(&flags.token_file, flags.token.clone(), stored.is_some())?;
    Ok(given.or(stored))
}

/// The settings that take effect through a running API server.
struct AfterStart {
    updater: Arc<Updater>,
    node_name: Option<String>,
    api_vip: Option<netdata::Dual<IpAddr>>,
    /// Empty if the embedded node records them.
    events: Vec<EventNote>,
    kubeconfig_copy: Option<KubeconfigCopy>,
    ingress: ingress_class::Settings,
}

impl AfterStart {
    /// Dropping the result stops the tasks.
    fn apply(&self, ControlPlane { server, store, watchdog, .. }: &ControlPlane) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let client = client::Client::in_process(server.service(apiserver::Identity::master("system:apiserver")));
        tasks.spawn(startup_events::record(client.clone(), server.advertised_address(), self.events.clone()));
        let role = Role::Server { node_name: self.node_name.clone(), store: store.clone(), watchdog: watchdog.clone() };
        tasks.spawn(Arc::clone(&self.updater).sync(client.clone(), role));
        tasks.spawn(ingress_class::record(client, self.ingress.clone()));
        if let Some(copy) = &self.kubeconfig_copy {
            tasks.spawn(copy.clone().maintain(server.kubeconfig_path(), server.watch_ca_pem()));
        }
        tasks
    }
}

/// Runs the server until it is stopped or must restart.
async fn run_server(
    mut config: Config,
    node: Option<node::Config>,
    after_start: &AfterStart,
    mut shutdown: Pin<&mut impl Future<Output = Result<()>>>,
    rollback: &mut Rollback,
) -> Result<StopReason> {
    let data_dir = config.data_dir.clone();
    let disabled = config.disabled.on_nodes();
    let disable_flags = if node.is_some() { disabled.flags() } else { join::flags_without_node(disabled) };
    let network_flags = config.networks.non_default_flags() + &disable_flags;
    let is_token_new = !data_dir.join("token").exists();
    let address = Address::choose(&mut config, node.as_ref());
    let uplink = Uplink::observe(&config, node.as_ref());
    // Startup can block for a long time while the other servers are down.
    let started = tokio::select! {
        started = ControlPlane::start(config, rollback) => started,
        error = uplink.start_stalled() => {
            rollback.commit();
            return Err(error);
        }
        shutdown = &mut shutdown => {
            // Do not roll back: the store may still be open, and the next start resumes from the files written so far.
            rollback.commit();
            return shutdown.map(|()| StopReason::Signal);
        }
    };
    let mut control_plane = match started {
        Ok(control_plane) => control_plane,
        Err(error) => match error.downcast_ref() {
            Some(apiserver::Error::Superseded { url }) => return Ok(StopReason::Superseded(url.clone())),
            _ => return Err(error),
        },
    };
    rollback.commit();
    address.record(control_plane.server.advertised_address());
    disown(&data_dir)?;
    let api_vip = after_start.api_vip.map(|ips| vip::ApiVip::start(ips, &control_plane)).transpose()?;
    if api_vip.is_none() {
        control_plane.server.register_vips(Vec::new());
    }
    let join_url = control_plane.server.join_url();
    vip::record_url(&data_dir, api_vip.is_some().then_some(join_url.as_str()));
    let mut tasks = after_start.apply(&control_plane);
    let copy = after_start.kubeconfig_copy.as_ref().map(|copy| copy.path.clone());
    outln!("kubeconfig: {}", copy.unwrap_or_else(|| control_plane.server.kubeconfig_path()).display());
    // Output that is not a terminal often goes to a log that others can read, so print the token there only once.
    let token_display =
        if is_token_new || std::io::stdout().is_terminal() { TokenDisplay::Inline } else { TokenDisplay::ByCommand };
    outln!("{}", control_plane.join_instructions(token_display, &data_dir));
    let command = if node.is_some() { SERVER_WITH_NODE } else { "minik8s server" };
    let datastore_flags = if control_plane.store.datastore().is_some() { " DATASTORE-FLAGS" } else { "" };
    let command = format!("{command}{datastore_flags}{network_flags}{}", vip::flag(after_start.api_vip));
    outln!("add a server:  {}", join::command(&command, &join_url, &join::token_file(&data_dir)));
    sd_notify::ready();
    let result = match node {
        Some(node) => run_with_node(&mut control_plane, node, uplink, &after_start.updater, shutdown).await,
        None => {
            outln!("{NO_NODE_HINT}");
            tokio::select! {
                result = wait_for_stop(&mut control_plane, shutdown) => result,
                new_ip = uplink.improved() => Ok(StopReason::IpChanged(new_ip)),
            }
        }
    };
    tasks.shutdown().await;
    let stopped = match api_vip {
        Some(api_vip) => api_vip.release_during(control_plane.stop()).await,
        None => control_plane.stop().await,
    };
    result.and_then(|result| stopped.map(|()| result))
}

/// Runs the embedded node until the server must stop. Its pods keep running afterwards, as when an agent stops.
async fn run_with_node(
    control_plane: &mut ControlPlane,
    node: node::Config,
    uplink: Uplink,
    updater: &Updater,
    shutdown: Pin<&mut impl Future<Output = Result<()>>>,
) -> Result<StopReason> {
    let node = agent::embedded_config(&control_plane.server, uplink.adapt(node));
    let advertised = control_plane.server.advertised_address();
    let store = control_plane.store.clone();
    let name = node.node_name.clone();
    let role_label_task = control_plane.server.maintain_role_label(&name);
    // Also polled while the node starts, because the node retries forever if the server has failed.
    let mut end = pin!(async {
        tokio::select! {
            result = wait_for_stop(control_plane, shutdown) => result,
            new_ip = uplink.improved() => Ok(StopReason::IpChanged(new_ip)),
            new_ip = uplink.lost(advertised, &store) => Ok(StopReason::IpChanged(new_ip)),
        }
    });
    let agent = tokio::select! {
        started = agent::start_embedded(&node) => started,
        result = &mut end => return result,
    };
    updater.set_node(&agent);
    let end = async {
        tokio::select! {
            result = end => result,
            new_ip = agent.wait_for_ip_change() => Ok(StopReason::IpChanged(new_ip)),
        }
    };
    let result = agent::report_progress_until(&agent, &name, role_label_task, end).await;
    agent.stop().await;
    result
}

/// The command that starts a server with an embedded node.
const SERVER_WITH_NODE: &str = "minik8s server --node";

/// Printed for users who would expect the server in `kubectl get nodes`.
const NO_NODE_HINT: &str = "this server does not run pods: restart it with --node, or join an agent as shown above";
