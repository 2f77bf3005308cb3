//! The aggregation layer (kube-aggregator). Polls each APIService's extension server for discovery, and proxies
//! requests to it with the user's identity.

mod autoregister;

use std::{sync::Arc, time::Duration};

use api::{
    json::{is_true, items, str_field},
    meta::{self, time},
};
use axum::{body::Body, response::IntoResponse};
use futures_util::future::join_all;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use kinds::{
    catalog::{AggregatedApi, built_in},
    kind::Kind,
    status::{Reason, Status},
};
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use store::{Event, EventKind, KeyValue, Watcher};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::{
    app::App,
    crd_watch::ServedKinds,
    egress::{
        dialer,
        proxy::{self, ProxyRequest},
    },
    metrics::resource_api,
    pki::Pki,
    request::{
        info::{RemoteInfo, RequestInfo, Verb},
        query,
        user::Identity,
    },
    storage::{Storage, keys},
    util::{self, clock, io::Stream},
    write::{Payload, Write, WriteOp},
};

/// How often extension servers are polled for discovery. While any is unavailable, `RETRY_INTERVAL` applies instead.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for an extension server's response headers, except for watches and upgrades. Equal to the local
/// request timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DISCOVERY_BYTES: usize = 4 << 20;

fn api_service_kind() -> &'static Arc<Kind> {
    built_in().by_plural("apiregistration.k8s.io", "v1", "apiservices").expect("APIServices are built in")
}

/// Keeps the catalog in sync with APIServices until shutdown.
pub async fn run(app: Arc<App>) {
    let (mut catalogs, mut membership) = (app.kinds.catalog.subscribe(), app.storage.store.raw().membership());
    loop {
        catalogs.mark_unchanged();
        membership.mark_unchanged();
        let range = keys::collection(api_service_kind(), "");
        let Ok(mut watcher) = app.storage.store.watch(range.start.clone(), range.end.clone(), 0) else { return };
        let api_services: Vec<Value> = {
            let state = app.storage.store.snapshot();
            let found = state.range(&range.start, &range.end).flatten();
            found.map(|kv| (*app.storage.parse_cache.of(&kv)).clone()).collect()
        };
        autoregister::reconcile(&app, &api_services).await;
        let remote_services: Vec<&Value> =
            api_services.iter().filter(|object| object["spec"]["service"].is_object()).collect();
        register_pending(&app.kinds, &remote_services);
        // Poll concurrently, so that a slow server does not delay the others.
        let discovered = join_all(remote_services.iter().map(|object| discover(&app, &object["spec"]))).await;
        let mut remotes = Vec::new();
        for (object, discovered) in remote_services.iter().zip(discovered) {
            update_availability(&app, object, discovered.as_ref().err()).await;
            let remote = discovered.unwrap_or_else(|_| unavailable_remote(&app.kinds, &object["spec"]));
            remotes.push(Arc::new(remote));
        }
        app.metrics.api_services.observe(&remotes);
        let period = if remotes.iter().all(|remote| remote.available) { DISCOVERY_INTERVAL } else { RETRY_INTERVAL };
        if app.standalone.is_none() && !app.cluster.disabled.contains(api::components::Component::MetricsApi) {
            remotes.extend(resource_api::built_in_apis(&remote_services));
        }
        if app.kinds.catalog.borrow().aggregated_apis() != remotes.as_slice() {
            app.kinds.catalog.send_modify(|catalog| *catalog = Arc::new(catalog.with_aggregated_apis(remotes)));
        }
        tokio::select! {
            changed = catalogs.changed() => if changed.is_err() { return },
            // Only the leader writes, so react to leadership changes.
            changed = membership.changed() => if changed.is_err() { return },
            is_open = wait_for_change(&app.storage, &mut watcher) => if !is_open { return },
            () = tokio::time::sleep(period), if !remote_services.is_empty() => {}
        }
    }
}

