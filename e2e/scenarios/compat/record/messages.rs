//! Records the response of each JSON route below `/minik8s/v1`. Snapshots, Raft and the reverse tunnel are not JSON.
//! The history has a recording of its own, and observations have none.

use std::{collections::BTreeMap, fs};

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    compat::{MESSAGES, REQUESTS, shell},
    servers::Server,
    wait::seconds,
};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::Release;

const PREFIX: &str = "/minik8s/v1";
/// Stands for each private key and token.
const PLACEHOLDER: &str = "REDACTED";
/// Text that only private keys and join tokens contain.
const SECRET_MARKERS: [&str; 2] = ["PRIVATE KEY", "m8s1."];

/// Credentials, as flags of curl.
const ADMIN: &str = "--cert admin.pem";
const NODE: &str = "--cert node.pem";
const AGENT_TOKEN: &str = r#"-H "Authorization: Bearer $(cat m/token)""#;
const SERVER_TOKEN: &str = r#"-H "Authorization: Bearer $(cat m/server-token)""#;

pub fn record(release: &Release) -> Result<()> {
    // A rotation, a second server and the order of the calls keep the lists in the responses from being empty.
    let mut cluster = release.start_cluster("record-messages")?;
    shell::run(&cluster, "$MINIK8S certificate rotate-ca")?;
    let _second = Server::join(&mut cluster, "s2", "10.77.0.102")?;
    cluster.client_certificate()?;

    let mut recorder = Recorder { cluster: &cluster, messages: BTreeMap::new() };
    recorder.certificates()?;
    let joined = recorder.node_join()?;
    recorder.upgrade(&release.file(REQUESTS))?;
    recorder.servers(&joined)?;
    recorder.tokens()?;
    recorder.signing_keys()?;
    recorder.get("settings")?;
    recorder.post("encryption/rotate", Value::Null)?;
    recorder.get("encryption")?;
    recorder.ca()?;

    let text = serde_json::to_string_pretty(&recorder.messages)? + "\n";
    ensure!(!SECRET_MARKERS.iter().any(|marker| text.contains(marker)), "a response has a secret that `redact` misses");
    fs::write(release.file(MESSAGES), text)?;
    println!("recorded {} messages", recorder.messages.len());
    Ok(())
}

struct Recorder<'a> {
    cluster: &'a Cluster,
    messages: BTreeMap<String, Value>,
}

struct Request<'a> {
    method: &'a str,
    /// The path below [`PREFIX`]. Its last segment may be a placeholder, such as `{id}`.
    route: &'a str,
    /// The value of that placeholder.
    argument: &'a str,
    credentials: &'a str,
    /// Null for a request without a body.
    body: Value,
}

impl<'a> Request<'a> {
    fn new(method: &'a str, route: &'a str) -> Request<'a> {
        Request { method, route, argument: "", credentials: ADMIN, body: Value::Null }
    }
}

