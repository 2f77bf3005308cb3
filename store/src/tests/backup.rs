//! Tests of export, restore and recovery from quorum loss.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;

use crate::{
    ClosedStore, Config, Error, Export, Lineage, MemberInfo, Op, Recovered, SnapshotSummary, Store, Txn, known_peers,
    member_key, prepare_join, restore,
};

async fn put(store: &Store, key: &'static str, value: &'static str) -> u64 {
    let op =
        Op::Put { key: Bytes::from_static(key.as_bytes()), value: Bytes::from_static(value.as_bytes()), lease: None };
    store.txn(Txn { then: vec![op], ..Txn::default() }).await.unwrap().revision
}

fn replace(config: &Config, data: Export, lineage: Lineage) -> Result<Option<PathBuf>, Error> {
    ClosedStore::lock(config)?.unload().stage(data, lineage)?.commit()
}

fn recover(config: &Config) -> Result<Recovered, Error> {
    ClosedStore::lock(config)?.recover()
}

#[tokio::test]
async fn restores_store_from_export() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path().join("first"))).await.unwrap();
    let lease = store.lease_grant(Duration::from_secs(600)).await.unwrap();
    let exported_revision = put(&store, "a", "1").await;
    let export = store.export();
    let later = put(&store, "b", "2").await;
    let mut encoded = Vec::new();
    export.write_to(&mut encoded).unwrap();
    assert_eq!(export.encoded_len(), encoded.len() as u64);
    let data = Export::read(&encoded[..]).unwrap();
    store.shutdown().await.unwrap();
    assert_eq!(
        SnapshotSummary::read(&encoded[..]),
        Ok(SnapshotSummary { revision: exported_revision, keys: 1, generation: 0, is_copy: false })
    );

    let config = Config::new(dir.path().join("second"));
    assert_eq!(
        restore(&config, data.clone()).unwrap(),
        SnapshotSummary { revision: exported_revision, keys: 1, generation: 0, is_copy: false }
    );
    let second_restore = restore(&config, data.clone());
    assert!(matches!(&second_restore, Err(Error::Exists { path }) if *path == config.dir), "{second_restore:?}");
    // Open twice, because the second start uses a checkpoint.
    for round in 0..2 {
        let store = Store::open(config.clone()).await.unwrap();
        let snapshot = store.snapshot();
        let a = snapshot.get(b"a").unwrap();
        assert_eq!((&a.value[..], a.mod_revision), (&b"1"[..], exported_revision), "round {round}");
        assert!(snapshot.get(b"b").is_none());
        let watch = store.watch(Bytes::new(), Bytes::new(), later + 1);
        assert!(matches!(watch, Err(Error::Compacted { .. })), "{watch:?}");
        assert_ne!(store.lease_grant(Duration::from_secs(600)).await.unwrap(), lease);
        assert!(put(&store, "c", "3").await > later);
        store.lease_keep_alive(lease).await.unwrap();
        store.shutdown().await.unwrap();
    }

    *encoded.last_mut().unwrap() ^= 1;
    let mismatch = "cannot decode the snapshot: checksum mismatch";
    assert_eq!(Export::read(&encoded[..]).unwrap_err(), mismatch);
    assert_eq!(SnapshotSummary::read(&encoded[..]).unwrap_err(), mismatch);
}

