//! Tests of the whole store through its API: crashes, restarts, watches and a three-member cluster.

mod backup;
mod commit_notification;
mod crash;
mod disk_full;
mod etcd_regressions;
mod members;
mod quota;
mod restart;
mod scrub;
mod watching;

use std::{future::Future, time::Duration};

use bytes::Bytes;

use crate::{Error, Op, Store, Txn, TxnResult};

/// Long enough for a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Txn {
    Txn { then: vec![Op::Put { key: bytes(key), value: bytes(value), lease: None }], ..Txn::default() }
}

async fn put_into(store: &Store, key: &str, value: &str) -> Result<TxnResult, Error> {
    store.txn(put(key, value)).await
}

async fn with_deadline<T>(description: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future)
        .await
        .unwrap_or_else(|_| panic!("{description}: timed out after {DEADLINE:?}"))
}

/// Returns all keys and values as strings.
fn contents(store: &Store) -> Vec<(String, String)> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let snapshot = store.snapshot();
    snapshot.range(b""..b"").map(|kv| (text(&kv.key), text(&kv.value))).collect()
}
