//! The TokenRequest API. A token bound to a Pod, Secret or Node is valid only while that object exists.

use api::{
    json::{items, str_field as text_of},
    meta::{
        self,
        cause::{Cause, CauseReason},
        group_resource::{NODES, SECRETS},
        time,
    },
    pod::ephemeral_claim_name,
};
use axum::body::Body;
use http::{Response, StatusCode};
use kinds::{
    built_in::core::pod::TOKEN_TTL_RANGE,
    catalog::{built_in, core},
    status::Status,
};
use serde_json::{Value, json};

use crate::{
    admission::dispatcher,
    authn::{self, BoundObjects, Claims, Reference, TokenOptions},
    request::{
        body::BodyType,
        negotiation::{Form, Shape},
        options,
    },
    request_context::RequestContext,
    response,
    storage::Storage,
    util::{self, clock},
};

/// As in kube-apiserver.
const DEFAULT_EXPIRATION_SECONDS: i64 = 3600;

/// Issues a service account token, optionally bound to another object.
pub async fn create(mut context: RequestContext) -> Result<Response<Body>, Status> {
    let format = context.body_format()?;
    let bytes = context.take_body().await?;
    let validation = options::field_validation(&context.query)?;
    let (mut request, _) =
        BodyType::named("authentication.k8s.io", "v1", "TokenRequest")?.read(format, &bytes, validation)?;
    let (app, namespace, name) = (&context.app, context.target.namespace.as_str(), context.target.name.as_str());
    let account = app
        .storage
        .find(&context.target.kind, namespace, name)?
        .ok_or_else(|| Status::not_found(&context.target.kind, name))?;
    let (requested_uid, uid) = (meta::uid(&request), meta::uid(&account));
    if !requested_uid.is_empty() && requested_uid != uid {
        let detail = format!("the token request has the UID {requested_uid}, but the service account has {uid}");
        return Err(Status::conflict_because(&context.target.kind, name, &detail));
    }
    // Default the spec so that admission sees it complete. It is checked again afterwards.
    request["spec"]["expirationSeconds"] = expiration_seconds(&context, &request["spec"]["expirationSeconds"])?.into();
    request["spec"]["audiences"] = json!(audiences(&request["spec"], &app.authn.tokens)?);
    let dry_run = options::dry_run(&context.query)?;
    let admission = app.admission_context();
    let warnings =
        Box::pin(dispatcher::admit_transient(&admission, &context.identity, &context.target, dry_run, &mut request))
            .await?;
    // A mutating webhook may have replaced the spec.
    if !request["spec"].is_object() {
        return Err(Status::internal("admission removed the TokenRequest's spec"));
    }
    let spec = &request["spec"];
    let ttl = expiration_seconds(&context, &spec["expirationSeconds"])?;
    reject_attestations(&context, spec)?;
    let mut bound = BoundObjects {
        namespace: namespace.into(),
        serviceaccount: Reference { name: name.into(), uid: meta::uid(&account).into() },
        pod: None,
        secret: None,
        node: None,
    };
    let pod = bind(&context, &spec["boundObjectRef"], &mut bound)?;
    let aud = audiences(spec, &app.authn.tokens)?;
    if let Some(node) = context.identity.node() {
        let pod = pod.filter(|pod| pod["spec"]["nodeName"] == node);
        let reason = match &pod {
            None => Some("node requested token bound to a pod scheduled on a different node, or to no pod"),
            // Without a UID it could be bound to another pod of the same name.
            Some(_) if spec["boundObjectRef"]["uid"].as_str().unwrap_or_default().is_empty() => {
                Some("node requested token with a pod binding without a uid")
            }
            Some(pod)
                if !is_audience_allowed(pod, &aud, &app.authn.tokens) && !is_csi_audience(&app.storage, pod, &aud)? =>
            {
                Some(
                    "node may request a token for one audience only, which a projected volume or a CSI driver of the \
                     pod must name",
                )
            }
            Some(_) => None,
        };
        if let Some(reason) = reason {
            return Err(Status::forbidden(&context.target.kind, name, reason));
        }
    }
    request["spec"]["audiences"] = json!(aud);
    request["spec"]["expirationSeconds"] = ttl.into();
    let now = clock::seconds();
    let exp = now + ttl;
    let keys = app.authn.signing_keys.ring_valid_until(exp, now).await?;
    let claims = Claims {
        iss: app.authn.tokens.issuer.clone(),
        sub: format!("system:serviceaccount:{namespace}:{name}"),
        aud,
        exp,
        iat: now,
        nbf: now,
        jti: util::random::uid(),
        bound,
    };
    let token = authn::sign(keys.signer(now), &claims);
    request["kind"] = "TokenRequest".into();
    request["apiVersion"] = "authentication.k8s.io/v1".into();
    request["metadata"] = json!({"name": name, "namespace": namespace});
    request["status"] = json!({"token": token, "expirationTimestamp": time::rfc3339(exp)});
    let mut response = response::value(StatusCode::CREATED, Form { shape: Shape::Object, ..context.form }, &request);
    response::warn(&mut response, &warnings);
    Ok(response)
}