/// Registers new APIServices as unavailable before their first poll, so that requests get 503 instead of 404.
fn register_pending(kinds: &ServedKinds, remote_services: &[&Value]) {
    let mut remotes = kinds.catalog.borrow().aggregated_apis().to_vec();
    let previous_count = remotes.len();
    for spec in remote_services.iter().map(|object| &object["spec"]) {
        if !remotes
            .iter()
            .any(|entry| entry.group == str_field(spec, "group") && entry.version == str_field(spec, "version"))
        {
            remotes.push(Arc::new(unavailable_remote(kinds, spec)));
        }
    }
    if remotes.len() > previous_count {
        kinds.catalog.send_modify(|catalog| *catalog = Arc::new(catalog.with_aggregated_apis(remotes)));
    }
}

/// Waits for an APIService to be added, deleted or change its spec. Ignores status, which this server writes. Returns
/// false once the store is closed.
async fn wait_for_change(storage: &Storage, watcher: &mut Watcher) -> bool {
    loop {
        let batch = match watcher.next().await {
            Ok(batch) => batch,
            Err(store::WatchError::Closed) => return false,
            Err(_) => return true,
        };
        let spec = |kv: &Arc<KeyValue>| {
            let kv = storage.store.decrypt_cached(kv).ok()?;
            Some(storage.parse_cache.of(&kv)["spec"].clone())
        };
        let is_same = |event: &Event| event.previous.as_ref().is_some_and(|old| spec(old) == spec(&event.kv));
        let is_change = |event: &Event| event.kind != EventKind::Put || !is_same(event);
        if batch.events.iter().any(is_change) {
            return true;
        }
    }
}

/// Builds the catalog entry for an APIService whose extension server is unavailable. It keeps the resources discovered
/// earlier, so that clients do not treat them as removed.
fn unavailable_remote(kinds: &ServedKinds, spec: &Value) -> AggregatedApi {
    let (group, version) = (str_field(spec, "group").to_owned(), str_field(spec, "version").to_owned());
    let catalog = kinds.catalog.borrow();
    let existing = catalog.aggregated_apis().iter().find(|entry| entry.group == group && entry.version == version);
    let resources = existing.map(|entry| entry.resources.clone()).unwrap_or_default();
    AggregatedApi { group, version, spec: spec.clone(), resources, available: false, has_openapi: false }
}

/// Fetches an extension server's discovery document.
async fn discover(app: &App, spec: &Value) -> Result<AggregatedApi, String> {
    let (group, version) = (str_field(spec, "group").to_owned(), str_field(spec, "version").to_owned());
    let remote = AggregatedApi {
        group,
        version,
        spec: spec.clone(),
        resources: Vec::new(),
        available: true,
        has_openapi: false,
    };
    let path = format!("/{}", remote.path());
    let result = fetch_json(app, &remote, &path).await;
    let result = result.and_then(|result| match result["resources"].is_array() {
        true => Ok(result),
        false => Err("discovery document has no resources".to_owned()),
    });
    let result = result
        .map_err(|detail| format!("failing or missing response from {}{path}: {detail}", service_address(spec)))?;
    let index = fetch_json(app, &remote, "/openapi/v3").await.unwrap_or_default();
    let has_openapi = index["paths"][remote.path()].is_object();
    Ok(AggregatedApi { resources: items(&result, "resources").to_vec(), has_openapi, ..remote })
}

/// Fetches the OpenAPI v3 document at a path such as `apis/GROUP/VERSION`, if an extension server has it.
pub async fn openapi_document(app: &App, path: &str) -> Option<Result<Response<Body>, Status>> {
    let catalog = app.kinds.catalog();
    let remote = catalog.aggregated_apis().iter().find(|remote| remote.has_openapi && remote.path() == path)?;
    Some(match fetch_json(app, remote, &format!("/openapi/v3/{path}")).await {
        Ok(document) => Ok(([(header::CONTENT_TYPE, "application/json")], document.to_string()).into_response()),
        Err(detail) => Err(Status::service_unavailable(format!("{}: {detail}", service_address(&remote.spec)))),
    })
}

