//! Audit logging: one `audit.k8s.io` Event per request stage, as the audit policy selects.

use std::{
    cell::RefCell,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use api::{
    cluster_api::AuditSettings,
    json::items_mut,
    meta::{
        group_resource::{GroupResource, SECRETS},
        time,
    },
};
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body::Body as _;
use http_body_util::{BodyExt, Collected};
use kinds::status::Status;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use crate::{
    authz::rbac::Attributes,
    error::Error,
    flowcontrol::{RequestUsage, connection_limits::ClientAddress},
    request::{
        body,
        negotiation::{self, BodyFormat, header_text},
        options::FieldValidation,
        user::Identity,
    },
    util::{self, clock, reloadable_file::Reloadable},
};

mod log;
mod policy;
mod redact;
mod webhook;

pub use log::AuditOptions;
use log::Log;
use policy::{Level, Policy, Stage};
use webhook::{AuditWebhook, AuditWebhookConfig};

/// The audit ID header.
const AUDIT_ID_HEADER: &str = "audit-id";
/// A longer audit ID or annotation value is truncated.
const MAX_ID_CHARS: usize = 64;
const MAX_ANNOTATION_CHARS: usize = 10 << 10;

/// Correlates a request across the audit and server logs. If the client supplies no ID, one is generated on first use.
/// The response has an `Audit-ID` header only if an ID was supplied or generated.
#[derive(Default)]
pub struct AuditId(OnceLock<String>);

impl AuditId {
    pub fn of(headers: &HeaderMap) -> AuditId {
        match header_text(headers, header::HeaderName::from_static(AUDIT_ID_HEADER)) {
            "" => AuditId::default(),
            supplied => AuditId(supplied.chars().take(MAX_ID_CHARS).collect::<String>().into()),
        }
    }

    pub fn get(&self) -> &str {
        self.0.get_or_init(util::random::uid)
    }

    pub fn set_header(&self, headers: &mut HeaderMap) {
        if let Some(id) = self.0.get().and_then(|id| HeaderValue::from_str(id).ok()) {
            headers.insert(AUDIT_ID_HEADER, id);
        }
    }
}

tokio::task_local! {
    /// Annotations of the current request; `None` unless it is audited. Task-local because few stages annotate and few
    /// requests are audited.
    static AUDIT_CONTEXT: RefCell<Option<AuditContext>>;
}

/// Audit details collected while handling a request.
#[derive(Default)]
pub struct AuditContext {
    annotations: Map<String, Value>,
    /// The name of the created object.
    name: Option<String>,
}

fn with_context(change: impl FnOnce(&mut AuditContext)) {
    let _ = AUDIT_CONTEXT.try_with(|context| context.borrow_mut().as_mut().map(change));
}

/// Records a created object's name, which is not in the URL.
pub fn set_object_name(name: &str) {
    with_context(|context| context.name = Some(name.to_owned()).filter(|name| !name.is_empty()));
}

/// Runs a handler and returns its result with what [`annotate`] collected.
pub async fn annotated<T>(handler: impl Future<Output = T>) -> (T, AuditContext) {
    let result_and_context = async { (handler.await, AUDIT_CONTEXT.with(RefCell::take).unwrap_or_default()) };
    AUDIT_CONTEXT.scope(RefCell::default(), result_and_context).await
}

/// Adds an audit annotation to the current request. The closure runs only if the request is audited.
pub fn annotate(annotation: impl FnOnce() -> Option<(String, String)>) {
    with_context(|context| {
        let truncate =
            |(key, value): (String, String)| (key, value.chars().take(MAX_ANNOTATION_CHARS).collect::<String>().into());
        context.annotations.extend(annotation().map(truncate));
    });
}

pub struct Audit {
    options: Option<AuditOptions>,
    policy: Reloadable<Policy>,
    webhook_config: Arc<Reloadable<AuditWebhookConfig>>,
    /// `None` if auditing is off.
    backends: Option<Backends>,
}

#[derive(Clone)]
struct Backends {
    log: Log,
    webhook: Option<AuditWebhook>,
}

impl Backends {
    async fn emit(&self, line: String) {
        if let Some(hook) = &self.webhook {
            hook.enqueue(&line);
        }
        self.log.write(line).await;
    }
}

impl Audit {
    /// Reads the policy and the webhook's kubeconfig, and writes nothing.
    pub fn validate(options: &AuditOptions) -> Result<(), Error> {
        Reloadable::<Policy>::load(Some(options.policy.clone()))?;
        Reloadable::<AuditWebhookConfig>::load(options.webhook.clone()).map(drop)
    }

    pub fn start(options: Option<AuditOptions>) -> Result<Audit, Error> {
        let policy = Reloadable::load(options.as_ref().map(|options| options.policy.clone()))?;
        let webhook = options.as_ref().and_then(|options| options.webhook.clone());
        let has_hook = webhook.is_some();
        let webhook_config = Arc::new(Reloadable::load(webhook)?);
        let log = options.as_ref().map(Log::open).transpose()?;
        let backends =
            log.map(|log| Backends { log, webhook: has_hook.then(|| AuditWebhook::open(webhook_config.clone())) });
        Ok(Audit { options, policy, webhook_config, backends })
    }

    pub fn reload(&self) -> Result<(), String> {
        self.policy.reload()?;
        self.webhook_config.reload().map(drop)
    }

    pub async fn watch_config(&self) {
        tokio::join!(self.policy.watch_for_changes(), self.webhook_config.watch_for_changes());
    }

    /// Returns `None` if auditing is off.
    pub fn describe(&self) -> Option<AuditSettings> {
        let options = self.options.as_ref()?;
        Some(AuditSettings {
            log: options.log.display().to_string(),
            megabytes: options.max_bytes >> 20,
            keep: options.max_backups,
            missed: self.policy.current().unaudited_requests(),
        })
    }

    /// Flushes pending events.
    pub async fn close(&self) {
        if let Some(Backends { log, webhook: hook }) = &self.backends {
            log.close().await;
            if let Some(hook) = hook {
                hook.close().await;
            }
        }
    }

    /// Starts an audit record if the policy selects the request. `effective_user` differs from `user` if the request
    /// impersonates.
    pub async fn begin(
        &self,
        head: &Parts,
        id: &AuditId,
        user: &Identity,
        effective_user: &Identity,
        attributes: &Attributes<'_>,
    ) -> Option<Record> {
        let backends = self.backends.as_ref()?;
        let decision = self.policy.current().evaluate(user, attributes)?;
        let _ = AUDIT_CONTEXT.try_with(|context| context.replace(Some(AuditContext::default())));
        let address = head.extensions.get::<ClientAddress>().map_or(IpAddr::from([127, 0, 0, 1]), |it| it.0);
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": decision.level,
            "auditID": id.get(),
            "requestURI": head.uri.path_and_query().map_or("/", |path| path.as_str()),
            "user": user.info(),
            "sourceIPs": [address],
            "userAgent": header_text(&head.headers, header::USER_AGENT),
            "requestReceivedTimestamp": time::rfc3339_micro(clock::micros()),
        });
        event["verb"] = attributes.verb().into();
        if let Some(object) = attributes.object("apiGroup", "apiVersion") {
            event["objectRef"] = object.into();
        }
        if user != effective_user {
            event["impersonatedUser"] = effective_user.info();
        }
        let is_secret = matches!(*attributes, Attributes::Resource { group, resource, .. } if SECRETS == (GroupResource { group, resource }));
        let logs_bodies =
            matches!(*attributes, Attributes::Resource { .. }) && !head.uri.path().starts_with("/minik8s/");
        let event = Mutex::new(event);
        let record = Record { backends: backends.clone(), decision, event, is_secret, logs_bodies, is_complete: false };
        record.write(Stage::RequestReceived).await;
        Some(record)
    }
}

