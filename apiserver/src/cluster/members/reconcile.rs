//! Background membership tasks: promoting learners, repairing member records, and detecting removal.

use std::sync::Arc;

use kinds::status::Status;
use store::{MemberChange, MemberInfo};

use super::{RETRY_INTERVAL, catch_up, change, fencing, predecessor, write_record};
use crate::{
    app::App,
    cluster::{ClusterState, peers::removed_message},
};

/// Maintains the membership once this server has started.
pub async fn run(app: Arc<App>) {
    tokio::join!(reconcile_members(&app), fencing::maintain_epoch(&app.cluster), predecessor::run(&app.cluster));
}

/// While leading, promotes learners that have caught up and repairs member records.
async fn reconcile_members(app: &App) {
    let mut membership = app.storage.store.raw().membership();
    loop {
        let current = membership.borrow_and_update().clone();
        if current.is_leader() {
            for id in current.learners.iter().copied().filter(|id| current.active.contains(id)) {
                // Fails for a lagging learner, which is retried.
                if app.storage.store.raw().change_members(MemberChange::Promote(id)).await.is_ok() {
                    tracing::info!(member = format!("{id:016x}"), "promoted learner to voting member");
                }
            }
            if let Err(status) = repair_records(&app.cluster).await {
                tracing::debug!(why = status.message, "failed to repair member records");
            }
        }
        let pause = async {
            if current.is_leader() && !current.learners.is_empty() {
                tokio::time::sleep(RETRY_INTERVAL).await
            } else {
                std::future::pending().await
            }
        };
        tokio::select! {
            changed = membership.changed() => if changed.is_err() { return },
            () = pause => {}
        }
    }
}

/// Repairs records left by an interrupted membership change.
async fn repair_records(cluster: &ClusterState) -> Result<(), Status> {
    // With an external etcd the membership derives from the records, and briefly lags behind a new one.
    if cluster.store.raw().datastore().is_some() {
        return Ok(());
    }
    let _guard = cluster.membership_lock.lock().await;
    catch_up(&cluster.store).await?;
    let membership = cluster.store.raw().membership().borrow().clone();
    // Stop if leadership has moved. The new leader writes a joining member's record before adding the member, and the
    // code below would mark that record as removed.
    if !membership.is_leader() {
        return Ok(());
    }
    let members = cluster.store.raw().snapshot().members();
    for id in membership.ids().filter(|id| members.get(id).is_some_and(|info| info.removed)) {
        change(&cluster.store, MemberChange::Remove(id), |membership| !membership.contains(id)).await?;
    }
    for (&id, info) in members.iter().filter(|(id, info)| !info.removed && !membership.contains(**id)) {
        write_record(&cluster.store, id, &MemberInfo { removed: true, ..info.clone() }).await?;
    }
    Ok(())
}

/// Shuts the server down once it is removed from the cluster, and has it rejoin once it is fenced.
pub async fn watch_for_removal(app: Arc<App>) {
    tokio::join!(leave_when_removed(&app), fencing::rejoin_when_fenced(&app.cluster));
}

async fn leave_when_removed(app: &App) {
    let mut membership = app.storage.store.raw().membership();
    let local_id = app.storage.store.raw().status().member_id;
    // A joining server is not a member at first, which must not look like a removal.
    let _ = membership.wait_for(|membership| membership.contains(local_id)).await;
    if membership.wait_for(|membership| membership.leader_id != 0 && !membership.contains(local_id)).await.is_ok() {
        // Peers may still need this server's acknowledgement of the removal.
        tokio::time::sleep(RETRY_INTERVAL * 20).await;
        app.storage.store.raw().leave(removed_message());
    }
}