/// Attestations belong to tokens that are bound to a webhook configuration, which this server does not issue.
fn reject_attestations(context: &RequestContext, spec: &Value) -> Result<(), Status> {
    if spec["attestations"].as_object().is_none_or(|attestations| attestations.is_empty()) {
        return Ok(());
    }
    let message = "Invalid value: only a token that is bound to a webhook configuration may have them".to_owned();
    let cause = Cause { reason: CauseReason::FieldValueInvalid, message, field: "spec.attestations".into() };
    Err(Status::invalid(&context.target.kind, &context.target.name, vec![cause]))
}

fn expiration_seconds(context: &RequestContext, seconds: &Value) -> Result<i64, Status> {
    let message = match seconds.as_i64() {
        None if seconds.is_null() => return Ok(DEFAULT_EXPIRATION_SECONDS),
        None => "must be a whole number",
        Some(ttl) if ttl < *TOKEN_TTL_RANGE.start() => "may not specify a duration less than 10 minutes",
        Some(ttl) if ttl > *TOKEN_TTL_RANGE.end() => "may not specify a duration larger than 2^32 seconds",
        Some(ttl) => return Ok(ttl),
    };
    let cause = Cause {
        reason: CauseReason::FieldValueInvalid,
        message: format!("Invalid value: {seconds}: {message}"),
        field: "spec.expirationSeconds".into(),
    };
    Err(Status::invalid(&context.target.kind, &context.target.name, vec![cause]))
}

/// Returns the requested audiences, defaulting to the API server's.
fn audiences(spec: &Value, tokens: &TokenOptions) -> Result<Vec<String>, Status> {
    let audiences: Option<Vec<String>> = serde_json::from_value(spec["audiences"].clone())
        .map_err(|e| Status::bad_request(format!("spec.audiences must be a list of strings: {e}")))?;
    Ok(audiences.filter(|list| !list.is_empty()).unwrap_or_else(|| tokens.audiences.clone()))
}

/// Whether the audiences are the default ones, or a single one that is the API server's or appears in one of the pod's
/// projected volumes.
fn is_audience_allowed(pod: &Value, audiences: &[String], tokens: &TokenOptions) -> bool {
    let [audience] = audiences else { return audiences == tokens.audiences };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let volumes = list(&pod["spec"]["volumes"]);
    let mut sources = volumes.iter().flat_map(|volume| list(&volume["projected"]["sources"]));
    tokens.audiences.contains(audience)
        || sources.any(|source| source["serviceAccountToken"]["audience"] == audience.as_str())
}

