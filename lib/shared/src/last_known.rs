//! Saves the objects that DNS, service rules and routes are made of, and preloads their caches when the agent starts.
//!
//! After a restart of the agent, the kernel still has rules and routes that are at least as new as the file, so only
//! DNS and the ingress use it. After a reboot, the Node cache is preloaded too, which makes the loops for service rules
//! and routes rebuild them if no server answers within [`SERVER_GRACE`]. Service rules are also rebuilt from the file
//! when the avoided nodes change before a server answers.

mod encode;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::net::{cidr::Cidr, ip_family::Dual};
use client::{
    Cache, Client, Informer,
    state_file::{MAX_SAVE_INTERVAL, StateFile},
};
use futures_util::{FutureExt, future::select_all};
use k8s_openapi::api::{
    core::v1::{Namespace, Node},
    networking::v1::NetworkPolicy,
};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::{
    network_policy,
    views::{endpoint_slice::EndpointSlice, service::Service},
};

/// How long a starting agent waits for a server before it forwards traffic by the saved state.
pub const SERVER_GRACE: Duration = Duration::from_secs(1);

/// The changes of one `kubectl apply` share a write.
const SAVE_DEBOUNCE: Duration = Duration::from_millis(200);

const FILE: &str = "last-known-state";

pub struct LastKnown {
    file: StateFile,
    /// In the run directory: it exists if the state was saved since the last boot.
    boot_marker: PathBuf,
    services: Arc<Cache<Service>>,
    slices: Arc<Cache<EndpointSlice>>,
    namespaces: Arc<Cache<Namespace>>,
    nodes: Arc<Cache<Node>>,
    policies: Arc<Cache<NetworkPolicy>>,
}

/// The decoded form of the file that [`encode::State`] writes.
#[derive(Deserialize)]
pub struct SavedState {
    pub services: Vec<Service>,
    pub slices: Vec<EndpointSlice>,
    pub namespaces: Vec<Namespace>,
    pub nodes: Vec<Node>,
    policies: Vec<NetworkPolicy>,
}

impl SavedState {
    /// Takes the `network` directory below the data directory.
    pub async fn load(data_dir: &Path) -> Option<SavedState> {
        StateFile::new(data_dir.join(FILE)).load().await
    }
}

impl LastKnown {
    /// Takes the `network` directories below the data directory and the run directory.
    pub fn new(client: &Client, data_dir: &Path, run_dir: &Path) -> LastKnown {
        LastKnown {
            file: StateFile::new(data_dir.join(FILE)),
            boot_marker: run_dir.join("state-saved"),
            services: client.cache(),
            slices: client.cache(),
            namespaces: client.cache(),
            nodes: client.cache(),
            policies: client.cache(),
        }
    }

    /// Preloads the caches that have not synced yet.
    pub async fn restore(&self, node_name: &str, cluster_cidr: Dual<Cidr>) {
        let Some(mut saved) = self.file.load::<SavedState>().await else { return };
        if !self.boot_marker.exists() {
            // The machine has rebooted, which ended this node's pods. Drop their endpoints, because other pods may get
            // their addresses.
            for slice in &mut saved.slices {
                let survivors = slice.endpoints.iter().filter(|endpoint| {
                    endpoint.node() != Some(node_name) || !cluster_cidr.iter().any(|cidr| cidr.contains(endpoint.ip))
                });
                slice.endpoints = survivors.cloned().collect();
            }
            self.nodes.preload(saved.nodes);
        }
        self.policies.preload(saved.policies);
        self.namespaces.preload(saved.namespaces);
        self.slices.preload(saved.slices);
        // Preload Services last: the ingress controller waits for this cache, and then expects the others to be filled.
        self.services.preload(saved.services);
    }

    /// Keeps the file current until dropped.
    pub async fn run(self: Arc<LastKnown>) {
        for informer in self.informers() {
            informer.synced().await;
        }
        loop {
            let saved_revisions = self.revisions();
            sleep(self.save().await).await;
            // Subscribe only after the pause above, because a subscription keeps the old versions of changed objects in
            // memory.
            let mut subscriptions = self.informers().map(Informer::subscribe);
            if self.revisions() == saved_revisions {
                let changes: Vec<_> =
                    subscriptions.iter_mut().map(|it| async move { _ = it.next().await }.boxed()).collect();
                // The timeout retries a failed write.
                _ = timeout(MAX_SAVE_INTERVAL, select_all(changes)).await;
                sleep(SAVE_DEBOUNCE).await;
            }
        }
    }

    /// Saves the state if all of it comes from a server. Returns how long to wait before the next call.
    pub async fn save(&self) -> Duration {
        // A cache is at revision 0 until it has synced with a server.
        if self.revisions().contains(&0) {
            return Duration::ZERO;
        }
        let state = encode::State {
            services: self.services.list(),
            slices: self.slices.list().into_iter().filter(|slice| slice.service().is_some()).collect(),
            namespaces: self.namespaces.list(),
            nodes: self.nodes.list(),
            policies: network_policy::list(&self.policies, &self.namespaces),
        };
        let pause = self.file.save(state).await;
        if !self.boot_marker.exists()
            && let Err(error) = fs::write(&self.boot_marker, "")
        {
            tracing::warn!(path = %self.boot_marker.display(), %error, "failed to record that the state is saved");
        }
        pause
    }

    fn informers(&self) -> [&Informer; 5] {
        let LastKnown { services, slices, namespaces, nodes, policies, .. } = self;
        [services.informer(), slices.informer(), namespaces.informer(), nodes.informer(), policies.informer()]
            .map(|informer| &**informer)
    }

    fn revisions(&self) -> [u64; 5] {
        self.informers().map(Informer::revision)
    }
}

#[cfg(test)]
mod tests {
    use client::{Transport, transport::ResponseFuture};
    use serde_json::{from_value, json};

    use super::*;

    struct Unreachable;

    impl Transport for Unreachable {
        fn send(&self, _: http::Request<bytes::Bytes>) -> ResponseFuture {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn reboot_drops_the_endpoints_of_local_pods() {
        let endpoints = [("10.244.1.2", "a"), ("192.0.2.1", "a"), ("10.244.2.2", "b")]
            .map(|(ip, node)| json!({"addresses": [ip], "nodeName": node}));
        let slice = json!({"metadata": {"name": "web"}, "addressType": "IPv4", "endpoints": endpoints});
        for (is_reboot, expected) in [(false, "10.244.1.2 192.0.2.1 10.244.2.2"), (true, "192.0.2.1 10.244.2.2")] {
            let dir = std::env::temp_dir().join(format!("minik8s-last-known-{}", std::process::id()));
            fs::create_dir_all(&dir).unwrap();
            let state = LastKnown::new(&Client::new(Unreachable), &dir, &dir);
            let slices = vec![Arc::new(from_value(slice.clone()).unwrap())];
            state.file.save(encode::State { slices, ..encode::State::default() }).await;
            if !is_reboot {
                fs::write(&state.boot_marker, "").unwrap();
            }
            state.restore("a", "10.244.0.0/16".parse().unwrap()).await;
            fs::remove_dir_all(&dir).unwrap();
            let ips: Vec<String> = state.slices.list()[0].endpoints.iter().map(|it| it.ip.to_string()).collect();
            assert_eq!((ips.join(" ").as_str(), state.nodes.is_preloaded()), (expected, is_reboot));
            assert_eq!(state.save().await, Duration::ZERO, "preloaded objects are not saved again");
        }
    }
}
