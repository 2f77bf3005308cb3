use std::{
    fs,
    io::{self, ErrorKind, Read},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use store::{Op, Txn};
use tempfile::TempDir;
use tokio::{sync::mpsc, time::timeout};

use super::{keys::OPTIONAL_FILES, stream::CHUNK_BYTES, *};
use crate::util::data_dir::SHARED_FILES;

const VALUE_BYTES: usize = 256 << 10;
const VALUES: usize = 16;

async fn server() -> (Snapshots, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("tls")).unwrap();
    for name in SHARED_FILES {
        fs::write(dir.path().join(name), name).unwrap();
    }
    let store = Store::in_memory(store::Config::new(dir.path())).await.unwrap();
    write_values(&store, VALUES).await;
    let stream_slots = Arc::new(Semaphore::new(MAX_STREAMS));
    (Snapshots { data_dir: dir.path().to_owned(), store, stream_slots, trust: None }, dir)
}

async fn write_values(store: &Store, count: usize) {
    for index in 0..count {
        let put = Op::Put { key: format!("key-{index}").into(), value: vec![7; VALUE_BYTES].into(), lease: None };
        store.txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
    }
}

fn encode(snapshot: &Snapshot) -> Vec<u8> {
    let mut archive = Vec::new();
    snapshot.write_to(&mut archive).unwrap();
    archive
}

fn header(name: &str, kind: tar::EntryType, size: u64) -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name).unwrap();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_cksum();
    header.as_bytes().to_vec()
}

#[tokio::test]
async fn archive_round_trips_and_rejects_damage() {
    let (snapshots, _dir) = server().await;
    let mut snapshot = snapshots.take().await.unwrap();
    let archive = encode(&snapshot);
    assert_eq!(archive.len() as u64, snapshot.encoded_len());
    let read = Snapshot::read(&archive[..]).unwrap();
    assert_eq!(read.keys.files, SHARED_FILES.map(|name| (name, name.as_bytes().to_vec())));
    assert!(encode(&read) == archive);
    assert_eq!(Snapshot::inspect(&archive[..]).unwrap(), snapshot.summary());

    for end in [0, 512, 3000, archive.len() / 2, archive.len() - 2048] {
        let error = Snapshot::inspect(&archive[..end]).unwrap_err();
        assert!(error.to_string().contains("a truncated one"), "{end}: {error}");
    }
    snapshot.keys.files.retain(|(name, _)| !OPTIONAL_FILES.contains(name));
    let older = SnapshotKeys::read(&encode(&snapshot)[..]).unwrap();
    assert_eq!(older.files, snapshot.keys.files);
}

#[test]
fn wrong_input_is_refused_by_its_first_bytes() {
    use tar::EntryType::{GNULongName, Regular, XHeader};
    for (start, expected) in [
        (Vec::new(), "is missing"),
        (header("tls/server.key", Regular, 1), "\"tls/server.key\" does not belong"),
        (header("token", Regular, 5 << 30), "does not belong"),
        (header("format", Regular, 5 << 30), "does not belong"),
        (header("name", GNULongName, 5 << 30), "does not belong"),
        (header("pax", XHeader, 5 << 30), "does not belong"),
        (header("pax", XHeader, 0).repeat(100), "too many entries"),
        (header("token", Regular, 0).repeat(2), "does not belong"),
        (header("store", Regular, 64 << 20), "not a snapshot"),
        (header("store", Regular, 1 << 60), "use a machine with more"),
    ] {
        let mut endless = start.as_slice().chain(io::repeat(0)).take(u64::MAX);
        let error = Snapshot::read(&mut endless).err().expect(expected);
        assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains(expected), "{error}");
        assert!(u64::MAX - endless.limit() <= 2 << 20, "{expected}");
    }
}

#[tokio::test]
async fn stream_sends_the_archive_in_small_chunks() {
    let (snapshots, _dir) = server().await;
    let stream = snapshots.stream().await.unwrap();
    let len = stream.len;
    let chunks: Vec<Bytes> = stream.try_collect().await.unwrap();
    assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES));
    let archive = chunks.concat();
    assert_eq!(archive.len() as u64, len);
    assert_eq!(Snapshot::inspect(&archive[..]).unwrap().keys, VALUES);
}

#[tokio::test]
async fn stream_that_keeps_too_much_replaced_data_fails_and_frees_its_slot() {
    let (snapshots, _dir) = server().await;
    let tolerant = snapshots.stream_within(5 * VALUE_BYTES as u64).await.unwrap();
    let strict = snapshots.stream_within(3 * VALUE_BYTES as u64).await.unwrap();
    assert_eq!(snapshots.stream_slots.available_permits(), MAX_STREAMS - 2);
    write_values(&snapshots.store, 4).await;
    let freed = snapshots.stream_slots.acquire_many(MAX_STREAMS as u32 - 1);
    drop(timeout(Duration::from_secs(60), freed).await.unwrap());

    let received: Vec<_> = strict.collect().await;
    assert!(received.len() <= 2 && received.last().unwrap().is_err());
    assert!(tolerant.try_collect::<Vec<_>>().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn relay_ends_when_the_consumer_stalls() {
    let (encoder, encoded) = mpsc::channel(2);
    let (consumer, _unread) = mpsc::channel(1);
    for _ in 0..2 {
        encoder.send(Bytes::new()).await.unwrap();
    }
    assert!(stream::relay(encoded, consumer).await.is_err());
    assert!(encoder.is_closed());
}
