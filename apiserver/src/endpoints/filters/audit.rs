//! The audit filter: records a request's arrival, its body and its response.

use axum::body::Body;
use http::{Request, Response, StatusCode, request::Parts};
use kinds::status::Status;

use crate::{
    audit::{Audit, AuditId, Record},
    authz::rbac::Attributes,
    endpoints::filters::authentication::Users,
    flowcontrol::Permit,
    request::{info::Route, user::Identity},
};

/// Starts a record if the policy selects the request. `users` is `None` if authentication failed.
pub async fn begin(
    audit: &Audit,
    head: &Parts,
    id: &AuditId,
    users: Option<&Users>,
    attributes: &Attributes<'_>,
) -> Option<Record> {
    let unknown = Identity::default();
    let user = users.map_or(&unknown, |users| &users.authenticated);
    let effective_user = users.and_then(|users| users.effective.as_deref().ok()).unwrap_or(user);
    let record = audit.begin(head, id, user, effective_user, attributes).await?;
    if let Some(verb) = users.and_then(|users| users.impersonation_constraint) {
        record.set_impersonation_constraint(verb);
    }
    Some(record)
}

/// Captures the body of a write.
pub async fn capture_body(record: Option<&Record>, route: &Route, request: &mut Request<Body>) -> Result<(), Status> {
    match (record, route) {
        (Some(record), Route::Resource(info) | Route::Review(info)) if !info.verb.is_read() && !info.is_proxied() => {
            record.capture_request(request).await
        }
        _ => Ok(()),
    }
}

/// Records the response. The record of an upgraded connection stays open until that closes.
pub async fn end(
    record: Record,
    response: Response<Body>,
    rejection: Option<&Status>,
    permit: &Permit<'_>,
) -> Response<Body> {
    match permit.proxied_connection().filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
        Some(connection) => {
            record.attach_to_upgrade(&connection).await;
            response
        }
        None => record.end(response, rejection).await,
    }
}
