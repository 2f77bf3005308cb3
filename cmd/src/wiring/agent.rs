//! Builds and starts a node: that of `minik8s agent`, or the embedded one of `server --node` and `dev`.

mod interface;

use std::{
    future::poll_fn,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    pin::pin,
    sync::LazyLock,
    time::Duration,
};

use anyhow::{Context, Result};
use api::cluster_api::NodeNetwork;
use machine::version::VERSION;
use netdata::Family;
use node::registration::node_status::RegistrationState;
use reporting::one_line;
use tokio::runtime::{Builder, Runtime};

use super::sd_watchdog;
use crate::cli::{flags, output::outln};

/// How long to wait for the node to become Ready before printing the reason.
const NOT_READY_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Delay between attempts to start an embedded node.
const START_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The threads of a node that shares its process with a server, so that neither can block the other.
static EMBEDDED_RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.thread_name("node").on_thread_park(crate::allocator::purge::flush_cache_if_due).enable_all();
    builder.build().expect("the process can start threads")
});

/// Starts a node, and puts it under the systemd watchdog.
pub async fn start_node(config: node::Config) -> Result<node::Agent, node::Error> {
    let runtime = config.local_server.is_some().then(|| EMBEDDED_RUNTIME.handle());
    let mut start = Box::pin(node::Agent::start(config, ingress::supervise));
    let agent = poll_fn(|context| {
        // Tasks, timers and sockets belong to the runtime that is entered when they are created.
        let _entered = runtime.map(|runtime| runtime.enter());
        start.as_mut().poll(context)
    })
    .await?;
    sd_watchdog::set_node_check(agent.liveness_check());
    Ok(agent)
}

/// Reports a restart caused by a change of the machine's IP address.
pub fn report_ip_change(new_ip: IpAddr) {
    outln!("this machine's IP address changed to {new_ip}; restarting");
}

/// Completes the config of a node that runs in the same process as `server`.
pub fn embedded_config(server: &apiserver::Server, config: node::Config) -> node::Config {
    let url = format!("https://{}", local_address(server.address(), Family::of(server.advertised_address())));
    let advertised_server = Some(SocketAddr::new(server.advertised_address(), server.address().port()));
    node::Config { local_server: Some(url), advertised_server, token: Some(server.local_node_token()), ..config }
}

/// Starts the embedded node, retrying forever. The server must keep running without it, because it counts towards
/// quorum.
pub async fn start_embedded(node: &node::Config) -> node::Agent {
    let mut last_reported = String::new();
    loop {
        let error = match start_node(node.clone()).await {
            Ok(agent) => return agent,
            Err(error) => one_line(&anyhow::Error::from(error)),
        };
        // Log each distinct error once.
        if error != last_reported {
            tracing::error!(error, "failed to start node {}; the server keeps running and will retry", node.node_name);
            last_reported = error;
        }
        tokio::time::sleep(START_RETRY_INTERVAL).await;
    }
}

/// Checks, before the server starts, that the embedded node does not conflict with other nodes on this machine.
pub async fn check_conflicts(node: &node::Config, networks: &flags::Networks) -> Result<()> {
    Ok(node::network::check_conflicts(node, &cluster(networks)).await?)
}

/// Runs the embedded node's preflight checks before the server starts listening on `bind`.
pub async fn check(node: &node::Config, bind: SocketAddr, networks: &flags::Networks) -> Result<()> {
    let node = node::Config {
        local_server: Some(format!("https://{}", local_address(bind, networks.primary_family()))),
        ..node.clone()
    };
    node::Agent::check(&node, &cluster(networks)).await.context("cannot run a node on this server")
}

fn cluster(networks: &flags::Networks) -> NodeNetwork {
    NodeNetwork {
        cluster_cidr: networks.cluster_cidr.clone(),
        service_cidr: networks.service_cidr.clone(),
        cluster_dns: networks.cluster_dns,
        cluster_domain: networks.cluster_domain.clone(),
    }
}

/// Returns the address at which this machine reaches a server that listens on `address`: for a wildcard address, the
/// loopback address of `family`. The embedded node detects its own IP in the family of the result.
fn local_address(mut address: SocketAddr, family: Family) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(match family {
            Family::V4 => Ipv4Addr::LOCALHOST.into(),
            Family::V6 => Ipv6Addr::LOCALHOST.into(),
        });
    }
    address
}

