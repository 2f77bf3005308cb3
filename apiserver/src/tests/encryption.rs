//! Encryption at rest.

use std::{
    net::Ipv4Addr,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use futures_util::future::{join, join_all};
use store::{KeyValue, Op, Txn};

use super::*;
use crate::{authn, request, storage::keys, util::data_dir};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ENCRYPTION: &str = "/minik8s/v1/encryption";

fn secret(name: &str, text: &str) -> Value {
    json!({"metadata": {"name": name, "labels": {"l": text}}, "type": "Opaque", "stringData": {"k": text}})
}

/// Starts a server on an existing store. Servers that share one store all act as the leader, so all advertise the
/// loopback address; otherwise they would overwrite each other's `kubernetes` endpoints forever.
pub(super) async fn start(dir: TempDir, store: Store, encrypt: &[&str]) -> Cluster {
    let encrypt = encrypt.iter().map(|name| (*name).to_owned()).collect();
    let advertise_address = Some(Ipv4Addr::LOCALHOST.into());
    let server = Server::start(Config { encrypt, advertise_address, ..config(&dir) }, store).await.unwrap();
    Cluster { server, dir }
}

async fn store() -> Store {
    Store::in_memory(store::Config::new("")).await.unwrap()
}

/// Creates a second server's data directory with the shared keys.
pub(super) fn peer_data_dir(cluster: &Cluster) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("tls")).unwrap();
    for file in data_dir::SHARED_FILES.map(data_dir::stored_name) {
        std::fs::copy(cluster.dir.path().join(file), dir.path().join(file)).unwrap();
    }
    dir
}

impl Cluster {
    fn raw(&self) -> &Store {
        self.server.app.storage.store.raw()
    }

    /// Returns an object's raw stored value.
    fn stored(&self, resource: &str, name: &str) -> Arc<KeyValue> {
        let key = format!("/registry/{resource}/default/{name}");
        self.raw().snapshot().get(key.as_bytes()).unwrap_or_else(|| panic!("{key}")).clone()
    }

    fn is_encrypted(&self, resource: &str, name: &str) -> bool {
        let kv = self.stored(resource, name);
        assert_eq!(kv.value.starts_with(b"{"), !kv.value.starts_with(b"m8s:aesgcm:1:"));
        !kv.value.starts_with(b"{")
    }

    /// Overwrites an object's raw value, bypassing the API.
    async fn overwrite(&self, resource: &str, name: &str, value: Bytes) {
        let key = format!("/registry/{resource}/default/{name}").into();
        let then = vec![Op::Put { key, value, lease: None }];
        self.raw().txn(Txn { then, ..Txn::default() }).await.unwrap();
    }

    async fn encryption(&self) -> Value {
        let response = self.get(ENCRYPTION, "").await;
        assert_eq!(response.code, 200, "{}", response.body);
        response.body
    }

    async fn rotate(&self) {
        let response = self.call("POST", &format!("{ENCRYPTION}/rotate"), json!({})).await;
        assert_eq!(response.code, 200, "{}", response.body);
    }

    /// Waits until the encryption status satisfies a condition.
    async fn wait_for_encryption(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let key = Bytes::from_static(keys::ENCRYPTION.as_bytes());
        let range = keys::Range::key(key);
        let wait = async {
            loop {
                let mut changes = self.raw().watch(range.start.clone(), range.end.clone(), 0).unwrap();
                let status = self.encryption().await;
                if condition(&status) {
                    return status;
                }
                changes.next().await.unwrap();
            }
        };
        match tokio::time::timeout(TIMEOUT, wait).await {
            Ok(status) => status,
            Err(_) => panic!("timed out; encryption status: {}", self.encryption().await),
        }
    }

    /// Waits for re-encryption, then compacts so that the old keys are retired at once.
    async fn wait_until_settled(&self) -> Value {
        self.wait_for_encryption(|status| status["phase"] == "Retiring").await;
        self.raw().compact(self.raw().snapshot().revision()).await.unwrap();
        self.server.app.storage.store.wake_rotation();
        self.wait_for_encryption(|status| status["phase"] == "Settled").await
    }
}

