//! Reads request bodies within size and time limits, and decodes JSON, YAML and protobuf.

use std::{fmt, time::Duration};

use api::{
    resource::api_version,
    schema::{
        self, Message,
        decode_error::{DecodeError, strict_message, strict_warnings},
    },
    tree_size,
};
use axum::body::Body;
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use kinds::{
    kind::{Kind, Subresource},
    rules,
    status::{Reason, Status},
};
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::request::{negotiation::BodyFormat, options::FieldValidation};

/// As in kube-apiserver: twice the largest object, for patches.
pub const MAX_BODY_BYTES: usize = 3 << 20;

/// The limit on a parsed body. In full, it admits the largest object that can be stored, however tiny its values are.
const MAX_TREE_BYTES: usize = 256 << 20;
/// The size of parsed YAML or protobuf relative to the body, if it consists of small fields.
const TREE_BYTES_PER_BODY_BYTE: usize = 16;

/// Enough for the largest body on any usable link.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// How much of a rejected body is drained, since a client that is still sending does not read the response.
const MAX_DRAIN_BYTES: usize = 32 << 20;

/// The drain limits for a request rejected before its body is read.
const MAX_EARLY_DRAIN_BYTES: usize = 64 << 10;
const EARLY_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn read(body: Body) -> Result<Bytes, Status> {
    receive(body, |_| Ok(())).await
}

/// Reads a message of [`api::cluster_api`], which is always JSON.
pub async fn read_message<T: DeserializeOwned>(request: Request<Body>) -> Result<T, Status> {
    let bytes = read(request.into_body()).await?;
    serde_json::from_slice(&bytes).map_err(|error| Status::bad_request(format!("invalid request: {error}")))
}

/// Reads a body, passing each chunk's size to `allow`. An error from `allow` rejects the body.
pub async fn receive(body: Body, allow: impl FnMut(usize) -> Result<(), Status>) -> Result<Bytes, Status> {
    receive_within(BODY_TIMEOUT, body, allow).await
}

async fn receive_within(
    time_limit: Duration,
    body: Body,
    mut allow: impl FnMut(usize) -> Result<(), Status>,
) -> Result<Bytes, Status> {
    let mut body = body;
    let mut buffered: Vec<Bytes> = Vec::new();
    let mut size = 0;
    let mut allow = |chunk_bytes: usize| {
        size += chunk_bytes;
        if size > MAX_BODY_BYTES { Err(Status::request_entity_too_large(MAX_BODY_BYTES)) } else { allow(chunk_bytes) }
    };
    let chunks = async {
        while let Some(frame) = body.frame().await {
            let read_error = |error| Status::bad_request(format!("failed to read the request body: {error}"));
            let Ok(chunk) = frame.map_err(read_error)?.into_data() else { continue };
            if let Err(rejection) = allow(chunk.len()) {
                buffered.clear();
                drain(&mut body, MAX_DRAIN_BYTES).await;
                return Err(rejection);
            }
            buffered.push(chunk);
        }
        Ok(if buffered.len() == 1 { buffered.swap_remove(0) } else { buffered.concat().into() })
    };
    let timed_out = || Err(Status::timeout("the request's body did not arrive in time", 1));
    timeout(time_limit, chunks).await.unwrap_or_else(|_| timed_out())
}

/// Briefly drains a rejected request's body, so that the client reads the response.
pub async fn discard(mut body: Body) {
    // A larger or slower sender may miss the response.
    let _ = timeout(EARLY_DRAIN_TIMEOUT, drain(&mut body, MAX_EARLY_DRAIN_BYTES)).await;
}

async fn drain(body: &mut Body, mut remaining: usize) {
    while let Some(Ok(frame)) = body.frame().await {
        let size = frame.data_ref().map_or(0, Bytes::len);
        match remaining.checked_sub(size) {
            Some(rest) => remaining = rest,
            None => return,
        }
    }
}

