//! The typed API client (client-go's clientset).

use std::{any::TypeId, collections::HashMap, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use k8s_openapi::{
    api::core::v1::{Binding, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta, Status},
};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tower::Service;

use crate::{
    decode, decode_errors,
    error::{Error, Result},
    failover::ApiServers,
    informer::Informer,
    list_reader::{ListReader, OnItem},
    object::{self, Key, Object},
    request::{DeleteOptions, List, ListParams, Pages, Patch, collection_path, item_path, with_query},
    transport::{Body, BoxError, Credentials, HttpsConfig, HttpsTransport, InProcess, Transport},
    type_info::TypeInfo,
    watchdog::Watchdog,
};

/// Upper bound for a single request. Watches are exempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Fits a list of 100,000 large pods, and stops a runaway response.
const MAX_BODY_BYTES: usize = 1 << 30;

/// The shared informers, by cached type and selectors.
type Informers = HashMap<(TypeId, ListParams), Arc<Informer>>;

/// A handle to the API. Clones share connections and caches.
#[derive(Clone)]
pub struct Client {
    transport: Arc<dyn Transport>,
    informers: Arc<Mutex<Informers>>,
    watchdog: Watchdog,
}

/// An HTTPS client, with handles to update its credentials and its server list.
pub struct HttpsClient {
    pub client: Client,
    pub credentials: Credentials,
    pub servers: ApiServers,
}

impl Client {
    pub fn new(transport: impl Transport) -> Client {
        Client { transport: Arc::new(transport), informers: Arc::default(), watchdog: Watchdog::default() }
    }

    /// Returns the transport, to forward the requests of another client.
    pub fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    /// Makes the client's informers register their heartbeats with `watchdog`.
    pub fn with_watchdog(self, watchdog: &Watchdog) -> Client {
        Client { watchdog: watchdog.clone(), ..self }
    }

    /// Returns the watchdog with which this client's users register their heartbeats.
    pub fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    /// Creates a client that calls the router of an API server in this process.
    pub fn in_process<S, B>(service: S) -> Client
    where
        S: Service<Request<Full<Bytes>>, Response = Response<B>, Error: Into<BoxError>, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Client::new(InProcess(service))
    }

    /// Makes the client share the informers of `other`. Only for components of one process with the same read
    /// permissions.
    pub fn with_caches_of(self, other: &Client) -> Client {
        Client { informers: Arc::clone(&other.informers), ..self }
    }

    /// Creates a client that connects to API servers over HTTPS.
    pub fn https(config: &HttpsConfig) -> Result<HttpsClient> {
        let transport = HttpsTransport::new(config)?;
        let (credentials, servers) = (transport.credentials(), transport.servers());
        Ok(HttpsClient { client: Client::new(transport), credentials, servers })
    }

    /// Returns the shared informer for a kind and selectors. Starts it on first use.
    pub(crate) fn informer(&self, kind: TypeInfo, params: ListParams) -> Arc<Informer> {
        let mut informers = self.informers.lock();
        let entry = informers.entry((kind.id, params.clone())).or_insert_with(|| {
            // Give the informer a client with an empty informer map. Sharing this map would create a reference cycle.
            let reader = Client { informers: Arc::default(), ..self.clone() };
            Arc::new(Informer::start(reader, kind, params))
        });
        Arc::clone(entry)
    }

    pub async fn get<K: Object>(&self, namespace: &str, name: &str) -> Result<K> {
        self.call(Method::GET, item_path::<K>(namespace, name), None).await
    }

    /// Lists the current objects of a namespace, or of all namespaces if `namespace` is empty.
    pub async fn list<K: Object>(&self, namespace: &str, params: &ListParams) -> Result<List<K>> {
        let url = with_query(collection_path::<K>(namespace), &params.query());
        let mut pages = Pages::new();
        pages.fetch(self, url, decode::object::<K>).await?;
        pages.undecodable.iter().for_each(|object| decode_errors::log_failure(K::KIND, object));
        Ok(pages.list)
    }

    pub async fn create<K: Object>(&self, object: &K) -> Result<K> {
        let url = collection_path::<K>(object::namespace(object));
        self.call(Method::POST, url, Some(json(object)?)).await
    }

    pub async fn update<K: Object>(&self, object: &K) -> Result<K> {
        let url = item_path::<K>(object::namespace(object), object::name(object));
        self.call(Method::PUT, url, Some(json(object)?)).await
    }

    pub async fn update_status<K: Object>(&self, object: &K) -> Result<K> {
        let url = item_path::<K>(object::namespace(object), object::name(object)) + "/status";
        self.call(Method::PUT, url, Some(json(object)?)).await
    }

    pub async fn patch<K: Object>(&self, namespace: &str, name: &str, patch: &Patch) -> Result<K> {
        self.call(Method::PATCH, item_path::<K>(namespace, name), Some(patch_body(patch)?)).await
    }

    pub async fn patch_status<K: Object>(&self, namespace: &str, name: &str, patch: &Patch) -> Result<K> {
        self.call(Method::PATCH, item_path::<K>(namespace, name) + "/status", Some(patch_body(patch)?)).await
    }

    /// Requests deletion. Finalizers and the grace period decide when the object is removed.
    pub async fn delete<K: Object>(&self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<()> {
        let _: serde::de::IgnoredAny =
            self.call(Method::DELETE, item_path::<K>(namespace, name), Some(json(options)?)).await?;
        Ok(())
    }

    /// Binds a pod to a node. The UID makes the request fail if the pod was replaced by one of the same name.
    pub async fn bind(&self, pod: &Key, uid: &str, node: &str) -> Result<()> {
        let binding = Binding {
            metadata: ObjectMeta {
                namespace: Some(pod.namespace.clone()),
                name: Some(pod.name.clone()),
                uid: Some(uid.to_owned()),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".to_owned()),
                name: Some(node.to_owned()),
                ..ObjectReference::default()
            },
        };
        let url = item_path::<k8s_openapi::api::core::v1::Pod>(&pod.namespace, &pod.name) + "/binding";
        let _: serde::de::IgnoredAny = self.call(Method::POST, url, Some(json(&binding)?)).await?;
        Ok(())
    }

    /// Sends a request and decodes the whole response. `url` is a path with its query.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        url: String,
        content: Option<RequestContent>,
    ) -> Result<T> {
        let operation = format!("{method} {url}");
        let body = self.exchange(ACCEPT_JSON, method, url, content).await?;
        decode::response(&body).map_err(|source| Error::Decode { operation, source })
    }

    /// Sends a GET request and returns the undecoded body.
    pub async fn fetch(&self, url: String) -> Result<Bytes> {
        self.exchange(ACCEPT_JSON, Method::GET, url, None).await
    }

    /// Gets a list, and passes on each item as it arrives. After an error, discard the items.
    pub(crate) async fn read_list(
        &self,
        accept: &'static str,
        url: String,
        on_item: &mut OnItem<'_>,
    ) -> Result<ListMeta> {
        let decode_error = |source| Error::Decode { operation: format!("GET {url}"), source };
        let mut reader = ListReader::default();
        let mut on_chunk = |chunk: &[u8]| reader.push(chunk, on_item).map_err(decode_error);
        self.stream(accept, Method::GET, url.clone(), None, &mut on_chunk).await?;
        reader.finish(on_item).map_err(decode_error)
    }

    /// Sends a request and returns the whole response body.
    pub(crate) async fn exchange(
        &self,
        accept: &'static str,
        method: Method,
        url: String,
        content: Option<RequestContent>,
    ) -> Result<Bytes> {
        let mut buffer = BytesMut::new();
        self.stream(accept, method, url, content, &mut append_to(&mut buffer)).await?;
        Ok(buffer.freeze())
    }

    /// Sends a request and passes on each chunk of the response body, all within `REQUEST_TIMEOUT`.
    pub(crate) async fn stream(
        &self,
        accept: &'static str,
        method: Method,
        url: String,
        content: Option<RequestContent>,
        on_chunk: &mut OnChunk<'_>,
    ) -> Result<()> {
        let operation = format!("{method} {url}");
        let exchange = async {
            let response = self.open(accept, method, url, content).await?;
            read_body(&operation, response.into_body(), on_chunk).await
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, exchange).await {
            Ok(result) => result,
            Err(elapsed) => Err(Error::Transport { operation, source: Box::new(elapsed) }),
        }
    }

    /// Sends a request and returns a successful response with its body unread.
    pub(crate) async fn open(
        &self,
        accept: &'static str,
        method: Method,
        url: String,
        content: Option<RequestContent>,
    ) -> Result<Response<Body>> {
        let operation = format!("{method} {url}");
        let request = build_request(accept, method, &url, content)?;
        let result = self.transport.send(request).await;
        let response = result.map_err(|source| Error::Transport { operation: operation.clone(), source })?;
        if response.status().is_success() {
            return Ok(response);
        }
        let code = response.status();
        let mut body = BytesMut::new();
        read_body(&operation, response.into_body(), &mut append_to(&mut body)).await?;
        Err(Error::Api(Box::new(parse_status(code, &body))))
    }
}

