//! Makes this server's store forget purged objects, which its Raft log and its snapshot still have.

use std::{fs, time::Duration};

use tokio::time::sleep;
use utils::{AtomicFile, spawn_blocking};

use crate::{app::App, replicated_log::record::Cursor};

/// Holds the cursor of the purges that need no scrub after a restart, beside the segments.
const FILE: &str = "scrubbed";
/// The store does not report the end of a scrub, and loses the request if it stops. After this long with room on its
/// disk, it has finished.
const SCRUB_TIME: Duration = Duration::from_hours(1);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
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
        let store = app.storage.store.raw();
        store.scrub();
        tokio::select! {
            _ = purges.wait_for(|purges| !scrubbed.covers(purges)) => continue,
            () = wait_for_scrub(|| store.is_disk_full()) => {}
        }
        let path = path.clone();
        let json = serde_json::to_vec(&scrubbed).unwrap_or_default();
        if let Ok(Err(error)) = spawn_blocking(move || AtomicFile::new(&path).write(json)).await {
            tracing::debug!(%error, "failed to record a scrub of the store");
        }
    }
}

/// The store postpones a scrub for as long as its disk is full.
async fn wait_for_scrub(is_disk_full: impl Fn() -> bool) {
    let mut time_with_room = Duration::ZERO;
    while time_with_room < SCRUB_TIME {
        sleep(DISK_CHECK_INTERVAL).await;
        time_with_room = if is_disk_full() { Duration::ZERO } else { time_with_room + DISK_CHECK_INTERVAL };
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn scrub_is_unfinished_while_the_disk_is_full() {
        assert!(timeout(2 * SCRUB_TIME, wait_for_scrub(|| true)).await.is_err());
        assert!(timeout(2 * SCRUB_TIME, wait_for_scrub(|| false)).await.is_ok());
    }
}
