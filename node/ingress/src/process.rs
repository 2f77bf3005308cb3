//! The life cycle of the proxy process, which outlives its agent so that a restart drops no request.
//!
//! - `supervisor`: runs in the agent, and starts the process.
//! - `agent_link`: carries the API requests and heartbeats of the process to its agent, which is of the same release.
//! - `control`: the socket on which the process hands its ports to its successor, which may be of any release.
//!
//! Invariant: routes that no agent keeps current get new connections for at most [`ORPHAN_TIMEOUT`], not counting an
//! upgrade's trial.

mod agent_link;
pub mod control;
pub mod supervisor;

use std::{
    env,
    fs::{File, TryLockError},
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::{fs::FileTypeExt, net::UnixStream},
    },
    pin::pin,
    sync::Arc,
    time::Duration,
};

use client::Client;
use futures_util::{StreamExt, future::LocalBoxFuture, stream};
use nix::unistd::{dup2_stderr, dup2_stdout};
use shared::ingress_proxy::{COMPONENT, Config, STALL_TIMEOUT, TRIAL_LOCK_FILE};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, timeout, timeout_at},
};

use self::{
    agent_link::AgentLink,
    control::{Control, Request},
};
use crate::{
    follow_routes,
    listener::ports::PortListeners,
    proxy::{ProxyState, client_address::TrustedProxies},
    routing::last_known::LastKnown,
    telemetry::access_log::AccessLog,
    upstream::{body::BodyStorage, external_name::ExternalNames, nodes::Nodes},
};

/// How long the process waits for a successor after its agent has stopped. A server's upgrade includes a snapshot.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(120);
const TRIAL_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long downloads, WebSockets and TCP streams continue after the successor has taken over.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long the exit waits for in-flight requests. Most finish sooner; some never do.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lets the access log write its last lines.
const LOG_FLUSH_DELAY: Duration = Duration::from_millis(100);
/// systemd sets this variable if the output goes to the journal.
const JOURNAL_VARIABLE: &str = "JOURNAL_STREAM";

/// Why the process accepts no more connections.
enum End {
    /// With the connection to the successor, which closes it to end the drain.
    Replaced(UnixStream),
    /// With the connection of the client that waits for the stop.
    Stopped(Option<UnixStream>),
}

/// Runs the proxy process. Standard input is the link to its agent.
///
/// Not an `async fn`, whose code the calling crate would compile again after each of its changes.
pub fn run(config: Config) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(serve_and_drain(config))
}

async fn serve_and_drain(config: Config) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let link = AgentLink::connect(io::stdin().as_fd().try_clone_to_owned()?.into()).await?;
    let proxy = Arc::new(proxy_state(&config, &link.client)?);
    let mut listeners = PortListeners::new(Arc::clone(&proxy), config.state_dir.clone());
    let control = Control::new(config.run_dir.clone());
    let end = tokio::select! {
        end = serve(&config, link, &control, &proxy, &mut listeners) => end,
        _ = terminate.recv() => End::Stopped(None),
    };
    match end {
        End::Replaced(successor) => {
            drop(control);
            tokio::select! {
                _ = timeout(DRAIN_TIMEOUT, listeners.drain()) => {}
                _ = control::closed(successor) => {}
                _ = terminate.recv() => {}
            }
            let _ = timeout(CLOSE_TIMEOUT, listeners.close()).await;
        }
        End::Stopped(_waiter) => {
            let _ = timeout(CLOSE_TIMEOUT, listeners.close()).await;
            // A waiting successor now binds the ports itself.
            drop(control);
        }
    }
    if config.has_access_log {
        sleep(LOG_FLUSH_DELAY).await;
    }
    Ok(())
}

fn proxy_state(config: &Config, client: &Client) -> io::Result<ProxyState> {
    let mut proxy = ProxyState::new(client);
    proxy.trusted_proxies = TrustedProxies(config.trusted_proxies.clone());
    proxy.body_storage = BodyStorage::new(config.state_dir.clone());
    proxy.relay_ports = config.relay_ports;
    proxy.local_only.clone_from(&config.local_only);
    if config.has_access_log {
        proxy.log = Some(AccessLog::new(io::stdout(), &proxy.metrics)?);
    }
    proxy.backends.references.cluster_cidrs = config.cluster_cidr.iter().collect();
    let nodes = Nodes::new(client, &config.node_name, config.node_ips.iter().collect());
    proxy.backends.external_names = ExternalNames::new(config.cluster_dns, config.cluster_domain.clone(), nodes);
    Ok(proxy)
}

/// Follows the cluster while the agent runs, and then keeps the last routes until a successor takes over.
async fn serve(
    config: &Config,
    link: AgentLink,
    control: &Control,
    proxy: &ProxyState,
    listeners: &mut PortListeners,
) -> End {
    let client = link.client.clone();
    let heartbeat = client.watchdog().register(COMPONENT, STALL_TIMEOUT);
    let last_known = LastKnown::new(&config.data_dir);
    let mut requests = pin!(stream::repeat(()).then(|()| control.next_request(&proxy.metrics)).peekable());
    tokio::select! {
        () = follow_routes(config, &client, control, &heartbeat, proxy, &last_known, listeners) => {}
        () = link.run() => {}
        () = agent_link::follow_avoided_nodes(&client, |nodes| proxy.backends.set_avoided_nodes(nodes)) => {}
        _ = requests.as_mut().peek() => {}
    }
    if let Err(error) = release_output() {
        tracing::warn!(%error, "failed to release the agent's output");
    }
    last_known.flush().await;
    let mut deadline = Instant::now() + ORPHAN_TIMEOUT;
    while !listeners.sockets().is_empty() {
        match timeout_at(deadline.min(Instant::now() + TRIAL_POLL_INTERVAL), requests.next()).await {
            Ok(Some(Request::TakeOver(successor))) => match control.hand_over(&successor, &listeners.sockets()) {
                Ok(()) => return End::Replaced(successor),
                Err(error) => tracing::warn!(%error, "failed to hand the ports to the next ingress proxy"),
            },
            Ok(Some(Request::Stop(waiter))) => return End::Stopped(Some(waiter)),
            Err(_) if is_on_trial(config) => deadline = Instant::now() + ORPHAN_TIMEOUT,
            Err(_) if Instant::now() < deadline => {}
            Ok(None) | Err(_) => {
                tracing::warn!("no agent has taken over within {ORPHAN_TIMEOUT:?}; closing the ingress ports");
                break;
            }
        }
    }
    End::Stopped(None)
}

fn is_on_trial(config: &Config) -> bool {
    let lock = File::open(config.data_dir.join(TRIAL_LOCK_FILE));
    lock.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Keeps the agent's output only if it is a file or the journal. The reader of a pipe would wait for this process.
fn release_output() -> io::Result<()> {
    let is_log = |output: BorrowedFd<'_>| -> io::Result<bool> {
        let kind = File::from(output.try_clone_to_owned()?).metadata()?.file_type();
        Ok(kind.is_file() || kind.is_socket() && env::var_os(JOURNAL_VARIABLE).is_some())
    };
    let null = File::options().write(true).open("/dev/null")?;
    if !is_log(io::stdout().as_fd())? {
        dup2_stdout(&null)?;
    }
    if !is_log(io::stderr().as_fd())? {
        dup2_stderr(&null)?;
    }
    Ok(())
}
