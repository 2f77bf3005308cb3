use std::time::Duration;

use bytes::Bytes;
use client::{Transport, transport::ResponseFuture};
use http_body_util::{BodyExt, Full};
use k8s_openapi::ByteString;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

/// An API server whose Secrets all have one key pair.
#[derive(Clone)]
struct Server {
    data: Value,
    /// The one Secret that has a second version.
    changed: Arc<Mutex<&'static str>>,
    reads: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn version(&self, name: &str) -> &'static str {
        if *self.changed.lock() == name { "2" } else { "1" }
    }
}

impl Transport for Server {
    fn send(&self, request: http::Request<Bytes>) -> ResponseFuture {
        let body = if request.uri().path() == paths::INGRESS_SECRETS {
            let CheckRequest { secrets } = serde_json::from_slice(request.body()).expect("a request");
            let unchanged = secrets.iter().enumerate().filter(|(_, it)| it.resource_version == self.version(&it.name));
            json!(CheckResponse { unchanged: unchanged.map(|(position, _)| position).collect() })
        } else if let Some((_, name)) = request.uri().path().split_once("/secrets/") {
            self.reads.lock().push(name.to_owned());
            json!({"metadata": {"resourceVersion": self.version(name)}, "data": self.data})
        } else {
            return Box::pin(std::future::pending());
        };
        let body = Full::new(Bytes::from(body.to_string())).map_err(|never| match never {}).boxed_unsync();
        Box::pin(async move { Ok(http::Response::new(body)) })
    }
}

#[tokio::test]
async fn refresh_reads_only_the_secrets_that_have_changed() {
    utils::tls::install_provider();
    let generated = rcgen::generate_simple_self_signed(["a.org".to_owned()]).expect("a certificate");
    let [certificate, key] = [generated.cert.pem(), generated.signing_key.serialize_pem()].map(String::into_bytes);
    let data = json!({"tls.crt": ByteString(certificate), "tls.key": ByteString(key)});
    let server = Server { data, changed: Arc::default(), reads: Arc::default() };
    let client = Client::new(server.clone());
    let proxy = ProxyState::new(&client);
    let mut loader = Loader::new(&client, &proxy);
    let reference = |number: usize| ("n".to_owned(), Reference::Certificate(("n".to_owned(), number.to_string())));
    loader.schedule.set((0..50).map(reference));
    let start = Instant::now();
    let mut reads_at = async |minutes: u64| {
        while loader.load_batch(start + Duration::from_mins(minutes)).await {}
        mem::take(&mut *server.reads.lock())
    };
    assert_eq!(reads_at(0).await.len(), 50);
    assert_eq!(reads_at(1).await, [""; 0]);
    *server.changed.lock() = "7";
    assert_eq!(reads_at(2).await, ["7"]);
    assert_eq!(reads_at(3).await, [""; 0]);
}
