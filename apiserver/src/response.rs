//! Encodes responses: objects, lists and errors, in the negotiated format.

pub mod caches;
pub mod encode_cache;
pub mod item_reader;
pub mod list;
pub mod open_lists;
pub mod protobuf;
pub mod render;
pub mod stream_sender;

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use kinds::{
    kind::Kind,
    status::Status,
    table::{Header, IncludeObject},
};
use serde::Serialize;
use serde_json::{Value, json};

use self::render::Renderer;
use crate::{
    request::{
        info::RequestInfo,
        negotiation::{self, Form, Format, Indent, Shape},
    },
    storage, subresource,
    util::clock,
};

pub struct ListMeta {
    pub revision: u64,
    pub continue_token: Option<String>,
    pub remaining_item_count: Option<usize>,
}

impl ListMeta {
    pub fn to_json(&self) -> Value {
        let mut out = json!({"resourceVersion": self.revision.to_string()});
        if let Some(next) = &self.continue_token {
            out["continue"] = next.as_str().into();
        }
        if let Some(remaining) = self.remaining_item_count {
            out["remainingItemCount"] = remaining.into();
        }
        out
    }
}

/// How to render objects of one kind.
#[derive(Clone)]
pub struct View {
    pub kind: Arc<Kind>,
    pub form: Form,
    pub include: IncludeObject,
}

impl View {
    /// Whether the stored bytes can be sent as they are.
    pub fn is_plain(&self) -> bool {
        self.form.is_plain() && self.kind.is_served_as_stored()
    }

    /// Whether the stored bytes can be transcoded directly to protobuf.
    pub fn is_protobuf(&self) -> bool {
        let is_whole = self.form.shape == Shape::Object && self.kind.is_served_as_stored();
        is_whole && self.form.format == Format::Protobuf
    }
}

/// A response extension: the most memory that a streamed body takes at once. Flow control reserves it in advance, so
/// that a full budget delays the response and never breaks it off.
#[derive(Clone, Copy)]
pub struct StreamMemory(pub usize);

