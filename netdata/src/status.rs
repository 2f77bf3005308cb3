//! Tracks failures of the network components, logs their transitions, and feeds the Node's conditions.

pub(crate) mod addresses;
pub(crate) mod avoided;
pub(crate) mod degraded;
pub(crate) mod disabled;
pub(crate) mod dropped;

use std::collections::BTreeMap;

use tokio::sync::watch;
use utils::with_causes;

use crate::error::{Error, Result};

/// Consecutive failures before a component counts as broken. A single one may be transient.
const FAILURE_THRESHOLD: u32 = 2;

/// A component that is continuously synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkComponent {
    Rules,
    Policies,
    Routes,
    /// Node IPs that stay unproved, and the interface. With `--wireguard`, the latter is a part of `Routes`.
    Encryption,
    HostFirewall,
    Announcements,
    Plugins,
    Dns,
    DnsConfig,
}

impl NetworkComponent {
    fn name(self) -> &'static str {
        match self {
            NetworkComponent::Rules => "service rules",
            NetworkComponent::Policies => "network policies",
            NetworkComponent::Routes => "routes to other nodes' pods",
            NetworkComponent::Encryption => "WireGuard tunnels to other nodes",
            NetworkComponent::HostFirewall => "host firewall rules for pod traffic",
            NetworkComponent::Announcements => "load balancer IP announcements",
            NetworkComponent::Plugins => "CNI plugins",
            NetworkComponent::Dns => "cluster DNS listeners",
            NetworkComponent::DnsConfig => "reads of the cluster DNS configuration",
        }
    }

    /// Five components never make the node NotReady: policy failures block only the affected pods, the host firewall
    /// may allow pod traffic even without our rules, other nodes take over announcements, and neither one node that
    /// joins at a public address nor one ConfigMap must make all nodes NotReady.
    fn affects_readiness(self) -> bool {
        !matches!(
            self,
            NetworkComponent::Policies
                | NetworkComponent::Encryption
                | NetworkComponent::HostFirewall
                | NetworkComponent::Announcements
                | NetworkComponent::DnsConfig
        )
    }

    /// Returns the failure threshold. A missing CNI configuration is never transient.
    fn failure_threshold(self) -> u32 {
        if self == NetworkComponent::Plugins { 1 } else { FAILURE_THRESHOLD }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Failure {
    message: String,
    /// Consecutive failed syncs.
    count: u32,
}

/// The current failures, shared by all network controllers.
#[derive(Clone, Debug)]
pub struct NetworkHealth {
    failures: watch::Sender<BTreeMap<NetworkComponent, Failure>>,
}

impl Default for NetworkHealth {
    fn default() -> NetworkHealth {
        NetworkHealth { failures: watch::Sender::new(BTreeMap::new()) }
    }
}

impl NetworkHealth {
    /// Records the result of a sync and logs any change.
    pub fn record(&self, component: NetworkComponent, result: &Result<()>) {
        let error = result.as_ref().err();
        self.failures.send_if_modified(|failures| match error {
            Some(error) => record_failure(failures, component, error),
            None => record_success(failures, component),
        });
    }

    pub fn is_failing(&self, component: NetworkComponent) -> bool {
        self.failures.borrow().contains_key(&component)
    }

    /// Describes the failures that make the node NotReady, if any.
    pub fn not_ready_message(&self) -> Option<String> {
        self.describe(|component, failure| {
            component.affects_readiness() && failure.count >= component.failure_threshold()
        })
    }

    /// Describes the failures that leave the node Ready, if any. Not all of them are retried, so one attempt counts.
    fn degraded_message(&self) -> Option<String> {
        self.describe(|component, _| !component.affects_readiness())
    }

    fn describe(&self, is_listed: impl Fn(NetworkComponent, &Failure) -> bool) -> Option<String> {
        let failures = self.failures.borrow();
        let broken = failures.iter().filter(|(component, failure)| is_listed(**component, failure));
        let messages: Vec<String> =
            broken.map(|(component, cause)| format!("{} are failing: {}", component.name(), cause.message)).collect();
        (!messages.is_empty()).then(|| messages.join("; "))
    }

    /// Calls `notify` with the result of `not_ready_message` on every change. Runs until dropped.
    pub async fn forward(&self, notify: impl Fn(Option<String>)) {
        let mut changes = self.failures.subscribe();
        loop {
            changes.mark_unchanged();
            notify(self.not_ready_message());
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

fn record_failure(
    failures: &mut BTreeMap<NetworkComponent, Failure>,
    component: NetworkComponent,
    error: &Error,
) -> bool {
    let message = with_causes(error);
    match failures.get_mut(&component) {
        Some(failure) => {
            if failure.message != message {
                tracing::warn!(error = message, "{} are still failing, with a different error", component.name());
            }
            *failure = Failure { message, count: failure.count.saturating_add(1) };
        }
        None => {
            tracing::warn!(error = message, "{} are failing; retrying", component.name());
            failures.insert(component, Failure { message, count: 1 });
        }
    }
    true
}

fn record_success(failures: &mut BTreeMap<NetworkComponent, Failure>, component: NetworkComponent) -> bool {
    let Some(failure) = failures.remove(&component) else { return false };
    tracing::warn!(attempts = failure.count, "{} recovered", component.name());
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_is_broken_after_two_failures() {
        let health = NetworkHealth::default();
        let failed_result = || Err(Error::Nft { message: "no table".to_owned() });
        health.record(NetworkComponent::Rules, &Ok(()));
        assert_eq!(health.not_ready_message(), None);
        health.record(NetworkComponent::Rules, &failed_result());
        assert_eq!(health.not_ready_message(), None, "one failure may be transient");
        health.record(NetworkComponent::Rules, &failed_result());
        let expected = "service rules are failing: nft rejected the rules: no table";
        assert_eq!(health.not_ready_message().as_deref(), Some(expected));
        health.record(NetworkComponent::Routes, &Ok(()));
        assert_eq!(health.not_ready_message().as_deref(), Some(expected));
        health.record(NetworkComponent::Rules, &Ok(()));
        assert_eq!(health.not_ready_message(), None);
    }
}
