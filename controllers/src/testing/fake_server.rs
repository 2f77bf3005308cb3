//! A fake API server for testing running controllers: in-memory objects, lists, watches, and the metadata rules that
//! controllers rely on. It does no defaulting or validation.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use client::Client;
use futures_util::{StreamExt, stream};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use kinds::{catalog::built_in, kind::Kind};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::testing::merge;

/// The timeout for test conditions.
const DEADLINE: Duration = Duration::from_secs(20);

/// Every creation and deletion timestamp.
const FIXED_TIMESTAMP: &str = "2026-01-01T00:00:00Z";

/// An object's resource plural, namespace and name.
type Id = (String, String, String);

#[derive(Clone, Default)]
pub struct FakeServer {
    state: Arc<Mutex<State>>,
    /// Publishes the state's revision after each request, to wake watches and `wait`.
    revision: Arc<watch::Sender<u64>>,
}

#[derive(Default)]
pub struct State {
    revision: u64,
    objects: BTreeMap<Id, Value>,
    /// Every write: its revision, resource plural, watch event type and object.
    pub log: Vec<(u64, String, &'static str, Value)>,
    /// How many more updates and patches fail with a conflict.
    pub conflicts: u32,
    /// How often a single object was requested.
    pub gets: usize,
    name_counter: u32,
    /// The resource whose lists cannot be decoded.
    pub undecodable_resource: &'static str,
}

type Body = UnsyncBoxBody<Bytes, Infallible>;
type Reply = Result<Value, (StatusCode, &'static str)>;

impl FakeServer {
    pub fn client(&self) -> Client {
        let fake = self.clone();
        Client::in_process(tower::service_fn(move |request: Request<Full<Bytes>>| {
            let fake = fake.clone();
            async move { Ok::<_, Infallible>(fake.serve(request).await) }
        }))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits until the state satisfies a condition.
    pub async fn wait(&self, description: &str, condition: impl Fn(&State) -> bool) {
        let mut revision = self.revision.subscribe();
        let reached = async {
            while !condition(&self.state()) {
                revision.changed().await.expect("the fake server is running");
            }
        };
        if tokio::time::timeout(DEADLINE, reached).await.is_err() {
            panic!("timed out waiting for {description}: {:#?}", self.state().objects);
        }
    }

    async fn serve(&self, request: Request<Full<Bytes>>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await.expect("a body in memory").to_bytes();
        let body: Value = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).expect("JSON") };
        let Some(target) = RequestPath::parse(parts.uri.path()) else {
            return respond(Err((StatusCode::NOT_FOUND, "NotFound")));
        };
        let query = parts.uri.query().unwrap_or_default();
        let parameter =
            |name: &str| query.split('&').find_map(|p| p.strip_prefix(&format!("{name}=")).map(str::to_owned));
        if parameter("watch").is_some() {
            let from = parameter("resourceVersion").and_then(|r| r.parse().ok()).unwrap_or(0);
            return self.watch(target, from, parse_name_selector(parameter("fieldSelector")));
        }
        let outcome = {
            let mut state = self.state();
            let outcome = state.serve(&parts.method, &target, body, parse_name_selector(parameter("fieldSelector")));
            self.revision.send_replace(state.revision);
            outcome
        };
        respond(outcome)
    }

    fn watch(&self, target: RequestPath, from: u64, name_filter: Option<String>) -> Response<Body> {
        let (fake, revision) = (self.clone(), self.revision.subscribe());
        let lines = stream::unfold((fake, revision, from), move |(fake, mut revision, mut seen)| {
            let name_filter = name_filter.clone();
            async move {
                loop {
                    let lines: String = {
                        let state = fake.state();
                        let new_events = state.log.iter().filter(|(r, plural, _, object)| {
                            let name = object["metadata"]["name"].as_str();
                            *r > seen
                                && *plural == target.kind.plural
                                && name_filter.as_deref().is_none_or(|o| name == Some(o))
                        });
                        let lines =
                            new_events.map(|(_, _, kind, o)| format!("{}\n", json!({ "type": kind, "object": o })));
                        let lines = lines.collect();
                        seen = state.revision;
                        lines
                    };
                    if !lines.is_empty() {
                        let frame = http_body::Frame::data(Bytes::from(lines));
                        return Some((Ok::<_, Infallible>(frame), (fake, revision, seen)));
                    }
                    revision.changed().await.ok()?;
                }
            }
        });
        Response::new(StreamBody::new(lines.boxed()).boxed_unsync())
    }
}

fn parse_name_selector(selector: Option<String>) -> Option<String> {
    selector?.strip_prefix("metadata.name%3D").map(str::to_owned)
}

fn respond(outcome: Reply) -> Response<Body> {
    let (code, body) = match outcome {
        Ok(body) => (StatusCode::OK, body),
        Err((code, reason)) => (
            code,
            json!({ "kind": "Status", "apiVersion": "v1", "reason": reason, "code": code.as_u16(), "metadata": {} }),
        ),
    };
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())).boxed_unsync());
    *response.status_mut() = code;
    response
}

