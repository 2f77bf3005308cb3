//! Broken Services and Ingresses show their cause. These checks use the cluster and pods of the `trace` test.

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::json;

use super::netns::{Netns, pod, service};

pub fn trace_resolves_names_and_explains_missing_endpoints(cluster: &Cluster) -> Result<()> {
    let (mut misnamed, mut shadow) = (service("misnamed", "far"), service("both", "nobody"));
    misnamed["spec"]["ports"][0]["targetPort"] = "http".into();
    shadow["metadata"]["namespace"] = "svc".into();
    let mut unscheduled = pod("default", "unready", "");
    unscheduled["spec"]["nodeSelector"] = json!({"no": "node"});
    cluster.kubectl(&["create", "namespace", "svc"])?;
    cluster.kubectl(&["create", "deployment", "front", "--image=busybox", "--", "sleep", "86400"])?;
    cluster.create(&[misnamed, shadow, unscheduled, service("unready", "unready")])?;
    for (from, to, expected) in [
        ("pod/client", "svc/plain:80", "nothing blocks"),
        ("default/client", "plain:80", "which is service default/plain"),
        ("a", "plain.default.svc.cluster.local.:80", "which is service default/plain"),
        ("deploy/front", "pod/far:8080", "nothing blocks"),
        ("deploy/default/none", "plain:80", "Deployment default/none not found"),
        ("a", "none.default:80", "node none.default not found, nor Service default/none"),
        // NAMESPACE/NAME takes precedence over KIND/NAME.
        ("pod/client", "svc/both:80", "its selector app=nobody matches no pod in namespace svc"),
        ("pod/client", "misnamed:80", "its targetPort \"http\" names no tcp port"),
        ("pod/client", "unready:80", "0 of 1 pods are ready (pod unready: Unschedulable)"),
    ] {
        cluster.wait(&format!("{expected:?} for {from} to {to}"), seconds(30), || {
            let mut command = cluster.client_host.command(&cluster.binary.display().to_string());
            let output = command.args(["trace", from, to, "--kubeconfig"]).arg(cluster.kubeconfig()).output()?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(text.contains(expected), "{text}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

pub fn ingress_reports_missing_objects_and_taken_ports(cluster: &Cluster) -> Result<()> {
    let other_process = Netns::host("a", &cluster.workers[0].host)?;
    other_process.serve(80)?;
    load_balancer_leaves_a_program_its_port(cluster, &other_process)?;
    let wait_for_addresses = |expected: [bool; 2]| {
        cluster.wait(&format!("nodes a and b to be published as {expected:?}"), seconds(60), || {
            let status = cluster.get("ingress web")?[0]["status"].to_string();
            Ok(cluster.workers.iter().map(|node| status.contains(&node.host.address)).eq(expected).then_some(()))
        })
    };
    cluster.kubectl(&["create", "ingress", "web", "--rule=web.test/*=plain:81"])?;
    cluster.kubectl(&["create", "ingress", "foreign", "--class=traefik", "--rule=foreign.test/*=plain:80"])?;
    wait_for_addresses([false, true])?;
    cluster.wait_for_events("web", "PortTaken")?;
    drop(other_process);
    // Any change makes the node try the port again at once.
    cluster.kubectl(&["label", "ingress/web", "changed=true"])?;
    wait_for_addresses([true, true])?;

    cluster.kubectl(&["create", "ingress", "secure", "--rule=secure.test/*=plain:80,tls=none"])?;
    cluster.wait_for_events("foreign", "IngressClassNotFound")?;
    cluster.wait_for_events("web", "ServicePortNotFound")?;
    cluster.kubectl(&["delete", "service", "plain"])?;
    cluster.wait_for_events("web", "ServiceNotFound")?;
    for name in ["a", "b", "secure"] {
        let events = cluster.wait_for_events(name, "InvalidCertificate")?;
        ensure!(events.len() == 1, "{events:?}");
    }
    Ok(())
}

fn load_balancer_leaves_a_program_its_port(cluster: &Cluster, program_on_a: &Netns) -> Result<()> {
    program_on_a.serve(2022)?;
    cluster.kubectl(&["create", "service", "loadbalancer", "git", "--tcp=2022"])?;
    cluster.wait_for_events("git", "SyncLoadBalancerFailed")?;
    cluster.wait("only node b to be published", seconds(60), || {
        let status = cluster.get("service git")?[0]["status"]["loadBalancer"].to_string();
        Ok(cluster.workers.iter().map(|node| status.contains(&node.host.address)).eq([false, true]).then_some(()))
    })?;
    cluster.kubectl(&["delete", "service", "git"]).map(drop)
}
