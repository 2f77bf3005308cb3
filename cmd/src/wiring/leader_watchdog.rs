//! Gives up the leadership while the controllers cannot run. Raft has threads of its own, and would keep it.

use std::{future::pending, time::Duration};

use store::Store;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};
use utils::RuntimeThread;

/// The default `--leader-elect-lease-duration` of kube-controller-manager.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Watches the calling runtime once there is another server. Returns only if it cannot, with the component's name.
pub async fn run(store: Store) -> &'static str {
    if store.membership().wait_for(|membership| membership.voters.len() > 1).await.is_err() {
        return "the store";
    }
    let Ok(thread) = RuntimeThread::start("leader-watchdog") else { return "the leader's watchdog" };
    let step_down = move || {
        let store = store.clone();
        async move { store.step_down().await }
    };
    thread.handle.spawn(watch(Handle::current(), step_down));
    pending().await
}

async fn watch<F: Future<Output = ()>>(runtime: Handle, step_down: impl Fn() -> F) {
    loop {
        let mut probe = runtime.spawn(async {});
        let mut has_stalled = false;
        while timeout(STALL_TIMEOUT, &mut probe).await.is_err() {
            has_stalled = true;
            step_down().await;
        }
        // Only now, since the log may be what blocks.
        if has_stalled {
            tracing::error!("this server's threads were blocked, and it left the leadership to others meanwhile");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steps_down_only_while_the_runtime_runs_no_task() {
        let blocked = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        for (runtime, expected) in [(Handle::current(), 0), (blocked.handle().clone(), 2)] {
            let count = Cell::new(0);
            let _ = timeout(STALL_TIMEOUT * 5 / 2, watch(runtime, || async { count.set(count.get() + 1) })).await;
            assert_eq!(count.get(), expected);
        }
        blocked.shutdown_background();
    }
}