#[tokio::test]
async fn replace_keeps_the_old_store_and_reuses_no_revision() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path().join("store"));
    let mut store = Store::open(config.clone()).await.unwrap();
    put(&store, "saved", "1").await;
    let data = store.export();
    for lineage in [Lineage::Copy, Lineage::Successor] {
        let last = put(&store, "later", "1").await;
        assert!(matches!(replace(&config, data.clone(), lineage), Err(Error::InUse { .. })));
        store.shutdown().await.unwrap();
        let backup_dir = replace(&config, data.clone(), lineage).unwrap().unwrap();

        let old = Store::open(Config::new(backup_dir)).await.unwrap();
        assert!(old.snapshot().get(b"later").is_some());
        old.shutdown().await.unwrap();
        store = Store::open(config.clone()).await.unwrap();
        let snapshot = store.snapshot();
        assert!(snapshot.get(b"saved").is_some() && snapshot.get(b"later").is_none());
        assert!(snapshot.revision() > last, "{lineage:?}");
        assert_eq!(snapshot.is_copy(), lineage == Lineage::Copy);
    }
    for lost in [config.dir.join("log"), config.dir.clone()] {
        let last = put(&store, "later", "1").await;
        store.shutdown().await.unwrap();
        std::fs::remove_dir_all(lost).unwrap();
        replace(&config, data.clone(), Lineage::Successor).expect("a damaged store is replaced too");
        store = Store::open(config.clone()).await.unwrap();
        assert!(store.snapshot().revision() > last + 900_000_000);
    }
    store.shutdown().await.unwrap();
}

#[tokio::test]
async fn recover_keeps_data_and_drops_other_members() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path().join("store"));
    assert!(matches!(recover(&config), Err(Error::Disk { .. })), "there is no store");
    let store = Store::open(config.clone()).await.unwrap();
    put(&store, "a", "1").await;
    let info = MemberInfo { name: "another".into(), ..MemberInfo::default() };
    let op = Op::Put { key: member_key(7), value: info.encode(), lease: None };
    store.txn(Txn { then: vec![op], ..Txn::default() }).await.unwrap();
    store.change_members(crate::MemberChange::AddLearner(7)).await.unwrap();
    let last = put(&store, "b", "2").await;
    assert!(matches!(recover(&config), Err(Error::InUse { .. })), "the store is open");
    assert!(matches!(known_peers(&config), Err(Error::InUse { .. })), "the store is open");
    store.shutdown().await.unwrap();
    assert_eq!(known_peers(&config).unwrap(), Some(vec![info.clone()]));

    let Recovered { removed_members: lost, previous_dir, unconfirmed_entries: unconfirmed, .. } =
        recover(&config).unwrap();
    assert_eq!((lost, unconfirmed), (vec![info], 0));
    assert!(previous_dir.join("log").exists(), "the previous store is kept");
    assert_eq!(known_peers(&config).unwrap(), Some(vec![]));
    for round in 0..2 {
        let store = Store::open(config.clone()).await.unwrap();
        let snapshot = store.snapshot();
        assert_eq!(&snapshot.get(b"b").unwrap().value[..], b"2", "round {round}");
        assert!(snapshot.members().is_empty() && snapshot.generation() > 0);
        let membership = store.membership().borrow().clone();
        assert_eq!((membership.voters, membership.learners), (vec![1], vec![]));
        assert!(put(&store, "c", "3").await > last + 1000);
        store.shutdown().await.unwrap();
    }
    // A member that joined keeps its ID.
    let joined = Config::new(dir.path().join("joined"));
    prepare_join(&joined.dir, 9).unwrap();
    Store::open(joined.clone()).await.unwrap().shutdown().await.unwrap();
    recover(&joined).unwrap();
    let store = Store::open(joined).await.unwrap();
    assert_eq!(store.membership().borrow().voters, [9]);
    store.shutdown().await.unwrap();
}

#[tokio::test]
async fn copy_stays_a_copy_after_a_recovery_or_a_restore_of_its_own_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path().join("store"));
    let store = Store::open(config.clone()).await.unwrap();
    put(&store, "saved", "1").await;
    store.shutdown().await.unwrap();
    let export = || crate::export_offline(&config).unwrap().unwrap();
    let state = || ClosedStore::lock(&config).unwrap().state().unwrap();
    replace(&config, export(), Lineage::Copy).unwrap();
    let first = state().generation();
    ClosedStore::lock(&config).unwrap().recover().unwrap();
    replace(&config, export(), Lineage::Successor).unwrap();
    assert_eq!(state().copy_since(), Some(first));
    let mut encoded = Vec::new();
    export().write_to(&mut encoded).unwrap();
    assert_eq!(SnapshotSummary::read(&encoded[..]), Ok(export().summary()));
}
