//! The checks of a rehearsed restore.

use store::{Op, Txn};

use super::*;
use crate::{check_restored, util::data_dir::ENCRYPTION_KEY};

#[tokio::test]
async fn wrong_keys_and_undecryptable_secrets_are_found() {
    let store = Store::in_memory(store::Config::new("")).await.unwrap();
    let cluster = super::encryption::start(tempfile::tempdir().unwrap(), store.clone(), &["secrets"]).await;
    cluster.call("POST", "/api/v1/namespaces/default/secrets", json!({"metadata": {"name": "a"}})).await;
    assert!(check_restored(cluster.dir.path(), &store).unwrap() > 0);

    let other_key = rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (file, content) in [("tls/ca.key", other_key), (ENCRYPTION_KEY, "A".repeat(43) + "=")] {
        let dir = super::encryption::peer_data_dir(&cluster);
        std::fs::write(dir.path().join(file), content).unwrap();
        let error = check_restored(dir.path(), &store).unwrap_err();
        assert!(error.to_string().contains("is not the key"), "{error}");
    }

    // A ciphertext is bound to its name.
    let value = store.snapshot().get(b"/registry/secrets/default/a").unwrap().value.clone();
    let then = vec![Op::Put { key: "/registry/secrets/default/b".into(), value, lease: None }];
    store.txn(Txn { then, ..Txn::default() }).await.unwrap();
    let error = check_restored(cluster.dir.path(), &store).unwrap_err();
    assert!(error.to_string().contains("secrets/default/b"), "{error}");
}