fn ids(status: &Value) -> Vec<u64> {
    status["keys"].as_array().unwrap().iter().map(|key| key["id"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn secrets_are_encrypted_transparently() {
    let cluster = Cluster::start().await;
    let since = cluster.raw().snapshot().revision();
    let mut watch = cluster.watch(&format!("{SECRETS}?watch=1&resourceVersion={since}")).await;
    let mut filtered_watch =
        cluster.watch(&format!("{SECRETS}?watch=1&labelSelector=l%3Done&resourceVersion={since}")).await;
    let created = cluster.call("POST", SECRETS, secret("a", "one")).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let uri = format!("{SECRETS}/a");
    let assert_secret = |object: &Value, text: &str| {
        use base64::{Engine, prelude::BASE64_STANDARD};
        assert_eq!(object["data"]["k"], BASE64_STANDARD.encode(text), "{object}");
    };
    assert_secret(&cluster.get(&uri, "").await.body, "one");
    assert!(cluster.is_encrypted("secrets", "a"));
    let bytes = cluster.stored("secrets", "a").value.clone();
    // `b25l` is "one" in base64, here and in the tests below.
    assert!(!bytes.windows(4).any(|w| w == b"b25l") && !bytes.windows(6).any(|w| w == b"labels"));

    // A dry run returns the result without storing it; a duplicate create fails.
    let dry = cluster.patch(&format!("{uri}?dryRun=All"), "merge-patch", json!({"stringData": {"k": "dry"}})).await;
    assert_secret(&dry.body, "dry");
    assert_eq!(cluster.call("POST", SECRETS, secret("a", "x")).await.code, 409);
    let version = &created.body["metadata"]["resourceVersion"];
    let same = cluster.patch(&uri, "merge-patch", json!({"metadata": {"labels": {"l": "one"}}})).await;
    assert_eq!(&same.body["metadata"]["resourceVersion"], version, "a no-op patch writes nothing");
    let second_patch = json!({"metadata": {"labels": {"l": "two"}}, "stringData": {"k": "two"}});
    assert_secret(&cluster.patch(&uri, "strategic-merge-patch", second_patch).await.body, "two");
    let mut stale = created.body.clone();
    stale["stringData"] = json!({"k": "stale"});
    assert_eq!(cluster.call("PUT", &uri, stale).await.code, 409);
    assert_eq!(cluster.call("PUT", &uri, secret("a", "three")).await.code, 200);

    let list = cluster.get(&format!("{SECRETS}?labelSelector=l%3Dthree&limit=5"), "").await.body;
    assert_secret(&list["items"][0], "three");
    let table = cluster.get(SECRETS, "application/json;as=Table;v=v1;g=meta.k8s.io").await.body;
    assert_eq!(table["rows"][0]["cells"][0], "a");
    let exact_uri = format!("{SECRETS}?resourceVersionMatch=Exact&resourceVersion={}", version.as_str().unwrap());
    assert_secret(&cluster.get(&exact_uri, "").await.body["items"][0], "one");
    assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);

    for (event_type, text) in [("ADDED", "one"), ("MODIFIED", "two"), ("MODIFIED", "three"), ("DELETED", "three")] {
        let event = watch.next().await.unwrap();
        assert_eq!(event["type"], event_type);
        assert_secret(&event["object"], text);
    }
    for (event_type, text) in [("ADDED", "one"), ("DELETED", "one")] {
        let event = filtered_watch.next().await.unwrap();
        assert_eq!(event["type"], event_type);
        assert_secret(&event["object"], text);
    }
    cluster.call("POST", CONFIG_MAPS, config_map("plain", "1")).await;
    assert!(!cluster.is_encrypted("configmaps", "plain"));
}

/// Internal reads by authentication and admission decrypt too.
#[tokio::test]
async fn anything_can_be_encrypted() {
    let resources: Vec<String> = kinds::catalog::built_in().iter().map(|kind| kind.resource()).collect();
    let resources: Vec<&str> = resources.iter().map(String::as_str).collect();
    let cluster = start(tempfile::tempdir().unwrap(), store().await, &resources).await;
    let registry = keys::Range::prefix(keys::REGISTRY.into());
    let snapshot = cluster.raw().snapshot();
    assert!(snapshot.range(&registry.start..&registry.end).count() > 4);
    assert!(snapshot.range(&registry.start..&registry.end).all(|kv| kv.value.starts_with(b"m8s:")));

    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    cluster.call("POST", accounts, json!({"metadata": {"name": "a"}})).await;
    let response = cluster.call("POST", &format!("{accounts}/a/token"), json!({"spec": {}})).await;
    let token = response.body["status"]["token"].as_str().unwrap();
    let mut headers = HeaderMap::new();
    headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
    let app = &cluster.server.app;
    let identity = authn::authenticate(&app.authn, &authn::Peer::Tls(None), &headers).await;
    assert_eq!(identity.unwrap().user, "system:serviceaccount:default:a");

    cluster.call("POST", PODS, pod("mine")).await;
    cluster.call("POST", &format!("{PODS}/mine/binding"), json!({"target": {"name": "n"}})).await;
    let node =
        Identity { user: "system:node:n".into(), groups: vec![request::user::NODES.into()], ..Identity::default() };
    let status = json!({"status": {"phase": "Running"}}).to_string();
    let uri = format!("{PODS}/mine/status");
    let response = cluster.call_as(node, "PATCH", &uri, "application/merge-patch+json", status).await;
    assert_eq!((response.code, response.body["status"]["phase"].as_str()), (200, Some("Running")), "{}", response.body);
    let pods = cluster.get("/api/v1/pods?fieldSelector=spec.nodeName%3Dn", "").await.body;
    assert_eq!(api::meta::name(&pods["items"][0]), "mine");
    let event = json!({"metadata": {"name": "e"}, "regarding": {"kind": "Pod", "name": "mine", "namespace": "default"}, "reason": "R",
        "action": "A", "type": "Normal", "eventTime": "2030-01-01T00:00:00.000000Z", "reportingController": "c", "reportingInstance": "i"});
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    let response = cluster.call("POST", events, event).await;
    assert_eq!(response.code, 201, "{}", response.body);
    assert_eq!(cluster.get(&format!("{events}/e"), "").await.body["regarding"]["name"], "mine");
    assert!(cluster.is_encrypted("events", "e") && cluster.stored("events", "e").lease.is_some());
}

#[tokio::test]
async fn watchers_share_decrypted_values() {
    let cluster = Cluster::start().await;
    cluster.call("POST", SECRETS, secret("a", "one")).await;
    let (kv, encrypted_store) = (cluster.stored("secrets", "a"), &cluster.server.app.storage.store);
    let (first, second) = (encrypted_store.decrypt_cached(&kv).unwrap(), encrypted_store.decrypt_cached(&kv).unwrap());
    assert!(Arc::ptr_eq(&first, &second) && first.value.starts_with(b"{"));
    cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await;
    let kv = cluster.stored("configmaps", "a");
    assert!(Arc::ptr_eq(&kv, &encrypted_store.decrypt_cached(&kv).unwrap()), "a plaintext value is not copied");
}

#[tokio::test]
async fn rotation_during_writes_loses_nothing() {
    let cluster = Cluster::start().await;
    for i in 0..40 {
        assert_eq!(cluster.call("POST", SECRETS, secret(&format!("s{i}"), "old")).await.code, 201);
    }
    let other = start(peer_data_dir(&cluster), cluster.raw().clone(), &["secrets"]).await;
    assert_eq!(
        cluster.raw().snapshot().count(b"/minik8s/encryption/", b"/minik8s/encryption0"),
        1,
        "the second server reuses the existing key record"
    );
    let rounds = AtomicUsize::new(0);
    let stopped = AtomicBool::new(false);
    // Both servers keep writing, so each meets keys that the other created.
    let write = |cluster: &Cluster, server: usize| {
        let client = cluster.server.service(Identity::master("writer"));
        let (rounds, stopped) = (&rounds, &stopped);
        async move {
            let mut round = 0;
            while !stopped.load(Ordering::Acquire) {
                for i in 0..8 {
                    let patch = json!({"stringData": {format!("w{server}"): round.to_string()}}).to_string();
                    let request = Request::patch(format!("{SECRETS}/s{i}"))
                        .header("content-type", "application/merge-patch+json")
                        .body(Body::from(patch))
                        .unwrap();
                    let response = read(client.clone().oneshot(request).await.unwrap()).await;
                    assert_eq!(response.code, 200, "{}", response.body);
                }
                round += 1;
                rounds.fetch_add(1, Ordering::AcqRel);
            }
            round - 1
        }
    };
    let rotate = async {
        for primary_key_id in [2, 3] {
            [&cluster, &other][primary_key_id % 2].rotate().await;
            let status = cluster.wait_until_settled().await;
            assert_eq!((ids(&status), &status["remaining"]), (vec![primary_key_id as u64], &json!(0)), "{status}");
        }
        let rounds_before = rounds.load(Ordering::Acquire);
        while rounds.load(Ordering::Acquire) < rounds_before + 4 {
            tokio::task::yield_now().await;
        }
        stopped.store(true, Ordering::Release);
    };
    let (last, ()) = join(join_all([write(&cluster, 0), write(&other, 1)]), rotate).await;

    let third = start(peer_data_dir(&cluster), cluster.raw().clone(), &["secrets"]).await;
    for cluster in [&cluster, &other, &third] {
        let list = cluster.get(SECRETS, "").await.body;
        let items = list["items"].as_array().unwrap();
        assert_eq!(items.len(), 40);
        for item in items {
            // "old" in base64.
            assert_eq!(item["data"]["k"], "b2xk", "{item}");
        }
        for i in 0..8 {
            let item = cluster.get(&format!("{SECRETS}/s{i}"), "").await.body;
            for (server, last) in last.iter().enumerate() {
                use base64::{Engine, prelude::BASE64_STANDARD};
                assert_eq!(item["data"][format!("w{server}")], BASE64_STANDARD.encode(last.to_string()), "{item}");
            }
        }
        let status = cluster.encryption().await;
        assert_eq!((ids(&status), &status["keys"][0]["values"]), (vec![3], &json!(40)), "{status}");
    }
}

/// A write encrypted before a rotation must not commit after it.
#[tokio::test]
async fn write_with_old_key_is_retried() {
    let cluster = Cluster::start().await;
    cluster.call("POST", SECRETS, secret("a", "one")).await;
    let encrypted_store = &cluster.server.app.storage.store;
    let view = encrypted_store.snapshot();
    let key = Bytes::from_static(b"/registry/secrets/default/late");
    let sealed = view.seal(&key, &Bytes::from_static(b"{\"metadata\":{}}")).unwrap();
    cluster.rotate().await;
    let txn = Txn {
        compare: sealed.guard.into_iter().collect(),
        then: vec![Op::Put { key, value: sealed.value, lease: None }],
        otherwise: Vec::new(),
    };
    assert_eq!(txn.compare.len(), 1);
    assert!(!encrypted_store.txn(txn).await.unwrap().succeeded);
    assert_eq!(ids(&cluster.wait_until_settled().await), [2]);
    assert!(view.get(b"/registry/secrets/default/a").unwrap().is_some(), "an old snapshot stays readable");
}

#[tokio::test]
async fn rotations_are_serial_and_old_keys_await_compaction() {
    let cluster = Cluster::start().await;
    cluster.call("POST", SECRETS, secret("a", "one")).await;
    cluster.call("POST", SECRETS, secret("b", "one")).await;
    let page = cluster.get(&format!("{SECRETS}?limit=1"), "").await.body;
    let token = page["metadata"]["continue"].as_str().unwrap();
    let before = cluster.stored("secrets", "a");
    let mut watch = cluster.watch(&format!("{SECRETS}?watch=1&resourceVersion={}", before.mod_revision)).await;
    cluster.rotate().await;
    let status = cluster.wait_for_encryption(|status| status["phase"] == "Retiring").await;
    assert_eq!((ids(&status), status["primary"].as_u64()), (vec![1, 2], Some(2)));
    let rest = cluster.get(&format!("{SECRETS}?limit=1&continue={token}"), "").await.body;
    assert_eq!(rest["items"][0]["data"]["k"], "b25l", "a paginated list survives the rotation");
    assert_eq!(watch.event().await, ("ADDED".into(), "b".into()));
    let event = watch.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["data"]["k"]), (&json!("MODIFIED"), &json!("b25l")));
    let version: u64 = event["object"]["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    assert!(version > before.mod_revision, "the Secret was rewritten");

    cluster.rotate().await;
    let status = cluster.wait_until_settled().await;
    assert_eq!(ids(&status), [3]);

    // An undecryptable value blocks this and further rotations until it is deleted.
    cluster.overwrite("secrets", "b", cluster.stored("secrets", "a").value.clone()).await;
    cluster.rotate().await;
    let wait_for_error = || async {
        loop {
            let status = cluster.encryption().await;
            if status["lastError"].is_string() {
                break status;
            }
            tokio::task::yield_now().await;
        }
    };
    let status = tokio::time::timeout(TIMEOUT, wait_for_error()).await.unwrap();
    let last_error = status["lastError"].as_str().unwrap();
    assert!(last_error.contains("1 of 2 values") && last_error.contains("secrets \"default/b\""), "{last_error}");
    assert_eq!((&status["phase"], &status["remaining"]), (&json!("Rewriting"), &json!(1)), "{status}");
    let rejected = cluster.call("POST", &format!("{ENCRYPTION}/rotate"), json!({})).await;
    assert_eq!((rejected.code, &rejected.body["reason"]), (409, &json!("Conflict")), "{}", rejected.body);
    assert_eq!(cluster.call("DELETE", &format!("{SECRETS}/b"), json!({})).await.code, 200);
    cluster.server.app.storage.store.wake_rotation();
    let status = cluster.wait_until_settled().await;
    assert_eq!((ids(&status), &status["lastError"]), (vec![4], &Value::Null), "{status}");
}

#[tokio::test]
async fn undecryptable_object_is_named_and_deletable() {
    let cluster = Cluster::start().await;
    for name in ["a", "b"] {
        cluster.call("POST", SECRETS, secret(name, "one")).await;
    }
    let mut watch = cluster.watch(&format!("{SECRETS}?watch=1")).await;
    assert_eq!((watch.event().await.1, watch.event().await.1), ("a".into(), "b".into()));
    // A value under the wrong name, a tampered one, one with an unknown key, and a truncated one. Byte 16 ends the
    // key ID, which follows the 13-byte prefix, so flipping its low bit turns key 1 into key 0.
    let a = cluster.stored("secrets", "a").value.clone();
    let flip_bit = |value: &Bytes, index: usize| {
        let mut value = value.to_vec();
        value[index] ^= 1;
        Bytes::from(value)
    };
    let b = cluster.stored("secrets", "b").value.clone();
    for (value, expected) in [
        (a, "another name"),
        (flip_bit(&b, b.len() - 1), "has been tampered with"),
        (flip_bit(&b, 16), "no key 0"),
        (b.slice(..15), "truncated"),
    ] {
        cluster.overwrite("secrets", "b", value).await;
        for uri in
            [&format!("{SECRETS}/b"), SECRETS, "/api/v1/secrets?labelSelector=l%3Done", "/api/v1/secrets?watch=1"]
        {
            let response = cluster.get(uri, "").await;
            let message = response.body["message"].as_str().unwrap_or_default();
            assert_eq!((response.code, &response.body["kind"]), (500, &json!("Status")), "{uri}: {}", response.body);
            assert!(message.contains("secrets \"default/b\"") && message.contains(expected), "{uri}: {message}");
        }
        assert_eq!(cluster.call("PUT", &format!("{SECRETS}/b"), secret("b", "x")).await.code, 500);
        assert_eq!(cluster.call("DELETE", SECRETS, json!({})).await.code, 500);
        assert_eq!(cluster.get(&format!("{SECRETS}/a"), "").await.code, 200, "other Secrets stay readable");
    }
    let error_event = watch.next().await.unwrap();
    assert_eq!((&error_event["type"], &error_event["object"]["code"]), (&json!("ERROR"), &json!(410)), "{error_event}");
    assert!(error_event["object"]["message"].as_str().unwrap().contains("default/b"), "{error_event}");
    assert_eq!(watch.next().await, None);

    let uri = format!("{SECRETS}/b");
    let with_precondition = json!({"preconditions": {"uid": "u"}});
    assert_eq!(cluster.call("DELETE", &uri, with_precondition).await.code, 500, "the precondition cannot be checked");
    assert_eq!(cluster.call("DELETE", &format!("{uri}?dryRun=All"), json!({})).await.code, 200);
    assert_eq!(cluster.get(SECRETS, "").await.code, 500);
    assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200);
    assert_eq!(cluster.get(SECRETS, "").await.body["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn undecryptable_policy_fails_its_list_and_ends_when_deleted() {
    const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";
    let cluster = Cluster::start().await;
    access::bind_policy(&cluster, "configmaps", "false").await;
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 422);
    let key = "/registry/validatingadmissionpolicybindings.admissionregistration.k8s.io/configmaps".into();
    let then = vec![Op::Put { key, value: Bytes::from_static(b"m8s:aesgcm:1:"), lease: None }];
    cluster.raw().txn(Txn { then, ..Txn::default() }).await.unwrap();
    // The doctor relies on this.
    let list = cluster.get(BINDINGS, "").await;
    assert_eq!(list.code, 500);
    assert!(list.body["message"].as_str().unwrap().contains("\"configmaps\""), "{}", list.body);
    assert_eq!(cluster.call("POST", SECRETS, secret("a", "1")).await.code, 500, "the binding may match anything");
    assert_eq!(cluster.call("DELETE", &format!("{BINDINGS}/configmaps"), json!({})).await.code, 200);
    assert_eq!(cluster.call("POST", CONFIG_MAPS, config_map("a", "1")).await.code, 201);
}

#[tokio::test]
async fn unencrypted_cluster_is_read_and_migrated() {
    let cluster = start(tempfile::tempdir().unwrap(), store().await, &[""]).await;
    for name in ["a", "b", "c"] {
        cluster.call("POST", SECRETS, secret(name, "one")).await;
    }
    cluster.call("POST", CONFIG_MAPS, config_map("m", "1")).await;
    assert!(!cluster.is_encrypted("secrets", "a"));
    // Simulate a cluster from before encryption.
    let store = cluster.raw().clone();
    let dir = peer_data_dir(&cluster);
    std::fs::remove_file(dir.path().join("tls/encryption.key")).unwrap();
    let delete = Op::Delete { start: Bytes::from_static(keys::ENCRYPTION.as_bytes()), end: None };
    drop(cluster);
    store.txn(Txn { then: vec![delete], ..Txn::default() }).await.unwrap();

    let cluster = start(dir, store, &["secrets", "configmaps"]).await;
    let status = cluster.encryption().await;
    // Five values are plaintext: the three Secrets, `m`, and the server's own ConfigMap in kube-system.
    assert_eq!(
        (ids(&status), &status["remaining"], &status["phase"]),
        (vec![1], &json!(5), &json!("Settled")),
        "{status}"
    );
    assert_eq!(cluster.get(&format!("{SECRETS}/a"), "").await.body["data"]["k"], "b25l");
    let existing = cluster.get(&format!("{SECRETS}/b"), "").await.body;
    assert_eq!(cluster.call("PUT", &format!("{SECRETS}/b"), existing).await.code, 200);
    assert!(cluster.is_encrypted("secrets", "b"), "`kubectl replace` with unchanged content encrypts the Secret");
    cluster.rotate().await;
    let status = cluster.wait_for_encryption(|status| status["phase"] == "Retiring").await;
    assert_eq!((&status["remaining"], &status["keys"][1]["values"]), (&json!(0), &json!(5)), "{status}");
    assert!(["a", "b", "c"].iter().all(|name| cluster.is_encrypted("secrets", name)));
    assert!(cluster.is_encrypted("configmaps", "m"));

    // Once removed from `--encrypt`, ConfigMaps stay readable, and the next rotation decrypts them.
    let (store, dir) = (cluster.raw().clone(), peer_data_dir(&cluster));
    drop(cluster);
    let cluster = start(dir, store, &["secrets"]).await;
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/m"), "").await.body["data"]["x"], "1");
    assert_eq!(cluster.encryption().await["remaining"], 2);
    cluster.rotate().await;
    cluster.wait_until_settled().await;
    assert!(!cluster.is_encrypted("configmaps", "m") && cluster.is_encrypted("secrets", "a"));
    assert_eq!(cluster.get(&format!("{CONFIG_MAPS}/m"), "").await.body["data"]["x"], "1");
}

#[tokio::test]
async fn rotation_resumes_after_restart() {
    let mut cluster = Cluster::start().await;
    for i in 0..20 {
        cluster.call("POST", SECRETS, secret(&format!("s{i}"), "one")).await;
    }
    // The server stops after adding the key and before re-encrypting anything.
    cluster.server.tasks.abort_all();
    cluster.rotate().await;
    let status = cluster.encryption().await;
    assert_eq!((&status["phase"], &status["remaining"]), (&json!("Rewriting"), &json!(20)), "{status}");
    let cluster = cluster.restart(|_, _| {}).await;
    let status = cluster.wait_until_settled().await;
    assert_eq!((ids(&status), &status["keys"][0]["values"]), (vec![2], &json!(20)), "{status}");
    assert_eq!(cluster.get(SECRETS, "").await.body["items"].as_array().unwrap().len(), 20);
}

#[tokio::test]
async fn start_on_a_used_store_generates_no_key() {
    let cluster = Cluster::start().await;
    for file in data_dir::SHARED_FILES.map(data_dir::stored_name) {
        let dir = peer_data_dir(&cluster);
        std::fs::remove_file(dir.path().join(file)).unwrap();
        let error = Server::start(config(&dir), cluster.raw().clone()).await.err().expect(file).to_string();
        assert!(error.contains(file), "{error}");
        assert!(!dir.path().join(file).exists() && !dir.path().join("tls/server.key").exists(), "{file}");
    }
}

#[tokio::test]
async fn start_fails_without_key_file() {
    let cluster = Cluster::start().await;
    cluster.call("POST", SECRETS, secret("a", "one")).await;
    let (store, dir) = (cluster.raw().clone(), peer_data_dir(&cluster));
    let file = dir.path().join("tls/encryption.key");
    let original_key = std::fs::read(&file).unwrap();
    let start_error = async |dir: &TempDir| {
        let error = Server::start(config(dir), store.clone()).await.err().expect("it does not start").to_string();
        assert!(error.contains(&*file.to_string_lossy()) && error.contains("snapshot"), "{error}");
        error
    };
    std::fs::remove_file(&file).unwrap();
    assert!(start_error(&dir).await.contains("is missing"));
    assert!(!file.exists(), "no key file was generated");
    std::fs::write(&file, "nonsense").unwrap();
    assert!(start_error(&dir).await.contains("holds no key"));
    std::fs::write(&file, "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=\n").unwrap();
    assert!(start_error(&dir).await.contains("is not the key"));
    std::fs::write(&file, original_key).unwrap();
    assert!(Server::start(config(&dir), store.clone()).await.is_ok());

    // Nor does it start if the key record, the store entry that holds the data encryption keys, is gone.
    let delete = Op::Delete { start: Bytes::from_static(keys::ENCRYPTION.as_bytes()), end: None };
    store.txn(Txn { then: vec![delete], ..Txn::default() }).await.unwrap();
    let error = Server::start(config(&dir), store.clone()).await.err().expect("it does not start").to_string();
    assert!(error.contains("/registry/secrets/default/a is encrypted"), "{error}");
    let rejected = cluster.call("POST", SECRETS, secret("b", "two")).await;
    assert_eq!(rejected.code, 500, "it would be unreadable after a restart: {}", rejected.body);
    assert!(rejected.body["message"].as_str().unwrap().contains(keys::ENCRYPTION), "{}", rejected.body);
    assert_eq!(cluster.get(&format!("{SECRETS}/a"), "").await.code, 200, "a running server knows its keys");
}

#[tokio::test]
async fn unknown_resource_error_mentions_flag() {
    for name in ["secret", "secrets.apps", "nonsense", "deployments"] {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { encrypt: vec!["secrets".into(), name.into()], ..config(&dir) };
        let error = Server::start(config, store().await).await.err().expect("refused").to_string();
        assert!(error.contains("--encrypt") && error.contains(name), "{error}");
    }
}

#[tokio::test]
async fn snapshot_includes_key_file() {
    let cluster = Cluster::start().await;
    let response = cluster.get("/minik8s/v1/snapshot", "").await;
    let snapshot = Snapshot::read(&response.bytes[..]).unwrap();
    let (_, key) = snapshot.keys.files.iter().find(|(name, _)| *name == data_dir::ENCRYPTION_KEY).unwrap();
    let file = cluster.dir.path().join(data_dir::ENCRYPTION_KEY);
    assert_eq!(*key, std::fs::read(&file).unwrap());
    use std::os::unix::fs::PermissionsExt;
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn only_administrators_rotate() {
    let cluster = Cluster::start().await;
    let node =
        || Identity { user: "system:node:n".into(), groups: vec![request::user::NODES.into()], ..Identity::default() };
    for (method, uri) in [("GET", ENCRYPTION.to_owned()), ("POST", format!("{ENCRYPTION}/rotate"))] {
        assert_eq!(cluster.call_as(node(), method, &uri, "", "").await.code, 403);
        assert_eq!(cluster.call_as(Identity::anonymous(), method, &uri, "", "").await.code, 401);
    }
    assert_eq!(ids(&cluster.encryption().await), [1]);
}

#[tokio::test]
async fn undecodable_restriction_refuses_what_it_may_match_until_deleted() {
    const ADMISSION: &str = "admissionregistration.k8s.io";
    let cluster = Cluster::start().await;
    let rules = json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"]}]);
    let webhooks = "validatingwebhookconfigurations";
    for (plural, mut object, expected) in [
        (webhooks, json!({"webhooks": [{"rules": 1}]}), [500, 500]),
        (webhooks, json!({"webhooks": [{"rules": rules, "timeoutSeconds": []}]}), [500, 201]),
        (webhooks, json!({"webhooks": [{"rules": 1, "failurePolicy": "Ignore"}]}), [201, 201]),
        ("mutatingadmissionpolicies", json!({"spec": 1}), [500, 500]),
        ("validatingadmissionpolicybindings", json!({"spec": {"policyName": 1}}), [500, 500]),
        ("resourcequotas", json!({"spec": {"hard": 1}}), [500, 500]),
    ] {
        let (key, uri) = match plural {
            "resourcequotas" => (format!("{plural}/default"), format!("/api/v1/namespaces/default/{plural}/x")),
            _ => (format!("{plural}.{ADMISSION}"), format!("/apis/{ADMISSION}/v1/{plural}/x")),
        };
        object["metadata"] = json!({"name": "x", "uid": "u"});
        let put = Op::Put { key: format!("/registry/{key}/x").into(), value: object.to_string().into(), lease: None };
        cluster.raw().txn(Txn { then: vec![put], ..Txn::default() }).await.unwrap();
        let codes = async || {
            let first = cluster.call("POST", &format!("{CONFIG_MAPS}?dryRun=All"), config_map("a", "1")).await;
            [first.code, cluster.call("POST", &format!("{SECRETS}?dryRun=All"), secret("a", "1")).await.code]
        };
        assert_eq!(codes().await, expected, "{object}");
        assert_eq!(cluster.call("DELETE", &uri, json!({})).await.code, 200, "{object}");
        assert_eq!(codes().await, [201, 201], "{object}");
    }
}
