//! TokenReview, SubjectAccessReview and the self reviews behind `kubectl auth whoami` and `can-i`. They use the same
//! authorizers as real requests.

use std::sync::Arc;

use api::{
    json::{items, str_field},
    meta::{
        self,
        cause::{Cause, CauseReason},
    },
};
use axum::body::Body;
use http::{Request, Response, StatusCode, header};
use kinds::{
    catalog::Catalog,
    kind::{Kind, Review},
    status::Status,
};
use serde_json::{Value, json};

use crate::{
    authn::{Authentication, authenticate_token},
    authz::{
        Authorization, denial_reason, is_allowed,
        rbac::{Attributes, RbacIndex, Rule},
    },
    crd_watch::ServedKinds,
    request::{
        body::{self, BodyType},
        info::{RequestInfo, Route, Verb},
        negotiation::{self, Form, Shape, header_text},
        options::FieldValidation,
        query::Query,
        user::{Identity, MASTERS, UNAUTHENTICATED},
    },
    response,
};

pub async fn respond(
    kinds: &ServedKinds,
    authn: &Authentication,
    authz: &Authorization,
    identity: &Identity,
    target: &RequestInfo,
    form: Form,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    if identity.in_group(UNAUTHENTICATED) {
        return Err(Status::unauthorized());
    }
    // A review has no metadata or table form.
    if form.shape != Shape::Object {
        return Err(Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES));
    }
    let kind = &target.kind;
    let format = negotiation::body(header_text(request.headers(), header::CONTENT_TYPE))?;
    let bytes = body::read(request.into_body()).await?;
    let (mut object, _) = BodyType::object(kind).read(format, &bytes, FieldValidation::Ignore)?;
    let review = kind.review.ok_or_else(Status::no_such_resource)?;
    let spec = &object["spec"];
    let status = match review {
        Review::SelfAccess => review_access(kinds, authz, identity, kind, spec).await?,
        Review::SubjectAccess => {
            let requested = str_field(&spec["resourceAttributes"], "namespace");
            if kind.namespaced() && requested != target.namespace {
                let field = "spec.resourceAttributes.namespace";
                return Err(invalid(kind, field, &requested.into(), "must match metadata.namespace"));
            }
            review_access(kinds, authz, &subject(kind, spec)?, kind, spec).await?
        }
        Review::SelfRules if str_field(spec, "namespace").is_empty() => {
            return Err(Status::bad_request("no namespace on request"));
        }
        Review::SelfRules => review_rules(authz, identity, str_field(spec, "namespace")).await?,
        Review::SelfSubject => json!({"userInfo": identity.info()}),
        Review::Token => review_token(authn, spec).await?,
    };
    if kind.namespaced() {
        meta::set_namespace(&mut object, &target.namespace);
    }
    object["status"] = status;
    Ok(response::value(StatusCode::CREATED, form, &object))
}

fn invalid(kind: &Kind, field: &str, value: &Value, reason: &str) -> Status {
    let message = format!("Invalid value: {value}: {reason}");
    let cause = Cause { reason: CauseReason::FieldValueInvalid, message, field: field.to_owned() };
    Status::invalid(kind, "", vec![cause])
}

async fn review_token(authn: &Authentication, spec: &Value) -> Result<Value, Status> {
    let token = str_field(spec, "token");
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences: Vec<&str> = items(spec, "audiences").iter().filter_map(Value::as_str).collect();
    Ok(match authenticate_token(authn, token, &audiences).await? {
        Some((identity, audiences)) => {
            json!({"authenticated": true, "user": identity.info(), "audiences": audiences})
        }
        None => json!({"user": {}, "error": "invalid bearer token"}),
    })
}

