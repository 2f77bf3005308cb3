//! Tests of the storage quota and the NOSPACE alarm.

use std::time::Duration;

use super::{bytes, put, put_into};
use crate::{Config, Error, MemberInfo, Op, Priority, Quota, Store, Txn, member_key};

fn delete(key: &str) -> Txn {
    Txn { then: vec![Op::Delete { start: bytes(key), end: None }], ..Txn::default() }
}

#[tokio::test]
async fn full_store_accepts_only_deletes_until_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { quota: Quota::Fixed(100_000), ..Config::new(dir.path()) };
    let mut store = Store::open(config.clone()).await.unwrap();
    let value = "x".repeat(10_000);
    let mut accepted = 0;
    while put_into(&store, &format!("{accepted}"), &value).await.is_ok() {
        accepted += 1;
    }
    assert_eq!(accepted, 9, "{:?}", store.status());
    assert_eq!(store.alarms(), [1]);
    let refused = store.txn(put("small", "1")).await;
    assert!(matches!(refused, Err(Error::NoSpace { quota: Quota::Fixed(100_000), .. })), "{refused:?}");

    // The alarm survives a restart.
    store.shutdown().await.unwrap();
    store = Store::open(config).await.unwrap();
    assert!(matches!(store.txn(put("small", "1")).await, Err(Error::NoSpace { .. })));
    store.txn(delete("0")).await.unwrap();
    store.txn(delete("1")).await.unwrap();
    put_into(&store, "small", "1").await.unwrap();
    assert!(store.alarms().is_empty());
    // Each key counts 64 bytes of overhead.
    assert_eq!(
        store.status().bytes,
        store.snapshot().map.values().map(|kv| 64 + kv.key.len() + kv.value.len()).sum::<usize>() as u64
    );
}

#[tokio::test]
async fn leases_count_against_quota() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config { quota: Quota::Fixed(1000), ..Config::new(dir.path()) }).await.unwrap();
    let mut granted = Vec::new();
    let refused = loop {
        match store.lease_grant(Duration::from_secs(600)).await {
            Ok(id) => granted.push(id),
            Err(error) => break error,
        }
    };
    // A lease counts 64 bytes, so 15 fit into 1000.
    assert!(matches!(refused, Error::NoSpace { .. }) && granted.len() == 15, "{refused} after {granted:?}");
    for &id in &granted[..5] {
        store.lease_revoke(id).await.unwrap();
    }
    store.lease_grant(Duration::from_secs(600)).await.unwrap();
    assert!(store.alarms().is_empty());
}

#[tokio::test]
async fn caller_that_applies_quota_neither_raises_nor_obeys_alarm() {
    let store = Store::in_memory(Config { quota: Quota::Fixed(1000), ..Config::new("") }).await.unwrap();
    store.txn_with_priority(put("large", &"x".repeat(2000)), Priority::Normal).await.unwrap();
    store.lease_grant_beyond_quota(Duration::from_secs(600)).await.unwrap();
    assert!(store.alarms().is_empty());
    assert!(matches!(store.txn(put("small", "1")).await, Err(Error::NoSpace { .. })));
    store.txn_with_priority(put("small", "1"), Priority::Normal).await.unwrap();
    assert_eq!(store.alarms(), [1]);

    store.txn(delete("large")).await.unwrap();
    store.txn_with_priority(put("small", "2"), Priority::Normal).await.unwrap();
    assert!(store.alarms().is_empty(), "an alarm that stays would refuse writes");
}

#[tokio::test]
async fn default_quota_follows_smallest_present_member() {
    for (own, expected) in [
        (Quota::Memory(4000), [4000, 4000, 2000, 4000].map(Quota::Memory)),
        (Quota::Fixed(5000), [Quota::Fixed(5000); 4]),
    ] {
        let store = Store::in_memory(Config { quota: own, ..Config::new("") }).await.unwrap();
        let records = [(None, false), (Some(8000), false), (Some(2000), false), (Some(2000), true)];
        for ((memory_bytes, removed), expected) in records.into_iter().zip(expected) {
            let value = MemberInfo { memory_bytes, removed, ..MemberInfo::default() }.encode();
            let put = Op::Put { key: member_key(2), value, lease: None };
            store.txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
            assert_eq!(store.quota_usage().quota, expected, "{memory_bytes:?} {removed}");
        }
    }
}
