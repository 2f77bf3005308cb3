//! Records the events about the machine of a server that has no Node, on the namespace `kube-system`.

use std::net::IpAddr;

use client::{
    Client,
    events::{EventNote, Recorder},
};
use k8s_openapi::api::core::v1::ObjectReference;

pub async fn record(client: Client, address: IpAddr, notes: Vec<EventNote>) {
    let regarding = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Namespace".to_owned()),
        name: Some("kube-system".to_owned()),
        ..ObjectReference::default()
    };
    let (recorder, write) = Recorder::new(client, None);
    for note in notes {
        let message = format!("On server {address}, {}", note.message);
        recorder.record("minik8s-server", regarding.clone(), EventNote { message, ..note });
    }
    // The writer ends once its queue is closed and empty.
    drop(recorder);
    write.await;
}