async fn fetch_json(app: &App, remote: &AggregatedApi, path: &str) -> Result<Value, String> {
    let fetch = async {
        let stream = connect(app, remote).await.map_err(|status| status.message)?;
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = path.parse().map_err(|error| format!("{path}: {error}"))?;
        set_identity_headers(request.headers_mut(), &Identity::master("system:kube-aggregator"))
            .map_err(|status| status.message)?;
        let proxy_request = ProxyRequest { request, upgrade: None, usage: None, revocation: None };
        let response = proxy::forward(proxy_request, stream, &service_address(&remote.spec))
            .await
            .map_err(|status| status.message)?;
        let code = response.status();
        let body = Limited::new(response.into_body(), MAX_DISCOVERY_BYTES)
            .collect()
            .await
            .map_err(|error| error.to_string())?;
        match code.is_success() {
            true => serde_json::from_slice::<Value>(&body.to_bytes()).map_err(|error| error.to_string()),
            false => Err(format!("bad status {code}")),
        }
    };
    timeout(DISCOVERY_TIMEOUT, fetch).await.unwrap_or_else(|_| Err("request timed out".to_owned()))
}

fn service_address(spec: &Value) -> String {
    let service = &spec["service"];
    let port = service["port"].as_u64().unwrap_or(443);
    format!("{}.{}.svc:{port}", str_field(service, "name"), str_field(service, "namespace"))
}

fn resolve(storage: &Storage, service: &Value) -> Result<dialer::DialTarget, Status> {
    let port = service["port"].as_u64().unwrap_or(443).to_string();
    dialer::service(storage, str_field(service, "namespace"), str_field(service, "name"), &port)
}

async fn connect(app: &App, remote: &AggregatedApi) -> Result<Box<dyn Stream>, Status> {
    let service = &remote.spec["service"];
    let (name, namespace) = (str_field(service, "name"), str_field(service, "namespace"));
    let stream = dialer::connect(&app.egress, &resolve(&app.storage, service)?).await?;
    let fail = |detail: &dyn std::fmt::Display| {
        Status::service_unavailable(format!("{}: {detail}", service_address(&remote.spec)))
    };
    let client_cert = app.pki().front_proxy_certificate(clock::seconds()).map_err(|error| fail(&error))?;
    let config = match is_true(&remote.spec, "insecureSkipTLSVerify") {
        true => util::tls::insecure_config(Some(client_cert)),
        false => util::tls::bundle(&remote.spec).and_then(|bundle| util::tls::config(&bundle, Some(client_cert))),
    };
    let name = ServerName::try_from(format!("{name}.{namespace}.svc")).map_err(|error| fail(&error))?;
    let connector = TlsConnector::from(config.map_err(|detail| fail(&detail))?);
    Ok(Box::new(connector.connect(name, stream).await.map_err(|error| fail(&util::tls::describe_error(&error)))?))
}

/// Sets the `X-Remote-*` headers, which the extension server trusts only with the front-proxy certificate.
fn set_identity_headers(headers: &mut HeaderMap, user: &Identity) -> Result<(), Status> {
    let mut add = |name: &str, value: &str| -> Result<(), Status> {
        // Reject a value with white space at either end: HTTP would strip it, turning the user "admin " into "admin".
        let is_padded = value.trim_matches([' ', '\t']) != value;
        let (Ok(header), Ok(value), false) = (HeaderName::try_from(name), HeaderValue::from_str(value), is_padded)
        else {
            let message = format!(
                "cannot pass user {:?} to the extension API server: {name} has a control character, or white space at an end",
                user.user
            );
            return Err(Status::new(Reason::Forbidden, message));
        };
        headers.append(header, value);
        Ok(())
    };
    add("x-remote-user", &user.user)?;
    user.groups.iter().try_for_each(|group| add("x-remote-group", group))?;
    if !user.uid.is_empty() {
        add("x-remote-uid", &user.uid)?;
    }
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", query::encode(key).to_lowercase());
        values.iter().try_for_each(|value| add(&name, value))?;
    }
    Ok(())
}