/// The API server derives the field manager from this, so `managedFields` shows what minik8s components wrote.
const USER_AGENT_VALUE: &str = concat!("minik8s/", env!("CARGO_PKG_VERSION"));

/// `Accept` values: for full objects, and for only the metadata of an object or a list. The server can return metadata
/// without calling a conversion webhook.
pub(crate) const ACCEPT_JSON: &str = "application/json";
pub(crate) const ACCEPT_METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
pub(crate) const ACCEPT_METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

fn build_request(
    accept: &'static str,
    method: Method,
    url: &str,
    content: Option<RequestContent>,
) -> Result<Request<Bytes>> {
    let operation = format!("{method} {url}");
    let mut request = Request::builder().method(method).uri(url).header(header::ACCEPT, accept);
    request = request.header(header::USER_AGENT, USER_AGENT_VALUE);
    let mut bytes = Bytes::new();
    if let Some(content) = content {
        request = request.header(header::CONTENT_TYPE, content.media_type);
        bytes = content.bytes;
    }
    request.body(bytes).map_err(|e| Error::Invalid { operation, source: e.into() })
}

/// A request's body and its media type.
pub struct RequestContent {
    pub media_type: &'static str,
    pub bytes: Bytes,
}

impl RequestContent {
    pub fn json(body: &impl Serialize) -> Result<RequestContent> {
        json(body)
    }