/// Returns about how much memory a body takes once it is parsed.
pub fn estimate_tree_bytes(bytes: &[u8]) -> usize {
    match bytes.trim_ascii_start() {
        [b'{' | b'[', ..] => tree_size::of_json(bytes),
        _ => TREE_BYTES_PER_BODY_BYTE * bytes.len(),
    }
}

/// Parses a body. Also returns messages about duplicate fields.
pub fn parse(format: BodyFormat, bytes: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), Status> {
    parse_within(utils::memory::fit(MAX_TREE_BYTES), format, bytes, validation)
}

fn parse_within(
    max_tree_bytes: usize,
    format: BodyFormat,
    bytes: &[u8],
    validation: FieldValidation,
) -> Result<(Value, Vec<String>), Status> {
    let unreadable = |error: &dyn fmt::Display| Status::bad_request(format!("error decoding the body: {error}"));
    let too_large = || {
        let message = format!(
            "Request entity too large: the body has so many fields that they take more than {} MiB of this server's \
             memory; split the object, or use a server with more memory",
            max_tree_bytes >> 20
        );
        Status::new(Reason::RequestEntityTooLarge, message)
    };
    match format {
        BodyFormat::Json => {
            let bytes = input::to_utf8(bytes).map_err(|e| unreadable(&e))?;
            let may_exceed = bytes.len() * tree_size::MAX_BYTES_PER_JSON_BYTE > max_tree_bytes;
            if may_exceed && tree_size::of_json(&bytes) > max_tree_bytes {
                return Err(too_large());
            }
            match validation {
                FieldValidation::Ignore => serde_json::from_slice(&bytes).map(|value| (value, Vec::new())),
                FieldValidation::Strict | FieldValidation::Warn => parse_json(&bytes),
            }
            .map_err(|e| unreadable(&e))
        }
        BodyFormat::Yaml => {
            let text = input::decode(bytes).map_err(|e| unreadable(&e))?;
            let (document, duplicate) = input::document_with_duplicates(&text).map_err(|e| unreadable(&e))?;
            if yaml_tree_bytes(&document) > max_tree_bytes {
                return Err(too_large());
            }
            let reported = duplicate.filter(|_| validation != FieldValidation::Ignore).and_then(duplicate_message);
            Ok((document.to_value().map_err(|e| unreadable(&e))?, reported.into_iter().collect()))
        }
        BodyFormat::Protobuf => match api::protobuf::decode_within(bytes, max_tree_bytes) {
            Ok(value) => Ok((value, Vec::new())),
            Err(api::protobuf::Error::TreeTooLarge) => Err(too_large()),
            Err(error) => Err(unreadable(&error)),
        },
    }
}

/// The [`tree_size`] of a YAML value, with its aliases expanded.
fn yaml_tree_bytes(node: &input::Node) -> usize {
    let content: usize = match (node.as_map(), node.as_list()) {
        (Some(fields @ [_, ..]), _) => {
            tree_size::MAP_BYTES + fields.iter().map(|(_, value)| yaml_tree_bytes(value)).sum::<usize>()
        }
        (_, Some(items @ [_, ..])) => tree_size::LIST_BYTES + items.iter().map(yaml_tree_bytes).sum::<usize>(),
        _ => node.as_text().map_or(0, str::len),
    };
    tree_size::VALUE_BYTES + content
}

/// Formats a duplicate key as Kubernetes does, since clients match it.
fn duplicate_message(error: input::Error) -> Option<String> {
    let input::Cause::DuplicateKey { key, .. } = error.cause else { return None };
    Some(format!("yaml: unmarshal errors:\n  line {}: key {key:?} already set in map", error.line?))
}

/// The expected type of a body.
pub struct BodyType<'a> {
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    pub message: &'a Message,
}

