use std::{cell::Cell, os::unix::fs::MetadataExt};

use apiserver::SnapshotKeys;
use store::{Op, Store, Txn};

use super::*;

const VALUE_BYTES: usize = 128 << 10;

pub async fn snapshot(values: usize) -> Snapshot {
    let store = Store::in_memory(store::Config::new(Path::new(""))).await.unwrap();
    for index in 0..values {
        let put = Op::Put { key: format!("key-{index}").into(), value: vec![7; VALUE_BYTES].into(), lease: None };
        store.txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
    }
    let files = ["tls/ca.crt", "tls/ca.key", "tls/service-account.key", "token"].map(|name| (name, Vec::new()));
    Snapshot { store: store.export(), keys: SnapshotKeys { files: files.into() } }
}

fn passphrase() -> Passphrase {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "correct horse battery").unwrap();
    Passphrase::read(file.path()).unwrap()
}

/// Follows the bytes that were read, and not yet written.
#[derive(Default)]
struct Backlog {
    now: Cell<isize>,
    peak: Cell<isize>,
}

struct Added<'a>(&'a Backlog);
struct Removed<'a>(&'a Backlog);

impl Write for Added<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.now.update(|now| now + data.len() as isize);
        self.0.peak.update(|peak| peak.max(self.0.now.get()));
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Write for Removed<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.now.update(|now| now - data.len() as isize);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn writing_holds_a_fixed_number_of_bytes() {
    let snapshot = snapshot(16).await;
    let mut archive = Vec::new();
    snapshot.write_to(&mut archive).unwrap();
    for passphrase in [None, Some(passphrase())] {
        let backlog = Backlog::default();
        let input = Tee { from: archive.as_slice(), to: Added(&backlog), bytes: 0 };
        let (summary, bytes) = encode(Removed(&backlog), passphrase.as_ref(), |out| inspect_copy(input, out)).unwrap();
        assert_eq!(summary, snapshot.summary());
        assert_eq!(bytes, archive.len() as u64);
        assert!(backlog.peak.get() < archive.len() as isize / 4, "{}", backlog.peak.get());
    }
}

#[tokio::test]
async fn corrupt_archive_is_not_written_to_stdout() {
    let mut archive = Vec::new();
    snapshot(2).await.write_to(&mut archive).unwrap();
    let mut out = Vec::new();
    assert!(send(&archive[..archive.len() / 2], &mut out, None).is_err());
    assert!(out.is_empty());

    let (_, bytes) = send(archive.as_slice(), &mut out, None).unwrap();
    assert_eq!(bytes, archive.len() as u64);
    assert_eq!(out, archive);
}

#[tokio::test]
async fn file_has_no_name_until_it_is_verified() {
    let snapshot = snapshot(2).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    let names = || fs::read_dir(dir.path()).unwrap().count();
    let mut archive = Vec::new();
    snapshot.write_to(&mut archive).unwrap();
    assert!(save(&file, None, |out| out.write_all(&archive[..archive.len() / 2])).is_err());

    let passphrase = passphrase();
    let saved = save(&file, Some(&passphrase), |out| {
        out.write_all(&archive)?;
        assert_eq!(names(), 0);
        Ok(())
    });
    assert_eq!(saved.unwrap(), inspect(&file, Some(&passphrase)).unwrap());
    assert_eq!((names(), fs::metadata(&file).unwrap().mode() & 0o777), (1, 0o600));
    assert!(matches!(inspect(&file, None).unwrap_err().kind(), Cause::NeedsPassphrase));
}

#[test]
fn endless_file_is_refused() {
    let error = read(Path::new("/dev/zero"), None, |archive| Snapshot::read(archive)).err().unwrap();
    assert!(error.to_string().contains("not a snapshot"), "{error}");
}
