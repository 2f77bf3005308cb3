//! Cluster DNS while the agent restarts.

use std::{
    fs::File,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use anyhow::{Result, ensure};
use e2e::{Cluster, host::Host, objects::web_server, wait::seconds};

#[test]
fn restart_and_crash_of_the_agent_fail_no_lookup() -> Result<()> {
    let mut cluster = Cluster::start("dnsrestart", &["a"])?;
    cluster.create(&web_server("a"))?;
    let service_ip = cluster.kubectl(&["get", "service", "web", "-o=jsonpath={.spec.clusterIP}"])?;
    let host = cluster.workers[0].host.clone();
    cluster.wait("the Service's name", seconds(60), || resolve(&host, &service_ip).map(Some))?;
    let first = wait_for_standby(&cluster, None)?;

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| -> Result<()> {
        let lookups = scope.spawn(|| -> Result<()> {
            while !is_done.load(Ordering::Relaxed) {
                resolve(&host, &service_ip)?;
            }
            Ok(())
        });
        let mut restart = || -> Result<()> {
            cluster.stop_agent(0)?;
            resolve(&host, &service_ip)?;
            cluster.start_agent(0)?;
            wait_for_standby(&cluster, Some(first))?;
            resolve(&host, &service_ip)
        };
        let restarted = restart();
        is_done.store(true, Ordering::Relaxed);
        restarted.and(lookups.join().expect("the lookups do not panic"))
    })?;

    cluster.kill_agent(0)?;
    resolve(&host, &service_ip)?;

    // An agent of 0.3.0 opens the lock, and then binds the address itself.
    File::open(cluster.path("a-run/agent.lock"))?;
    cluster.wait("the release of the address", seconds(30), || {
        Ok(host.sh("ss -Hltun 'sport = :10053'")?.trim().is_empty().then_some(()))
    })
}

/// Looks up the Service over UDP and TCP, without a retry.
fn resolve(host: &Host, service_ip: &str) -> Result<()> {
    for transport in ["+notcp", "+tcp"] {
        let answer =
            host.sh(&format!("dig +short +time=20 +tries=1 {transport} @10.96.0.10 web.default.svc.cluster.local"))?;
        ensure!(answer.trim() == service_ip, "with {transport}, DNS answers {answer:?}");
    }
    Ok(())
}

/// Waits until the node has one standby process, which is not `previous`.
fn wait_for_standby(cluster: &Cluster, previous: Option<u32>) -> Result<u32> {
    cluster.wait("a new standby process", seconds(60), || {
        let pids = cluster.pids_named(0, "minik8s-dns")?;
        Ok(pids.first().copied().filter(|pid| pids.len() == 1 && Some(*pid) != previous))
    })
}