/// A parsed request path.
struct RequestPath {
    kind: &'static std::sync::Arc<Kind>,
    namespace: String,
    name: String,
    subresource: String,
}

impl RequestPath {
    fn parse(path: &str) -> Option<RequestPath> {
        let mut parts = path.trim_start_matches('/').split('/').peekable();
        let group = match parts.next()? {
            "api" => "",
            _ => parts.next()?,
        };
        let version = parts.next()?;
        let rest: Vec<&str> = parts.collect();
        let (namespace, rest) = match rest.as_slice() {
            ["namespaces", namespace, plural, rest @ ..] if built_in().by_plural(group, version, plural).is_some() => {
                (*namespace, [&[*plural], rest].concat())
            }
            other => ("", other.to_vec()),
        };
        let segment = |i: usize| rest.get(i).copied().unwrap_or_default().to_owned();
        let kind = built_in().by_plural(group, version, rest.first()?)?;
        Some(RequestPath { kind, namespace: namespace.to_owned(), name: segment(1), subresource: segment(2) })
    }

    fn id(&self) -> Id {
        (self.kind.plural.to_string(), self.namespace.clone(), self.name.clone())
    }
}

const NOT_FOUND_REPLY: Reply = Err((StatusCode::NOT_FOUND, "NotFound"));
const CONFLICT_REPLY: Reply = Err((StatusCode::CONFLICT, "Conflict"));

impl State {
    pub fn all(&self, plural: &str) -> Vec<&Value> {
        self.objects.iter().filter(|(id, _)| id.0 == plural).map(|(_, o)| o).collect()
    }

    fn serve(&mut self, method: &Method, target: &RequestPath, body: Value, name_filter: Option<String>) -> Reply {
        match (method.as_str(), target.name.is_empty()) {
            ("GET", true) if target.kind.plural == self.undecodable_resource => Ok(json!("?")),
            ("GET", true) => Ok(self.list(target, name_filter)),
            ("GET", false) => {
                self.gets += 1;
                self.objects.get(&target.id()).cloned().map_or(NOT_FOUND_REPLY, Ok)
            }
            ("POST", true) => self.create(target, body),
            // A POST to a named object is a pod binding.
            ("POST", false) => self.update(target, json!({ "spec": { "nodeName": body["target"]["name"] } })),
            ("PUT", _) | ("PATCH", _) => self.update(target, body),
            ("DELETE", true) => {
                let ids: Vec<Id> = self.objects.keys().filter(|id| self.in_scope(target, id)).cloned().collect();
                for id in ids {
                    self.delete(&id, &Value::Null)?;
                }
                Ok(json!({}))
            }
            ("DELETE", false) => self.delete(&target.id(), &body),
            other => panic!("unexpected request: {other:?}"),
        }
    }

    fn in_scope(&self, target: &RequestPath, id: &Id) -> bool {
        id.0 == target.kind.plural && (target.namespace.is_empty() || id.1 == target.namespace)
    }

    fn list(&self, target: &RequestPath, name_filter: Option<String>) -> Value {
        let matching = self.objects.iter().filter(|(id, _)| self.in_scope(target, id));
        let items: Vec<&Value> =
            matching.filter(|(id, _)| name_filter.as_ref().is_none_or(|o| id.2 == *o)).map(|(_, o)| o).collect();
        json!({ "metadata": { "resourceVersion": self.revision.max(1).to_string() }, "items": items })
    }

