//! Follows changes on a server whose responses are scripted.

use std::{collections::VecDeque, sync::Arc};

use admin_client::KubeContext;
use axum::{Router, http::Uri};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::*;

/// Runs a change against these responses of the settings' route, and expects that it uses all of them. The user
/// interrupts it if it asks for more.
async fn apply_with(responses: Vec<(u16, Value)>) -> Result<Vec<Difference>> {
    utils::tls::install_provider();
    let responses = Arc::new(Mutex::new(VecDeque::from(responses)));
    let remaining = Arc::clone(&responses);
    let (interrupt, requested) = watch::channel(false);
    let handler = move |uri: Uri| async move {
        let next = if uri.path() == paths::CLUSTER_SETTINGS { remaining.lock().pop_front() } else { None };
        if next.is_none() && uri.path() == paths::CLUSTER_SETTINGS {
            interrupt.send_replace(true);
        }
        let (code, body) = next.unwrap_or((404, Value::Null));
        (StatusCode::from_u16(code).expect("a status code"), body.to_string())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let server = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, Router::new().fallback(handler)).into_future());
    let admin = AdminClient::new(KubeContext { server, ..KubeContext::default() })?;
    let result = apply(&admin, &ChangeRequest::default(), &Interrupt::Request(requested), &Reporter::to_log()).await;
    assert!(responses.lock().is_empty(), "{result:?}");
    result
}

fn differences() -> Value {
    json!([{"name": "acme-email", "to": {"texts": ["a@example.org"]}}])
}

fn accepted() -> (u16, Value) {
    (200, json!({"differences": differences(), "change": 1}))
}

fn in_phase(phase: &str) -> (u16, Value) {
    let change = json!({
        "id": 1, "time": "", "user": "ann", "server": "a", "differences": differences(), "phase": phase,
        "reason": "it locks ann out",
    });
    (200, json!({"changes": [change]}))
}

fn empty(code: u16) -> (u16, Value) {
    (code, json!({}))
}

#[tokio::test]
async fn change_that_locks_the_user_out_fails_with_its_reason() {
    let responses = vec![empty(200), accepted(), accepted(), empty(503), empty(401), empty(403), in_phase("TakenBack")];
    let error = apply_with(responses).await.unwrap_err();
    assert_eq!(error.to_string(), "the change was taken back: it locks ann out");
}

#[tokio::test]
async fn change_without_a_response_is_followed_and_not_sent_again() {
    let responses =
        vec![empty(200), accepted(), empty(504), in_phase("Trying"), in_phase("RollingOut"), in_phase("Applied")];
    assert_eq!(apply_with(responses).await.unwrap().len(), 1);
}

#[tokio::test]
async fn nothing_is_unchanged_until_an_earlier_change_has_ended() {
    let responses = vec![in_phase("Trying"), in_phase("Applied"), empty(200)];
    assert!(apply_with(responses).await.unwrap().is_empty());
}

#[tokio::test]
async fn interruption_says_that_the_change_goes_on() {
    let error = apply_with(vec![empty(200), accepted(), accepted(), in_phase("Trying")]).await.unwrap_err();
    assert!(matches!(error.kind(), Cause::Interrupted) && one_line(&error).contains("goes on"), "{error:#}");
}