/// An audited request. Its final event is written however the request ends.
pub struct Record {
    backends: Backends,
    decision: policy::AuditDecision,
    event: Mutex<Value>,
    /// The request is for Secrets, whose values are never logged.
    is_secret: bool,
    /// As in Kubernetes, only for resources. The bodies of minik8s' own API hold keys, tokens and passphrases.
    logs_bodies: bool,
    /// The final event has been written, so `Drop` must not write it.
    is_complete: bool,
}

impl Record {
    fn set(&self, field: &str, value: Value) {
        self.event.lock()[field] = value;
    }

    /// Records the verb that allowed a constrained impersonation.
    pub fn set_impersonation_constraint(&self, verb: &str) {
        self.set("authenticationMetadata", json!({"impersonationConstraint": verb}));
    }

    /// Records the authorization decision.
    pub fn set_decision(&self, denial: Option<&str>) {
        let decision = if denial.is_some() { "forbid" } else { "allow" };
        let reason = denial.unwrap_or_default();
        let annotations = json!({"authorization.k8s.io/decision": decision, "authorization.k8s.io/reason": reason});
        self.set("annotations", annotations);
    }

    /// Adds the created object's name and the annotations to the event, without overwriting existing values.
    pub fn add(&self, AuditContext { annotations, name }: AuditContext) {
        let mut event = self.event.lock();
        if let Some((name, object_ref)) = name.zip(event.get_mut("objectRef").and_then(Value::as_object_mut)) {
            object_ref.entry("name").or_insert(name.into());
        }
        for (key, value) in annotations {
            if event.get("annotations").is_none_or(|existing| existing.get(&key).is_none()) {
                event["annotations"][key] = value;
            }
        }
    }

