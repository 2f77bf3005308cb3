//! The CEL `authorizer` library. Evaluation cannot wait, so an undecided check fails the expression; the caller
//! authorizes the pending checks and evaluates again.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-authorizer-library>

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::value::{CallResult, Cel};

/// The checks requested so far, keyed by their attributes as JSON text. A decision is `None` while it is pending.
#[derive(Clone, Debug, Default)]
pub struct CelAuthorizer(Arc<Mutex<BTreeMap<String, Option<bool>>>>);

/// The attributes of a check under construction.
#[derive(Debug)]
pub struct AuthzCheck(Value);

impl AuthzCheck {
    /// Returns the size in bytes, for cost accounting.
    pub fn length(&self) -> usize {
        self.0.to_string().len()
    }

    pub fn field(&self, name: &str) -> Option<Cel> {
        (name == REQUEST_RESOURCE).then(|| Cel::AuthzCheck(Arc::new(AuthzCheck(self.0[REQUEST_RESOURCE].clone()))))
    }

    fn with(&self, key: &str, value: &str) -> Value {
        let mut attributes = self.0.clone();
        if let Some(fields) = attributes.as_object_mut() {
            fields.remove(REQUEST_RESOURCE);
            fields.insert(key.to_owned(), value.into());
        }
        attributes
    }
}

/// The `authorizer` field for the resource of the current request.
const REQUEST_RESOURCE: &str = "requestResource";

impl CelAuthorizer {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Option<bool>>> {
        self.0.lock()
    }

    /// Returns the undecided checks: the verb, the target, and the service account if it is not the requesting user.
    pub fn pending(&self) -> Vec<Value> {
        let checks = self.lock();
        let pending = checks.iter().filter(|(_, decision)| decision.is_none());
        pending.filter_map(|(check, _)| serde_json::from_str(check).ok()).collect()
    }

    pub fn set_decision(&self, check: &Value, is_allowed: bool) {
        self.lock().insert(check.to_string(), Some(is_allowed));
    }

    /// Returns the `authorizer` value for a request on `resource`.
    pub(crate) fn root_value(resource: &Value) -> Cel {
        Cel::AuthzCheck(Arc::new(AuthzCheck(json!({REQUEST_RESOURCE: resource}))))
    }

    pub(crate) fn call(&self, name: &str, args: &[Cel]) -> CallResult {
        let wrap = |check: Value| Cel::AuthzCheck(Arc::new(AuthzCheck(check)));
        Ok(Some(match (name, args) {
            ("check", [Cel::AuthzCheck(pending_check), Cel::String(verb)]) => {
                let decision = *self.lock().entry(pending_check.with("verb", verb).to_string()).or_default();
                Cel::Decision(decision.ok_or("authorization check is pending")?)
            }
            (
                "group" | "resource" | "subresource" | "namespace" | "name" | "path" | "fieldSelector"
                | "labelSelector",
                [Cel::AuthzCheck(receiver), Cel::String(value)],
            ) => wrap(receiver.with(name, value)),
            ("serviceAccount", [Cel::AuthzCheck(receiver), Cel::String(namespace), Cel::String(name)]) => {
                wrap(receiver.with("account", &format!("{namespace}/{name}")))
            }
            ("allowed", [Cel::Decision(is_allowed)]) => Cel::Bool(*is_allowed),
            // Always false: an authorizer error fails the whole request, so an expression never sees one.
            ("errored", [Cel::Decision(_)]) => Cel::Bool(false),
            ("reason" | "error", [Cel::Decision(_)]) => Cel::string(""),
            _ => return Ok(None),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Activation, Program};

    #[test]
    fn pending_checks_resolve_on_reevaluation() {
        let (authorizer, request_resource) =
            (CelAuthorizer::default(), json!({"group": "apps", "resource": "deployments", "name": "a"}));
        let run = |text: &str| {
            Activation::new([])
                .with_authorizer(&authorizer, &request_resource)
                .eval_bool(&Program::parse(text).unwrap())
        };
        let pods = "authorizer.group('').resource('pods').namespace('n').check('get').allowed()";
        for (text, check) in [
            (pods, json!({"group": "", "resource": "pods", "namespace": "n", "verb": "get"})),
            ("authorizer.path('/x').check('post').allowed()", json!({"path": "/x", "verb": "post"})),
            (
                "authorizer.serviceAccount('n', 's').group('').resource('pods').check('list').allowed()",
                json!({"account": "n/s", "group": "", "resource": "pods", "verb": "list"}),
            ),
            (
                "authorizer.requestResource.check('own').allowed()",
                json!({"group": "apps", "resource": "deployments", "name": "a", "verb": "own"}),
            ),
        ] {
            assert!(run(text).is_err(), "{text}");
            assert_eq!(authorizer.pending(), std::slice::from_ref(&check));
            authorizer.set_decision(&check, true);
            assert_eq!((run(text), authorizer.pending()), (Ok(true), Vec::new()), "{text}");
        }
        authorizer.set_decision(&json!({"group": "", "resource": "pods", "namespace": "n", "verb": "get"}), false);
        assert_eq!(run(pods), Ok(false));
    }
}
