//! CRD conversion webhooks. Metadata-only requests skip conversion, so garbage collection and namespace deletion work
//! without the webhook.

use std::{sync::Arc, time::Duration};

use api::{
    json::{items, str_field},
    meta,
};
use kinds::{
    kind::Kind,
    status::{Reason, Status},
};
use serde::Deserialize;
use serde_json::{Value, json};
use store::{Batch, Event, KeyValue};

use crate::{
    egress::{Egress, webhook},
    request::negotiation::Shape,
    response::View,
    storage, util,
};

/// As in kube-apiserver.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a response in this form needs webhook conversion. One with metadata only does not.
pub fn is_needed(view: &View) -> bool {
    view.kind.converter.is_some() && matches!(view.form.shape, Shape::Object | Shape::Table(_))
}

/// Converts stored objects to the view's version.
pub async fn convert_stored(
    egress: &Egress,
    view: &View,
    mut entries: Vec<Arc<KeyValue>>,
) -> Result<Vec<Arc<KeyValue>>, Status> {
    if !is_needed(view) {
        return Ok(entries);
    }
    let api_version = view.kind.api_version();
    let needs_conversion = |(_, kv): &(usize, &Arc<KeyValue>)| stored_api_version(&kv.value) != api_version;
    let (indexes, objects): (Vec<usize>, Vec<Result<Value, _>>) = entries
        .iter()
        .enumerate()
        .filter(needs_conversion)
        .map(|(index, kv)| (index, storage::codec::decode(&kv.value, kv.mod_revision)))
        .unzip();
    let objects = objects.into_iter().collect::<Result<_, _>>().map_err(Status::internal)?;
    for (index, object) in indexes.into_iter().zip(convert_objects(egress, &view.kind, &api_version, objects).await?) {
        let kv = KeyValue { value: storage::codec::encode(&object), ..(*entries[index]).clone() };
        entries[index] = Arc::new(kv);
    }
    Ok(entries)
}

/// Converts a batch of watch events to the view's version.
pub async fn convert_batch(egress: &Egress, view: &View, batch: &Batch) -> Result<Batch, Status> {
    let versions = batch.events.iter().flat_map(|event| [Some(&event.kv), event.previous.as_ref()]);
    let decrypted = versions
        .flatten()
        .map(|kv| Ok(egress.storage.store.decrypt_cached(kv)?.into_owned()))
        .collect::<Result<Vec<_>, Status>>()?;
    let mut converted = convert_stored(egress, view, decrypted).await?.into_iter();
    let mut next = |kv: &Arc<KeyValue>| converted.next().unwrap_or_else(|| kv.clone());
    let event = |event: &Event| Event {
        kind: event.kind,
        kv: next(&event.kv),
        previous: event.previous.as_ref().map(&mut next),
    };
    Ok(Batch { revision: batch.revision, events: batch.events.iter().map(event).collect() })
}

/// The `apiVersion` of a stored object.
fn stored_api_version(value: &[u8]) -> String {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Object {
        #[serde(default)]
        api_version: String,
    }
    serde_json::from_slice::<Object>(value).unwrap_or_default().api_version
}

/// Converts objects to `api_version`.
pub async fn convert_objects(
    egress: &Egress,
    kind: &Kind,
    api_version: &str,
    objects: Vec<Value>,
) -> Result<Vec<Value>, Status> {
    let Some(converter) = kind.converter.as_ref().filter(|_| !objects.is_empty()) else { return Ok(objects) };
    let uid = util::random::uid();
    let review = json!({
        "apiVersion": format!("apiextensions.k8s.io/{}", converter.review_version), "kind": "ConversionReview",
        "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": objects}});
    let reply = webhook::call(egress, &converter.client_config, &review, CONVERSION_TIMEOUT).await;
    let converted = reply.and_then(|reply| parse_response(&reply["response"], &uid, api_version, &objects));
    converted.map_err(|error| {
        let gvk = format!("{}, Kind={}", kind.api_version(), kind.kind);
        Status::new(Reason::InternalError, format!("conversion webhook for {gvk} failed: {error}"))
    })
}

/// Validates a ConversionReview response. Of the metadata, only changes to labels and annotations are kept.
pub fn parse_response(
    response: &Value,
    uid: &str,
    api_version: &str,
    originals: &[Value],
) -> Result<Vec<Value>, String> {
    if str_field(response, "uid") != uid {
        return Err(format!("expected response.uid={uid:?}, got {:?}", str_field(response, "uid")));
    }
    if str_field(&response["result"], "status") != "Success" {
        return Err(match str_field(&response["result"], "message") {
            "" => "no reason given".to_owned(),
            message => message.to_owned(),
        });
    }
    let converted = items(response, "convertedObjects");
    if converted.len() != originals.len() {
        return Err(format!("expected {} converted objects, got {}", originals.len(), converted.len()));
    }
    let check = |(index, (new, old)): (usize, (&Value, &Value))| {
        for (key, expected) in [("apiVersion", api_version), ("kind", str_field(old, "kind"))] {
            if str_field(new, key) != expected {
                return Err(format!(
                    "invalid {key} at index {index}: expected {expected:?}, got {:?}",
                    str_field(new, key)
                ));
            }
        }
        let mut object = new.clone();
        object["metadata"] = old["metadata"].clone();
        for key in ["labels", "annotations"] {
            match new["metadata"].get(key).filter(|value| !value.is_null()) {
                Some(value) => meta::set(&mut object, key, value.clone()),
                None => meta::unset(&mut object, key),
            }
        }
        Ok(object)
    };
    converted.iter().zip(originals).enumerate().map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_conversion_response() {
        let originals =
            [json!({"apiVersion": "g/v1", "kind": "K", "metadata": {"name": "a", "labels": {"x": "1"}}, "old": 1})];
        let reply = |status: &str, converted: Value| json!({"uid": "u", "result": {"status": status, "message": "no"}, "convertedObjects": converted});
        let new =
            json!({"apiVersion": "g/v2", "kind": "K", "metadata": {"name": "b", "annotations": {"y": "2"}}, "new": 1});
        let result = parse_response(&reply("Success", json!([new])), "u", "g/v2", &originals).unwrap();
        let metadata = json!({"name": "a", "annotations": {"y": "2"}});
        assert_eq!(result, [json!({"apiVersion": "g/v2", "kind": "K", "metadata": metadata, "new": 1})]);
        for (reply, uid, expected) in [
            (reply("Success", json!([new])), "v", "expected response.uid"),
            (reply("Failure", json!([new])), "u", "no"),
            (reply("Success", json!([])), "u", "expected 1 converted objects, got 0"),
            (reply("Success", json!([originals[0]])), "u", "invalid apiVersion at index 0"),
        ] {
            let error = parse_response(&reply, uid, "g/v2", &originals).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