    /// Serializes the event for a stage, unless the policy omits it.
    fn event_line(&self, stage: Stage) -> Option<String> {
        if self.decision.omitted_stages.contains(&stage) {
            return None;
        }
        let mut event = self.event.lock();
        event["stage"] = json!(stage);
        event["stageTimestamp"] = time::rfc3339_micro(clock::micros()).into();
        Some(format!("{event}\n"))
    }

    async fn write(&self, stage: Stage) {
        if let Some(line) = self.event_line(stage) {
            self.backends.emit(line).await;
        }
    }

    fn body_object(&self, content_type: &str, bytes: &[u8]) -> Option<Value> {
        // Patches are JSON or YAML, and the YAML parser reads both.
        let format = negotiation::body(content_type).unwrap_or(BodyFormat::Yaml);
        let (mut object, _) = body::parse(format, bytes, FieldValidation::Ignore).ok()?;
        if self.is_secret {
            redact::secret(&mut object);
        }
        if self.decision.omits_managed_fields {
            for object in items_mut(&mut object, "items") {
                strip_managed_fields(object);
            }
            strip_managed_fields(&mut object);
        }
        Some(object)
    }

    /// Captures the request body if the level requires it.
    pub async fn capture_request(&self, request: &mut Request<Body>) -> Result<(), Status> {
        if !self.logs_bodies || self.decision.level < Level::Request {
            return Ok(());
        }
        let bytes = body::read(std::mem::take(request.body_mut())).await?;
        if let Some(object) = self.body_object(header_text(request.headers(), header::CONTENT_TYPE), &bytes) {
            self.set("requestObject", object);
        }
        *request.body_mut() = Body::from(bytes);
        Ok(())
    }

    /// Attaches the record to an upgraded connection. The final event is written when that closes.
    pub async fn attach_to_upgrade(self, usage: &RequestUsage) {
        self.set("responseStatus", json!({"metadata": {}, "code": StatusCode::SWITCHING_PROTOCOLS.as_u16()}));
        self.write(Stage::ResponseStarted).await;
        usage.keep(self);
    }

    /// Records the response. A streaming response gets its final event when the body is dropped.
    pub async fn end(mut self, response: Response<Body>, rejection: Option<&Status>) -> Response<Body> {
        let code = response.status().as_u16();
        let status = match rejection {
            Some(Status { message, reason, .. }) => {
                json!({"metadata": {}, "status": "Failure", "message": message, "reason": reason, "code": code})
            }
            None => json!({"metadata": {}, "code": code}),
        };
        self.set("responseStatus", status);
        let (head, mut body) = response.into_parts();
        if body.size_hint().exact().is_none() {
            self.write(Stage::ResponseStarted).await;
            let streaming = body.map_frame(move |frame| {
                // Moves the record into the body, so that dropping the body writes the final event.
                let _record = &self;
                frame
            });
            return Response::from_parts(head, Body::new(streaming));
        }
        if self.logs_bodies && self.decision.level == Level::RequestResponse {
            body = match body.collect().await.map(Collected::to_bytes) {
                Ok(bytes) => {
                    if let Some(object) = self.body_object(header_text(&head.headers, header::CONTENT_TYPE), &bytes) {
                        self.set("responseObject", object);
                    }
                    Body::from(bytes)
                }
                // The client must see that the body was truncated.
                Err(error) => Body::from_stream(stream::iter([Err::<Bytes, _>(error)])),
            };
        }
        self.write(Stage::ResponseComplete).await;
        self.is_complete = true;
        Response::from_parts(head, body)
    }
}

fn strip_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let line = if self.is_complete { None } else { self.event_line(Stage::ResponseComplete) };
        if let (Some(line), Ok(runtime)) = (line, tokio::runtime::Handle::try_current()) {
            let backends = self.backends.clone();
            runtime.spawn(async move { backends.emit(line).await });
        }
    }
}
