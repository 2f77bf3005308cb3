//! Evicts pods as `kubectl drain` does. Nothing here has a deadline: the caller drops the future.

use std::time::Duration;

use admin_client::AdminClient;
use api::meta;
use reporting::{Event, PodStep, Reporter, Result, one_line};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

/// kubectl's delay after an eviction that a PodDisruptionBudget refuses.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub struct Eviction {
    /// In seconds. `None` is the pod's own.
    pub grace_period: Option<u32>,
    /// Deletes the pod in place of evicting it.
    pub bypass_budgets: bool,
}

impl Eviction {
    /// Retries until the pod's PodDisruptionBudget allows the eviction. The pod may still be terminating afterwards.
    pub async fn evict(&self, admin: &AdminClient, pod: &Value, reporter: &Reporter) -> Result<()> {
        let mut is_reported = false;
        loop {
            match self.try_evict(admin, pod).await {
                Err(error) if error.status() == Some(StatusCode::TOO_MANY_REQUESTS) => {
                    if !is_reported {
                        let notice = format!("{} Retrying every {} s", one_line(&error), RETRY_DELAY.as_secs());
                        reporter.report(Event::Notice(notice));
                    }
                    is_reported = true;
                    sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Fails with 429 if a budget refuses. Never affects a later pod of the same name, as a StatefulSet creates.
    pub async fn try_evict(&self, admin: &AdminClient, pod: &Value) -> Result<()> {
        let mut options = json!({"preconditions": {"uid": meta::uid(pod)}});
        if let Some(seconds) = self.grace_period {
            options["gracePeriodSeconds"] = seconds.into();
        }
        let (verb, request) = if self.bypass_budgets {
            ("delete", admin.request(Method::DELETE, &path(pod)).json(&options))
        } else {
            let metadata = json!({"namespace": meta::namespace(pod), "name": meta::name(pod)});
            let body =
                json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata, "deleteOptions": options});
            ("evict", admin.request(Method::POST, &format!("{}/eviction", path(pod))).json(&body))
        };
        let Err(error) = request.without_retries().fetch(&format!("{verb} {}", describe_pod(pod))).await else {
            return Ok(());
        };
        // The pod may be gone or replaced, or be terminating with its namespace, which admits no evictions.
        let is_done = match error.status() {
            Some(StatusCode::NOT_FOUND) => true,
            Some(StatusCode::CONFLICT) if current(admin, pod).await?.is_none() => true,
            Some(StatusCode::CONFLICT) => return Err(error.into_temporary()),
            Some(StatusCode::FORBIDDEN) if !self.bypass_budgets => {
                current(admin, pod).await?.is_none_or(|it| meta::deletion_timestamp(&it).is_some())
            }
            _ => false,
        };
        if is_done { Ok(()) } else { Err(error) }
    }
}

/// `pod NAMESPACE/NAME`
pub fn describe_pod(pod: &Value) -> String {
    format!("pod {}/{}", meta::namespace(pod), meta::name(pod))
}

pub fn pod_event(pod: &Value, step: PodStep) -> Event {
    Event::Pod { namespace: meta::namespace(pod).to_owned(), name: meta::name(pod).to_owned(), step }
}

/// Returns `None` if the pod is gone, or if another one has its name.
pub async fn current(admin: &AdminClient, pod: &Value) -> Result<Option<Value>> {
    match admin.request_json::<Value>(Method::GET, &path(pod), &format!("get {}", describe_pod(pod))).await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
        result => Ok(Some(result?).filter(|found| meta::uid(found) == meta::uid(pod))),
    }
}

fn path(pod: &Value) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", meta::namespace(pod), meta::name(pod))
}
