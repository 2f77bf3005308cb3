//! Membership changes through the etcd Cluster API, on a single server.

use std::cell::Cell;

use ::store::{
    MemberInfo,
    etcd::{Cluster as _, ClusterChange, ClusterError},
};

use api::cluster_api::paths;

use super::*;
use crate::cluster::members::{
    etcd::{EtcdCluster, with_peer_urls},
    update_record,
};

const URL_A: &str = "https://192.0.2.1:6443";
const URL_B: &str = "https://192.0.2.2:6443";

impl Cluster {
    async fn change(&self, change: ClusterChange) -> Result<u64, ClusterError> {
        EtcdCluster(self.server.app.clone()).change(change).await
    }

    async fn add(&self, url: &str) -> Result<u64, ClusterError> {
        self.change(ClusterChange::Add { peer_urls: vec![url.into()] }).await
    }

    async fn update(&self, id: u64, url: &str) -> Result<u64, ClusterError> {
        self.change(ClusterChange::Update { id, peer_urls: vec![url.into()] }).await
    }

    fn member(&self, id: u64) -> MemberInfo {
        self.server.app.storage.store.raw().snapshot().members().remove(&id).expect("the member has a record")
    }

    fn has_member(&self, id: u64) -> bool {
        self.server.app.storage.store.raw().membership().borrow().contains(id)
    }
}

#[tokio::test]
async fn member_changes_see_previous_ones() {
    let cluster = Cluster::start().await;
    for _ in 0..10 {
        let id = cluster.add(URL_A).await.unwrap();
        assert!(cluster.has_member(id));
        assert_eq!(cluster.add(URL_A).await, Err(ClusterError::Exists));
        assert_eq!(
            cluster.change(ClusterChange::Promote(id)).await,
            Err(ClusterError::NotInSync),
            "the learner never started"
        );
        assert_eq!(cluster.update(id, URL_B).await, Ok(id));
        assert_eq!(cluster.member(id).peer_urls, [URL_B]);
        assert_eq!(cluster.change(ClusterChange::Remove(id)).await, Ok(id));
        assert!(!cluster.has_member(id));
        for change in [
            ClusterChange::Remove(id),
            ClusterChange::Promote(id),
            ClusterChange::Update { id, peer_urls: vec![URL_A.into()] },
        ] {
            assert_eq!(cluster.change(change.clone()).await, Err(ClusterError::NotFound), "{change:?}");
        }
    }
}

/// Waits until `count` servers are advertised to agents, and returns them.
async fn advertised_servers(cluster: &Cluster, count: usize) -> Vec<String> {
    let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let uri = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices?watch=true&sendInitialEvents=true\
               &resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut changes = cluster.watch(uri).await;
    loop {
        let object = cluster.get(slice, "").await.body;
        let servers =
            api::meta::annotation(&object, api::well_known::SERVERS_ANNOTATION).unwrap_or_default().to_owned();
        let servers: Vec<String> = servers.split(',').map(str::to_owned).collect();
        if servers.len() == count {
            return servers;
        }
        changes.next().await.expect("a change");
    }
}

