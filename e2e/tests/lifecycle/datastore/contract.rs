//! What the API server expects of a store. Every test runs against both backends.

use anyhow::{Context, Result};
use e2e::wait::seconds;
use store::{Change, Compare, Config, Error, EventKind, Op, OpResult, Operand, Relation, Store, Txn, WatchError};
use tokio::task::JoinSet;

use super::fixture::{Fixture, bytes, put, put_op, txn, value, watch};

const QUOTA_BYTES: usize = 4 << 20;

#[derive(Debug, Clone, Copy)]
enum Backend {
    Embedded,
    External,
}

impl Backend {
    async fn open(self, fixture: &Fixture, name: &str) -> Result<Store, Error> {
        let config = Config { quota: store::Quota::Fixed(QUOTA_BYTES), ..fixture.config(name) };
        match self {
            Backend::Embedded => Store::open(config).await,
            Backend::External => Store::open_external(config, fixture.datastore(name)).await,
        }
    }
}

#[test]
fn embedded_store_keeps_the_contract() -> Result<()> {
    Fixture::run("etcd-embedded", async |fixture| check_all(fixture, Backend::Embedded).await)
}

#[test]
fn external_store_keeps_the_contract() -> Result<()> {
    Fixture::run("etcd-external", async |fixture| check_all(fixture, Backend::External).await)
}

async fn check_all(fixture: &Fixture, backend: Backend) -> Result<()> {
    comparisons_select_the_branch(&backend.open(fixture, "compare").await?).await?;
    results_match_the_state(&backend.open(fixture, "results").await?).await?;
    rejected_transactions_change_nothing(&backend.open(fixture, "rejected").await?).await?;
    concurrent_updates_are_serialized_and_watched(&backend.open(fixture, "concurrent").await?).await?;
    history_is_readable_until_compacted(&backend.open(fixture, "history").await?).await?;
    leases_delete_their_keys(&backend.open(fixture, "leases").await?).await?;
    full_store_accepts_only_deletes(&backend.open(fixture, "quota").await?).await?;
    data_survives_restart_and_restore(fixture, backend).await
}

async fn comparisons_select_the_branch(store: &Store) -> Result<()> {
    let (created, modified) = (put(store, "k", "1").await?, put(store, "k", "2").await?);
    let all = |relation, operand| Compare::Keys { start: bytes("k"), end: Some(bytes("l")), relation, operand };
    for (compare, holds) in [
        (Compare::ModRevision { key: bytes("k"), equals: modified }, true),
        (Compare::ModRevision { key: bytes("k"), equals: created }, false),
        (Compare::ModRevision { key: bytes("k"), equals: 0 }, false),
        (Compare::ModRevision { key: bytes("missing"), equals: 0 }, true),
        (Compare::ModRevision { key: bytes("missing"), equals: 2 }, false),
        (Compare::CreateRevision { key: bytes("k"), equals: created }, true),
        (Compare::Version { key: bytes("k"), equals: 2 }, true),
        (Compare::Value { key: bytes("k"), equals: bytes("2") }, true),
        (Compare::Value { key: bytes("missing"), equals: bytes("") }, false),
        (all(Relation::Less, Operand::ModRevision(modified as i64 + 1)), true),
        (all(Relation::Less, Operand::ModRevision(modified as i64)), false),
        (all(Relation::Greater, Operand::Version(1)), true),
        (all(Relation::NotEqual, Operand::Lease(0)), false),
    ] {
        let (then, otherwise) = (vec![put_op("branch", "true")], vec![put_op("branch", "false")]);
        let result = store.txn(Txn { compare: vec![compare.clone()], then, otherwise }).await?;
        assert_eq!((result.succeeded, value(store, "branch")), (holds, Some(bytes(&holds.to_string()))), "{compare:?}");
    }
    Ok(())
}