/// Whether the single audience is in the `tokenRequests` of a CSI driver that the pod uses.
fn is_csi_audience(storage: &Storage, pod: &Value, audiences: &[String]) -> Result<bool, Status> {
    let [audience] = audiences else { return Ok(false) };
    let drivers = built_in().by_plural("storage.k8s.io", "v1", "csidrivers").expect("CSIDrivers are built in");
    for volume in items(&pod["spec"], "volumes") {
        let Some(name) = csi_driver_name(storage, pod, volume)? else { continue };
        let Some(driver) = storage.find(drivers, "", &name)? else { continue };
        if items(&driver["spec"], "tokenRequests").iter().any(|request| request["audience"] == audience.as_str()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the driver of an inline CSI volume, or of the PersistentVolume behind a claim.
fn csi_driver_name(storage: &Storage, pod: &Value, volume: &Value) -> Result<Option<String>, Status> {
    let driver_of = |source: &Value| source["csi"]["driver"].as_str().map(str::to_owned);
    let claim_name = match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(name) => name.to_owned(),
        None if volume["ephemeral"].is_object() => ephemeral_claim_name(meta::name(pod), text_of(volume, "name")),
        None => return Ok(driver_of(volume)),
    };
    let claim = storage.find(core("persistentvolumeclaims"), meta::namespace(pod), &claim_name)?.unwrap_or_default();
    let Some(volume_name) = claim["spec"]["volumeName"].as_str() else { return Ok(None) };
    Ok(storage.find(core("persistentvolumes"), "", volume_name)?.and_then(|volume| driver_of(&volume["spec"])))
}

/// Resolves `boundObjectRef` into `bound`. Returns the object if it is a pod.
fn bind(context: &RequestContext, reference: &Value, bound: &mut BoundObjects) -> Result<Option<Value>, Status> {
    if reference.is_null() {
        return Ok(None);
    }
    let text = |field: &str| reference[field].as_str().unwrap_or_default();
    let (kind, name, account) = (text("kind"), text("name"), bound.serviceaccount.name.clone());
    let plural = match (text("apiVersion"), kind) {
        ("" | "v1", "Pod") => "pods",
        ("" | "v1", "Secret") => "secrets",
        ("" | "v1", "Node") => "nodes",
        (version, kind) => {
            let gvk = format!("{version}, Kind={kind}");
            return Err(Status::bad_request(format!(
                "cannot bind token for serviceaccount {account:?} to object of type {gvk}"
            )));
        }
    };
    let kind = core(plural);
    let namespace = if kind.namespaced() { context.target.namespace.as_str() } else { "" };
    let object = context.app.storage.find(kind, namespace, name)?.ok_or_else(|| Status::not_found(kind, name))?;
    let (uid, requested_uid) = (meta::uid(&object), text("uid"));
    if !requested_uid.is_empty() && requested_uid != uid {
        let reason = format!(
            "the UID in the bound object reference ({requested_uid}) does not match the UID in record. The object might have been \
             deleted and then recreated"
        );
        return Err(Status::conflict_because(kind, name, &reason));
    }
    let object_ref = Some(Reference { name: name.into(), uid: uid.into() });
    match kind.group_resource() {
        SECRETS => bound.secret = object_ref,
        NODES => bound.node = object_ref,
        _ => {
            if object["spec"]["serviceAccountName"].as_str() != Some(account.as_str()) {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
                )));
            }
            bound.pod = object_ref;
            let node = text_of(&object["spec"], "nodeName");
            if let Some(node) = context.app.storage.find(core("nodes"), "", node)? {
                bound.node = Some(Reference { name: meta::name(&node).into(), uid: meta::uid(&node).into() });
            }
            return Ok(Some(object));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::user::ISSUER;

    #[test]
    fn pod_volumes_limit_audiences() {
        let tokens = TokenOptions::default();
        let source = json!({"serviceAccountToken": {"audience": "vault", "path": "t"}});
        let pod = json!({"spec": {"volumes": [{"emptyDir": {}}, {"projected": {"sources": [source]}}]}});
        for (requested, want) in
            [(&["vault"][..], true), (&[ISSUER], true), (&["other"], false), (&["vault", "vault"], false), (&[], false)]
        {
            let requested: Vec<String> = requested.iter().map(|&a| a.to_owned()).collect();
            assert_eq!(is_audience_allowed(&pod, &requested, &tokens), want, "{requested:?}");
        }
        let several = TokenOptions::of_cluster(&["https://a.example".to_owned()], &[], None);
        assert!(is_audience_allowed(&pod, &audiences(&json!({}), &several).unwrap(), &several));
        assert_eq!(audiences(&json!({}), &tokens).unwrap(), [ISSUER]);
        assert_eq!(audiences(&json!({"audiences": []}), &tokens).unwrap(), [ISSUER]);
        assert!(audiences(&json!({"audiences": [1]}), &tokens).is_err());
    }
}
