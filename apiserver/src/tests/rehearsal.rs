//! The checks of a rehearsed restore.

use store::{Op, Txn};

use super::*;
use crate::{check_restored, util::data_dir::ENCRYPTION_KEY};

fn rehearse(data_dir: &std::path::Path, store: &Store) -> Result<usize, String> {
    let mut archive = Vec::new();
    crate::Snapshot::of_existing_files(data_dir, store.export()).unwrap().write_to(&mut archive).unwrap();
    let head = crate::Snapshot::read_head(&archive[..]).unwrap();
    assert_eq!(head.summary().keys, 1, "no object is loaded");
    check_restored(data_dir, &head, &archive[..]).map_err(|error| error.to_string())
}

#[tokio::test]
async fn wrong_keys_and_undecryptable_secrets_are_found() {
    let store = Store::in_memory(store::Config::new("")).await.unwrap();
    let cluster = super::encryption::start(tempfile::tempdir().unwrap(), store.clone(), &["secrets"]).await;
    cluster.call("POST", "/api/v1/namespaces/default/secrets", json!({"metadata": {"name": "a"}})).await;
    assert!(rehearse(cluster.dir.path(), &store).unwrap() > 0);

    let other_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (file, content, expected) in
        [("tls/ca.key", other_key, "is not the key"), (ENCRYPTION_KEY, "A".repeat(43) + "=", "does not decrypt")]
    {
        let dir = super::encryption::peer_data_dir(&cluster);
        std::fs::write(dir.path().join(file), content).unwrap();
        let error = rehearse(dir.path(), &store).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    // A ciphertext is bound to its name.
    let value = store.snapshot().get(b"/registry/secrets/default/a").unwrap().value.clone();
    let then = vec![Op::Put { key: "/registry/secrets/default/b".into(), value, lease: None }];
    store.txn(Txn { then, ..Txn::default() }).await.unwrap();
    let error = rehearse(cluster.dir.path(), &store).unwrap_err();
    assert!(error.contains("secrets/default/b"), "{error}");
}