fn subject(kind: &Kind, spec: &Value) -> Result<Identity, Status> {
    let user = spec["user"].as_str().unwrap_or_default();
    let groups: Vec<String> = serde_json::from_value(spec["groups"].clone()).unwrap_or_default();
    if user.is_empty() && groups.is_empty() {
        return Err(invalid(kind, "spec.user", &"".into(), "at least one of user or group must be specified"));
    }
    let uid = str_field(spec, "uid").to_owned();
    let strings = |values: &Value| serde_json::from_value::<Vec<String>>(values.clone()).unwrap_or_default();
    let extra = spec["extra"].as_object().into_iter().flatten();
    let extra = extra.map(|(key, values)| (key.clone(), strings(values))).collect();
    Ok(Identity { user: user.into(), groups, uid, extra, ..Identity::default() })
}

async fn review_access(
    kinds: &ServedKinds,
    authz: &Authorization,
    identity: &Identity,
    kind: &Kind,
    spec: &Value,
) -> Result<Value, Status> {
    let supplied = |key: &str| spec.get(key).filter(|attributes| attributes.is_object());
    let (route, access_request) = match (supplied("resourceAttributes"), supplied("nonResourceAttributes")) {
        (Some(attributes), None) => {
            let keys = ["verb", "group", "version", "resource", "subresource", "namespace", "name"];
            let [verb, group, version, resource, subresource, namespace, name] =
                keys.map(|key| str_field(attributes, key));
            let access_request = Attributes::Resource { verb, group, version, resource, subresource, namespace, name };
            (resource_route(&kinds.catalog(), attributes), access_request)
        }
        (None, Some(attributes)) => {
            (None, Attributes::NonResource { verb: str_field(attributes, "verb"), path: str_field(attributes, "path") })
        }
        _ => {
            let reason = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
            return Err(invalid(kind, "spec", &spec["nonResourceAttributes"], reason));
        }
    };
    let denial = match &route {
        Some(route) => denial_reason(authz, identity, route, &Query::default(), &access_request).await?,
        // Non-resource URLs, unknown resources and wildcards have no route, so the Node authorizer does not apply.
        None => (!is_allowed(authz, identity, &access_request).await?).then(String::new),
    };
    Ok(match denial {
        None => json!({"allowed": true}),
        Some(reason) if reason.is_empty() => json!({"allowed": false}),
        Some(reason) => json!({"allowed": false, "reason": reason}),
    })
}

/// Builds the route for resource attributes. `None` for unknown resources and wildcards.
fn resource_route(catalog: &Catalog, attributes: &Value) -> Option<Route> {
    let text = |key: &str| attributes[key].as_str().unwrap_or_default();
    let matches_resource = |kind: &&Arc<Kind>| kind.group == text("group") && kind.plural == text("resource");
    // A review kind is treated as an ordinary resource here, so RBAC decides on it.
    let kind = catalog.iter().find(matches_resource)?;
    let verb = Verb::ALL.into_iter().find(|verb| verb.as_str() == text("verb"))?;
    let subresource = match text("subresource") {
        "" => None,
        name => Some(kind.subresource(name)?.clone()),
    };
    let (namespace, name) = (text("namespace").into(), text("name").into());
    Some(Route::Resource(RequestInfo { kind: kind.clone(), verb, namespace, name, subresource_spec: subresource }))
}

/// Lists a user's rules. Incomplete for nodes, whose access depends on their pods.
async fn review_rules(authz: &Authorization, identity: &Identity, namespace: &str) -> Result<Value, Status> {
    let (mut resources, mut non_resources) = (Vec::new(), Vec::new());
    if identity.in_group(MASTERS) {
        resources.push(json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}));
        non_resources.push(json!({"verbs": ["*"], "nonResourceURLs": ["*"]}));
    }
    let user_rules = |index: &RbacIndex| index.rules_for(identity, namespace).cloned().collect::<Vec<Rule>>();
    for rule in authz.rbac.query(&authz.storage.store, user_rules).await?.0 {
        let rules = if rule.is_non_resource() { &mut non_resources } else { &mut resources };
        let rule = rule.to_json();
        if !rules.contains(&rule) {
            rules.push(rule);
        }
    }
    Ok(json!({"resourceRules": resources, "nonResourceRules": non_resources, "incomplete": identity.node().is_some()}))
}
