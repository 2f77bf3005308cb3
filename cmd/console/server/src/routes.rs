//! The path of every request: origin check, public routes, authentication, then the other routes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::{Method, StatusCode},
    response::Response,
};
use serde_json::{Value, json};

use crate::{
    Console, activity,
    api_path::ApiPath,
    assets, guard, login, relay, reports,
    response::{self, Failure},
    streams,
};

/// Limits on the only body that is read before authentication.
const MAX_LOGIN_BYTES: usize = 1024;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn handle(console: Arc<Console>, request: Request) -> Response {
    let routed = route(&console, request).await;
    let mut response = routed.unwrap_or_else(|failure| response::json(failure.code, &failure.to_status()));
    guard::add_security_headers(response.headers_mut());
    response
}

async fn route(console: &Console, request: Request) -> Result<Response, Failure> {
    let (head, body) = request.into_parts();
    guard::check_origin(&head.headers)?;
    match (&head.method, head.uri.path()) {
        (&Method::GET | &Method::HEAD, "/") => return assets::serve("/index.html", &head.headers),
        (&Method::GET | &Method::HEAD, path) if path.starts_with("/assets/") => {
            return assets::serve(path, &head.headers);
        }
        (&Method::POST, "/session") => return log_in(console, body).await,
        _ => {}
    }
    if !guard::token(&head.headers).is_some_and(|token| console.logins().accepts(token)) {
        return Err(Failure::new(StatusCode::UNAUTHORIZED, "not logged in: open a new URL from `minik8s console`"));
    }
    if let Some(path) = head.uri.path().strip_prefix("/console/activity") {
        return Ok(response::json(StatusCode::OK, &activity::serve(console, &head.method, path, body).await?));
    }
    match head.uri.path_and_query().and_then(|target| target.as_str().strip_prefix("/k8s")) {
        Some(target) => relay::forward(console, ApiPath::parse(target)?, head, body).await,
        None if head.uri.path() == "/streams" => streams::accept(console, head).await,
        None if head.uri.path().starts_with("/console/history") => relay::history(console, head).await,
        None => Ok(response::json(StatusCode::OK, &reports::serve(console, &head.method, &head.uri).await?)),
    }
}

async fn log_in(console: &Console, body: Body) -> Result<Response, Failure> {
    let body = tokio::time::timeout(LOGIN_TIMEOUT, to_bytes(body, MAX_LOGIN_BYTES)).await;
    let body: Value = body.ok().and_then(|body| serde_json::from_slice(&body.ok()?).ok()).unwrap_or_default();
    let code = body["code"].as_str().ok_or_else(|| Failure::bad_request("expected a JSON object with a code"))?;
    let token = login::random_secret();
    if !console.logins().redeem(code, &token, Instant::now()) {
        let message = "this URL has been used or has expired: open a new one from `minik8s console`";
        return Err(Failure::new(StatusCode::UNAUTHORIZED, message));
    }
    Ok(response::json(StatusCode::OK, &json!({"token": token})))
}
