//! The metrics of the store and its members.

use api::metrics::{MetricType, MetricsPage};

use crate::storage::Storage;

pub fn write(page: &mut MetricsPage, storage: &Storage) {
    let store = storage.store.raw();
    let status = store.status();
    let membership = store.membership().borrow().clone();
    let usage = store.quota_usage();
    let is_full = usage.is_full() || !store.alarms().is_empty();
    for (name, help, value) in [
        ("apiserver_storage_size_bytes", "Bytes that the store holds.", status.bytes as f64),
        ("etcd_server_quota_backend_bytes", "Bytes that the store may hold.", status.quota_bytes as f64),
        ("etcd_server_has_leader", "Whether the cluster has a leader.", storage.has_leader().into()),
        ("etcd_server_is_leader", "Whether this server is the leader.", membership.is_leader().into()),
        ("etcd_debugging_mvcc_current_revision", "The store's revision.", status.revision as f64),
        ("etcd_debugging_mvcc_keys_total", "Keys in the store.", status.keys as f64),
        ("minik8s_store_quota_used_bytes", "Bytes that count against the store's quota.", usage.used_bytes() as f64),
        ("minik8s_store_quota_exceeded", "1 while the store is full.", is_full.into()),
        ("minik8s_server_disk_full", "1 if the disk has no space for the store's log.", status.is_disk_full.into()),
    ] {
        page.family(name, MetricType::Gauge, help);
        page.sample(name, &[], value);
    }
    // Followers do not hear from each other.
    if !membership.is_leader() {
        return;
    }
    let name = "minik8s_server_reachable";
    page.family(name, MetricType::Gauge, "1 if the leader has heard from a server recently.");
    let records = store.snapshot().members();
    for id in membership.ids() {
        let server = records.get(&id).map_or("", |record| record.name.as_str());
        let is_reachable = id == membership.member_id || membership.active.contains(&id);
        page.sample(name, &[("id", &format!("{id:016x}")), ("name", server)], is_reachable.into());
    }
}
