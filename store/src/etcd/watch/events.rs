//! Builds watch responses: filters events, batches revisions, and fragments large ones if the client allows it.

use bytes::Bytes;
use prost::Message;

use crate::{
    Batch, EventKind, Revision,
    etcd::{
        api::Api,
        grpc::MAX_REQUEST_BYTES,
        kv::key_value,
        messages::{Event, KeyValue, WatchResponse, event::EventType},
    },
};

/// Soft limits per response. A watch that is catching up sends several.
const MAX_BATCH_EVENTS: usize = 1000;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The options of a watch.
pub struct Options {
    pub id: i64,
    pub start: Bytes,
    pub end: Bytes,
    pub includes_puts: bool,
    pub includes_deletes: bool,
    pub wants_prev_kv: bool,
    pub progress_notify: bool,
    /// Whether the client accepts a revision split over several responses.
    pub fragment: bool,
}

/// The events of complete revisions, in order.
#[derive(Default)]
pub struct Events {
    events: Vec<Event>,
    bytes: usize,
    revision: Revision,
}

impl Events {
    pub fn add(&mut self, batch: &Batch, options: &Options) {
        self.revision = batch.revision;
        for event in &batch.events {
            let (is_selected, event_type) = match event.kind {
                EventKind::Put => (options.includes_puts, EventType::Put),
                EventKind::Delete => (options.includes_deletes, EventType::Delete),
            };
            if !is_selected {
                continue;
            }
            let kv = match event.kind {
                EventKind::Put => key_value(&event.kv),
                // A delete event has only the key and the revision.
                EventKind::Delete => KeyValue {
                    key: event.kv.key.clone(),
                    mod_revision: event.kv.mod_revision as i64,
                    ..KeyValue::default()
                },
            };
            let prev_kv = event.previous.as_ref().filter(|_| options.wants_prev_kv).map(|kv| key_value(kv));
            let event = Event { r#type: event_type.into(), kv: Some(kv), prev_kv };
            self.bytes += event.encoded_len();
            self.events.push(event);
        }
    }

    pub fn is_full(&self) -> bool {
        self.events.len() >= MAX_BATCH_EVENTS || self.bytes >= MAX_BATCH_BYTES
    }

    /// Returns one response, none if all events were filtered out, or several if the client accepts fragments.
    pub fn responses(self, api: &Api, options: &Options) -> Vec<WatchResponse> {
        if self.events.is_empty() {
            return Vec::new();
        }
        let response = |events| WatchResponse {
            header: api.header(self.revision),
            watch_id: options.id,
            events,
            ..WatchResponse::default()
        };
        if !options.fragment || self.bytes < MAX_REQUEST_BYTES {
            return vec![response(self.events)];
        }
        let mut responses = vec![response(Vec::new())];
        let mut bytes = 0;
        for event in self.events {
            let size = event.encoded_len();
            if let Some(last) = responses.last_mut()
                && bytes + size >= MAX_REQUEST_BYTES
                && !last.events.is_empty()
            {
                last.fragment = true;
                responses.push(response(Vec::new()));
                bytes = 0;
            }
            bytes += size;
            if let Some(last) = responses.last_mut() {
                last.events.push(event);
            }
        }
        responses
    }
}
