//! Makes this server's store forget purged objects, which its Raft log and its snapshot still have.

use std::{fs, time::Duration};

use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use utils::AtomicFile;

use crate::{app::App, replicated_log::record::Cursor};

/// Holds the cursor of the purges that need no scrub after a restart, beside the segments.
const FILE: &str = "scrubbed";
/// The store does not report the end of a scrub, and loses the request if it stops. By then it has finished.
const SCRUB_TIME: Duration = Duration::from_hours(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Asks for a scrub after each purge that this server writes or gets from a peer.
pub async fn run(app: &App) {
    let path = app.trash.log.dir.join(FILE);
    let for_read = path.clone();
    let read = spawn_blocking(move || serde_json::from_slice(&fs::read(for_read).ok()?).ok());
    let mut scrubbed: Cursor = read.await.ok().flatten().unwrap_or_default();
    let mut purges = app.trash.log.purges.subscribe();
    while purges.wait_for(|purges| !scrubbed.covers(purges)).await.is_ok() {
        scrubbed.merge(&purges.borrow());
        // A follower may get a purge before it has applied the deletion.
        while app.storage.read_barrier().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        app.storage.store.raw().scrub();
        if timeout(SCRUB_TIME, purges.wait_for(|purges| !scrubbed.covers(purges))).await.is_ok() {
            continue;
        }
        let path = path.clone();
        let json = serde_json::to_vec(&scrubbed).unwrap_or_default();
        if let Ok(Err(error)) = spawn_blocking(move || AtomicFile::new(&path).write(json)).await {
            tracing::debug!(%error, "failed to record a scrub of the store");
        }
    }
}
