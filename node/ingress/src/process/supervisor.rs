//! Runs in the agent: starts the proxy process once the node needs it, and again if it exits.

use std::{
    env, io,
    os::{fd::OwnedFd, unix::net::UnixStream},
    sync::Arc,
    time::{Duration, Instant},
};

use client::Heartbeat;
use futures_util::future::BoxFuture;
use ingress_config::is_served;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use shared::{
    ingress_proxy::{self, SUBCOMMAND, Supervision},
    views::service::Service,
};
use tokio::{process::Command, time::sleep};
use utils::{Backoff, isolation};

use super::{JOURNAL_VARIABLE, agent_link, control};
use crate::{
    Changes, DEBOUNCE, gateway_services, own_node_cache, routing::last_known::LastKnown, telemetry::taken_ports,
};

/// Others may hold the join token or other credentials.
const INHERITED_VARIABLES: [&str; 7] =
    ["MINIK8S_LOG", "RUST_BACKTRACE", "SSL_CERT_DIR", "SSL_CERT_FILE", "TZ", JOURNAL_VARIABLE, isolation::VARIABLE];
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Runs until dropped, which leaves the process waiting for a successor.
pub fn supervise(supervision: Arc<Supervision>, heartbeat: Arc<Heartbeat>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        heartbeat.while_waiting(wait_until_needed(&supervision)).await;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let started = Instant::now();
            match spawn(&supervision) {
                Ok(link) => {
                    let avoided_nodes = supervision.avoided_nodes.clone();
                    agent_link::serve(link, supervision.client.clone(), Arc::clone(&heartbeat), avoided_nodes).await;
                }
                Err(error) => tracing::error!(%error, "failed to start the ingress proxy; retrying"),
            }
            if started.elapsed() > BACKOFF_MAX {
                backoff.reset();
            }
            backoff.sleep().await;
        }
    })
}

/// Waits until there are routes to serve, or the ports, state or annotation of an earlier process to clear.
async fn wait_until_needed(supervision: &Supervision) {
    let Supervision { client, config, .. } = supervision;
    if ingress_proxy::control::is_served(&config.run_dir).await {
        return;
    }
    let saved = LastKnown::new(&config.data_dir).load().await;
    if saved.is_some_and(|state| !state.ingresses.is_empty() || state.gateway_objects.is_some()) {
        return;
    }
    let own_node = own_node_cache(client, config);
    let mut changes = Changes::subscribe(client, &own_node);
    loop {
        changes.skip();
        let classes = client.cache::<IngressClass>().list();
        if client.cache::<Ingress>().list().iter().any(|ingress| is_served(ingress, &classes))
            || !gateway_services(&client.cache::<Service>()).is_empty()
            || own_node.list().iter().any(|node| taken_ports::is_annotated(node))
        {
            return;
        }
        changes.next().await;
        sleep(DEBOUNCE).await;
    }
}

/// Starts the process, and returns the link to it.
fn spawn(supervision: &Supervision) -> io::Result<tokio::net::UnixStream> {
    let (agent_end, proxy_end) = UnixStream::pair()?;
    let mut child = Command::new(&supervision.program)
        .arg0("minik8s")
        .args([SUBCOMMAND, &serde_json::to_string(&supervision.config)?])
        .env_clear()
        .envs(INHERITED_VARIABLES.into_iter().filter_map(|name| Some((name, env::var_os(name)?))))
        .current_dir("/")
        .stdin(OwnedFd::from(proxy_end))
        .spawn()?;
    tokio::spawn(async move {
        if let Ok(status) = child.wait().await
            && !status.success()
        {
            tracing::warn!(%status, "the ingress proxy has exited");
        }
    });
    control::into_async(agent_end)
}
