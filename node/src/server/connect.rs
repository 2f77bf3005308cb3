//! TCP tunnels to this node or its pods, so that the API server can call webhooks and proxy to Services from outside
//! the pod network.

use std::{io, net::IpAddr, time::Duration};

use api::net::dial::dial_error_message;
use axum::{
    extract::{Path, Request},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncWriteExt, copy_bidirectional},
    net::TcpStream,
    time::timeout,
};

/// Targets are on this node or its pods, so this is short.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(Path((address, port)): Path<(IpAddr, u16)>, mut request: Request) -> Response {
    let error_response = |code: StatusCode, message: String| (code, message).into_response();
    if is_host_local(address) {
        return error_response(
            StatusCode::FORBIDDEN,
            format!("{address} is a loopback, link-local or unspecified address"),
        );
    }
    let Some(upgrade) = request.extensions_mut().remove::<OnUpgrade>() else {
        return error_response(StatusCode::BAD_REQUEST, "a connection upgrade is required".to_owned());
    };
    let mut upstream = match timeout(DIAL_TIMEOUT, TcpStream::connect((address, port))).await {
        Ok(Ok(upstream)) => upstream,
        Ok(Err(error)) => {
            return error_response(StatusCode::BAD_GATEWAY, dial_error_message(&address.to_string(), port, &error));
        }
        Err(_) => {
            let timeout_error = io::ErrorKind::TimedOut.into();
            return error_response(
                StatusCode::GATEWAY_TIMEOUT,
                dial_error_message(&address.to_string(), port, &timeout_error),
            );
        }
    };
    tokio::spawn(async move {
        let relay = async {
            upstream.set_nodelay(true)?;
            let mut downstream = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
            copy_bidirectional(&mut downstream, &mut upstream).await?;
            // Send close_notify, or the API server would see a broken connection.
            downstream.shutdown().await
        };
        if let Err(error) = relay.await {
            tracing::debug!(%error, "a connection for the API server ended");
        }
    });
    let headers = [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

/// Whether an address is host-local. Such listeners do not expect remote clients, and anyone who writes a pod's status
/// can name any address. Unspecified addresses reach loopback, and cloud metadata is link-local.
fn is_host_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_unspecified() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unspecified() || address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejects_host_local_addresses() {
        let host_local = ["127.0.0.2", "0.0.0.0", "169.254.169.254", "::1", "::", "fe80::1", "::ffff:0.0.0.0"];
        // The others fail later, for want of an upgrade.
        let cases = host_local.map(|address| (address, 403)).into_iter().chain([("10.244.0.2", 400), ("fd00::2", 400)]);
        for (address, code) in cases {
            let response = handle(Path((address.parse().expect("an address"), 80)), Request::default()).await;
            assert_eq!(response.status(), code, "{address}");
        }
    }
}
