//! Loads the ConfigMap `kube-system/coredns-custom`, and reports what cluster DNS cannot apply.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::well_known::CUSTOM_DNS;
use client::{
    Client,
    events::{EventNote, Recorder},
    state_file::StateFile,
};
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use tokio::time::sleep;
use utils::Backoff;

use super::{corefile::Corefile, forward::Forwarder};
use crate::{
    error::Error,
    status::{NetworkComponent, NetworkHealth},
};

/// The ConfigMap is polled because nodes do not watch ConfigMaps.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Used while the API server is unreachable. It starts short, because a new node's pods wait for the first read.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

type Files = BTreeMap<String, String>;

/// Returns the configuration that [`poll`] has saved. Without one, it is unknown which names may be forwarded.
pub async fn load(last_known: &StateFile) -> Corefile {
    last_known.load::<Files>().await.map_or_else(Corefile::closed, |files| parse(&files))
}

/// Runs until dropped. `last_known` keeps a copy on disk, for a start without the API server.
pub async fn poll(
    forwarder: Arc<Forwarder>,
    client: Client,
    recorder: Recorder,
    last_known: StateFile,
    health: NetworkHealth,
) {
    let mut applied = None;
    loop {
        let map = read(&client, &health).await;
        health.record(NetworkComponent::DnsConfig, &Ok(()));
        let files = map.data.unwrap_or_default();
        if applied.as_ref() != Some(&files) {
            let corefile = parse(&files);
            report(&recorder, map.metadata.uid, &corefile.warnings);
            forwarder.configure(corefile);
            applied = Some(files.clone());
        }
        last_known.save(files).await;
        sleep(POLL_INTERVAL).await;
    }
}

/// Retries until the API server answers. A missing ConfigMap counts as empty.
async fn read(client: &Client, health: &NetworkHealth) -> ConfigMap {
    let (namespace, name) = CUSTOM_DNS;
    let mut backoff = RETRY_BACKOFF;
    loop {
        match client.get::<ConfigMap>(namespace, name).await {
            Ok(map) => return map,
            Err(error) if error.is_not_found() => return ConfigMap::default(),
            Err(error) => record_failure(health, error),
        }
        backoff.sleep().await;
    }
}

/// `health` logs each new message. Those of an outage vary with the server that was tried, so only the first counts.
fn record_failure(health: &NetworkHealth, error: client::Error) {
    let is_outage = matches!(error, client::Error::Transport { .. });
    if !is_outage || !health.is_failing(NetworkComponent::DnsConfig) {
        health.record(NetworkComponent::DnsConfig, &Err(Error::DnsConfig { source: Arc::new(error) }));
    }
}

/// Describes the directives that cluster DNS ignores, and that would change its answers. They close no zone.
pub fn ignored_directives(files: &Files) -> Vec<String> {
    let corefile = parse(files);
    corefile
        .warnings
        .into_iter()
        .take(corefile.major_warning_count)
        .filter(|it| !corefile.closures.contains(it))
        .collect()
}

/// Describes each directive because of which names get SERVFAIL, with their zones.
pub fn closed_zones(files: &Files) -> Vec<String> {
    parse(files).closures
}

fn parse(files: &Files) -> Corefile {
    Corefile::parse(files.iter().map(|(file, text)| (&**file, &**text)))
}

fn report(recorder: &Recorder, uid: Option<String>, warnings: &[String]) {
    if warnings.is_empty() {
        return;
    }
    let (namespace, name) = CUSTOM_DNS;
    let involved = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("ConfigMap".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(name.to_owned()),
        uid,
        ..ObjectReference::default()
    };
    let message = format!("Cluster DNS cannot apply part of this ConfigMap: {}", warnings.join("; "));
    recorder.record("cluster-dns", involved, EventNote::warning("UnsupportedDNSConfig", message));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::corefile::Upstreams;

    #[test]
    fn unreadable_config_map_is_recorded_and_keeps_the_node_ready() {
        let health = NetworkHealth::default();
        for _ in 0..3 {
            let source = serde_json::from_str::<ConfigMap>("7").unwrap_err();
            record_failure(&health, client::Error::Decode { operation: "get".to_owned(), source });
        }
        assert!(health.is_failing(NetworkComponent::DnsConfig));
        assert_eq!(health.not_ready_message(), None);
    }

    #[tokio::test]
    async fn forwards_nothing_before_the_first_read() {
        let path = std::env::temp_dir().join(format!("minik8s-custom-dns-{}", std::process::id()));
        let file = StateFile::new(path.clone());
        assert_eq!(*load(&file).await.upstreams("a.test."), Upstreams::Closed);
        file.save(Files::new()).await;
        assert_eq!(*load(&file).await.upstreams("a.test."), Upstreams::Host);
        std::fs::remove_file(path).unwrap();
    }
}
