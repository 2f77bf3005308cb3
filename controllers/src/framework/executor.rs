//! Executes plans: sends the writes and records their events.

use client::{
    Client, DeleteOptions, Patch, Propagation, RequestContent,
    events::{EventNote, Recorder},
    object,
};
use futures_util::{StreamExt, future::BoxFuture, stream};
use http::Method;
use serde_json::Value;

use crate::framework::{
    caches::{Caches, Expectation, Written},
    plan::{Action, Batching, EventSpec, Guard, ObjectRef, Plan, Step, Subresource, Write},
    workqueue::Outcome,
};

/// Concurrent writes per plan: enough for the store to batch many into one fsync.
const MAX_PARALLEL_WRITES: usize = 64;

#[derive(Clone)]
pub struct Executor {
    pub client: Client,
    pub caches: Caches,
    pub recorder: Recorder,
}

/// Why a write failed.
#[derive(Debug)]
enum WriteError {
    /// The plan was based on outdated state: a conflict, an object that already exists or is gone, or a failed guard.
    Stale,
    Failed(String),
}

impl Executor {
    /// Executes a controller's plan up to the first failing step. Also returns the completed writes.
    pub async fn execute(&self, controller: &'static str, plan: Plan) -> (Outcome, Vec<Written>) {
        let mut written = Vec::new();
        let mut result = Ok(());
        for events in &plan.events {
            self.record_event(controller, events, events.on_success.as_ref(), "");
        }
        for step in &plan.steps {
            result = self.step(controller, step, &mut written).await;
            if result.is_err() {
                break;
            }
        }
        let outcome = match result {
            Ok(()) => Outcome::Done { after: plan.after },
            Err(WriteError::Stale) => Outcome::Stale,
            Err(WriteError::Failed(text)) => Outcome::Failed(text),
        };
        (outcome, written)
    }

    fn record_event(&self, controller: &'static str, events: &EventSpec, note: Option<&EventNote>, substitution: &str) {
        if let Some(EventNote { kind, reason, message }) = note {
            let note = EventNote { kind: *kind, reason, message: message.replace("{}", substitution) };
            self.recorder.record(controller, events.regarding.clone(), note);
        }
    }

    async fn step(&self, controller: &'static str, step: &Step, written: &mut Vec<Written>) -> Result<(), WriteError> {
        let mut writes = step.writes.as_slice();
        let mut batch_size = match step.batching {
            Batching::Parallel => writes.len(),
            Batching::SlowStart => 1,
        };
        while !writes.is_empty() {
            let (current, rest) = writes.split_at(batch_size.min(writes.len()));
            // Boxed one by one: the compiler cannot see that a stream of borrowing futures may move between threads.
            let mut pending: Vec<BoxFuture<'_, _>> = Vec::with_capacity(current.len());
            for write in current {
                pending.push(Box::pin(self.write(controller, write)));
            }
            let mut results = stream::iter(pending).buffer_unordered(MAX_PARALLEL_WRITES);
            let mut result = Ok(());
            while let Some(response) = results.next().await {
                match response {
                    Ok(completed) => written.extend(completed),
                    Err(write_error) => result = Err(write_error),
                }
            }
            result?;
            (writes, batch_size) = (rest, batch_size.saturating_mul(2));
        }
        Ok(())
    }

    async fn write(&self, controller: &'static str, write: &Write) -> Result<Option<Written>, WriteError> {
        if self.targets_terminating_namespace(&write.action) {
            return Ok(None);
        }
        if let Some(guard) = &write.guard {
            self.check_guard(guard).await?;
        }
        let response = self.send(&write.action).await;
        if let Some(events) = &write.events {
            match &response {
                Ok(object) => {
                    let name = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
                    self.record_event(controller, events, events.on_success.as_ref(), name);
                }
                Err(error) if should_record(error) => {
                    self.record_event(controller, events, events.on_failure.as_ref(), &error.to_string());
                }
                Err(_) => {}
            }
        }
        match response {
            Ok(object) => Ok(written(&write.action, &object)),
            // Deleting an object that is already gone succeeds.
            Err(error) if error.is_not_found() && matches!(write.action, Action::Delete { .. }) => Ok(None),
            // A terminating namespace rejects creates. That is expected and must not abort the plan.
            Err(error) if is_namespace_terminating(&error) => Ok(None),
            Err(error) => Err(write_error(&error)),
        }
    }

