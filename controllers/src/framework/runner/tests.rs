//! Tests of how the runner waits for caches.

use client::events::Recorder;
use k8s_openapi::api::core::v1::{Namespace, Service};
use serde_json::{from_value, json};

use super::*;
use crate::{
    framework::{caches::Caches, mappers::all_keys},
    testing::fake_server::FakeServer,
};

#[derive(Debug, PartialEq)]
enum Attempt {
    Started { failure: Option<String> },
    Read { services: usize },
}

/// Counts the Services for each namespace, and reports every attempt.
struct ServiceCounter {
    caches: Caches,
    attempts: mpsc::UnboundedSender<Attempt>,
}

impl Controller for ServiceCounter {
    const NAME: &'static str = "service-counter";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.namespaces)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let _ = self.attempts.send(Attempt::Started { failure: item.failure.clone() });
        let services = self.caches.services.read()?.len();
        let _ = self.attempts.send(Attempt::Read { services });
        Ok(Plan::nothing())
    }
}

/// Returns an executor for a cluster with one namespace and one Service, in which Services cannot be listed until
/// the test clears `undecodable_resource`.
async fn cluster_with_unlistable_services() -> (FakeServer, Executor) {
    let fake = FakeServer::default();
    fake.state().undecodable_resource = "services";
    let client = fake.client();
    let namespace: Namespace = from_value(json!({"metadata": {"name": "a"}})).expect("a namespace");
    let service: Service = from_value(json!({"metadata": {"name": "s", "namespace": "a"}})).expect("a service");
    client.create(&namespace).await.expect("created");
    client.create(&service).await.expect("created");
    let (recorder, _) = Recorder::new(client.clone(), None);
    (
        fake,
        Executor {
            caches: Caches::new(&client, tokio::sync::watch::channel(kinds::catalog::built_in().clone()).1),
            client,
            recorder,
        },
    )
}

async fn within_deadline<T>(next: impl Future<Output = Option<T>>) -> T {
    tokio::time::timeout(Duration::from_secs(20), next).await.expect("no timeout").expect("an open channel")
}

#[tokio::test]
async fn unsynced_cache_defers_reconcile_until_it_syncs() {
    let (fake, executor) = cluster_with_unlistable_services().await;
    let (sender, mut attempts) = mpsc::unbounded_channel();
    let controller = Arc::new(ServiceCounter { caches: executor.caches.clone(), attempts: sender });
    let mut tasks = JoinSet::new();
    tasks.spawn(run_controller(controller, executor, Triggers::new()));
    assert_eq!(within_deadline(attempts.recv()).await, Attempt::Started { failure: None });
    fake.state().undecodable_resource = "";
    // Exactly one more attempt follows. It is not a retry after a failure, and it sees the whole list.
    assert_eq!(within_deadline(attempts.recv()).await, Attempt::Started { failure: None });
    assert_eq!(within_deadline(attempts.recv()).await, Attempt::Read { services: 1 });
}

#[tokio::test]
async fn unsynced_cache_defers_mapper_without_losing_change() {
    let (fake, Executor { caches, .. }) = cluster_with_unlistable_services().await;
    let (sender, mut calls) = mpsc::unbounded_channel();
    let services = caches.services.clone();
    let mut triggers = Triggers::new().try_on(&caches.namespaces, "a namespace changed", move |_| {
        let _ = sender.send(());
        all_keys(&services)
    });
    within_deadline(calls.recv()).await;
    assert!(triggers.receiver.is_empty());
    fake.state().undecodable_resource = "";
    let request = within_deadline(triggers.receiver.recv()).await;
    assert!(matches!(&request, Enqueue::Key(key, _) if *key == Key::new("a", "s")), "{request:?}");
}
