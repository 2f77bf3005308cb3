//! `minik8s status`: lists the cluster's machines.

mod upgrade;
mod versions;
mod vips;

use std::time::Duration;

use admin_client::AdminClient;
use anyhow::{Result, bail};
use api::cluster_api::{ClusterStatus, Datastore, cluster_settings::SettingsStatus};
use netdata::Dual;
use operations::{
    settings,
    status::{fetch_status, is_external, problems, text},
};
use reqwest::Method;
use serde_json::Value;
use tokio::time::timeout;
use utils::text::escape;

use crate::{
    cli::{
        cluster_choice::{self, Effect, Order},
        flags::{Networks, RunningServer},
        output::{self, errln, out, outln},
    },
    wiring::{identity, join, vip},
};

/// A consistent read that shows whether the cluster has any node.
const ONE_NODE: &str = "/api/v1/nodes?limit=1";
/// Served without a read barrier, so also without quorum.
const CACHED_NODES: &str = "/api/v1/nodes?resourceVersion=0";
/// How long `--json` waits for the nodes before it prints the status without them.
const NODES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `--json` waits for a consistent read. It spans an election.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the nodes that are machines. `is_current` says whether a consistent read has just succeeded.
async fn fetch_nodes(server: &AdminClient, is_current: bool) -> Result<Vec<Value>> {
    let list: Value = server.request_json(Method::GET, CACHED_NODES, "list nodes").await?;
    let nodes = list["items"].as_array().into_iter().flatten();
    Ok(nodes.filter_map(|node| versions::summarize(node, is_current)).collect())
}

/// Fails without a quorum.
async fn has_nodes(server: &AdminClient) -> reporting::Result<bool> {
    let page: Value = server.request_json(Method::GET, ONE_NODE, "list nodes").await?;
    Ok(page["items"].as_array().is_none_or(|items| !items.is_empty()))
}

/// Prints the full status as JSON.
pub async fn status_as_json(server: RunningServer) -> Result<()> {
    let admin = cluster_choice::choose(&server.selection(), Order::ServerThenKubectl, Effect::Read)?;
    let mut message: Value = fetch_status(&admin).await?;
    let status: ClusterStatus = serde_json::from_value(message.clone())?;
    let is_current = status.has_leader() && matches!(timeout(QUORUM_TIMEOUT, has_nodes(&admin)).await, Ok(Ok(_)));
    if let Ok(Ok(nodes)) = timeout(NODES_TIMEOUT, fetch_nodes(&admin, is_current)).await {
        message["nodes"] = nodes.into();
    }
    let (settings, warning) = settings::fetch_for_status(&admin, &status).await;
    if let Some(settings) = settings {
        message["settings"] = serde_json::to_value(settings)?;
    }
    if let Some(warning) = warning {
        errln!("warning: {warning}");
    }
    output::json(&message)
}

