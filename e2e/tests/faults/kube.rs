//! Sends requests to one API server and classifies the responses.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context, Result, anyhow, bail};
use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::{Client, Method, RequestBuilder, Response, header};
use serde_json::{Value as Json, json};

use super::history::{Change, ChangeKind, Item, Name, Outcome, Request, Revision, Value, WatchEvent};

/// The namespace of all ConfigMaps of a run.
pub const NAMESPACE: &str = "faults";

/// Connections to a partitioned host would otherwise hang.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Both the ping interval and the ping timeout, so a dead connection is closed after twice this time.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Cancelling a request closes its connection.
    Http1,
    Http2,
}

/// Admin credentials from a kubeconfig.
#[derive(Clone)]
pub struct Credentials {
    ca: Vec<u8>,
    identity: Vec<u8>,
}

impl Credentials {
    pub fn read(kubeconfig: &Path) -> Result<Credentials> {
        let text = fs::read_to_string(kubeconfig).with_context(|| format!("read {}", kubeconfig.display()))?;
        let data = |name: &str| -> Result<Vec<u8>> {
            let line = text.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));
            let line = line.with_context(|| format!("{}: no {name}", kubeconfig.display()))?;
            Ok(BASE64_STANDARD.decode(line.trim())?)
        };
        let identity = [data("client-certificate-data")?, data("client-key-data")?].join(&b'\n');
        Ok(Credentials { ca: data("certificate-authority-data")?, identity })
    }

    /// Creates a client with its own connection pool.
    pub fn client(&self, protocol: Protocol) -> Result<Client> {
        // Installing the crypto provider fails harmlessly if it is already installed.
        utils::tls::install_provider();
        let client = Client::builder()
            .tls_certs_only(reqwest::Certificate::from_pem_bundle(&self.ca)?)
            .identity(reqwest::Identity::from_pem(&self.identity)?)
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true);
        let client = match protocol {
            Protocol::Http1 => client.http1_only(),
            Protocol::Http2 => client
                .http2_keep_alive_interval(KEEP_ALIVE)
                .http2_keep_alive_timeout(KEEP_ALIVE)
                .http2_keep_alive_while_idle(true),
        };
        Ok(client.build()?)
    }
}

/// Small enough that a full list takes several pages.
const PAGE_SIZE: usize = 7;

fn collection(server: &str) -> String {
    format!("https://{server}:6443/api/v1/namespaces/{NAMESPACE}/configmaps")
}

fn object_name(name: Name) -> String {
    format!("k{name}")
}

fn config_map(name: Name, value: Value, precondition: Option<Revision>) -> Json {
    let mut metadata = json!({ "name": object_name(name) });
    if let Some(revision) = precondition {
        metadata["resourceVersion"] = revision.to_string().into();
    }
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "value": value.to_string() } })
}

/// Sends a request to the server at an address and classifies the result.
pub async fn perform(client: &Client, server: &str, request: &Request, request_timeout: Duration) -> Outcome {
    let response = match request {
        Request::PagedList => pages(client, server, request_timeout).await,
        _ => exchange(client, server, request, request_timeout).await,
    };
    match response {
        Ok(Some((code, body))) => {
            outcome(request, code, &body).unwrap_or_else(|| Outcome::Unexpected(format!("{code}: {body}")))
        }
        Ok(None) | Err(_) => Outcome::Unknown,
    }
}