pub fn bytes(code: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Responses depend on the user and change at any time.
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

pub fn text(body: impl Into<Body>) -> Response<Body> {
    bytes(StatusCode::OK, "text/plain; charset=utf-8", body)
}

/// Encodes a value in the requested format, or as JSON if it has no protobuf form.
pub fn value(code: StatusCode, form: Form, value: &Value) -> Response<Body> {
    if let Format::Protobuf = form.format {
        return match codec::protobuf::encode(value) {
            Some(encoded) => bytes(code, form.content_type(), encoded),
            None => self::value(code, Form { format: Format::Json, ..form }, value),
        };
    }
    bytes(code, form.content_type(), write(form, value))
}

/// Responds with a message of [`api::cluster_api`], which is always JSON.
pub fn message(code: StatusCode, message: &impl Serialize) -> Result<Response<Body>, Status> {
    Ok(value(code, Form::JSON, &serde_json::to_value(message).map_err(Status::internal)?))
}

fn write(form: Form, value: &Value) -> Vec<u8> {
    let encoded = match (form.format, form.indent) {
        (Format::Json | Format::Protobuf, Indent::Compact) => serde_json::to_vec(value).ok(),
        (Format::Json | Format::Protobuf, Indent::Pretty) => serde_json::to_vec_pretty(value).ok().map(|mut text| {
            text.push(b'\n');
            text
        }),
        (Format::Yaml, _) => serde_saphyr::to_string(value).ok().map(String::into_bytes),
    };
    encoded.unwrap_or_default()
}

/// Responds with a stored object.
pub fn object(code: StatusCode, view: &View, value: &Bytes, revision: u64) -> Response<Body> {
    if let Shape::PartialList(_) = view.form.shape {
        return failure(&Status::not_acceptable(negotiation::RESPONSE_MEDIA_TYPES));
    }
    if view.is_plain() {
        let mut out = Vec::with_capacity(value.len() + storage::codec::MAX_SPLICE_BYTES);
        storage::codec::splice(&mut out, value, revision);
        return bytes(code, view.form.content_type(), out);
    }
    if view.is_protobuf() {
        return match protobuf::object(&view.kind, value, revision) {
            Ok(encoded) => bytes(code, view.form.content_type(), encoded),
            Err(error) => failure(&Status::internal(error)),
        };
    }
    let mut json = Vec::with_capacity(value.len() + storage::codec::MAX_SPLICE_BYTES);
    Renderer::new(view, clock::seconds()).object(&mut json, value, revision, Header::Show);
    transcoded(code, view.form, json)
}

/// Responds with a subresource's view of a stored object.
pub fn subresource_view(
    target: &RequestInfo,
    form: Form,
    stored: &storage::codec::StoredValue<'_>,
) -> Result<Response<Body>, Status> {
    let object = storage::codec::decode(stored.value, stored.revision).map_err(Status::internal)?;
    let rendered = subresource::view(&target.kind, target.action(), &object);
    Ok(value(StatusCode::OK, Form { shape: Shape::Object, ..form }, &rendered))
}

/// Responds with rendered JSON in the requested format.
fn transcoded(code: StatusCode, form: Form, json: Vec<u8>) -> Response<Body> {
    if form.is_compact_json() {
        return bytes(code, form.content_type(), json);
    }
    if form.format == Format::Protobuf
        && let Some(encoded) = codec::protobuf::transcode(&json)
    {
        return bytes(code, form.content_type(), encoded);
    }
    match serde_json::from_slice(&json) {
        Ok(parsed) => value(code, form, &parsed),
        Err(error) => failure(&Status::internal(error)),
    }
}

/// Responds with an error, always as JSON, which every client can read.
pub fn failure(status: &Status) -> Response<Body> {
    failure_json(status, &status.to_json())
}

/// Like [`failure`], with a custom body.
pub fn failure_json(status: &Status, body: &Value) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = value(code, Form::JSON, body);
    if let Some(seconds) = status.details.retry_after_seconds {
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    warn(&mut response, &status.details.warnings);
    response
}

/// Responds with a success `Status`.
pub fn success(code: StatusCode, form: Form) -> Response<Body> {
    let status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": code.as_u16()});
    value(code, Form { shape: Shape::Object, ..form }, &status)
}

/// The total for one response. Further warnings are dropped, since clients limit header size.
const MAX_WARNING_BYTES: usize = 4 << 10;

/// Adds `Warning` headers.
pub fn warn(response: &mut Response<Body>, warnings: &[String]) {
    let mut remaining = MAX_WARNING_BYTES;
    for warning in warnings {
        let Some(rest) = remaining.checked_sub(warning.len()) else { continue };
        remaining = rest;
        // Warning code 299 (miscellaneous persistent warning) with no agent, as in Kubernetes.
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{}\"", quoted(warning)).as_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

/// Escapes a warning for a single-line quoted string.
fn quoted(warning: &str) -> String {
    let mut quoted = String::with_capacity(warning.len());
    for c in warning.chars() {
        if matches!(c, '"' | '\\') {
            quoted.push('\\');
        }
        quoted.push(if c.is_control() { ' ' } else { c });
    }
    quoted
}

#[cfg(test)]
mod tests {
    use api::meta;
    use http_body_util::BodyExt;
    use store::KeyValue;

    use super::*;
    use crate::request::negotiation::ProtobufSupport;

    pub fn kv(name: &str, revision: u64, padding: usize) -> Arc<KeyValue> {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"x": "y".repeat(padding)}});
        let value = storage::codec::encode(&object);
        let key = Bytes::copy_from_slice(name.as_bytes());
        Arc::new(KeyValue { key, value, create_revision: 1, mod_revision: revision, version: 1, lease: None })
    }

    pub fn view(accept: &str) -> View {
        let kind = kinds::catalog::core("configmaps").clone();
        View {
            kind,
            form: negotiation::response(accept, Indent::Compact, ProtobufSupport::Available).unwrap(),
            include: IncludeObject::Metadata,
        }
    }

    async fn read(response: Response<Body>) -> Value {
        serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap()
    }

    #[tokio::test]
    async fn lists_of_any_length_are_complete() {
        for count in [0, 1, 2, 500] {
            let items: Vec<_> = (0..count).map(|i| kv(&format!("c{i}"), 10 + i, 1000)).collect();
            let list_meta = ListMeta { revision: 99, continue_token: Some("t".into()), remaining_item_count: Some(3) };
            let rendered = read(list::small_list(&view(""), &items, &list_meta).unwrap()).await;
            assert_eq!(rendered["kind"], "ConfigMapList");
            assert_eq!(
                rendered["metadata"],
                json!({"resourceVersion": "99", "continue": "t", "remainingItemCount": 3})
            );
            let items = rendered["items"].as_array().unwrap();
            assert_eq!(items.len() as u64, count);
            for (i, item) in items.iter().enumerate() {
                assert_eq!((item.get("apiVersion"), item.get("kind")), (None, None));
                assert_eq!(meta::name(item), format!("c{i}"));
                assert_eq!(meta::resource_version(item), (10 + i).to_string());
            }
        }
    }

    #[tokio::test]
    async fn renders_table_metadata_and_yaml() {
        let list_meta = ListMeta { revision: 9, continue_token: None, remaining_item_count: None };
        let table =
            list::small_list(&view("application/json;as=Table;g=meta.k8s.io;v=v1"), &[kv("a", 5, 1)], &list_meta);
        let table = read(table.unwrap()).await;
        assert_eq!((table["kind"].as_str(), table["rows"][0]["cells"][0].as_str()), (Some("Table"), Some("a")));
        let partial = view("application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1");
        let kv = kv("a", 5, 1);
        let rendered = read(object(StatusCode::OK, &partial, &kv.value, 5)).await;
        assert_eq!((rendered["kind"].as_str(), rendered.get("data")), (Some("PartialObjectMetadata"), None));
        assert_eq!(meta::resource_version(&rendered), "5");
        let yaml = object(StatusCode::OK, &view("application/yaml"), &kv.value, 5);
        let text = yaml.into_body().collect().await.unwrap().to_bytes();
        assert!(std::str::from_utf8(&text).unwrap().contains("kind: ConfigMap"), "{text:?}");
    }

    #[test]
    fn warnings_are_quoted() {
        for (warning, escaped) in
            [("unknown field \"a\"", "unknown field \\\"a\\\""), ("two\nlines, é", "two lines, é")]
        {
            let mut response = text("");
            warn(&mut response, &[warning.into()]);
            assert_eq!(response.headers()[header::WARNING], format!("299 - \"{escaped}\""));
        }
        let many: Vec<String> = (0..1000).map(|i| format!("unknown field \"{i}\"")).collect();
        let mut response = text("");
        warn(&mut response, &many);
        let size: usize = response.headers().get_all(header::WARNING).iter().map(|v| v.len()).sum();
        assert!((MAX_WARNING_BYTES..2 * MAX_WARNING_BYTES).contains(&size), "{size}");
    }
}
