//! The streaming subresources of a pod: `log`, and `exec`, `attach` and `portforward` as opaque bytes.

use std::sync::Arc;

use api::{
    meta,
    well_known::{DEFAULT_CONTAINER_ANNOTATION, HELM_CHART_LABEL},
};
use axum::body::Body;
use futures_util::StreamExt;
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use kinds::{kind::SubresourceAction, status::Status};
use serde_json::Value;

use super::{KubeletAddress, build_request, error_status, location, send, splice};
use crate::{
    authz,
    flowcontrol::RequestUsage,
    request::{negotiation::header_text, query},
    request_context::RequestContext,
    response,
    trust::key_revocation::KeyRevocation,
};

const LOG_PARAMETERS: &[&str] =
    &["follow", "previous", "tailLines", "sinceSeconds", "sinceTime", "timestamps", "limitBytes"];
const EXEC_PARAMETERS: &[&str] = &["command", "stdin", "stdout", "stderr", "tty", "ports"];

/// Streaming protocols, implemented by the kubelet.
const UPGRADES: &[&str] = &["websocket", "SPDY/3.1"];

/// Upgrade handshake headers, copied in both directions.
const HANDSHAKE_HEADERS: &[&str] = &[
    "connection",
    "upgrade",
    "sec-websocket-key",
    "sec-websocket-version",
    "sec-websocket-protocol",
    "sec-websocket-accept",
    "x-stream-protocol-version",
];

pub async fn log(mut context: RequestContext) -> Result<Response<Body>, Status> {
    let pod = find_pod(&context)?;
    if meta::label(&pod, HELM_CHART_LABEL).is_some() {
        let namespace = &context.target.namespace;
        context.app.storage.read_barrier().await?;
        if !authz::may_read_secrets(&context.app.authz, &context.identity, namespace).await? {
            let reason =
                "the log of a Helm Job can quote values, so it needs the right to read the namespace's Secrets";
            return Err(authz::needs_secrets(&context.identity, namespace, reason));
        }
    }
    if pod["spec"]["nodeName"].as_str().unwrap_or_default().is_empty() {
        // An unscheduled pod has no logs.
        return Ok(response::text(""));
    }
    let location = location(&context.app.egress, node_of(&pod)?)?;
    let request = pod_request(&context, &location, "containerLogs", &pod, LOG_PARAMETERS)?;
    let response = send(&context.app.egress, &location, request).await?;
    if response.status() != StatusCode::OK {
        return Err(error_status(&location, response).await);
    }
    // The request counts against the client's limit of open streams until the body is read or dropped. It is not
    // subject to the slow-reader timeout, because users page through logs slowly.
    let usage = context.parts.extensions.remove::<Arc<RequestUsage>>();
    let body = response.into_body().map_frame(move |frame| {
        // Moves the usage into the body, so that it is released when the body is dropped.
        let _usage = &usage;
        frame
    });
    let revoked = KeyRevocation::wait(context.parts.extensions.remove());
    Ok(response::text(Body::from_stream(body.into_data_stream().take_until(revoked))))
}

/// Serves exec, attach and port-forward: passes the client's upgrade on to the kubelet, then copies bytes both ways.
pub async fn tunnel(mut context: RequestContext) -> Result<Response<Body>, Status> {
    let pod = find_pod(&context)?;
    let location = location(&context.app.egress, node_of(&pod)?)?;
    let upgrade = header_text(&context.parts.headers, header::UPGRADE);
    if !UPGRADES.iter().any(|known| upgrade.eq_ignore_ascii_case(known)) {
        return Err(Status::upgrade_required(UPGRADES));
    }
    let Some(client) = context.parts.extensions.remove::<OnUpgrade>() else {
        return Err(Status::bad_request("this connection cannot be upgraded: use HTTP/1.1"));
    };
    // The request counts against the client's limit of open streams until the tunnel ends.
    let usage = context.parts.extensions.remove::<Arc<RequestUsage>>();
    let mut request = pod_request(&context, &location, context.target.subresource(), &pod, EXEC_PARAMETERS)?;
    copy_handshake(&context.parts.headers, request.headers_mut());
    let mut response = send(&context.app.egress, &location, request).await?;
    // Close both sides unless the upgrade succeeded: a half-open tunnel would give raw access to the kubelet.
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(error_status(&location, response).await);
    }
    let node = hyper::upgrade::on(&mut response);
    let mut switching = Response::new(Body::empty());
    *switching.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    copy_handshake(response.headers(), switching.headers_mut());
    splice(client, node, usage, context.parts.extensions.remove());
    Ok(switching)
}

