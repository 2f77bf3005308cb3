//! The request deadline filter: enforces the `timeout` parameter.

use std::time::Duration;

use api::meta::time;
use kinds::status::{Reason, Status};
use tokio::time::{Instant, timeout_at};

use crate::{
    request::{
        info::{Route, Verb},
        query::Query,
    },
    util::clock,
};

/// The time by which the client wants a response, if it has set one.
#[derive(Clone, Copy)]
pub struct Deadline(Option<Instant>);

impl Deadline {
    pub fn parse(route: &Route, query: &Query) -> Result<Deadline, Status> {
        // Long-running requests have no deadline, and a backend interprets its own parameters.
        let is_exempt = match route {
            Route::Resource(info) => info.verb == Verb::Watch || info.is_proxied(),
            route => matches!(route, Route::Remote(_)),
        };
        let Some(text) = query.get("timeout").filter(|_| !is_exempt) else { return Ok(Deadline(None)) };
        let nanos = time::duration(text).ok_or_else(|| {
            Status::bad_request(format!("invalid timeout specified in the request URL: {text:?} is not a duration"))
        })?;
        Ok(Deadline((nanos > 0).then(|| clock::instant() + Duration::from_nanos(nanos.unsigned_abs()))))
    }

    /// Cancels `step` at the deadline, as a disconnect of the client would. A write may still be committed.
    pub async fn enforce<T>(self, step: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let Some(deadline) = self.0 else { return step.await };
        let timed_out = |_| Status::new(Reason::Timeout, "Timeout: request did not complete within its timeout");
        timeout_at(deadline, step).await.map_err(timed_out)?
    }
}