/// Returns the response's status and body, or `None` if the outcome is indeterminate.
async fn exchange(
    client: &Client,
    server: &str,
    request: &Request,
    request_timeout: Duration,
) -> reqwest::Result<Option<(u16, Json)>> {
    let collection_url = collection(server);
    let object_url = |name: &Name| format!("{collection_url}/{}", object_name(*name));
    let (method, url, content_type, body) = match request {
        Request::Create { name, value } => {
            (Method::POST, collection_url, "application/json", Some(config_map(*name, *value, None)))
        }
        Request::Update { name, value, precondition } => {
            (Method::PUT, object_url(name), "application/json", Some(config_map(*name, *value, *precondition)))
        }
        Request::Patch { name, value } => {
            let patch = json!({ "data": { "value": value.to_string() } });
            (Method::PATCH, object_url(name), "application/merge-patch+json", Some(patch))
        }
        Request::Delete { name, precondition } => {
            let options = precondition.map(|precondition| {
                json!({ "apiVersion": "v1", "kind": "DeleteOptions", "preconditions": { "resourceVersion": precondition.to_string() } })
            });
            (Method::DELETE, object_url(name), "application/json", options)
        }
        Request::Get { name } => (Method::GET, object_url(name), "", None),
        Request::List | Request::PagedList => (Method::GET, collection_url, "", None),
    };
    let mut builder = client.request(method, url).timeout(request_timeout).header(header::ACCEPT, "application/json");
    if let Some(body) = body {
        builder = builder.header(header::CONTENT_TYPE, content_type).body(body.to_string());
    }
    send(builder).await
}

async fn send(request: RequestBuilder) -> reqwest::Result<Option<(u16, Json)>> {
    let response = request.send().await?;
    let code = response.status().as_u16();
    let body = response.bytes().await?;
    if code == 429 || code >= 500 {
        return Ok(None);
    }
    let parsed = serde_json::from_slice(&body);
    Ok(Some((code, parsed.unwrap_or_else(|_| Json::String(String::from_utf8_lossy(&body).into_owned())))))
}

/// Fetches all pages of a list and merges them into one response.
async fn pages(client: &Client, server: &str, request_timeout: Duration) -> reqwest::Result<Option<(u16, Json)>> {
    let (mut merged, mut continue_token) = (Vec::new(), String::new());
    loop {
        let url = format!("{}?limit={PAGE_SIZE}&continue={continue_token}", collection(server));
        let (code, mut page) = match send(client.get(url).timeout(request_timeout)).await? {
            Some((200, page)) => (200, page),
            // The continue token has expired, so the result is indeterminate.
            Some((410, _)) if !continue_token.is_empty() => return Ok(None),
            other => return Ok(other),
        };
        if let Some(items) = page["items"].as_array_mut() {
            merged.append(items);
        }
        continue_token = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
        if continue_token.is_empty() {
            page["items"] = merged.into();
            return Ok(Some((code, page)));
        }
    }
}

/// Returns `None` for an unexpected response.
fn outcome(request: &Request, code: u16, body: &Json) -> Option<Outcome> {
    let reason = body["reason"].as_str().unwrap_or_default();
    match (request, code, reason) {
        (Request::Create { .. }, 201, _) | (Request::Update { .. } | Request::Patch { .. }, 200, _) => {
            Some(Outcome::Wrote(item(body)?.1))
        }
        (Request::Create { .. }, 409, "AlreadyExists") => Some(Outcome::AlreadyExists),
        (Request::Update { .. } | Request::Patch { .. } | Request::Delete { .. }, 409, "Conflict") => {
            Some(Outcome::Conflict)
        }
        (Request::Update { .. } | Request::Patch { .. } | Request::Delete { .. }, 404, "NotFound") => {
            Some(Outcome::NotFound)
        }
        (Request::Delete { .. }, 200, _) => Some(Outcome::Deleted(uid(body["details"]["uid"].as_str()?)?)),
        (Request::Get { .. }, 200, _) => Some(Outcome::Got(Some(item(body)?.1))),
        (Request::Get { .. }, 404, "NotFound") => Some(Outcome::Got(None)),
        (Request::List | Request::PagedList, 200, _) => {
            let items = body["items"].as_array()?.iter().filter_map(item).collect::<BTreeMap<_, _>>();
            Some(Outcome::Listed(revision(&body["metadata"])?, items))
        }
        _ => None,
    }
}

fn revision(metadata: &Json) -> Option<Revision> {
    metadata["resourceVersion"].as_str()?.parse().ok()
}

fn uid(text: &str) -> Option<u128> {
    u128::from_str_radix(&text.replace('-', ""), 16).ok()
}