pub async fn status(server: RunningServer) -> Result<()> {
    let data_dir = server.cluster.data_dir();
    let admin = cluster_choice::choose(&server.selection(), Order::ServerThenKubectl, Effect::Read)?;
    let mut status: ClusterStatus = fetch_status(&admin).await?;
    let consistent_read = has_nodes(&admin).await;
    // The read waits for an election, and a server notices the loss of its leader only after an election timeout.
    if consistent_read.is_ok() != status.has_leader() {
        status = fetch_status(&admin).await?;
    }
    let (settings, warning) = settings::fetch_for_status(&admin, &status).await;
    // Further machines are set up as this one was.
    let program = if identity::is_installed(&data_dir) { "sudo sh install.sh" } else { "minik8s" };
    let settings = settings.unwrap_or_default();
    out!("{}{}", table(&status), warnings(&status, &settings, program, &join::token_file(&data_dir)));
    if let Some(warning) = warning {
        errln!("warning: {warning}");
    }
    let nodes = fetch_nodes(&admin, consistent_read.is_ok()).await?;
    out!("{}", versions::describe(&status, &nodes));
    if let Some(progress) = &status.upgrade {
        out!("{}", upgrade::describe(progress));
    }
    // Scripts that wait for a server rely on the exit code.
    match consistent_read {
        Ok(true) => {}
        Ok(false) => outln!(
            "the cluster has no nodes to run pods: start a server with `{program} server --node`, or join one with \
             `{program} agent`"
        ),
        // The server's own message refers to this command.
        Err(_) if !status.has_leader() && !is_external(&status) => {
            bail!("the cluster has no leader, so API requests fail and the state of the nodes is unknown");
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Formats one line per problem, followed by the command that adds a server.
fn warnings(status: &ClusterStatus, settings: &SettingsStatus, program: &str, token_file: &str) -> String {
    let mut lines = vips::describe(status);
    lines.extend(status.datastore.as_ref().map(describe_datastore));
    if status.quota_bytes > 0 {
        let used = utils::text::fractional_size(status.used_bytes());
        lines.push(escape(&format!("Store: {used} of {}", status.describe_quota())));
    }
    lines.extend(doctor::diagnose_status(status, settings).summary.iter().map(|line| escape(line)));
    lines.extend(problems(status, settings));
    let leader = status.members.iter().find(|member| member.id == status.leader);
    if let Some(leader) = leader
        && let Some(url) = leader.url.as_deref()
    {
        // A joining server gets the cluster's settings, but not those that are left to each server.
        let server = if settings.version > 0 && settings.undecided.is_empty() {
            format!("{program} server")
        } else {
            format!("{program} server{}{}", networks(status), vip::flag(Dual::from_values(vips::of_member(leader))))
        };
        let server = if is_external(status) { format!("{server} DATASTORE-FLAGS") } else { server };
        let url = vips::url(leader).unwrap_or_else(|| url.to_owned());
        lines.push(format!("add a server:  {}", join::command(&server, &url, token_file)));
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn describe_datastore(datastore: &Datastore) -> String {
    let endpoints = escape(&datastore.endpoints.join(","));
    let connected = escape(datastore.connected_to.as_deref().unwrap_or("none of them"));
    format!("datastore: etcd at {endpoints}, connected to {connected}")
}

/// Formats the network flags that an additional server needs.
fn networks(status: &ClusterStatus) -> String {
    let Some(flags) = &status.networks else { return String::new() };
    let networks = Networks {
        cluster_cidr: flags.cluster_cidr.clone(),
        service_cidr: flags.service_cidr.clone(),
        cluster_dns: flags.cluster_dns,
        cluster_domain: flags.cluster_domain.clone(),
        service_node_port_range: flags.service_node_port_range.parse().unwrap_or_default(),
        load_balancer_pool: flags.load_balancer_pool.split(',').filter_map(|range| range.parse().ok()).collect(),
    };
    let disabled = api::components::Disabled::parse(&flags.disabled_components);
    networks.non_default_flags() + &join::flags_without_node(disabled)
}

/// Formats a table with one row per server.
fn table(status: &ClusterStatus) -> String {
    let mut rows = Vec::new();
    for member in &status.members {
        let role = match (member.id == status.leader, member.voter) {
            (true, _) => "leader",
            (false, _) if is_external(status) => "follower",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let reachable = match member.reachable.or(member.responding) {
            Some(true) => "yes",
            Some(false) => "no",
            None => "?",
        };
        rows.push([
            text(member.name.as_deref()),
            text(member.url.as_deref()),
            role.to_owned(),
            reachable.to_owned(),
            escape(&member.id),
            text(member.version.as_deref()),
        ]);
    }
    output::table(["NAME", "ADDRESS", "ROLE", "REACHABLE", "ID", "VERSION"], rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    pub fn decode(status: Value) -> ClusterStatus {
        serde_json::from_value(status).expect("a status")
    }

    #[test]
    fn table_has_one_row_per_server() {
        let status = json!({"leader": "01", "members": [
            {"id": "01", "name": "a", "url": "https://10.0.0.1:6443", "voter": true, "reachable": true, "version": "1"},
            {"id": "0f", "name": null, "url": null, "voter": false, "reachable": false},
        ]});
        assert_eq!(
            table(&decode(status)),
            "NAME   ADDRESS                 ROLE      REACHABLE   ID   VERSION\na      https://10.0.0.1:6443   leader    yes         01   1\n?      ?                       learner   no          0f   ?\n"
        );
    }

    #[test]
    fn join_command_repeats_non_default_networks() {
        let status = |cidr: &str| json!({"networks": {"clusterCIDR": cidr, "serviceCIDR": "10.96.0.0/16", "clusterDNS": "10.96.0.10"}});
        assert_eq!(networks(&decode(status("10.244.0.0/16"))), "");
        assert_eq!(networks(&decode(status("10.1.0.0/16"))), " --cluster-cidr 10.1.0.0/16");
        let mut pooled = status("10.244.0.0/16");
        pooled["networks"]["loadBalancerPool"] = "10.0.0.7-10.0.0.9,fd77::1".into();
        assert_eq!(networks(&decode(pooled)), " --load-balancer-pool 10.0.0.7-10.0.0.9,fd77::1");
    }

    #[test]
    fn table_shows_who_responds_without_a_leader() {
        let members = json!([{"id": "1", "responding": true}, {"id": "2", "responding": false}]);
        let text = table(&decode(json!({"leader": "0", "members": members})));
        assert_eq!(
            Vec::from_iter(text.lines().filter_map(|row| row.split_whitespace().nth(3))),
            ["REACHABLE", "yes", "no"]
        );
    }

    #[test]
    fn adopted_settings_replace_the_flags_of_the_join_command_and_report_differences() {
        let networks = json!({"clusterCIDR": "10.1.0.0/16", "serviceCIDR": "10.96.0.0/16", "clusterDNS": "10.96.0.10"});
        let status =
            decode(json!({"leader": "1", "members": [{"id": "1", "url": "https://h1:1"}], "networks": networks}));
        let text = |settings: Value| warnings(&status, &serde_json::from_value(settings).unwrap(), "minik8s", "FILE");
        assert!(text(json!({})).contains("minik8s server --cluster-cidr 10.1.0.0/16 --join"));
        assert!(text(json!({"version": 1})).contains("minik8s server --join"));
        let adopted = text(json!({"version": 1, "undecided": {"acme-email": {"a": {"texts": ["x"]}, "b": null}}}));
        for expected in
            ["ERROR: The servers differ in acme-email", "(default) on b; x on a", "minik8s settings adopt SERVER"]
        {
            assert!(adopted.contains(expected), "{expected}: {adopted}");
        }
    }

    #[test]
    fn warns_about_unhealthy_clusters() {
        let member = |id: u64, voter: bool, reachable: Value| json!({"id": id.to_string(), "name": format!("s{id}"), "url": format!("https://h{id}:1"), "voter": voter, "reachable": reachable});
        let warnings_for = |leader: &str, members: Value| {
            warnings(
                &decode(json!({"leader": leader, "members": members, "alarms": []})),
                &SettingsStatus::default(),
                "minik8s",
                "/d/server-token here",
            )
        };
        let join_line =
            "add a server:  minik8s server --join https://h1:1 --token TOKEN  (TOKEN is in /d/server-token here)\n";
        let first = member(1, true, true.into());
        assert_eq!(warnings_for("1", json!([first])), join_line);
        let two_members = warnings_for("1", json!([first, member(2, true, false.into())]));
        for expected in [
            "s2 is unreachable",
            "https://h2:1",
            "with 2 voting servers none can fail, the same as with 1; with 3, any 1 can fail\n",
            join_line,
        ] {
            assert!(two_members.contains(expected), "{expected}: {two_members}");
        }
        let stalled = json!({"leader": "1", "members": [first], "alarms": [],
            "stalled": [{"component": "cache/pods", "seconds": 300, "restarts": 1}]});
        let stalled = warnings(&decode(stalled), &SettingsStatus::default(), "minik8s", "/d/server-token here");
        assert!(stalled.starts_with("cache/pods on this server has been stalled for 300 s"), "{stalled}");
        let unknown = warnings_for("1", json!([member(1, true, Value::Null), member(2, false, Value::Null)]));
        assert!(
            unknown.starts_with("server reachability is unknown") && !unknown.contains("voting servers"),
            "{unknown}"
        );
        let four_members: Vec<Value> = (1..5).map(|id| member(id, true, true.into())).collect();
        assert!(
            warnings_for("1", json!(four_members))
                .contains("with 4 voting servers only 1 can fail, the same as with 3; with 5, any 2 can fail\n")
        );
        assert!(warnings_for("00", json!([first])).starts_with("no leader"));
    }
}
