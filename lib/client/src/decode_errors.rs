//! Reports objects that cannot be decoded: in the log, as an Event and as a metric.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering},
};

use http::Method;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::{
    client::{Client, RequestContent},
    decode::Undecodable,
    request::ResourcePath,
    type_info::TypeInfo,
};

/// Exported on `/metrics`.
static UNDECODABLE_COUNT: AtomicU64 = AtomicU64::new(0);

/// Limits concurrent Event writes. Further failures are only logged.
const MAX_EVENTS_IN_FLIGHT: u64 = 16;
static EVENTS_IN_FLIGHT: AtomicU64 = AtomicU64::new(0);

/// Leaves space for the hash suffix within the length limit of an Event's name.
const MAX_NAME_PREFIX_CHARS: usize = 200;

/// Returns how many undecodable objects this process has seen.
pub fn undecodable_count() -> u64 {
    UNDECODABLE_COUNT.load(Ordering::Relaxed)
}

pub(crate) fn log_failure(kind: &str, failure: &Undecodable) {
    UNDECODABLE_COUNT.fetch_add(1, Ordering::Relaxed);
    tracing::warn!(kind, object = %failure.key, reason = failure.reason, "failed to decode object; skipping it");
}

/// Logs the failure and records an Event on the object in the background.
pub(crate) fn report(client: &Client, kind: &TypeInfo, failure: &Undecodable) {
    log_failure(kind.name, failure);
    // An Event about an undecodable Event could cause a loop.
    if failure.key.name.is_empty() || kind.name == "Event" {
        return;
    }
    if EVENTS_IN_FLIGHT.fetch_add(1, Ordering::Relaxed) >= MAX_EVENTS_IN_FLIGHT {
        EVENTS_IN_FLIGHT.fetch_sub(1, Ordering::Relaxed);
        return;
    }
    #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
    let now = Timestamp::now();
    let (client, event) = (client.clone(), event(kind, failure, &now));
    tokio::spawn(async move {
        let namespace = event["metadata"]["namespace"].as_str().unwrap_or_default();
        let path = ResourcePath { group: "", version: "v1", namespace, plural: "events", name: "" }.to_string();
        if let Ok(content) = RequestContent::json(&event) {
            // Another component may have created the same Event. The failure is logged in any case.
            let _ = client.call::<serde::de::IgnoredAny>(Method::POST, path, Some(content)).await;
        }
        EVENTS_IN_FLIGHT.fetch_sub(1, Ordering::Relaxed);
    });
}

/// Builds the Event. Its name depends only on the object and the reason, so that duplicates collapse.
fn event(kind: &TypeInfo, failure: &Undecodable, now: &Timestamp) -> Value {
    let mut hasher = DefaultHasher::new();
    (&failure.uid, &failure.reason).hash(&mut hasher);
    let name: String = failure.key.name.chars().take(MAX_NAME_PREFIX_CHARS).collect();
    let namespace = if failure.key.namespace.is_empty() { "default" } else { &failure.key.namespace };
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": format!("{name}.{:016x}", hasher.finish()), "namespace": namespace},
        "involvedObject": {
            "apiVersion": kind.api_version, "kind": kind.name,
            "namespace": failure.key.namespace, "name": failure.key.name, "uid": failure.uid,
        },
        "type": "Warning", "reason": "Unreadable",
        "message": format!("The object cannot be decoded as a {} and is ignored: {}", kind.name, failure.reason),
        "source": {"component": "minik8s"}, "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;

    use super::*;
    use crate::object::Key;

    #[test]
    fn event_references_the_object() {
        let failure = Undecodable { key: Key::new("", "n"), uid: "u".into(), revision: 1, reason: "bad type".into() };
        let event = event(&TypeInfo::of::<Node>(), &failure, &Timestamp::UNIX_EPOCH);
        assert_eq!(event["metadata"]["namespace"], "default");
        assert_eq!((&event["involvedObject"]["name"], &event["involvedObject"]["uid"]), (&json!("n"), &json!("u")));
        assert_eq!(event["lastTimestamp"], "1970-01-01T00:00:00Z");
    }
}
