//! Decodes typed objects so that one malformed object does not fail a whole list or watch.
//!
//! The first attempt is a plain decode. If it fails, nulls and missing fields are normalized to what they mean in the
//! API and the decode is retried. An object that still fails is reported by name and skipped.

use api::{
    json::str_field,
    schema::{self, Message},
};
use codec::managed_fields::{self, StrippedObject};
use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value;

use crate::{
    object::{Key, Object, parse_revision},
    partial_metadata,
    type_info::{Cached, IdentityRef},
};

/// An object that cannot be decoded into its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecodable {
    pub key: Key,
    pub uid: String,
    pub revision: u64,
    /// The decoder's error message.
    pub reason: String,
}

/// Identifies one version of an object. Available even for malformed objects and for `Cached` types that keep only
/// some of an object's fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectIdentity {
    pub key: Key,
    pub uid: String,
    pub revision: u64,
    pub is_deleting: bool,
}

impl ObjectIdentity {
    pub fn of(object: &impl Object) -> ObjectIdentity {
        let IdentityRef { namespace, name, uid, revision, is_deleting } = object.identity();
        ObjectIdentity { key: Key::new(namespace, name), uid: uid.to_owned(), revision, is_deleting }
    }

    pub fn as_identity_ref(&self) -> IdentityRef<'_> {
        let ObjectIdentity { key: Key { namespace, name }, uid, revision, is_deleting } = self;
        IdentityRef { namespace, name, uid, revision: *revision, is_deleting: *is_deleting }
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<ObjectIdentity> {
        let metadata = partial_metadata::decode_metadata(bytes).ok().filter(|metadata| !metadata.name.is_empty())?;
        let revision = parse_revision(Some(&metadata.resource_version));
        let is_deleting = metadata.deletion_timestamp.is_some();
        Some(ObjectIdentity {
            key: Key::new(&metadata.namespace, &metadata.name),
            uid: metadata.uid,
            revision,
            is_deleting,
        })
    }
}

/// Decodes one object, or returns its identity and the reason for the failure.
pub(crate) fn object<K: Object>(bytes: &[u8]) -> Result<K, Undecodable> {
    let error = match without_managed_fields(bytes) {
        Ok(object) => return Ok(object),
        Err(error) => error,
    };
    let normalized = normalize(bytes, |_| schema::by_kind(K::API_VERSION, K::KIND).map(|m| &**m));
    let error = match normalized.map(|bytes| without_managed_fields(&bytes)) {
        Some(Ok(object)) => return Ok(object),
        Some(Err(error)) => error,
        None => error,
    };
    let identity = ObjectIdentity::read(bytes).unwrap_or_default();
    let reason =
        if is_secret(K::API_VERSION, K::KIND) { INVALID_SECRET.to_owned() } else { message_without_position(&error) };
    Err(Undecodable { key: identity.key, uid: identity.uid, revision: identity.revision, reason })
}

/// Replaces the decoder's message for a Secret, because that quotes the value.
const INVALID_SECRET: &str = "a field has the wrong type, or a value under data is not base64";

fn is_secret(api_version: &str, kind: &str) -> bool {
    api_version == "v1" && matches!(kind, "Secret" | "SecretList")
}

/// Replaces the decoding error if the response is a Secret, because the error may quote its values.
fn redacted(bytes: &[u8], error: serde_json::Error) -> serde_json::Error {
    let object: Value = serde_json::from_slice(bytes).unwrap_or_default();
    match is_secret(str_field(&object, "apiVersion"), str_field(&object, "kind")) {
        true => serde_json::Error::custom(INVALID_SECRET),
        false => error,
    }
}

/// Decodes an object without `managedFields`, which no component reads and which doubles its size.
fn without_managed_fields<K: Object>(bytes: &[u8]) -> Result<K, serde_json::Error> {
    let stripped = managed_fields::strip_managed_fields(bytes)
        .map(|StrippedObject { head, metadata, rest }| [head, metadata[0], metadata[1], rest].concat());
    let mut object: K = serde_json::from_slice(stripped.as_deref().unwrap_or(bytes))?;
    object.meta_mut().managed_fields = None;
    Ok(object)
}

