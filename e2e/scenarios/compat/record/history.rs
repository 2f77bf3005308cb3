//! Records the history of a server and of a node.

use std::fs;

use anyhow::Result;
use e2e::{
    Cluster,
    compat::{HISTORY_ARCHIVE, history, shell},
    wait::seconds,
};

use super::Release;

/// Arguments of kubectl. They cause each action, each operation on a field, a redacted value and Events.
const CHANGES: [&str; 8] = [
    "create namespace shop",
    "create configmap settings --from-literal=mode=fast --from-literal=removed=1",
    r#"patch configmap settings -p {"data":{"mode":"turbo","removed":null,"added":"1"}}"#,
    "create secret generic password --from-literal=key=first",
    r#"patch secret password -p {"stringData":{"key":"second"}} --as=ann --as-group=system:masters"#,
    "create job report --image=busybox:latest -- echo finished",
    "wait job report --for=condition=Complete --timeout=180s",
    "delete job report --cascade=foreground",
];

pub fn record(release: &Release) -> Result<()> {
    let mut cluster = Cluster::start_binary("record-history", &["a"], release.binary.clone(), &[])?;
    for change in CHANGES {
        let args: Vec<&str> = ["-n", "shop"].into_iter().chain(change.split(' ')).collect();
        cluster.kubectl(&args)?;
    }
    let responses = cluster.wait("deleted pod's log", seconds(60), || history::query(&cluster).map(Some))?;
    fs::write(cluster.path("responses.json"), responses.to_string())?;
    cluster.stop_agent(0)?;
    cluster.stop_server()?;
    // The archive needs the file, and not a link to it.
    shell::run(&cluster, "cp a/agent/secret node-secret; mv node-secret a/agent/secret")?;
    release.pack(&cluster, HISTORY_ARCHIVE, "m a/agent/history a/agent/secret responses.json")?;
    println!("recorded the history");
    Ok(())
}