impl<'a> BodyType<'a> {
    pub fn object(kind: &'a Kind) -> BodyType<'a> {
        BodyType { group: &kind.group, version: &kind.version, kind: &kind.kind, message: &kind.schema }
    }

    /// The body type of a subresource.
    pub fn subresource(kind: &'a Kind, subresource: &'a Subresource) -> Result<BodyType<'a>, Status> {
        match subresource.body {
            kinds::kind::Body::Object => Ok(BodyType::object(kind)),
            kinds::kind::Body::Type { group, version, kind } => BodyType::named(group, version, kind),
        }
    }

    pub fn named(group: &'a str, version: &'a str, kind: &'a str) -> Result<BodyType<'a>, Status> {
        let message = schema::by_kind(&api_version(group, version), kind);
        let message = message.ok_or_else(|| Status::internal(format!("there is no type {kind}")))?;
        Ok(BodyType { group, version, kind, message })
    }

    /// Parses and checks a body. Also returns warnings.
    pub fn read(
        &self,
        format: BodyFormat,
        bytes: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let (mut value, duplicates) = self.parse(format, bytes, validation)?;
        let warnings = self.check(&mut value, duplicates, validation)?;
        Ok((value, warnings))
    }

    /// Like [`parse`], but rejects an empty body.
    pub fn parse(
        &self,
        format: BodyFormat,
        bytes: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Err(Status::bad_request(format!("the body is empty: a {} is needed", self.kind)));
        }
        parse(format, bytes, validation)
    }

    /// Normalizes a value to its type, and removes and returns unknown fields.
    pub fn decode(&self, value: &mut Value) -> Result<Vec<String>, Status> {
        self.identify(value)?;
        rules::decode(self.message, value).map_err(|mismatch| self.decode_error(&DecodeError::from(mismatch)))
    }

    /// Fills in a missing `apiVersion` and `kind`. Fails if the value names another type.
    pub fn identify(&self, value: &mut Value) -> Result<(), Status> {
        if !value.is_object() {
            return Err(Status::bad_request(format!("the body must be a {}, not a bare value", self.kind)));
        }
        for (field, want) in [("apiVersion", api_version(self.group, self.version)), ("kind", self.kind.to_owned())] {
            match value.get(field).unwrap_or(&Value::Null) {
                Value::Null => value[field] = want.into(),
                Value::String(supplied) if supplied.is_empty() => value[field] = want.into(),
                Value::String(supplied) if *supplied == want => {}
                // kube-apiserver still accepts this version, which `kubectl drain` sends before 1.22.
                supplied if (self.kind, &*want) == ("Eviction", "policy/v1") && supplied == "policy/v1beta1" => {
                    value[field] = want.into();
                }
                supplied => {
                    let label = if field == "kind" { "kind" } else { "API version" };
                    let message =
                        format!("the {label} in the data ({supplied}) does not match the expected {label} ({want})");
                    return Err(Status::bad_request(message));
                }
            }
        }
        Ok(())
    }

    fn decode_error(&self, cause: &dyn fmt::Display) -> Status {
        let BodyType { kind, version, .. } = self;
        Status::bad_request(format!("{kind} in version \"{version}\" cannot be handled as a {kind}: {cause}"))
    }

    /// Decodes a value and applies `fieldValidation`. Returns warnings.
    pub fn check(
        &self,
        value: &mut Value,
        duplicates: Vec<String>,
        validation: FieldValidation,
    ) -> Result<Vec<String>, Status> {
        let unknown = self.decode(value)?;
        match validation {
            FieldValidation::Ignore => Ok(Vec::new()),
            FieldValidation::Warn => Ok(strict_warnings(&unknown, &duplicates)),
            FieldValidation::Strict => match strict_message(&unknown, &duplicates) {
                None => Ok(Vec::new()),
                Some(message) => Err(self.decode_error(&message)),
            },
        }
    }
}

/// Bounds duplicate field messages, which could be many and long.
const MAX_DUPLICATE_BYTES: usize = 8 << 10;

/// The parser's current path, and the duplicates found.
#[derive(Default)]
struct Trace {
    path: String,
    duplicates: Vec<String>,
    /// The total size of `duplicates`.
    bytes: usize,
}