/// Proxies a request to its extension server.
pub async fn forward(
    app: &App,
    user: &Identity,
    info: &RemoteInfo,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let remote = &*info.remote;
    if !remote.available {
        return Err(unavailable_status(&app.storage, remote)?);
    }
    let mut proxy_request = ProxyRequest::new(request);
    let headers = proxy_request.request.headers_mut();
    // Strip identity headers supplied by the client.
    let client_supplied: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with("x-remote-")).cloned().collect();
    for name in client_supplied {
        headers.remove(name);
    }
    set_identity_headers(headers, user)?;
    let is_long_running = info.verb == Verb::Watch || headers.contains_key(header::UPGRADE);
    let address = service_address(&remote.spec);
    let response_future = async {
        let response = proxy::forward(proxy_request, connect(app, remote).await?, &address).await?;
        // Do not pass a redirect on, since clients would follow it with their credentials (CVE-2022-3172).
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            return Err(Status { code: 502, ..Status::internal(format!("{address} responded with a redirect")) });
        }
        Ok(response)
    };
    if is_long_running {
        return response_future.await;
    }
    timeout(RESPONSE_TIMEOUT, response_future).await.unwrap_or_else(|_| {
        let detail = format!("{address} did not respond within {} s", RESPONSE_TIMEOUT.as_secs());
        Err(Status::new(Reason::Timeout, format!("Timeout: {detail}")))
    })
}

/// Builds a 503 from the APIService's `Available` condition.
fn unavailable_status(storage: &Storage, remote: &AggregatedApi) -> Result<Status, Status> {
    let name = format!("{}.{}", remote.version, remote.group);
    let object = storage.find(api_service_kind(), "", &name)?.unwrap_or_default();
    let condition = items(&object["status"], "conditions").iter().find(|entry| str_field(entry, "type") == "Available");
    let detail = condition.map_or("its server has not responded yet", |entry| str_field(entry, "message"));
    Ok(Status::service_unavailable(format!("the APIService {name:?} is not available: {detail}")))
}

/// Updates the `Available` condition. Only the leader writes.
async fn update_availability(app: &App, object: &Value, failure: Option<&String>) {
    let (status, reason, message) = match failure {
        None => ("True", "Passed", "all checks passed"),
        Some(detail) => ("False", unavailable_reason(&app.storage, &object["spec"]["service"]), detail.as_str()),
    };
    let conditions = items(&object["status"], "conditions");
    let existing = conditions.iter().find(|entry| str_field(entry, "type") == "Available");
    let is_current = existing.is_some_and(|entry| {
        [("status", status), ("reason", reason), ("message", message)]
            .iter()
            .all(|(key, expected)| str_field(entry, key) == *expected)
    });
    if is_current || !app.storage.store.raw().membership().borrow().is_leader() {
        return;
    }
    let mut new = object.clone();
    let transition_time = existing
        .filter(|entry| str_field(entry, "status") == status)
        .map(|entry| str_field(entry, "lastTransitionTime").to_owned());
    let transition_time = transition_time.unwrap_or_else(|| time::rfc3339(clock::seconds()));
    let condition = json!({"type": "Available", "status": status, "reason": reason, "message": message, "lastTransitionTime": transition_time});
    let others = conditions.iter().filter(|entry| str_field(entry, "type") != "Available").cloned();
    new["status"]["conditions"] = others.chain([condition]).collect();
    let target = RequestInfo {
        kind: api_service_kind().clone(),
        verb: Verb::Update,
        namespace: String::new(),
        name: meta::name(object).to_owned(),
        subresource_spec: api_service_kind().subresource("status").cloned(),
    };
    if let Err(error) = app.write(&Write::internal(target, WriteOp::Replace(Payload::Value(new)))).await {
        tracing::debug!(%error, "failed to update APIService status; retrying");
    }
}

fn unavailable_reason(storage: &Storage, service: &Value) -> &'static str {
    match resolve(storage, service).map_err(|status| status.reason) {
        Ok(_) => "FailedDiscoveryCheck",
        Err(Reason::NotFound) => "ServiceNotFound",
        Err(_) => "MissingEndpoints",
    }
}

/// Builds the ConfigMap that extension servers use to authenticate proxied requests.
pub fn authentication_config_map(pki: &Pki) -> Value {
    json!({"metadata": {"name": "extension-apiserver-authentication"}, "data": {
        "client-ca-file": pki.client_ca_pem,
        "requestheader-client-ca-file": pki.front_ca_pem(),
        "requestheader-allowed-names": json!([crate::pki::FRONT_PROXY_CLIENT]).to_string(),
        "requestheader-username-headers": r#"["X-Remote-User"]"#,
        "requestheader-uid-headers": r#"["X-Remote-Uid"]"#,
        "requestheader-group-headers": r#"["X-Remote-Group"]"#,
        "requestheader-extra-headers-prefix": r#"["X-Remote-Extra-"]"#,
    }})
}