impl Recorder<'_> {
    fn certificates(&mut self) -> Result<()> {
        self.post("certificates", json!({"user": "minik8s-etcd-client"}))?;
        self.get("certificates").map(drop)
    }

    /// Joins a node, and asks for the trust state in its name. Returns the response to the join.
    fn node_join(&mut self) -> Result<Value> {
        let key = KeyPair::generate()?;
        let csr = CertificateParams::default().serialize_request(&key)?.pem()?;
        let body = json!({"nodeName": "a", "nodeIP": "10.77.0.11", "csr": csr, "secret": "0".repeat(32)});
        let request = Request { credentials: AGENT_TOKEN, body, ..Request::new("POST", "join") };
        let joined = self.call(request)?;
        fs::write(self.cluster.path("node.pem"), string(&joined["certificate"])?.to_owned() + &key.serialize_pem())?;
        let body = json!({"ca": joined["ca"], "trust": joined["trust"]});
        self.call(Request { credentials: NODE, body, ..Request::new("POST", "trust") })?;
        Ok(joined)
    }

    /// Sends the transcribed requests. Their upgrade has an order only for the joined node, which runs no agent.
    fn upgrade(&mut self, requests_file: &str) -> Result<()> {
        let requests = fs::read(requests_file).with_context(|| format!("read {requests_file}"))?;
        let requests: Value = serde_json::from_slice(&requests).with_context(|| format!("decode {requests_file}"))?;
        self.cluster.create(&[json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}})])?;

        let mut body = requests[format!("PUT {PREFIX}/upgrade request")].clone();
        body["generation"] = 0.into();
        self.call(Request { body, ..Request::new("PUT", "upgrade") })?;
        let body = requests[format!("POST {PREFIX}/upgrade/sync request")].clone();
        let synced = self.call(Request { credentials: NODE, body, ..Request::new("POST", "upgrade/sync") })?;
        ensure!(synced["order"].is_object(), "the node has no order");
        self.get("upgrade").map(drop)
    }

    /// Adds a server that never starts, so that the status has a learner without a version beside the two voters.
    fn servers(&mut self, node_join: &Value) -> Result<()> {
        let body = json!({
            "name": "s3", "url": "https://10.77.0.103:6443", "clusterCIDR": node_join["clusterCIDR"],
            "serviceCIDR": node_join["serviceCIDR"], "clusterDNS": node_join["clusterDNS"], "settings": "Inherited",
        });
        let request = Request { credentials: SERVER_TOKEN, body: body.clone(), ..Request::new("POST", "servers") };
        let joined = self.call(request)?;
        let learner = string(&joined["member"])?;
        self.call(Request { argument: learner, body, ..Request::new("PUT", "servers/{member}") })?;
        let status = self.get("status")?;
        self.call(Request { argument: learner, ..Request::new("DELETE", "servers/{member}") })?;
        // Promoting a voter changes nothing, and has the same response as promoting a learner.
        self.call(Request { argument: string(&status["id"])?, ..Request::new("POST", "servers/{member}") }).map(drop)
    }

    fn tokens(&mut self) -> Result<()> {
        let created = self.post("tokens", json!({"ttlSeconds": 3600, "note": "rack 4"}))?;
        self.get("tokens")?;
        self.call(Request { argument: string(&created["id"])?, ..Request::new("DELETE", "tokens/{id}") })?;
        self.post("tokens/rotate", Value::Null).map(drop)
    }

    fn signing_keys(&mut self) -> Result<()> {
        let first = self.get("signing")?;
        // Each key lists the Secrets whose tokens it has signed.
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
            "metadata": {"name": "robot", "annotations": {"kubernetes.io/service-account.name": "robot"}},
        });
        self.cluster.kubectl(&["create", "serviceaccount", "robot"])?;
        self.cluster.create(&[secret])?;
        self.cluster.wait("token in the Secret", seconds(60), || {
            Ok(self.cluster.get("secret robot")?[0]["data"]["token"].is_string().then_some(()))
        })?;
        self.post("signing/rotate", Value::Null)?;
        self.get("signing")?;
        let replaced = string(&first["keys"][0]["id"])?;
        self.call(Request { argument: replaced, ..Request::new("DELETE", "signing/{id}") }).map(drop)
    }

    /// Begins a rotation, so that the status has two CAs.
    fn ca(&mut self) -> Result<()> {
        let status = self.get("ca")?;
        self.post("ca", json!({"version": status["version"]}))?;
        self.get("ca").map(drop)
    }

    fn get(&mut self, route: &str) -> Result<Value> {
        self.call(Request::new("GET", route))
    }

    fn post(&mut self, route: &str, body: Value) -> Result<Value> {
        self.call(Request { body, ..Request::new("POST", route) })
    }

    /// Returns the response, and records it in place of an earlier one.
    fn call(&mut self, Request { method, route, argument, credentials, body }: Request<'_>) -> Result<Value> {
        let mut flags = format!("-X {method} {credentials}");
        if !body.is_null() {
            fs::write(self.cluster.path("request.json"), body.to_string())?;
            flags += " -H content-type:application/json --data-binary @request.json";
        }
        let fixed_part = route.split('{').next().unwrap_or(route);
        let response = shell::request(self.cluster, &flags, &format!("{PREFIX}/{fixed_part}{argument}"))?;
        ensure!((200..300).contains(&response.code), "{method} {route}: {response:?}");
        let message: Value = serde_json::from_str(&response.body).with_context(|| format!("{method} {route}"))?;
        self.messages.insert(format!("{method} {PREFIX}/{route} response"), redact(message.clone()));
        Ok(message)
    }
}

/// Replaces a new join token, and the keys and tokens among the files that a joining server gets.
fn redact(mut message: Value) -> Value {
    if let Some(token) = message.get_mut("token") {
        *token = PLACEHOLDER.into();
    }
    for (name, content) in message.get_mut("files").and_then(Value::as_object_mut).into_iter().flatten() {
        if !name.ends_with(".crt") {
            *content = PLACEHOLDER.into();
        }
    }
    message
}

fn string(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("expected a string in the response, got {value}"))
}