    fn create(&mut self, target: &RequestPath, mut object: Value) -> Reply {
        self.name_counter += 1;
        let name = match object["metadata"]["name"].as_str() {
            Some(name) => name.to_owned(),
            None => format!("{}{}", object["metadata"]["generateName"].as_str().expect("a name"), self.name_counter),
        };
        let id = (target.kind.plural.to_string(), target.namespace.clone(), name.clone());
        if self.objects.contains_key(&id) {
            return Err((StatusCode::CONFLICT, "AlreadyExists"));
        }
        let generated_fields = json!({
            "name": name, "uid": format!("uid-{}", self.name_counter), "generation": 1, "creationTimestamp": FIXED_TIMESTAMP
        });
        merge(&mut object["metadata"], &generated_fields);
        if target.kind.plural == "namespaces" {
            object["spec"] = json!({ "finalizers": ["kubernetes"] });
        }
        self.store(id, object, "ADDED")
    }

    fn update(&mut self, target: &RequestPath, mut body: Value) -> Reply {
        let Some(old) = self.objects.get(&target.id()).cloned() else { return NOT_FOUND_REPLY };
        let differs = |field: &str| {
            let sent = &body["metadata"][field];
            !sent.is_null() && *sent != old["metadata"][field]
        };
        if self.conflicts > 0 || differs("resourceVersion") || differs("uid") {
            self.conflicts = self.conflicts.saturating_sub(1);
            return CONFLICT_REPLY;
        }
        let mut new = old.clone();
        // A status write keeps the spec, and vice versa.
        let preserved_field = if target.subresource == "status" { "spec" } else { "status" };
        if let Some(object) = body.as_object_mut() {
            object.remove(preserved_field);
        }
        merge(&mut new, &body);
        if new["spec"] != old["spec"] {
            new["metadata"]["generation"] = json!(old["metadata"]["generation"].as_i64().unwrap_or(0) + 1);
        }
        if new == old {
            return Ok(old);
        }
        if new["metadata"]["deletionTimestamp"].is_string() && !has_finalizers(&new) {
            return self.remove(&target.id());
        }
        self.store(target.id(), new, "MODIFIED")
    }

    pub fn delete(&mut self, id: &Id, options: &Value) -> Reply {
        let Some(mut object) = self.objects.get(id).cloned() else { return NOT_FOUND_REPLY };
        let differs = |field: &str, metadata_field: &str| {
            let sent = &options["preconditions"][field];
            !sent.is_null() && *sent != object["metadata"][metadata_field]
        };
        if differs("uid", "uid") || differs("resourceVersion", "resourceVersion") {
            return CONFLICT_REPLY;
        }
        let finalizer = match options["propagationPolicy"].as_str() {
            Some("Foreground") => Some("foregroundDeletion"),
            Some("Orphan") => Some("orphan"),
            _ => None,
        };
        if let Some(finalizer) = finalizer {
            object["metadata"]["finalizers"] = json!([finalizer]);
        }
        if !has_finalizers(&object) {
            return self.remove(id);
        }
        if object["metadata"]["deletionTimestamp"].is_string() {
            return Ok(object);
        }
        object["metadata"]["deletionTimestamp"] = json!(FIXED_TIMESTAMP);
        self.store(id.clone(), object, "MODIFIED")
    }

    fn remove(&mut self, id: &Id) -> Reply {
        let object = self.objects.get(id).cloned().unwrap_or_default();
        let deleted = self.store(id.clone(), object, "DELETED");
        self.objects.remove(id);
        deleted
    }

    fn store(&mut self, id: Id, mut object: Value, event: &'static str) -> Reply {
        self.revision += 1;
        object["metadata"]["resourceVersion"] = json!(self.revision.to_string());
        self.log.push((self.revision, id.0.clone(), event, object.clone()));
        self.objects.insert(id, object.clone());
        Ok(object)
    }
}

/// Returns whether finalizers block the object's deletion.
fn has_finalizers(object: &Value) -> bool {
    let is_non_empty = |pointer: &str| object.pointer(pointer).and_then(Value::as_array).is_some_and(|f| !f.is_empty());
    is_non_empty("/metadata/finalizers") || is_non_empty("/spec/finalizers")
}
