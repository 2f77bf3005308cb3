//! Dynamic and metadata-only clients for kinds known at run time, as the garbage collector and the namespace controller
//! need.

use std::sync::Arc;

use api::resource::{ApiResource, AsApiResource};
use http::Method;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::{
    client::{ACCEPT_JSON, ACCEPT_METADATA, ACCEPT_METADATA_LIST, Client, RequestContent},
    error::{Error, Result},
    object::parse_revision,
    partial_metadata::{Metadata, decode_metadata},
    request::{DeleteOptions, List, ResourcePath, with_query},
    watch::{self, Line, Watch},
    watchdog::{Heartbeat, supervise},
};

/// An event of a dynamic watch. A receiver that applies the events in order has the complete state.
#[derive(Debug)]
pub enum DynamicEvent<T = Metadata> {
    /// The result of a list: exactly these objects exist.
    Listed(Vec<T>),
    /// An object was added or modified.
    Put(T),
    Deleted(T),
    /// The list failed, and may keep failing. Repeated until a list succeeds.
    ListFailed,
}

/// Receives the events of several kinds, each with the description that its watch was started with.
type EventSender<K, T> = mpsc::Sender<(Arc<K>, DynamicEvent<T>)>;

/// The form in which a dynamic watch decodes objects: metadata only, or the full JSON.
pub trait DynamicObject: Sized + Send + 'static {
    const IS_METADATA_ONLY: bool;

    fn decode_one(object: &[u8]) -> serde_json::Result<Self>;

    fn resource_version(&self) -> &str;
}

impl DynamicObject for Metadata {
    const IS_METADATA_ONLY: bool = true;

    fn decode_one(object: &[u8]) -> serde_json::Result<Metadata> {
        decode_metadata(object)
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }
}

impl DynamicObject for Value {
    const IS_METADATA_ONLY: bool = false;

    fn decode_one(object: &[u8]) -> serde_json::Result<Value> {
        serde_json::from_slice(object)
    }

    fn resource_version(&self) -> &str {
        api::meta::resource_version(self)
    }
}

/// Returns the path of one object, or of a collection if `name` is empty. An empty `namespace` means all.
pub fn resource_path<'a>(kind: &'a ApiResource, namespace: &'a str, name: &'a str) -> ResourcePath<'a> {
    let namespace = if kind.namespaced { namespace } else { "" };
    ResourcePath { group: &kind.group, version: &kind.version, namespace, plural: &kind.plural, name }
}