/// Decodes a response body: an object that states its own kind, or any other JSON.
pub(crate) fn response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_json::Error> {
    let decoded = serde_json::from_slice(bytes).or_else(|error| {
        let kind_of =
            |object: &Value| schema::by_kind(object["apiVersion"].as_str()?, object["kind"].as_str()?).map(|m| &**m);
        let normalized = normalize(bytes, kind_of).ok_or(error)?;
        serde_json::from_slice(&normalized)
    });
    decoded.map_err(|error| redacted(bytes, error))
}

/// Normalizes nulls and missing fields by the object's schema. Returns bytes, because decoding from a `Value` would
/// compile every kind's decoder a second time.
fn normalize(bytes: &[u8], message: impl FnOnce(&Value) -> Option<&'static Message>) -> Option<Vec<u8>> {
    let mut value: Value = serde_json::from_slice(bytes).ok()?;
    schema::normalize_nulls(message(&value)?, &mut value);
    serde_json::to_vec(&value).ok()
}

/// Returns the message without line and column, which would refer to the normalized JSON.
fn message_without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.split(" at line ").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{Pod, PodTemplate, Secret, Service};

    use super::*;

    #[test]
    fn normalizes_null_and_missing_fields() {
        let service = br#"{"metadata":{"name":"a"},"status":{"conditions":[{"type":"A","status":"True","lastTransitionTime":null}]}}"#;
        let service: Service = object(service).expect("a service");
        let conditions = service.status.and_then(|s| s.conditions).expect("conditions");
        assert_eq!(conditions[0].last_transition_time.0.to_string(), schema::ZERO_TIME);
        let decoded: Service =
            response(br#"{"apiVersion":"v1","kind":"Service","status":{"conditions":[{"type":"A"}]}}"#)
                .expect("a service");
        assert_eq!(decoded.status.and_then(|s| s.conditions).expect("conditions").len(), 1);
    }

    #[test]
    fn strips_managed_fields() {
        // Users control these names and the contents of the template.
        for owner in [r#"{"manager":"m"}"#, r#"{"manager":"}]}"}"#, r#"{"subresource":"x\\"}"#] {
            let rest = r#""template":{"spec":{"containers":[{"name":"c"}]},"name":"other","uid":"other"}"#;
            let text = format!(r#"{{"metadata":{{"managedFields":[{owner}],"name":"a","uid":"u"}},{rest}}}"#);
            let metadata = object::<PodTemplate>(text.as_bytes()).expect(owner).metadata;
            assert_eq!((metadata.name.as_deref(), metadata.managed_fields), (Some("a"), None), "{owner}");
            let identity = ObjectIdentity::read(text.as_bytes()).expect(owner);
            assert_eq!((identity.key, &*identity.uid), (Key::new("", "a"), "u"), "{owner}");
        }
    }

    #[test]
    fn decode_errors_omit_secret_values() {
        for field in [r#""data":{"a":"hunter2!"}"#, r#""data":"hunter2""#, r#""stringData":{"a":4711}"#] {
            let secret = format!(r#"{{"apiVersion":"v1","kind":"Secret","metadata":{{"name":"s"}},{field}}}"#);
            let reported = object::<Secret>(secret.as_bytes()).expect_err(field).reason;
            let returned = response::<Secret>(secret.as_bytes()).expect_err(field).to_string();
            for text in [reported, returned] {
                assert!(!text.contains("hunter2") && !text.contains("4711"), "{text}");
            }
        }
    }

    #[test]
    fn undecodable_object_is_identified() {
        let pod =
            br#"{"metadata":{"namespace":"x","name":"p","uid":"u","resourceVersion":"7"},"spec":{"priority":"high"}}"#;
        let error = object::<Pod>(pod).expect_err("invalid pod");
        assert_eq!((error.key.to_string().as_str(), error.uid.as_str(), error.revision), ("x/p", "u", 7));
        assert_eq!(error.reason, "invalid type: string \"high\", expected i32");
    }
}
