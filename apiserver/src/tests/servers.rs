//! The Raft transport's handling of peers.

use std::collections::BTreeMap;

use api::cluster_api::paths;
use store::{MemberInfo, Op, Txn, member_key};

use super::*;
use crate::cluster::peers;

/// A body that never yields or ends.
fn endless() -> Body {
    Body::from_stream(futures_util::stream::pending::<Result<Bytes, Infallible>>())
}

#[tokio::test]
async fn removed_server_is_disconnected() {
    let cluster = Cluster::start().await;
    let app = cluster.server.app.clone();
    let request = Request::post(paths::RAFT)
        .header("minik8s-member", "7")
        .header("minik8s-url", "https://10.1.2.7:6443")
        .body(endless())
        .unwrap();
    let response = tokio::spawn(cluster.server.service(Identity::master(pki::SERVER_CLIENT_USER)).oneshot(request));
    let connected = async {
        while !app.cluster.peers.addresses(&BTreeMap::new()).contains_key(&7) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, connected).await.expect("the peer connects");
    let info = MemberInfo { name: "s7".into(), removed: true, ..MemberInfo::default() };
    let put = Op::Put { key: member_key(7), value: info.encode(), lease: None };
    app.storage.store.raw().txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
    let response = tokio::time::timeout(TIMEOUT, response).await.expect("a response in time").unwrap().unwrap();
    let response = read(response).await;
    assert_eq!((response.code, response.body["message"].as_str()), (410, Some(peers::REMOVED_MESSAGE)));
}

/// A peer learns that it is superseded (412: its cluster generation is older) or removed (410), even if it addresses
/// the wrong member (409).
#[tokio::test]
async fn superseded_and_removed_take_precedence_over_wrong_recipient() {
    let cluster = Cluster::start().await;
    let store = cluster.server.app.storage.store.raw();
    let local_id = store.status().member_id;
    let removed = MemberInfo { name: "s7".into(), removed: true, ..MemberInfo::default() };
    let ops =
        [(member_key(7), removed.encode()), (Bytes::from_static(b"/minik8s/generation"), Bytes::from_static(b"3"))];
    let then = ops.into_iter().map(|(key, value)| Op::Put { key, value, lease: None }).collect();
    store.txn(Txn { then, ..Txn::default() }).await.unwrap();
    // The cluster is at generation 3. Of the senders, member 7 has been removed and member 8 has not.
    for (to, member, generation, expected) in [
        (local_id, 8, "3", 200),
        (local_id + 1, 8, "3", 409),
        (local_id + 1, 8, "2", 412),
        (local_id + 1, 7, "3", 410),
        (local_id, 7, "2", 412),
    ] {
        let request = Request::post(paths::RAFT)
            .header("minik8s-member", format!("{member:x}"))
            .header("minik8s-url", "https://10.1.2.7:6443")
            .header("minik8s-to", format!("{to:016x}"))
            .header("minik8s-generation", generation)
            .body(Body::empty())
            .unwrap();
        let response =
            cluster.server.service(Identity::master(pki::SERVER_CLIENT_USER)).oneshot(request).await.unwrap();
        assert_eq!(response.status(), expected, "member {member} of generation {generation} addresses {to}");
    }
}