/// Chooses the `Accept` header. Asks for full objects, which are cheaper for the server. If the kind has a conversion
/// webhook and metadata is enough, asks for metadata, which works while the webhook is down.
fn accept_header<T: DynamicObject>(kind: &ApiResource, accept_metadata: &'static str) -> &'static str {
    if T::IS_METADATA_ONLY && kind.has_conversion_webhook { accept_metadata } else { ACCEPT_JSON }
}

impl Client {
    /// Deletes a collection. Requests only metadata in the response.
    pub async fn delete_all(&self, url: String, options: &DeleteOptions) -> Result<()> {
        let content = Some(RequestContent::json(options)?);
        self.stream(ACCEPT_METADATA_LIST, Method::DELETE, url, content, &mut |_| Ok(())).await
    }

    pub async fn metadata(&self, kind: &impl AsApiResource, namespace: &str, name: &str) -> Result<Metadata> {
        let kind = &kind.api_resource();
        let url = resource_path(kind, namespace, name).to_string();
        let body =
            self.exchange(accept_header::<Metadata>(kind, ACCEPT_METADATA), Method::GET, url.clone(), None).await?;
        decode_metadata(&body).map_err(|source| Error::Decode { operation: format!("GET {url}"), source })
    }

    pub async fn list_metadata(&self, kind: &impl AsApiResource, namespace: &str) -> Result<List<Metadata>> {
        self.list_kind(&kind.api_resource(), namespace).await
    }

    async fn list_kind<T: DynamicObject>(&self, kind: &ApiResource, namespace: &str) -> Result<List<T>> {
        let url = resource_path(kind, namespace, "").to_string();
        let mut items = Vec::new();
        let mut add = |item: &[u8]| T::decode_one(item).map(|item| items.push(item));
        let metadata = self.read_list(accept_header::<T>(kind, ACCEPT_METADATA_LIST), url, &mut add).await?;
        Ok(List { items, revision: parse_revision(metadata.resource_version.as_deref()) })
    }

    /// Sends a list of all objects of a kind and then each change, until the receiver is dropped. A slow receiver slows
    /// the watch; if the server then ends it, the kind is listed again.
    pub async fn watch_kind<T: DynamicObject, K: AsApiResource>(&self, kind: Arc<K>, sender: EventSender<K, T>) {
        let heartbeat =
            self.watchdog().register(format!("watch/{}", kind.api_resource().qualified_name()), watch::STALL_TIMEOUT);
        supervise(&heartbeat, || self.run_watch(&kind, &sender, &heartbeat)).await;
    }

    async fn run_watch<T: DynamicObject, K: AsApiResource>(
        &self,
        kind: &Arc<K>,
        sender: &EventSender<K, T>,
        heartbeat: &Heartbeat,
    ) {
        let mut backoff = watch::BACKOFF;
        let mut revision = None;
        while !sender.is_closed() {
            let previous_revision = revision;
            let attempt = self.list_and_watch(kind, &mut revision, sender, heartbeat).await;
            // A failed watch counts as progress too if it received events.
            if attempt.is_ok() || previous_revision.is_some() && revision > previous_revision {
                backoff.reset();
            }
            if let Err(error) = attempt {
                watch::log_failure(&kind.api_resource().kind, &error, heartbeat);
                if error.is_expired() || error.is_revision_too_large() || matches!(error, Error::Decode { .. }) {
                    revision = None;
                }
            }
            backoff.sleep().await;
        }
    }

    /// Lists if necessary, then runs one watch until it ends.
    async fn list_and_watch<T: DynamicObject, K: AsApiResource>(
        &self,
        kind: &Arc<K>,
        revision: &mut Option<u64>,
        sender: &EventSender<K, T>,
        heartbeat: &Heartbeat,
    ) -> Result<()> {
        let resource = &kind.api_resource();
        let from = match *revision {
            Some(revision) => revision,
            None => {
                let list = self.list_kind(resource, "").await;
                // Report a list that got no response or could not be decoded as failed, just like one that the server
                // keeps rejecting.
                if list.as_ref().is_err_and(|error| error.status().is_none() || error.needs_operator()) {
                    let _ = sender.send((kind.clone(), DynamicEvent::ListFailed)).await;
                }
                let list = list?;
                let _ = sender.send((kind.clone(), DynamicEvent::Listed(list.items))).await;
                *revision.insert(list.revision)
            }
        };
        let query = watch::query(from);
        let url = with_query(resource_path(resource, "", "").to_string(), &query);
        let mut stream = Watch::open(self, accept_header::<T>(resource, ACCEPT_METADATA), url).await?;
        heartbeat.beat();
        while let Some(line) = stream.next().await? {
            heartbeat.beat();
            let (event_revision, event) = decode(resource, &line)?;
            *revision = Some(event_revision.max(from));
            if let Some(event) = event
                && sender.send((kind.clone(), event)).await.is_err()
            {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Decodes a watch line into its revision and its event. A bookmark has no event.
fn decode<T: DynamicObject>(kind: &ApiResource, line: &[u8]) -> Result<(u64, Option<DynamicEvent<T>>)> {
    let decode_error = |source| Error::Decode { operation: format!("watch {}", kind.plural), source };
    let line = Line::read(line).map_err(decode_error)?;
    if line.kind == "ERROR" {
        return Err(Error::Api(Box::new(serde_json::from_slice(line.object).map_err(decode_error)?)));
    }
    let object = T::decode_one(line.object).map_err(decode_error)?;
    let revision = parse_revision(Some(object.resource_version()));
    let event = match line.kind {
        "ADDED" | "MODIFIED" => Some(DynamicEvent::Put(object)),
        "DELETED" => Some(DynamicEvent::Deleted(object)),
        "BOOKMARK" => None,
        other => return Err(decode_error(serde::de::Error::custom(format!("unknown watch event type {other:?}")))),
    };
    Ok((revision, event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_only_metadata() {
        let kind = api::net::gateway::kind("gateways");
        let line =
            br#"{"type":"MODIFIED","object":{"kind":"Pod","spec":{"x":[1]},"metadata":{"name":"a","namespace":"b",
            "uid":"u","resourceVersion":"7","managedFields":[{}],"finalizers":["f"]}}}"#;
        let (revision, event) = decode::<Metadata>(kind, line).expect("an event");
        let Some(DynamicEvent::Put(metadata)) = event else { panic!("expected a Put event: {event:?}") };
        assert_eq!((revision, metadata.name.as_str(), metadata.uid.as_str()), (7, "a", "u"));
        assert_eq!(metadata.finalizers, ["f"]);
        let metadata_first =
            br#"{"metadata":{"name":"a","namespace":"b","uid":"u","resourceVersion":"7","finalizers":["f"]},"spec":1}"#;
        assert_eq!(decode_metadata(metadata_first).expect("metadata"), metadata);
        let (revision, event) =
            decode::<Metadata>(kind, br#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"9"}}}"#)
                .expect("an event");
        assert!(revision == 9 && event.is_none());
    }

    #[test]
    fn tolerates_malformed_metadata() {
        let malformed = r#"{"metadata":{"name":"a","uid":null,"deletionTimestamp":"never","finalizers":["f",1],"ownerReferences":[{"uid":7}]}}"#;
        let metadata = decode_metadata(malformed.as_bytes()).expect("metadata");
        assert_eq!((metadata.name.as_str(), metadata.finalizers.len()), ("a", 1));
    }
}