fn copy_handshake(from: &http::HeaderMap, to: &mut http::HeaderMap) {
    for name in HANDSHAKE_HEADERS {
        for value in from.get_all(*name) {
            to.append(*name, value.clone());
        }
    }
}

fn find_pod(context: &RequestContext) -> Result<Value, Status> {
    let found = context.app.storage.find(&context.target.kind, &context.target.namespace, &context.target.name);
    found?.ok_or_else(|| Status::not_found(&context.target.kind, &context.target.name))
}

fn node_of(pod: &Value) -> Result<&str, Status> {
    let name = pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty());
    name.ok_or_else(|| Status::bad_request(format!("pod {} does not have a host assigned", meta::name(pod))))
}

/// Selects the named container, the annotated default, or the only one.
fn select_container(pod: &Value, requested: Option<&str>) -> Result<String, Status> {
    let names = |field: &str| -> Vec<&str> {
        let list = pod["spec"][field].as_array().into_iter().flatten();
        list.filter_map(|c| c["name"].as_str()).collect()
    };
    let (containers, init) = (names("containers"), names("initContainers"));
    let ephemeral = names("ephemeralContainers");
    let has_container = |name: &str| [&containers, &init, &ephemeral].iter().any(|list| list.contains(&name));
    match (requested, meta::annotation(pod, DEFAULT_CONTAINER_ANNOTATION), &containers[..]) {
        (Some(name), _, _) if has_container(name) => Ok(name.to_owned()),
        (Some(name), _, _) => {
            Err(Status::bad_request(format!("container {name} is not valid for pod {}", meta::name(pod))))
        }
        (None, Some(name), _) if has_container(name) => Ok(name.to_owned()),
        (None, _, [only]) => Ok((*only).to_owned()),
        (None, _, _) => {
            let mut detail = format!(
                "a container name must be specified for pod {}, choose one of: [{}]",
                meta::name(pod),
                containers.join(" ")
            );
            if !init.is_empty() {
                detail += &format!(" or one of the init containers: [{}]", init.join(" "));
            }
            Err(Status::bad_request(detail))
        }
    }
}

fn pod_request(
    context: &RequestContext,
    location: &KubeletAddress,
    action: &str,
    pod: &Value,
    parameters: &[&str],
) -> Result<Request<Body>, Status> {
    let encode = query::encode;
    let pairs = parameters.iter().flat_map(|name| {
        // Empty options are dropped, but an empty command argument is kept.
        let values = context.query.all(name).filter(move |value| *name == "command" || !value.is_empty());
        values.map(move |value| format!("{name}={}", encode(value)))
    });
    // Port-forward targets the pod; everything else a container.
    let container = match context.target.action() {
        Some(SubresourceAction::PortForward) => String::new(),
        _ => format!("/{}", encode(&select_container(pod, context.query.get("container"))?)),
    };
    let (namespace, name) = (encode(&context.target.namespace), encode(&context.target.name));
    let path = format!("/{action}/{namespace}/{name}{container}?{}", pairs.collect::<Vec<_>>().join("&"));
    Ok(build_request(location, &path))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selects_container() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}]}});
        assert_eq!(select_container(&pod, Some("b")).unwrap(), "b");
        assert_eq!(select_container(&pod, Some("i")).unwrap(), "i");
        assert!(select_container(&pod, Some("x")).unwrap_err().message.contains("container x is not valid"));
        let message = select_container(&pod, None).unwrap_err().message;
        assert!(message.contains("choose one of: [a b]") && message.contains("[i]"), "{message}");
        let mut annotated = pod.clone();
        meta::set_annotation(&mut annotated, "kubectl.kubernetes.io/default-container", "b");
        assert_eq!(select_container(&annotated, None).unwrap(), "b");
        let single_container = json!({"metadata": {}, "spec": {"containers": [{"name": "a"}]}});
        assert_eq!(select_container(&single_container, None).unwrap(), "a");
    }
}