    /// Returns whether the action creates an object in a terminating namespace. The API server rejects that too, which
    /// covers a stale cache, but relying on it would cost a request for every object deleted there.
    fn targets_terminating_namespace(&self, action: &Action) -> bool {
        let Action::Create { object, .. } = action else { return false };
        let namespace = object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or_default();
        // The check is advisory, so it does not wait for the cache.
        let Ok(namespaces) = self.caches.namespaces.read() else { return false };
        namespaces.get("", namespace).is_some_and(|n| object::is_deleting(&*n))
    }

    async fn check_guard(&self, guard: &Guard) -> Result<(), WriteError> {
        let owner: Value = match self.client.call(Method::GET, guard.target.path(), None).await {
            Ok(owner) => owner,
            Err(error) => return Err(write_error(&error)),
        };
        let is_alive = owner.pointer("/metadata/deletionTimestamp").is_none()
            && owner.pointer("/metadata/uid").and_then(Value::as_str) == Some(guard.uid.as_str());
        if is_alive { Ok(()) } else { Err(WriteError::Stale) }
    }

    async fn send(&self, action: &Action) -> client::Result<Value> {
        match action {
            Action::Create { resource, object } => {
                let namespace = object.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or_default();
                let path = ObjectRef::named(resource.clone(), namespace, "").path();
                self.client.call(Method::POST, path, Some(RequestContent::json(object)?)).await
            }
            Action::Replace { target, subresource, object } => {
                self.client.call(Method::PUT, path(target, *subresource), Some(RequestContent::json(object)?)).await
            }
            Action::Merge { target, subresource, patch } => {
                let content = RequestContent::patch(&Patch::Merge(patch.clone()))?;
                self.client.call(Method::PATCH, path(target, *subresource), Some(content)).await
            }
            Action::Delete { target, options } => {
                self.client.call(Method::DELETE, target.path(), Some(RequestContent::json(options)?)).await
            }
            Action::DeleteAll { target } => {
                // Override kinds that orphan their dependents by default: those must go too.
                let options =
                    DeleteOptions { propagation_policy: Some(Propagation::Background), ..DeleteOptions::default() };
                self.client.delete_all(target.path(), &options).await.map(|()| Value::Null)
            }
        }
    }
}

fn path(target: &ObjectRef, subresource: Subresource) -> String {
    match subresource {
        Subresource::Main => target.path(),
        Subresource::Status => target.path() + "/status",
        Subresource::Finalize => target.path() + "/finalize",
        Subresource::Scale => target.path() + "/scale",
    }
}

/// Stale writes and creates in a terminating namespace are routine and get no event.
fn should_record(error: &client::Error) -> bool {
    !is_namespace_terminating(error) && matches!(write_error(error), WriteError::Failed(_))
}

fn is_namespace_terminating(error: &client::Error) -> bool {
    let causes = error.status().and_then(|s| s.details.as_ref()?.causes.as_ref());
    causes.into_iter().flatten().any(|c| c.reason.as_deref() == Some("NamespaceTerminating"))
}

fn write_error(error: &client::Error) -> WriteError {
    // These errors mean that the plan was based on a stale cache, which will catch up shortly.
    if error.is_conflict() || error.is_already_exists() || error.is_not_found() {
        return WriteError::Stale;
    }
    WriteError::Failed(error.to_string())
}

/// Returns how to recognize a completed write in the cache, or `None` for a collection delete or a delete without
/// a UID precondition.
pub fn written(action: &Action, response: &Value) -> Option<Written> {
    let text = |pointer: &str| response.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let at_response_revision = || Expectation::At(text("/metadata/resourceVersion").parse().unwrap_or(0));
    match action {
        Action::Create { resource, .. } => {
            let target = ObjectRef::named(resource.clone(), text("/metadata/namespace"), text("/metadata/name"));
            Some(Written { target, expectation: at_response_revision() })
        }
        Action::Replace { target, .. } | Action::Merge { target, .. } => {
            Some(Written { target: target.clone(), expectation: at_response_revision() })
        }
        Action::Delete { target, options } => {
            let uid = options.preconditions.as_ref()?.uid.clone()?;
            Some(Written { target: target.clone(), expectation: Expectation::Deleted(uid) })
        }
        Action::DeleteAll { .. } => None,
    }
}
