//! The history that servers and nodes of earlier releases kept.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    compat::{HISTORY_ARCHIVE, history, objects, shell},
    wait::seconds,
};

use crate::{directory, read_json, releases_since};

#[test]
fn changes_events_and_logs_of_deleted_pods_are_kept() -> Result<()> {
    for release in releases_since("0.2.0") {
        // With the default ages, the recording would expire within days.
        let mut cluster = Cluster::start_with_server_flags("compat-history", &[], &["--history-max-age=36500d"])?;
        cluster.stop_server()?;
        shell::run(&cluster, &format!("rm -r m; tar -xzf {}", directory(release).join(HISTORY_ARCHIVE).display()))?;
        cluster.start_server()?;
        // The node joins again, because a recorded certificate would expire.
        fs::write(cluster.path("m/token"), shell::run(&cluster, "$MINIK8S token create")?)?;
        let host = cluster.network.host("compat-history", "a", "10.77.0.11")?;
        cluster.join("a --pod-history-max-age=36500d", host)?;

        let recorded = read_json(&cluster.path("responses.json"))?;
        let count = recorded["timeline"]["entries"].as_array().map_or(0, Vec::len);
        ensure!(count > 0 && recorded["log"] == "finished\n", "the record of {release} is incomplete");
        let mut current = cluster.wait("deleted pod's log", seconds(120), || history::query(&cluster).map(Some))?;
        // Controllers may have made changes since.
        if let Some(entries) = current["timeline"]["entries"].as_array_mut() {
            entries.truncate(count);
        }
        objects::ensure_kept(release, &recorded, &current)?;
    }
    Ok(())
}
