//! Lists the deleted pods that nodes remember, and reads their logs.

use admin_client::AdminClient;
use anyhow::{Context, Result, bail};
use api::{
    cluster_api::{
        history::{DeletedContainer, DeletedPod, NodeResults},
        paths,
    },
    meta::time::human_duration,
};
use client::request::with_query;
use jiff::Timestamp;
use reqwest::Method;
use utils::text::{count, escape};

use super::{Query, Selection, get, warn};
use crate::cli::{
    flags::{HistoryCommand, Output},
    output::{self, errln},
};

/// The first group of a UUID tells the pods of one name apart.
const SHORT_UID_DIGITS: usize = 8;

pub async fn list(admin: &AdminClient, selection: &Selection, format: &Output) -> Result<String> {
    let pods = find(admin, selection).await?;
    if matches!(format, Output::Json) {
        return Ok(serde_json::to_string_pretty(&pods)? + "\n");
    }
    if pods.items.is_empty() {
        errln!("No deleted pods found {selection}.");
        return Ok(String::new());
    }
    let now = Timestamp::now().as_second();
    let rows = pods.items.into_iter().map(|pod| {
        let containers: Vec<String> = pod.containers.iter().map(describe).collect();
        let deleted = format!("{} ago", human_duration((now - pod.deleted).max(0)));
        let uid = pod.uid.chars().take(SHORT_UID_DIGITS).collect();
        [pod.namespace, pod.name, uid, pod.node, deleted, containers.join(", ")].map(|cell| escape(&cell))
    });
    Ok(output::table(["NAMESPACE", "POD", "UID", "NODE", "DELETED", "CONTAINERS"], rows))
}

pub async fn log(admin: &AdminClient, selection: &Selection, flags: &HistoryCommand) -> Result<Vec<u8>> {
    let pods = find(admin, selection).await?.items;
    let uid = flags.uid.as_deref().unwrap_or_default();
    let Some(pod) = pods.iter().find(|pod| pod.uid.starts_with(uid)) else {
        if pods.is_empty() {
            bail!("no log is kept {selection}: see --deleted-pods, or use `kubectl logs` for a pod that exists");
        }
        bail!("--uid: no deleted pod with UID {uid} found {selection}: see --deleted-pods");
    };
    if pod.name != selection.name || pods.len() > 1 {
        errln!("Found {}, using {} ({})", count(pods.len(), "deleted pod"), pod.name, pod.uid);
    }
    let mut query = vec![
        ("namespace", pod.namespace.clone()),
        ("node", pod.node.clone()),
        ("uid", pod.uid.clone()),
        ("container", container(pod, flags.container.as_deref())?.to_owned()),
        ("previous", flags.previous.to_string()),
        ("timestamps", flags.timestamps.to_string()),
    ];
    query.extend(flags.tail.map(|lines| ("tailLines", lines.to_string())));
    let url = with_query(paths::HISTORY_LOG.to_owned(), &query);
    Ok(admin.fetch(Method::GET, &url, &format!("read the log of pod {}", pod.name)).await?)
}

async fn find(admin: &AdminClient, selection: &Selection) -> Result<NodeResults<DeletedPod>> {
    let mut query = Query::new();
    if !selection.namespace.is_empty() {
        query.push(("namespace", selection.namespace.clone()));
    }
    match selection.kind.as_str() {
        "" | "Node" => {}
        "Pod" => query.push(("name", selection.name.clone())),
        kind => query.push(("workload", format!("{kind}/{}", selection.name))),
    }
    let mut pods: NodeResults<DeletedPod> = get(admin, paths::HISTORY_PODS, &query).await?;
    pods.items.retain(|pod| selection.kind != "Node" || pod.node == selection.name);
    warn(&pods.warnings);
    Ok(pods)
}

fn container<'a>(pod: &'a DeletedPod, requested: Option<&str>) -> Result<&'a str> {
    let names: Vec<&str> = pod.containers.iter().map(|container| container.name.as_str()).collect();
    let chosen = match (requested, names.as_slice()) {
        (None, [only]) => Some(only),
        _ => names.iter().find(|name| Some(**name) == requested),
    };
    chosen.copied().with_context(|| format!("set -c to a container of pod {}: {}", pod.name, names.join(", ")))
}

fn describe(DeletedContainer { name, exit_code, reason, .. }: &DeletedContainer) -> String {
    match exit_code {
        Some(code) if *code != 0 => format!("{name} ({reason}:{code})"),
        _ => name.clone(),
    }
}
