//! Resolves CEL `authorizer` checks for admission policies and match conditions.

use api::json::str_field;
use cel::CelAuthorizer;
use kinds::status::Status;
use serde_json::{Value, json};

use crate::{
    admission::AdmissionRequest,
    authn,
    authz::{self, Authorization, rbac::Attributes},
    request::user::Identity,
};

/// Limits re-evaluations; each one may reach a new authorization check.
const MAX_ROUNDS: usize = 32;

/// Evaluates CEL that may call `authorizer`. CEL cannot await, so `run` only records the checks that it reaches. They
/// are authorized here, and `run` is repeated until none is pending.
pub async fn evaluate<T>(
    authz: &Authorization,
    request: &AdmissionRequest<'_>,
    run: impl Fn(&CelAuthorizer, &Value) -> T,
) -> Result<T, Status> {
    let (authorizer, target) = (CelAuthorizer::default(), request.target);
    let resource = json!({"group": target.kind.group, "resource": target.kind.plural, "subresource": target.subresource(),
        "namespace": target.namespace, "name": request.name});
    for _ in 0..MAX_ROUNDS {
        let result = run(&authorizer, &resource);
        let pending = authorizer.pending();
        if pending.is_empty() {
            return Ok(result);
        }
        for check in pending {
            let is_allowed = authorize(authz, request.user, &check).await?;
            authorizer.set_decision(&check, is_allowed);
        }
    }
    Err(Status::internal(format!("policy still has unresolved authorizer checks after {MAX_ROUNDS} rounds")))
}

/// Authorizes a check for the requesting user, or for the service account (`NAMESPACE/NAME`) in its `account` field.
async fn authorize(authz: &Authorization, user: &Identity, check: &Value) -> Result<bool, Status> {
    let account = str_field(check, "account").split_once('/');
    let account = account.map(|(namespace, name)| authn::service_account_identity(namespace, name));
    let (user, verb) = (account.as_ref().unwrap_or(user), str_field(check, "verb"));
    let attributes = match check.get("path").and_then(Value::as_str) {
        Some(path) => Attributes::NonResource { verb, path },
        None => {
            let [group, resource, subresource, namespace, name] =
                ["group", "resource", "subresource", "namespace", "name"].map(|field| str_field(check, field));
            Attributes::Resource { verb, group, version: "*", resource, subresource, namespace, name }
        }
    };
    authz::is_allowed(authz, user, &attributes).await
}