#[tokio::test]
async fn all_servers_are_advertised_to_agents() {
    let cluster = Cluster::start().await;
    let local_url = cluster.server.app.cluster.url();
    assert_eq!(advertised_servers(&cluster, 1).await, std::slice::from_ref(&local_url));
    let id = cluster.add(URL_A).await.unwrap();
    assert_eq!(
        advertised_servers(&cluster, 2).await,
        [local_url.clone(), URL_A.to_owned()],
        "including an unreachable one"
    );
    cluster.update(id, URL_B).await.unwrap();
    let moved = async {
        while advertised_servers(&cluster, 2).await[1] != URL_B {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, moved).await.expect("the new address is advertised");
    cluster.change(ClusterChange::Remove(id)).await.unwrap();
    assert_eq!(advertised_servers(&cluster, 1).await, [local_url]);
}

#[tokio::test]
async fn partitioned_server_ends_watches() {
    let cluster = Cluster::start().await;
    let uri = &format!("{CONFIG_MAPS}?watch=true");
    let mut watch = cluster.watch(uri).await;
    cluster.server.app.cluster.partitioned.send_replace(true);
    assert!(watch.next().await.is_none());
    let rejected = cluster.get(uri, "").await;
    assert_eq!(rejected.code, 503, "{}", rejected.body);
    cluster.server.app.cluster.partitioned.send_replace(false);
    cluster.watch(uri).await;
}

#[tokio::test]
async fn member_addresses_are_unique() {
    let cluster = Cluster::start().await;
    let (first, second) = (cluster.add(URL_A).await.unwrap(), cluster.add(URL_B).await.unwrap());
    assert_eq!(cluster.update(first, URL_B).await, Err(ClusterError::Exists));
    assert_eq!(cluster.update(first, URL_A).await, Ok(first), "keeping the same address is allowed");
    assert_eq!(cluster.change(ClusterChange::Remove(second)).await, Ok(second));
    assert_eq!(cluster.update(first, URL_B).await, Ok(first), "the address is free again");
}

#[tokio::test]
async fn last_server_cannot_be_removed() {
    let cluster = Cluster::start().await;
    let id = cluster.server.app.storage.store.raw().status().member_id;
    let name = cluster.member(id).name;
    for member_ref in [name.clone(), format!("{id:016x}")] {
        let rejected = cluster.call("DELETE", &paths::server(&member_ref), json!({})).await;
        let message = rejected.body["message"].as_str().unwrap_or_default();
        assert_eq!(rejected.code, 400, "{message}");
        assert!(message.starts_with(&name) && message.contains("`minik8s uninstall`"), "{message}");
    }
    assert!(cluster.has_member(id));
}

/// Runs an update with another change between its read and its write.
async fn update_with_race(cluster: &Cluster, id: u64, concurrent_change: ClusterChange) -> Result<(), ClusterError> {
    let attempts = Cell::new(0);
    let decide = |members| {
        let decided = with_peer_urls(members, id, &[URL_B.into()]);
        if attempts.replace(attempts.get() + 1) == 0 {
            let changed = cluster.change(concurrent_change.clone());
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(changed)).unwrap();
        }
        decided
    };
    let updated = update_record(&cluster.server.app.storage.store, id, decide).await.unwrap();
    assert_eq!(attempts.get(), 2, "the update is retried");
    updated
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrently_removed_member_stays_removed() {
    let cluster = Cluster::start().await;
    let id = cluster.add(URL_A).await.unwrap();
    assert_eq!(update_with_race(&cluster, id, ClusterChange::Remove(id)).await, Err(ClusterError::NotFound));
    assert_eq!(
        cluster.member(id),
        MemberInfo { peer_urls: vec![URL_A.into()], removed: true, ..MemberInfo::default() }
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn update_to_concurrently_taken_address_fails() {
    let cluster = Cluster::start().await;
    let id = cluster.add(URL_A).await.unwrap();
    let concurrent_change = ClusterChange::Add { peer_urls: vec![URL_B.into()] };
    assert_eq!(update_with_race(&cluster, id, concurrent_change).await, Err(ClusterError::Exists));
    assert_eq!(cluster.member(id).peer_urls, [URL_A]);
}

#[tokio::test]
async fn api_vip_is_published_on_kubernetes_slice() {
    let cluster = Cluster::start().await;
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let mut changes = cluster.watch(&format!("{slices}?watch=true")).await;
    let is_held = tokio::sync::watch::channel(false).1;
    cluster.server.register_vips(vec![crate::VipState { ip: [192, 0, 2, 2].into(), is_held }]);
    let slice = format!("{slices}/kubernetes");
    while api::meta::annotation(&cluster.get(&slice, "").await.body, "minik8s.io/api-vip") != Some("192.0.2.2") {
        changes.next().await.expect("a change");
    }
}