impl Trace {
    fn record_duplicate(&mut self) {
        if self.bytes < MAX_DUPLICATE_BYTES {
            let duplicate = format!("duplicate field \"{}\"", self.path);
            self.bytes += duplicate.len();
            self.duplicates.push(duplicate);
        }
    }
}

fn parse_json(bytes: &[u8]) -> Result<(Value, Vec<String>), serde_json::Error> {
    let mut trace = Trace::default();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = Traced(&mut trace).deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok((value, trace.duplicates))
}

/// Builds a [`Value`] as `serde_json` does, with its recursion limit, and records duplicate keys.
struct Traced<'a>(&'a mut Trace);

impl<'de> DeserializeSeed<'de> for Traced<'_> {
    type Value = Value;

    fn deserialize<D: serde::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Traced<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_bool<E>(self, v: bool) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_i64<E>(self, v: i64) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_u64<E>(self, v: u64) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_f64<E>(self, v: f64) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_str<E>(self, v: &str) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_string<E>(self, v: String) -> Result<Value, E> {
        Ok(v.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        use fmt::Write;
        let length = self.0.path.len();
        let mut out = Vec::new();
        loop {
            let _ = write!(self.0.path, "[{}]", out.len());
            let item = items.next_element_seed(Traced(&mut *self.0))?;
            self.0.path.truncate(length);
            match item {
                Some(item) => out.push(item),
                None => return Ok(Value::Array(out)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let length = self.0.path.len();
        let mut out = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            if length > 0 {
                self.0.path.push('.');
            }
            self.0.path.push_str(&name);
            if out.contains_key(&name) {
                self.0.record_duplicate();
            }
            let value = fields.next_value_seed(Traced(&mut *self.0))?;
            self.0.path.truncate(length);
            out.insert(name, value);
        }
        Ok(Value::Object(out))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn limits_body_time_and_size() {
        let stream = |chunks: Vec<&'static [u8]>| {
            futures_util::stream::iter(
                chunks.into_iter().map(|chunk| Ok::<_, std::io::Error>(Bytes::from_static(chunk))),
            )
        };
        let mut seen = Vec::new();
        let count = |size| {
            seen.push(size);
            Ok(())
        };
        assert_eq!(receive(Body::from_stream(stream(vec![b"ab", b"c"])), count).await.unwrap(), "abc");
        assert_eq!(seen, [2, 1]);
        let endless = futures_util::StreamExt::chain(stream(vec![b"{"]), futures_util::stream::pending());
        let timed_out = receive_within(Duration::from_millis(10), Body::from_stream(endless), |_| Ok(())).await;
        assert_eq!(timed_out.unwrap_err().code, 504);
        assert_eq!(read(Body::from(vec![0; MAX_BODY_BYTES + 1])).await.unwrap_err().code, 413);
        let rejected = receive(Body::from("x"), |_| Err(Status::too_many_requests("full", 1))).await;
        assert_eq!(rejected.unwrap_err().code, 429);
        let chunks_read = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counter = chunks_read.clone();
        let chunks = futures_util::stream::iter((0..100).map(move |_| {
            counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            Ok::<_, std::io::Error>(Bytes::from(vec![0; 1 << 20]))
        }));
        assert_eq!(read(Body::from_stream(chunks)).await.unwrap_err().code, 413);
        let chunks_read = chunks_read.load(std::sync::atomic::Ordering::Relaxed);
        assert!((32..40).contains(&chunks_read), "{chunks_read} MiB were drained from a rejected body");
    }

    #[test]
    fn refuses_many_tiny_values_in_every_format() {
        for (count, name, expected) in [(10_000, "c".to_owned(), 413), (100, "c".repeat(2000), 200)] {
            let containers = vec![json!({"name": name}); count];
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": containers}});
            let (text, protobuf) = (pod.to_string().into_bytes(), codec::protobuf::encode(&pod).unwrap());
            for (format, body) in
                [(BodyFormat::Json, &text), (BodyFormat::Yaml, &text), (BodyFormat::Protobuf, &protobuf)]
            {
                let memory = fuzz::PeakMemory::start();
                let parsed = parse_within(1 << 20, format, body, FieldValidation::Warn);
                assert_eq!(parsed.map_or_else(|status| status.code, |_| 200), expected, "{format:?}");
                assert!(memory.bytes() < 4 << 20, "{format:?}: {}", memory.bytes());
            }
        }
    }

    #[test]
    fn reports_duplicate_fields() {
        let text = br#"{"a": 1, "b": [{"c": 1, "c": -2}, null, 1.5, true], "a": "x"}"#;
        let (value, duplicates) = parse_json(text).unwrap();
        assert_eq!(value, json!({"a": "x", "b": [{"c": -2}, null, 1.5, true]}));
        assert_eq!(duplicates, ["duplicate field \"b[0].c\"", "duplicate field \"a\""]);
        assert!(parse_json(b"{} x").is_err());
        assert!(parse_json("[".repeat(100_000).as_bytes()).is_err(), "depth is bounded");
        let many = format!("{{{:?}: {{{} \"a\": 1}}}}", "x".repeat(10_000), "\"a\": 1,".repeat(10_000));
        let (_, duplicates) = parse_json(many.as_bytes()).unwrap();
        assert_eq!(duplicates.len(), 1, "the report is bounded too");
    }

    #[test]
    fn parses_yaml_as_clients_do() {
        let parse = |text: &str, validation| parse(BodyFormat::Yaml, text.as_bytes(), validation);
        let (value, _) = parse("a: 1\nb: [x, \"1\", 0644, 0o644, yes, \"0644\"]\n", FieldValidation::Warn).unwrap();
        assert_eq!(value, json!({"a": 1, "b": ["x", "1", 420, 420, true, "0644"]}));
        let duplicate_warning = "yaml: unmarshal errors:\n  line 2: key \"a\" already set in map".to_owned();
        assert_eq!(parse("a: 1\na: 2\n", FieldValidation::Strict).unwrap(), (json!({"a": 2}), vec![duplicate_warning]));
        assert_eq!(parse("a: 1\na: 2\n", FieldValidation::Ignore).unwrap(), (json!({"a": 2}), vec![]));
        // Each line is ten times the previous one: 10 GB from a few hundred bytes.
        let lines = (1..10).map(|n| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 10].join(", ")));
        let bomb = "a0: &a0 x\n".to_owned() + &lines.collect::<String>();
        assert!(parse(&bomb, FieldValidation::Warn).is_err());
    }

    #[test]
    fn unknown_fields_are_rejected_or_reported() {
        let kind = kinds::catalog::core("configmaps");
        let text = br#"{"metadata": {"name": "a"}, "dat": {}, "data": {"x": "1"}, "data": {"x": "2"}}"#;
        let read = |validation| BodyType::object(kind).read(BodyFormat::Json, text, validation);
        let strict = read(FieldValidation::Strict).unwrap_err();
        assert_eq!(strict.code, 400);
        assert!(
            strict.message.contains("unknown field \"dat\"") && strict.message.contains("duplicate field \"data\""),
            "{strict}"
        );
        let (value, warnings) = read(FieldValidation::Warn).unwrap();
        assert_eq!(warnings.len(), 2);
        assert_eq!((value["kind"].as_str(), value.get("dat")), (Some("ConfigMap"), None));
        assert_eq!(read(FieldValidation::Ignore).unwrap().1, Vec::<String>::new());
        assert_eq!(BodyType::object(kind).read(BodyFormat::Json, b" ", FieldValidation::Warn).unwrap_err().code, 400);
        let other = br#"{"kind": "Secret", "apiVersion": "v1"}"#;
        assert_eq!(BodyType::object(kind).read(BodyFormat::Json, other, FieldValidation::Warn).unwrap_err().code, 400);
    }
}
