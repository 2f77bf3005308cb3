//! Turns IP forwarding on again when the host turns it off, as `sysctl --system` or a restart of its network may.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use utils::with_causes;

use crate::{Config, host::sysctl, podnet::reservations::HeldClaim};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Limits the log of a node whose sysctls are read-only.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Runs until dropped.
pub(crate) async fn maintain(config: Arc<Config>, claim: Arc<HeldClaim>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(family) = config.cluster_cidr.families().find(|family| !sysctl::is_forwarding(*family)) else {
            continue;
        };
        match claim.prepare_host(config.cluster_cidr.families()).await {
            Ok(()) => tracing::warn!(
                "another program has turned {} forwarding off; turned it on again, because pods need it",
                family.name()
            ),
            Err(error) => {
                tracing::error!(error = with_causes(&error), "failed to turn {} forwarding on again", family.name());
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
