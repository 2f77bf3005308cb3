use std::{cell::Cell, os::unix::fs::MetadataExt};

use apiserver::SnapshotKeys;
use reporting::Cause;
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

pub fn passphrase() -> Passphrase {
    Passphrase::of_bytes(b"correct horse battery")
}

pub fn seal() -> Seal {
    Seal::new(&[passphrase()]).unwrap()
}

/// A permanent server token.
pub fn token(number: u8) -> String {
    format!("m8s1.{}.{}", "ab".repeat(32), format!("{number:02x}").repeat(16))
}

pub async fn archive_with_token(token: &str) -> Vec<u8> {
    let mut snapshot = snapshot(3).await;
    snapshot.keys.files.push(("server-token", format!("{token}\n").into_bytes()));
    let mut archive = Vec::new();
    snapshot.write_to(&mut archive).unwrap();
    archive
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
    let backlog = Backlog::default();
    let input = Tee { from: archive.as_slice(), to: Added(&backlog), bytes: 0 };
    let (summary, bytes) =
        encode(Removed(&backlog), &seal(), |out| inspect_copy(input, out, |archive| Snapshot::inspect(archive)))
            .unwrap();
    assert_eq!(summary, snapshot.summary());
    assert_eq!(bytes, archive.len() as u64);
    assert!(backlog.peak.get() < archive.len() as isize / 4, "{}", backlog.peak.get());
}

#[tokio::test]
async fn corrupt_archive_is_not_written_to_stdout() {
    let mut archive = Vec::new();
    snapshot(2).await.write_to(&mut archive).unwrap();
    let mut out = Vec::new();
    assert!(send(&archive[..archive.len() / 2], &mut out, &seal()).is_err());
    assert!(out.is_empty());

    let (_, bytes) = send(archive.as_slice(), &mut out, &seal()).unwrap();
    assert_eq!(bytes, out.len() as u64);
    assert!(out.starts_with(passphrase::MAGIC));
}

#[tokio::test]
async fn file_has_no_name_until_it_is_verified() {
    let snapshot = snapshot(2).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved");
    let names = || fs::read_dir(dir.path()).unwrap().count();
    let mut archive = Vec::new();
    snapshot.write_to(&mut archive).unwrap();
    assert!(save(&file, &seal(), |out| out.write_all(&archive[..archive.len() / 2])).is_err());

    let saved = save(&file, &seal(), |out| {
        out.write_all(&archive)?;
        assert_eq!(names(), 0);
        Ok(())
    });
    assert_eq!(saved.unwrap(), inspect(&file, &Opener::default().with_passphrase(passphrase())).unwrap());
    assert_eq!((names(), fs::metadata(&file).unwrap().mode() & 0o777), (1, 0o600));
}

#[tokio::test]
async fn snapshot_without_a_passphrase_opens_only_with_the_server_token() {
    let [server, empty] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let seal = || Secret::ServerToken.seal(server.path(), apiserver::SealFormat::Any);
    assert!(seal().is_err());
    fs::write(server.path().join("server-token"), format!("{}\n", token(1))).unwrap();
    let (file, archive) = (server.path().join("saved"), archive_with_token(&token(1)).await);
    save(&file, &seal().unwrap(), |out| out.write_all(&archive)).unwrap();

    let given = |number| Opener::default().with_passphrase(Passphrase::of_bytes(token(number).as_bytes()));
    let typed = Opener::default().with_prompt(|_| Ok(Some(token(1))));
    for opener in [&Opener::default().with_data_dir(server.path()), &given(1), &typed] {
        inspect(&file, opener).unwrap();
    }
    inspect(&file, &typed.without_prompt()).unwrap();
    for (opener, expected) in [
        (Opener::default().with_data_dir(empty.path()), "the snapshot is encrypted. Give"),
        (Opener::default().with_configured(passphrase()), "on this machine"),
        (given(2), "wrong passphrase or token"),
        (Opener::default().with_prompt(|_| Ok(Some(token(2)))), "wrong passphrase or token"),
    ] {
        let error = inspect(&file, &opener).unwrap_err();
        assert!(matches!(error.kind(), Cause::NeedsPassphrase(message) if message.contains(expected)), "{error}");
    }
}

#[test]
fn endless_file_is_refused() {
    let error = read(Path::new("/dev/zero"), &Opener::default(), |archive| Snapshot::read(archive)).err().unwrap();
    assert!(error.to_string().contains("not a snapshot"), "{error}");
}
