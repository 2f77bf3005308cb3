//! Detects that this server no longer follows the cluster: it has no leader, or it knows one and still cannot read, as
//! when its disk hangs.

use std::{future::pending, time::Duration};

use store::{Membership, Store};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// Longer than an election, even a repeated one.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);
/// A slow disk fails a read now and then, but not all of them for this long.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(20);
const READ_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps `partitioned` current until it is dropped.
pub async fn run(store: Store, partitioned: watch::Sender<bool>) {
    detect(store.membership(), || async { store.read_barrier().await.is_ok() }, &partitioned).await;
}

async fn detect<F: Future<Output = bool>>(
    membership: watch::Receiver<Membership>,
    can_read: impl Fn() -> F,
    partitioned: &watch::Sender<bool>,
) {
    let readable = || async {
        loop {
            wait_for(&membership, |it| it.leader_id != 0).await;
            if can_read().await {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    loop {
        let unreadable = async {
            // A single server answers reads from its memory.
            wait_for(&membership, |it| it.ids().count() > 1).await;
            while timeout(UNREADABLE_TIMEOUT, readable()).await.is_ok() {
                sleep(READ_INTERVAL).await;
            }
        };
        tokio::select! {
            () = leader_lost(&membership) => {}
            () = unreadable => {}
        }
        partitioned.send_replace(true);
        readable().await;
        partitioned.send_replace(false);
    }
}

async fn leader_lost(membership: &watch::Receiver<Membership>) {
    loop {
        wait_for(membership, |it| it.leader_id == 0).await;
        if timeout(LEADERLESS_TIMEOUT, wait_for(membership, |it| it.leader_id != 0)).await.is_err() {
            return;
        }
    }
}

async fn wait_for(membership: &watch::Receiver<Membership>, condition: fn(&Membership) -> bool) {
    let is_closed = membership.clone().wait_for(condition).await.is_err();
    if is_closed {
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn server_is_partitioned_while_it_has_no_leader_or_cannot_read() {
        let membership = watch::Sender::new(Membership { voters: vec![1, 2, 3], ..Membership::default() });
        let partitioned = watch::Sender::new(false);
        let can_read = Cell::new(true);
        let mut detector = pin!(detect(membership.subscribe(), || async { can_read.get() }, &partitioned));
        for (step, leader_id, reads_succeed, seconds, expected) in [
            ("election", 0, false, 1, false),
            ("no quorum", 0, false, 2, true),
            ("elected", 2, true, 1, false),
            ("slow disk", 2, false, 15, false),
            ("hung disk", 2, false, 15, true),
            ("recovered", 2, true, 1, false),
        ] {
            membership.send_modify(|membership| membership.leader_id = leader_id);
            can_read.set(reads_succeed);
            let _ = timeout(Duration::from_secs(seconds), &mut detector).await;
            assert_eq!(*partitioned.borrow(), expected, "{step}");
        }
    }
}