async fn results_match_the_state(store: &Store) -> Result<()> {
    store.txn(txn(vec![put_op("a", "1"), put_op("y", "2"), put_op("z", "3")])).await?;
    let record = |key: &str| store.snapshot().get(key.as_bytes()).cloned().context("a record");
    let (a, y, z, mut watcher) = (record("a")?, record("y")?, record("z")?, watch(store, 0)?);
    let ops = vec![
        Op::Update { key: bytes("a"), value: Change::Keep, lease: Change::Keep },
        Op::Txn(txn(vec![put_op("b", "4")])),
        Op::Delete { start: bytes("y"), end: Some(bytes("")) },
        Op::Range { start: bytes("a"), end: Some(bytes("")) },
    ];
    let result = store.txn(txn(ops)).await?;
    let expected = [
        OpResult::Put { kv: record("a")?, previous: Some(a.clone()) },
        OpResult::Txn { succeeded: true, results: vec![OpResult::Put { kv: record("b")?, previous: None }] },
        OpResult::Delete { deleted: vec![y.clone(), z.clone()] },
        OpResult::Range { items: vec![record("a")?, record("b")?] },
    ];
    assert_eq!(result.results, expected);
    let batch = watcher.next().await?;
    let previous: Vec<_> = batch.events.iter().map(|event| event.previous.clone()).collect();
    assert_eq!(previous, [Some(a), None, Some(y), Some(z)]);
    assert!(batch.events.iter().all(|event| event.kv.mod_revision == result.revision));
    assert_eq!((batch.events[3].kind, &batch.events[3].kv.value), (EventKind::Delete, &bytes("3")));
    Ok(())
}

async fn rejected_transactions_change_nothing(store: &Store) -> Result<()> {
    let with = |op| store.txn(txn(vec![put_op("a", "1"), op]));
    assert!(matches!(with(put_op("a", "2")).await, Err(Error::InvalidTxn { .. })));
    let update = Op::Update { key: bytes("b"), value: Change::Keep, lease: Change::Keep };
    assert!(matches!(with(update).await, Err(Error::KeyNotFound)));
    let leased = Op::Put { key: bytes("b"), value: bytes(""), lease: Some(store::LeaseId(7)) };
    assert!(matches!(with(leased).await, Err(Error::LeaseNotFound { .. })));
    assert!(matches!(with(put_op("b", &"x".repeat(9 << 20))).await, Err(Error::TooLarge { .. })));
    store.read_barrier().await?;
    assert_eq!(value(store, "a"), None);
    Ok(())
}

async fn concurrent_updates_are_serialized_and_watched(store: &Store) -> Result<()> {
    const WRITERS: usize = 4;
    const APPENDS: usize = 25;
    let (mut cursor, mut writers) = (put(store, "k", "").await?, JoinSet::new());
    for store in vec![store.clone(); WRITERS] {
        writers.spawn(async move {
            let mut appended = 0;
            while appended < APPENDS {
                let current = store.snapshot().get(b"k").cloned().context("the key")?;
                let compare = vec![Compare::ModRevision { key: bytes("k"), equals: current.mod_revision }];
                let append = txn(vec![put_op("k", &"x".repeat(current.value.len() + 1))]);
                appended += usize::from(store.txn(Txn { compare, ..append }).await?.succeeded);
            }
            anyhow::Ok(())
        });
    }
    writers.join_all().await.into_iter().collect::<Result<()>>()?;
    for length in 1..=WRITERS * APPENDS {
        let batch = watch(store, cursor + 1)?.next().await?;
        assert_eq!(batch.events[0].kv.value.len(), length);
        cursor = batch.revision;
    }
    assert_eq!(watch(store, cursor + 1)?.try_next(), Ok(None));
    Ok(())
}