/// Parses one of the run's ConfigMaps. Returns `None` for others.
fn item(object: &Json) -> Option<(Name, Item)> {
    let metadata = &object["metadata"];
    let name = metadata["name"].as_str()?.strip_prefix('k')?.parse().ok()?;
    let (uid, value) = (uid(metadata["uid"].as_str()?)?, object["data"]["value"].as_str()?.parse().ok()?);
    Some((name, Item { revision: revision(metadata)?, uid, value }))
}

/// Starts a watch after a revision.
pub async fn watch(client: &Client, server: &str, after: Revision, seconds: u64) -> Result<Response> {
    let url = format!(
        "{}?watch=true&allowWatchBookmarks=true&resourceVersion={after}&timeoutSeconds={seconds}",
        collection(server)
    );
    let response = client.get(url).send().await?;
    let code = response.status().as_u16();
    if code == 200 {
        return Ok(response);
    }
    // The watcher recognizes an expired revision by this error's text, `410`.
    bail!("{code}")
}

#[derive(Debug, PartialEq, Eq)]
pub enum WatchLine {
    Event(WatchEvent),
    /// The revision is too old or too new, or the server is stopping: relist or resume.
    Error(u64),
    /// An event for an unrelated object.
    Other,
}

/// Parses one line of a watch response.
pub fn parse_watch_line(bytes: &[u8]) -> Result<WatchLine> {
    let event: Json = serde_json::from_slice(bytes)?;
    let object = &event["object"];
    let kind = match event["type"].as_str().unwrap_or_default() {
        "ADDED" => ChangeKind::Added,
        "MODIFIED" => ChangeKind::Modified,
        "DELETED" => ChangeKind::Deleted,
        "BOOKMARK" => {
            let revision = revision(&object["metadata"])
                .with_context(|| format!("a bookmark without a resourceVersion: {event}"))?;
            return Ok(WatchLine::Event(WatchEvent::Progress(revision)));
        }
        "ERROR" => return Ok(WatchLine::Error(object["code"].as_u64().unwrap_or_default())),
        _ => return Err(anyhow!("unknown event type: {event}")),
    };
    Ok(item(object)
        .map_or(WatchLine::Other, |(name, item)| WatchLine::Event(WatchEvent::Change(Change { kind, name, item }))))
}

/// One server's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The address of the leader, if there is one.
    pub leader: Option<String>,
    /// Member addresses, and whether each is a voter.
    pub members: BTreeMap<String, bool>,
}

fn host(member: &Json) -> String {
    let url = member["url"].as_str().unwrap_or_default();
    url.trim_start_matches("https://").split(':').next().unwrap_or_default().to_owned()
}

const STATUS_PATH: &str = "/minik8s/v1/status";

/// Returns the addresses of the members that a server reports as reachable.
pub async fn reachable_members(client: &Client, server: &str) -> Result<Vec<String>> {
    let response: Json = get(client, server, STATUS_PATH).await?.json().await?;
    let members = response["members"].as_array().with_context(|| format!("no members in {response}"))?;
    Ok(members.iter().filter(|member| member["reachable"] == true).map(host).collect())
}

pub async fn status(client: &Client, server: &str) -> Result<Status> {
    let response: Json = get(client, server, STATUS_PATH).await?.json().await?;
    let members = response["members"].as_array().with_context(|| format!("no members in {response}"))?;
    let leader = members.iter().find(|member| member["id"] == response["leader"]).map(host);
    let voter_entry = |member: &Json| (host(member), member["voter"] == true);
    Ok(Status { leader, members: members.iter().map(voter_entry).collect() })
}

/// Fails unless the server's `/readyz` succeeds.
pub async fn ready(client: &Client, server: &str) -> Result<()> {
    get(client, server, "/readyz").await.map(drop)
}

async fn get(client: &Client, server: &str, path: &str) -> Result<Response> {
    let response = client.get(format!("https://{server}:6443{path}")).timeout(Duration::from_secs(2)).send().await?;
    Ok(response.error_for_status()?)
}

