//! The client for `httpGet` probes and hooks: one HTTP/1.1 request per connection.
//!
//! It does not use hyper, which can neither send every target that the kubelet sends nor read every status line that
//! the kubelet reads. Leniency is safe here, because no connection is reused and no response is forwarded.

mod request;
mod response;

use std::{
    io,
    sync::{Arc, LazyLock},
};

use rustls::{AlertDescription, InvalidMessage, pki_types::ServerName};
use tls_verify::Verifier;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_rustls::TlsConnector;

pub use request::Request;

/// The kubelet's limit, which includes the first request.
const MAX_REQUESTS: usize = 10;

/// Certificates are not verified, since the node cannot know a pod's.
static TLS: LazyLock<TlsConnector> =
    LazyLock::new(|| Arc::new(Verifier::insecure().into_config().with_no_client_auth()).into());

pub struct Response {
    pub status: u16,
    location: Option<String>,
    framing: response::Framing,
    stream: BufReader<Box<dyn Stream>>,
}

impl Response {
    /// Reads the first 10 KiB of the body.
    pub async fn body(mut self) -> io::Result<Vec<u8>> {
        response::read_body(&mut self.stream, self.framing).await
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Sends a request and follows redirects. A redirect to another host is returned as the response.
pub async fn get(request: &Request) -> io::Result<Response> {
    let mut request = request.clone();
    for _ in 0..MAX_REQUESTS {
        let response = send(&request).await?;
        let location = response.location.as_deref().filter(|_| matches!(response.status, 301..=303 | 307 | 308));
        match location.map(|location| request.redirected(location)).transpose()?.flatten() {
            Some(next) => request = next,
            None => return Ok(response),
        }
    }
    Err(io::Error::other(format!("stopped after {MAX_REQUESTS} redirects")))
}

/// Whether an HTTPS request failed because the server does not speak TLS.
pub fn is_plaintext_server(error: &io::Error) -> bool {
    matches!(tls_error(error), Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Describes a failed request for an event.
pub fn error_message(request: &Request, error: &io::Error) -> String {
    let reason = match tls_error(error) {
        _ if is_plaintext_server(error) => "http: server gave HTTP response to HTTPS client".to_owned(),
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion)) => {
            format!("{error}; check that the server offers TLS 1.2 or later with ECDHE, and AES-GCM or ChaCha20")
        }
        _ => error.to_string(),
    };
    format!("Get {:?}: {reason}", request.url())
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

async fn send(request: &Request) -> io::Result<Response> {
    let message = request.encode()?;
    let tcp = request.address.connect().await?;
    let mut stream: Box<dyn Stream> = if request.is_tls {
        let name = ServerName::try_from(request.address.host.clone()).unwrap_or(tcp.peer_addr()?.ip().into());
        // Without TLS there is only one write, which is never delayed.
        tcp.set_nodelay(true)?;
        Box::new(Box::pin(TLS.connect(name, tcp)).await?)
    } else {
        Box::new(tcp)
    };
    stream.write_all(message.as_bytes()).await?;
    stream.flush().await?;
    let mut stream = BufReader::new(stream);
    let response::Head { status, location, framing } = response::read_head(&mut stream).await?;
    Ok(Response { status, location, framing, stream })
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
pub(crate) mod tests;