    pub fn patch(patch: &Patch) -> Result<RequestContent> {
        patch_body(patch)
    }
}

fn json(body: &impl Serialize) -> Result<RequestContent> {
    encode("application/json", body)
}

fn patch_body(patch: &Patch) -> Result<RequestContent> {
    encode(patch.content_type(), patch.body())
}

fn encode(media_type: &'static str, body: &impl Serialize) -> Result<RequestContent> {
    let bytes = serde_json::to_vec(body)
        .map_err(|source| Error::Invalid { operation: "encode a request".to_owned(), source: source.into() })?;
    Ok(RequestContent { media_type, bytes: bytes.into() })
}

type OnChunk<'a> = dyn FnMut(&[u8]) -> Result<()> + Send + 'a;

fn append_to(buffer: &mut BytesMut) -> impl FnMut(&[u8]) -> Result<()> + Send {
    move |chunk| {
        buffer.extend_from_slice(chunk);
        Ok(())
    }
}

async fn read_body(operation: &str, mut body: Body, on_chunk: &mut OnChunk<'_>) -> Result<()> {
    let mut total_bytes = 0;
    while let Some(frame) = body.frame().await {
        let transport_error = |source| Error::Transport { operation: operation.to_owned(), source };
        let Ok(chunk) = frame.map_err(transport_error)?.into_data() else { continue };
        total_bytes += chunk.len();
        if total_bytes > MAX_BODY_BYTES {
            return Err(transport_error("the response exceeds the limit of 1 GiB".into()));
        }
        on_chunk(&chunk)?;
    }
    Ok(())
}

/// Parses the server's `Status`, or builds one from the HTTP code if the body is something else (from a proxy, say).
fn parse_status(code: StatusCode, body: &[u8]) -> Status {
    let parsed: Option<Status> = serde_json::from_slice(body).ok();
    let mut status = parsed.unwrap_or_else(|| Status {
        message: Some(format!(
            "the API server responded with {code}: {}",
            String::from_utf8_lossy(&body[..body.len().min(200)])
        )),
        ..Status::default()
    });
    status.code.get_or_insert(i32::from(code.as_u16()));
    status
}
