//! Evaluates admission policies with their params.

use api::{
    json::{non_empty_str, str_field},
    meta::selector::Selector,
};
use cel::{Activation, CelAuthorizer};
use kinds::status::Status;
use serde_json::Value;

use super::{AdmissionObjects, cel_authorizer};
use crate::{
    admission::{
        AdmissionRequest,
        context::AdmissionContext,
        policy::{BoundPolicy, Finding, PolicyDenial},
    },
    crd_watch::ServedKinds,
    storage::{self, Storage, keys},
};

/// Evaluates a validating policy.
pub async fn findings(
    context: &AdmissionContext<'_>,
    bound: &BoundPolicy,
    request: &AdmissionRequest<'_>,
    objects: &AdmissionObjects,
) -> Result<Vec<Finding>, Status> {
    if !bound.selects(objects.namespace.as_ref(), [&objects.object, &objects.old]) {
        return Ok(Vec::new());
    }
    let params = match params(context.storage, context.kinds, bound, &request.target.namespace)? {
        Ok(params) => params,
        Err(error) => return Ok(bound.on_evaluation_error(0, &error)),
    };
    let [object, old] = objects.as_kind(context.egress, request, &bound.kind).await?;
    let request_json = request.to_json("", &bound.kind);
    let findings = |authorizer: &CelAuthorizer, resource: &Value| {
        let activation_for =
            |params| activation(objects, &object, &old, &request_json, params).with_authorizer(authorizer, resource);
        params.iter().flat_map(|params| bound.findings(activation_for(params))).collect()
    };
    cel_authorizer::evaluate(context.authz, request, findings).await
}

/// Evaluates a mutating policy. Returns the mutated object, or `None` if the policy does not apply. The inner error is
/// the policy's denial; the outer one is a server failure.
pub async fn mutate(
    context: &AdmissionContext<'_>,
    bound: &BoundPolicy,
    request: &AdmissionRequest<'_>,
    objects: &AdmissionObjects,
) -> Result<Result<Option<Value>, PolicyDenial>, Status> {
    if !bound.selects(objects.namespace.as_ref(), [&objects.object, &objects.old]) {
        return Ok(Ok(None));
    }
    let params = match params(context.storage, context.kinds, bound, &request.target.namespace)? {
        Ok(params) => params,
        Err(_) if !bound.fail_closed() => return Ok(Ok(None)),
        Err(error) => return Ok(Err(bound.denial(&error))),
    };
    let [mut object, old] = objects.as_kind(context.egress, request, &bound.kind).await?;
    let request_json = request.to_json("", &bound.kind);
    for params in &params {
        let apply_mutations = |authorizer: &CelAuthorizer, resource: &Value| {
            bound.mutate(&object, |object| {
                activation(objects, object, &old, &request_json, params).with_authorizer(authorizer, resource)
            })
        };
        object = match cel_authorizer::evaluate(context.authz, request, apply_mutations).await? {
            Ok(mutated) => mutated,
            Err(denial) => return Ok(Err(denial)),
        };
    }
    Ok(Ok(Some(objects.in_request_kind(context.egress, request, &bound.kind, object).await?)))
}

fn activation(objects: &AdmissionObjects, object: &Value, old: &Value, request: &Value, params: &Value) -> Activation {
    let namespace = objects.namespace.as_ref().unwrap_or(&Value::Null);
    let variables = [("object", object), ("oldObject", old), ("request", request), ("params", params)];
    Activation::new(variables.into_iter().chain([("namespaceObject", namespace)]))
}

/// Resolves a binding's params; a single null if it has none. The inner error means that the `paramKind` is not served
/// or required params are missing, and is subject to the failure policy; the outer one is a storage failure.
fn params(
    storage: &Storage,
    kinds: &ServedKinds,
    bound: &BoundPolicy,
    namespace: &str,
) -> Result<Result<Vec<Value>, String>, Status> {
    let (Some((version, name)), reference) = (&bound.policy.param_kind, &bound.binding.param_ref) else {
        return Ok(Ok(vec![Value::Null]));
    };
    if !reference.is_object() {
        return Ok(Ok(vec![Value::Null]));
    }
    let catalog = kinds.catalog();
    let Some(kind) = catalog.by_kind(version, name) else {
        return Ok(Err(format!("paramKind {name:?} is not served in version {version:?}")));
    };
    let namespace = if kind.namespaced() { non_empty_str(reference, "namespace").unwrap_or(namespace) } else { "" };
    let found: Vec<Value> = match non_empty_str(reference, "name") {
        Some(name) => storage.find(kind, namespace, name)?.into_iter().collect(),
        None => {
            let selector = Selector::from_json(&reference["selector"]).unwrap_or_else(|_| Selector::nothing());
            let (range, state) = (keys::collection(kind, namespace), storage.store.snapshot());
            let decoded = state.range(&range.start, &range.end).map(|kv| {
                let kv = kv?;
                storage::codec::decode(&kv.value, kv.mod_revision).map_err(Status::internal)
            });
            decoded
                .filter(|object| object.as_ref().map_or(true, |object| selector.matches_object(object)))
                .collect::<Result<_, _>>()?
        }
    };
    Ok(match found.is_empty() && str_field(reference, "parameterNotFoundAction") == "Deny" {
        true => Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned()),
        false => Ok(found),
    })
}
