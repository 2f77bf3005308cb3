//! Migrations of what earlier releases stored.

use api::{
    cluster_api::paths,
    meta,
    net::ingress_class::{CONTROLLER, NGINX_DEFAULTS_ANNOTATION},
};

use super::{
    encryption::{peer_data_dir, start},
    validation::kind_of,
    *,
};
use crate::{
    storage::{codec, keys},
    util::clock,
};

const DAY: i64 = 24 * 3600;

/// Releases without signing key rotation stored neither their key nor its tokens' lifetimes. Deleting the key record
/// simulates a cluster from such a release.
#[tokio::test]
async fn upgrade_keeps_original_signing_key() {
    let cluster = Cluster::start().await;
    let token = cluster.token(600).await;
    let (store, dir) = (cluster.server.app.storage.store.raw().clone(), peer_data_dir(&cluster));
    drop(cluster);
    let delete = store::Op::Delete { start: Bytes::from_static(keys::TOKEN_KEYS.as_bytes()), end: None };
    store.txn(store::Txn { then: vec![delete], ..store::Txn::default() }).await.unwrap();
    let cluster = start(dir, store, &["secrets"]).await;
    assert!(cluster.accepts(&token).await);
    cluster.signing("POST", paths::ROTATE_SIGNING).await;
    cluster.server.app.authn.signing_keys.reconcile(clock::seconds() + 300 * DAY).await.unwrap();
    assert!(cluster.accepts(&token).await);
}

#[tokio::test]
async fn stored_nginx_class_gets_https_redirect_unless_it_opts_out() {
    let cases = [
        ("nginx", CONTROLLER, None, Some("ssl-redirect")),
        ("nginx-plain", CONTROLLER, Some("none"), Some("none")),
        ("nginx-foreign", "k8s.io/ingress-nginx", None, None),
        ("traefik", CONTROLLER, None, None),
    ];
    let cluster = Cluster::start().await;
    let store = cluster.server.app.storage.store.raw().clone();
    let dir = peer_data_dir(&cluster);
    drop(cluster);
    for (name, controller, stored, _) in cases {
        let mut class = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
            "metadata": {"name": name}, "spec": {"controller": controller}});
        meta::init_new_object(&mut class, meta::Identity { uid: name, now: 1 });
        if let Some(stored) = stored {
            meta::set_annotation(&mut class, NGINX_DEFAULTS_ANNOTATION, stored);
        }
        let key = keys::object(kind_of(&class), "", name);
        let then = vec![store::Op::Put { key, value: codec::encode(&class), lease: None }];
        store.txn(store::Txn { then, ..store::Txn::default() }).await.unwrap();
    }
    let cluster = start(dir, store, &["secrets"]).await;
    for (name, _, _, expected) in cases {
        let class = cluster.get(&format!("/apis/networking.k8s.io/v1/ingressclasses/{name}"), "").await.body;
        assert_eq!(meta::name(&class), name);
        assert_eq!(meta::annotation(&class, NGINX_DEFAULTS_ANNOTATION), expected, "{name}");
    }
}
