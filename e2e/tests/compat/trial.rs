//! The upgrade's record and the updater's journal, as earlier releases hand them over to a new binary.

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    compat::{TRIAL_ARCHIVE, objects, shell},
    wait::seconds,
};

use crate::{directory, read_json, releases_since};

/// A server ignores a record or a journal that it cannot decode, so a successful start shows nothing.
#[test]
fn interrupted_trial_is_reported_and_the_upgrade_is_kept() -> Result<()> {
    let mut cluster = Cluster::start("compat-trial", &[])?;
    let journal_file = cluster.path("m/updater/journal.json");
    for release in releases_since("0.2.0") {
        cluster.stop_server()?;
        shell::run(&cluster, &format!("rm -r m; tar -xzf {}", directory(release).join(TRIAL_ARCHIVE).display()))?;
        let recorded = read_json(&cluster.path("status.json"))?;
        let journal = read_json(&journal_file)?;
        let parts = [&recorded["upgrade"], &journal["trial"], &journal["replacement"]];
        ensure!(parts.iter().all(|part| part.is_object()), "the record of {release} is incomplete");

        cluster.start_server()?;
        let status = cluster.wait("report of the failed trial", seconds(60), || {
            let status = objects::get(&cluster, "/minik8s/v1/upgrade")?;
            Ok((status["machines"][0]["report"]["state"] == "Failed").then_some(status))
        })?;
        assert_eq!(status["machines"][0]["report"]["order"], journal["trial"]["order"], "{release}");
        assert_eq!(status["upgrade"]["phase"], "Upgrading", "{release}");
        assert_eq!(status["upgrade"]["turns"][0], recorded["machines"][0]["id"], "{release}");
        for field in ["id", "attempt", "release", "version", "timeoutSeconds"] {
            objects::ensure_kept(
                &format!("{release}: {field}"),
                &recorded["upgrade"][field],
                &status["upgrade"][field],
            )?;
        }

        let concluded = read_json(&journal_file)?;
        assert_eq!(concluded["outcome"]["order"], journal["trial"]["order"], "{release}");
        for field in ["installed", "replacement"] {
            objects::ensure_kept(&format!("{release}: {field}"), &journal[field], &concluded[field])?;
        }
    }
    Ok(())
}
