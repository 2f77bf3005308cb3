//! Test webhook servers, over HTTPS with a self-signed certificate.

use std::sync::atomic::{AtomicUsize, Ordering};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

/// Serves reviews until the test ends. Returns the `clientConfig` and a connection counter.
pub async fn webhook(tasks: &mut JoinSet<()>, handler: fn(&Value) -> Value) -> (Value, Arc<AtomicUsize>) {
    serve(tasks, move |_, review| handler(&review)).await
}

/// Serves JSON for any request.
pub async fn serve(
    tasks: &mut JoinSet<()>,
    handler: impl Fn(http::request::Parts, Value) -> Value + Clone + Send + Sync + 'static,
) -> (Value, Arc<AtomicUsize>) {
    respond(tasks, move |parts, request_body| {
        let response = handler(parts, request_body).to_string();
        async { Response::new(Body::from(response)) }
    })
    .await
}

/// Serves arbitrary, possibly delayed responses.
pub async fn respond<F: Future<Output = Response<Body>> + Send + 'static>(
    tasks: &mut JoinSet<()>,
    handler: impl Fn(http::request::Parts, Value) -> F + Clone + Send + Sync + 'static,
) -> (Value, Arc<AtomicUsize>) {
    let generated = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).unwrap();
    let config =
        utils::tls::server_builder().with_no_client_auth().with_single_cert(vec![generated.cert.der().clone()], key);
    let (acceptor, listener) =
        (TlsAcceptor::from(Arc::new(config.unwrap())), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("https://{}/review", listener.local_addr().unwrap());
    let count = Arc::new(AtomicUsize::new(0));
    let connections = count.clone();
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            connections.fetch_add(1, Ordering::Relaxed);
            let (acceptor, connection_handler) = (acceptor.clone(), handler.clone());
            tokio::spawn(async move {
                let service = service_fn(|request: Request<Incoming>| {
                    let request_handler = connection_handler.clone();
                    async move {
                        let (parts, body) = request.into_parts();
                        let body = body.collect().await?.to_bytes();
                        let response = request_handler(parts, serde_json::from_slice(&body).unwrap_or_default());
                        Ok::<_, hyper::Error>(response.await)
                    }
                });
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    (json!({"url": url, "caBundle": BASE64_STANDARD.encode(generated.cert.pem())}), count)
}