/// Waits for `end`, printing the node's progress and running `background` meanwhile.
pub async fn report_progress_until<T>(
    agent: &node::Agent,
    name: &str,
    background: impl Future<Output = ()>,
    end: impl Future<Output = T>,
) -> T {
    let mut end = pin!(end);
    tokio::select! {
        result = &mut end => return result,
        ((), ()) = async { tokio::join!(report_progress(agent, name), background) } => {}
    }
    end.await
}

/// Prints when the node has joined and when it is Ready, and until then why it is not.
async fn report_progress(agent: &node::Agent, name: &str) {
    let mut state = agent.registration();
    if state.wait_for(|state| *state != RegistrationState::Unregistered).await.is_err() {
        return;
    }
    outln!("node {name} has joined the cluster of {}", agent.server().unwrap_or_default());
    let mut last_reported = String::new();
    loop {
        let ready = state.wait_for(|state| *state == RegistrationState::Ready);
        match tokio::time::timeout(NOT_READY_REPORT_INTERVAL, ready).await.map(|ready| ready.is_ok()) {
            Ok(true) => return outln!("node {name} is Ready"),
            // The agent has stopped.
            Ok(false) => return,
            Err(_) => {}
        }
        if let RegistrationState::NotReady(reason) = &*state.borrow()
            && *reason != last_reported
        {
            outln!("node {name} is not Ready yet: {reason}");
            last_reported.clone_from(reason);
        }
    }
}

/// Builds the node config from the flags that `agent`, `server` and `dev` share. The caller adds the servers to join.
pub fn config(data_dir: PathBuf, flags: flags::Node) -> Result<node::Config> {
    let node_name = match (flags.node_name, node::registration::bootstrap::stored_node_name(&data_dir)) {
        (Some(name), _) => name,
        // Pods and volumes are bound to this name, even if the host name has changed since.
        (None, Ok(Some(name))) => name,
        // Ignore a read error here: the agent reads the stored name again when it joins, and reports the error then.
        (None, Ok(None) | Err(_)) => hostname().context("cannot read the host name: set --node-name")?,
    };
    // Make the CNI plugin directories absolute, because `uninstall` also runs the plugins, from another working
    // directory.
    let bin = flags.cni.cni_bin.iter().map(std::path::absolute).collect::<Result<_, _>>().context("--cni-bin")?;
    let node_ips = match &flags.node_interface {
        Some(name) => {
            Some(interface::node_ips(name, flags.node_ip).with_context(|| format!("--node-interface {name}"))?)
        }
        None => flags.node_ip,
    };
    Ok(node::Config {
        version: Some(VERSION),
        server_urls: Vec::new(),
        local_server: None,
        advertised_server: None,
        token: None,
        data_dir,
        run_dir: flags.run.run_dir,
        node_name,
        node_ips,
        external_ips: flags.node_external_ip,
        eviction: flags.resources.config()?,
        port: flags.kubelet_port,
        labels: flags.node_label,
        taints: flags.node_taint,
        registries: flags.registries,
        images: flags.images.settings()?,
        unsafe_sysctls: flags.allowed_unsafe_sysctls,
        disable_default_seccomp: !flags.seccomp_default,
        max_container_restart_period: flags.max_container_restart_period,
        runtime_handlers: flags.runtime_handler,
        cgroups: flags.cgroups.settings(),
        pod_manifests: flags.pod_manifest_path,
        log_rotation: flags.storage.log_rotation(),
        pod_history: flags.storage.pod_history(),
        local_storage_path: flags.storage.default_local_storage_path,
        ingress_addresses: flags.ingress.ingress_addresses,
        trusted_proxies: flags.ingress.ingress_trusted_proxies,
        access_log_enabled: flags.ingress.ingress_access_log,
        network: flags.pod_network.into(),
        dev: node::dev::Settings::of_worker(),
        cni: flags.cni.cni_conf.map(|conf| netdata::podnet::cni::Dirs { conf, bin }),
        wireguard: flags.encryption.wireguard,
        wireguard_port: flags.encryption.wireguard_port,
        startup_events: Vec::new(),
    })
}

fn hostname() -> Result<String> {
    Ok(hostname_to_node_name(&std::fs::read_to_string("/proc/sys/kernel/hostname")?))
}

/// Converts a host name to a node name, which must not contain capitals or `_`.
fn hostname_to_node_name(host_name: &str) -> String {
    host_name.trim().to_lowercase().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_become_valid_node_names() {
        for (host_name, node) in [("node-a\n", "node-a"), ("Annes_PC", "annes-pc"), ("a.example.org", "a.example.org")]
        {
            assert_eq!(flags::node_name(&hostname_to_node_name(host_name)).as_deref(), Ok(node));
        }
    }
}