pub async fn create_namespace(client: &Client, server: &str) -> Result<()> {
    let body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } }).to_string();
    let request = client.post(format!("https://{server}:6443/api/v1/namespaces")).body(body);
    let request = request.timeout(Duration::from_secs(5)).header(header::CONTENT_TYPE, "application/json");
    request.send().await?.error_for_status()?;
    Ok(())
}

/// The size of an object that is written only to use disk space.
const BULK_BYTES: usize = 900_000;

/// Writes a near-maximum-size object that is not part of the history. Writing the same value again is a no-op.
pub async fn write_bulk(client: &Client, server: &str, value: Value) -> Result<()> {
    let mut data = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "bulk" } });
    data["data"] = json!({ "value": value.to_string(), "bulk": "x".repeat(BULK_BYTES) });
    let request = client.put(format!("{}/bulk", collection(server))).header(header::CONTENT_TYPE, "application/json");
    let response = request.timeout(Duration::from_secs(2)).body(data.to_string()).send().await?;
    if response.status() == 404 {
        let request = client.post(collection(server)).header(header::CONTENT_TYPE, "application/json");
        request.timeout(Duration::from_secs(2)).body(data.to_string()).send().await?.error_for_status()?;
        return Ok(());
    }
    response.error_for_status()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "00000000-0000-0000-0000-000000000007";

    fn object(revision: &str) -> Json {
        json!({
            "metadata": { "name": "k3", "uid": UID, "resourceVersion": revision },
            "data": { "value": "5" },
        })
    }

    #[test]
    fn classifies_responses() {
        let item = Item { revision: 9, uid: 7, value: 5 };
        let refused = |reason: &str| json!({ "kind": "Status", "reason": reason });
        let (create, get) = (Request::Create { name: 3, value: 5 }, Request::Get { name: 3 });
        let delete = Request::Delete { name: 3, precondition: None };
        let items = json!({ "metadata": { "resourceVersion": "12" }, "items": [
            object("9"), { "metadata": { "name": "kube-root-ca.crt" } },
        ] });
        for (request, code, body, expected) in [
            (&create, 201, object("9"), Some(Outcome::Wrote(item))),
            (&create, 409, refused("AlreadyExists"), Some(Outcome::AlreadyExists)),
            (&create, 404, refused("NotFound"), None),
            (&delete, 200, json!({ "details": { "uid": UID } }), Some(Outcome::Deleted(7))),
            (&delete, 404, refused("NotFound"), Some(Outcome::NotFound)),
            (&delete, 409, refused("Conflict"), Some(Outcome::Conflict)),
            (&get, 200, object("9"), Some(Outcome::Got(Some(item)))),
            (&get, 404, refused("NotFound"), Some(Outcome::Got(None))),
            (&get, 403, refused("Forbidden"), None),
            (&Request::List, 200, items, Some(Outcome::Listed(12, BTreeMap::from([(3, item)])))),
        ] {
            assert_eq!(outcome(request, code, &body), expected, "{request:?} {code} {body}");
        }
    }

    #[test]
    fn parses_watch_events() {
        let item = Item { revision: 9, uid: 7, value: 5 };
        let parse = |kind: &str, object: Json| {
            parse_watch_line(json!({ "type": kind, "object": object }).to_string().as_bytes())
        };
        let change = Change { kind: ChangeKind::Deleted, name: 3, item };
        assert_eq!(parse("DELETED", object("9")).unwrap(), WatchLine::Event(WatchEvent::Change(change)));
        let bookmark = json!({ "metadata": { "resourceVersion": "10" } });
        assert_eq!(parse("BOOKMARK", bookmark).unwrap(), WatchLine::Event(WatchEvent::Progress(10)));
        assert_eq!(parse("ERROR", json!({ "code": 410 })).unwrap(), WatchLine::Error(410));
        assert_eq!(parse("ADDED", json!({ "metadata": { "name": "kube-root-ca.crt" } })).unwrap(), WatchLine::Other);
        assert!(parse("OTHER", Json::Null).is_err() && parse_watch_line(b"{").is_err());
    }
}
