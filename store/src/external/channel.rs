//! The gRPC channel to an etcd member. It does its own TLS, because tonic's refuses X.509 v1 client certificates.

use std::{sync::Arc, time::Duration};

use futures_util::TryFutureExt;
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, service_fn};

const HTTP_PORT: u16 = 80;

/// The first request dials.
pub fn open(url: &str, tls: Option<Arc<ClientConfig>>, connect_timeout: Duration) -> Result<Channel, BoxError> {
    // With `https`, tonic would add its TLS too. Requests still name the real URL.
    let endpoint = Endpoint::from_shared(url.replacen("https://", "http://", 1))?;
    let endpoint = endpoint.origin(url.parse()?).connect_timeout(connect_timeout);
    Ok(match tls {
        Some(tls) => endpoint.connect_with_connector_lazy(service_fn(move |uri| dial_tls(uri, tls.clone()))),
        None => endpoint.connect_with_connector_lazy(service_fn(|uri| dial(uri).map_ok(TokioIo::new))),
    })
}

async fn dial_tls(uri: Uri, tls: Arc<ClientConfig>) -> Result<TokioIo<TlsStream<TcpStream>>, BoxError> {
    let name = ServerName::try_from(uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned())?;
    Ok(TokioIo::new(TlsConnector::from(tls).connect(name, dial(uri).await?).await?))
}

async fn dial(uri: Uri) -> Result<TcpStream, BoxError> {
    let stream = http_client::connect(uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(HTTP_PORT)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