async fn history_is_readable_until_compacted(store: &Store) -> Result<()> {
    let (first, second) = (put(store, "k", "1").await?, put(store, "k", "2").await?);
    assert_eq!(store.snapshot_at(first)?.get(b"k").context("the key")?.value, "1");
    assert_eq!(store.changed_keys(b"a", b"z", first, second)?.len(), 1);
    let mut behind = watch(store, first)?;
    store.compact(second).await?;
    assert!(matches!(behind.next().await, Err(WatchError::Compacted { .. })));
    assert!(matches!(store.snapshot_at(first), Err(Error::Compacted { .. })));
    assert!(matches!(store.compact(second).await, Err(Error::Compacted { .. })));
    assert!(matches!(store.compact(second + 1000).await, Err(Error::Future { .. })));
    assert_eq!(watch(store, second)?.next().await?.revision, second);
    Ok(())
}

async fn leases_delete_their_keys(store: &Store) -> Result<()> {
    let (long, short) = (store.lease_grant(seconds(3600)).await?, store.lease_grant(seconds(5)).await?);
    let leased = |key, lease| Op::Put { key: bytes(key), value: bytes("v"), lease: Some(lease) };
    let written = store.txn(txn(vec![leased("long", long), leased("short", short)])).await?.revision;
    let expiry = watch(store, written + 1)?.next().await?;
    assert_eq!((expiry.events[0].kind, &expiry.events[0].kv.key), (EventKind::Delete, &bytes("short")));
    assert!(matches!(store.lease_keep_alive(short).await, Err(Error::LeaseNotFound { .. })));
    assert!(matches!(store.lease_grant_as(long, seconds(9)).await, Err(Error::LeaseExists { .. })));
    assert_eq!((store.lease_keep_alive(long).await?, store.leases()), (seconds(3600), vec![long]));
    store.lease_revoke(long).await?;
    assert_eq!((value(store, "long"), store.leases()), (None, vec![]));
    Ok(())
}

async fn full_store_accepts_only_deletes(store: &Store) -> Result<()> {
    let quarter = "x".repeat(QUOTA_BYTES / 4);
    for key in ["a", "b", "c"] {
        put(store, key, &quarter).await?;
    }
    assert!(matches!(put(store, "d", &quarter).await, Err(Error::NoSpace { .. })));
    store.txn(txn(vec![Op::Delete { start: bytes("a"), end: None }])).await?;
    put(store, "d", &quarter).await?;
    assert!(store.alarms().is_empty());
    Ok(())
}

async fn data_survives_restart_and_restore(fixture: &Fixture, backend: Backend) -> Result<()> {
    let contents = |store: &Store| -> Vec<_> {
        let ttl = |lease: Option<store::LeaseId>| Some(store.lease(lease?)?.ttl);
        let snapshot = store.snapshot();
        snapshot.range(b"a".as_slice()..b"").map(|kv| (kv.key.clone(), kv.value.clone(), ttl(kv.lease))).collect()
    };
    let store = backend.open(fixture, "source").await?;
    // More keys and bytes than fit into one of etcd's transactions, or into one page of a list.
    for batch in 0..11 {
        store.txn(txn((0..100).map(|n| put_op(&format!("n/{batch}/{n}"), &"x".repeat(2000))).collect())).await?;
    }
    let lease = Some(store.lease_grant(seconds(3600)).await?);
    store.txn(txn(vec![Op::Put { key: bytes("leased"), value: bytes("v"), lease }])).await?;
    let (expected, mut watcher) = (contents(&store), watch(&store, 0)?);
    assert!(matches!(backend.open(fixture, "source").await, Err(Error::InUse { .. })));
    store.shutdown().await?;
    assert_eq!(watcher.next().await, Err(WatchError::Closed));

    let export = backend.open(fixture, "source").await?.export();
    let revision = export.summary().revision;
    for (target, name) in [(Backend::Embedded, "to-embedded"), (Backend::External, "to-external")] {
        store::restore(&fixture.config(name), export.clone())?;
        target.open(fixture, name).await?.shutdown().await?;
        let restored = target.open(fixture, name).await?;
        assert!(contents(&restored) == expected, "{backend:?} to {target:?}");
        assert!(matches!(watch(&restored, revision + 1), Err(Error::Compacted { .. })));
        comparisons_select_the_branch(&restored).await?;
    }
    Ok(())
}
