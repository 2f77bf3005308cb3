//! A typical kube-rs controller, and a client that exercises it. Each shop (a ConfigMap) owns a Deployment, and has a
//! finalizer that holds its deletion until the controller has recorded a `Closed` event. `KUBECONFIG` selects the
//! cluster.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, Pod},
    events::v1::Event as EventObject,
};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{AttachParams, DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams},
    runtime::{
        controller::{Action, Controller},
        events::{Event, EventType, Recorder, Reporter},
        finalizer::{Event as FinalizerEvent, finalizer},
        wait::{await_condition, conditions},
        watcher,
    },
};
use serde_json::json;
use tokio::{io::AsyncReadExt, time::timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct ReconcileError(String);

impl std::fmt::Display for ReconcileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ReconcileError {}

fn reconcile_error(error: impl std::fmt::Display) -> ReconcileError {
    ReconcileError(error.to_string())
}

/// The context of each reconciliation.
struct ReconcileContext {
    client: Client,
    recorder: Recorder,
}

/// Applies a shop's Deployment, or finalizes a deleted shop.
async fn reconcile(shop: Arc<ConfigMap>, context: Arc<ReconcileContext>) -> Result<Action, ReconcileError> {
    let shops: Api<ConfigMap> = Api::default_namespaced(context.client.clone());
    let finalized = finalizer(&shops, "shops.example.com/closing", shop, |event| async {
        match event {
            FinalizerEvent::Apply(shop) => {
                let deployments: Api<Deployment> = Api::default_namespaced(context.client.clone());
                let name = shop.name_any();
                let config = json!({
                    "apiVersion": "apps/v1", "kind": "Deployment",
                    "metadata": {"name": name, "ownerReferences": [shop.controller_owner_ref(&())]},
                    "spec": {"selector": {"matchLabels": {"shop": name}}, "template": {
                        "metadata": {"labels": {"shop": name}},
                        "spec": {"terminationGracePeriodSeconds": 0, "containers": [{"name": "till", "image": "busybox",
                            "command": ["sh", "-c", "echo open; exec sleep 3600"]}]}}}});
                let params = PatchParams::apply("shops");
                deployments.patch(&name, &params, &Patch::Apply(config)).await.map_err(reconcile_error)?;
            }
            FinalizerEvent::Cleanup(shop) => {
                let event = Event {
                    type_: EventType::Normal,
                    reason: "Closed".into(),
                    note: None,
                    action: "Close".into(),
                    secondary: None,
                };
                context.recorder.publish(&event, &shop.object_ref(&())).await.map_err(reconcile_error)?;
            }
        }
        Ok(Action::await_change())
    });
    finalized.await.map_err(|error: kube::runtime::finalizer::Error<ReconcileError>| reconcile_error(error))
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::try_default().await?;
    let shops: Api<ConfigMap> = Api::default_namespaced(client.clone());
    let deployments: Api<Deployment> = Api::default_namespaced(client.clone());
    let recorder = Recorder::new(client.clone(), Reporter { controller: "shops".into(), instance: None });
    let context = Arc::new(ReconcileContext { client: client.clone(), recorder });
    let controller = Controller::new(shops.clone(), watcher::Config::default().labels("shop=yes"))
        .owns(deployments.clone(), watcher::Config::default())
        .run(reconcile, |_, _, _| Action::requeue(Duration::from_millis(100)), context);
    tokio::spawn(controller.for_each(async |result| {
        if let Err(error) = result {
            eprintln!("{error}: {error:?}");
        }
    }));
    timeout(TIMEOUT, exercise_controller(client, shops, deployments)).await?
}

async fn exercise_controller(client: Client, shops: Api<ConfigMap>, deployments: Api<Deployment>) -> Result<()> {
    let shop: ConfigMap = serde_json::from_value(json!({"metadata": {"name": "corner", "labels": {"shop": "yes"}}}))?;
    let shop = shops.create(&PostParams::default(), &shop).await?;
    await_condition(deployments.clone(), "corner", conditions::is_deployment_completed()).await?;
    println!("opened");

    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    let pod = pods.list(&ListParams::default().labels("shop=corner")).await?.items.pop().context("a pod")?.name_any();
    let log = pods.logs(&pod, &LogParams::default()).await?;
    ensure!(log == "open\n", "{log:?}");
    let mut process = pods.exec(&pod, ["sh", "-c", "echo $((6 * 7)); exit 3"], &AttachParams::default()).await?;
    let (mut stdout, status) = (String::new(), process.take_status().context("a status")?);
    process.stdout().context("an output")?.read_to_string(&mut stdout).await?;
    let status = status.await.context("an exit status")?;
    ensure!(stdout == "42\n" && status.reason.as_deref() == Some("NonZeroExitCode"), "{stdout:?} {status:?}");
    println!("served");

    // The controller re-creates a deleted Deployment.
    deployments.delete("corner", &DeleteParams::default()).await?;
    await_condition(deployments.clone(), "corner", conditions::is_deployment_completed()).await?;
    println!("opened again");

    let [shop_uid, deployment_uid] =
        [shop.uid(), deployments.get("corner").await?.uid()].map(Option::unwrap_or_default);
    shops.delete("corner", &DeleteParams::default()).await?;
    await_condition(shops, "corner", conditions::is_deleted(&shop_uid)).await?;
    await_condition(deployments.clone(), "corner", conditions::is_deleted(&deployment_uid)).await?;
    let events: Api<EventObject> = Api::default_namespaced(client);
    let closed_events: Vec<EventObject> = events.list(&ListParams::default().fields("reason=Closed")).await?.items;
    ensure!(closed_events.len() == 1, "{closed_events:?}");
    let watch_events =
        watcher::watcher(deployments, watcher::Config::default()).take(1).try_collect::<Vec<_>>().await?;
    ensure!(watch_events.len() == 1, "the watch delivered no event");
    println!("closed");
    Ok(())
}
