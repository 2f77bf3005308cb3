//! The HorizontalPodAutoscaler controller. It polls, because metrics cannot be watched.

use std::{collections::HashMap, sync::Arc};

use api::meta::{quantity::Quantity, selector::Selector, time};
use client::{Client, Key, NotSynced, object, request::with_query};
use http::Method;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricIdentifier, MetricSpec};
use parking_lot::Mutex;
use serde_json::Value;
use shared::views::pod::Pod;

use crate::{
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching},
        mappers::all_keys,
        plan::{Plan, Resource},
        runner::{Controller, ReconcileError, Triggers},
        scale::{ScaleLookup, get_scale, versions_of},
        workqueue::WorkItem,
    },
    hpa::{self, History, Input, MetricWindow, PodUsage, Target},
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    // Trigger only on spec changes, not on status updates.
    let triggers = Triggers::new().on(&caches.autoscalers, "the autoscaler changed", |change| {
        let spec_of = |autoscaler: &Option<Arc<HorizontalPodAutoscaler>>| {
            autoscaler.as_ref().map(|autoscaler| autoscaler.spec.clone())
        };
        if spec_of(&change.old) == spec_of(&change.new) { Vec::new() } else { vec![change.key.clone()] }
    });
    let client = builder.executor.client.clone();
    builder.run(
        Arc::new(HpaController { client, caches, histories: Mutex::default(), selectors: Mutex::default() }),
        triggers,
    );
}

struct HpaController {
    client: Client,
    caches: Caches,
    histories: Mutex<HashMap<Key, History>>,
    /// The pod selector of each HPA's target.
    selectors: Mutex<HashMap<Key, Selector>>,
}

impl Controller for HpaController {
    const NAME: &'static str = "horizontal-pod-autoscaler";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.autoscalers)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let take_history = || self.histories.lock().remove(&item.key);
        let Some(autoscaler) = self.caches.autoscalers.read()?.by_key(&item.key) else {
            drop(take_history());
            self.selectors.lock().remove(&item.key);
            return Ok(Plan::nothing());
        };
        let namespace = &item.key.namespace;
        let (target, target_selector) = match self.target(&autoscaler).await? {
            Ok((target, selector)) => (Ok(target), selector),
            Err(message) => (Err(message), None),
        };
        let has_selector = target_selector.is_some();
        let selector = target_selector.unwrap_or(Selector::nothing());
        let pods = matching(self.caches.pods.read()?, namespace, &selector);
        let overlap = self.find_overlap(&item.key, &selector, &pods).map(|message| ("AmbiguousSelector", message));
        let selector_error = match has_selector {
            true => overlap,
            false => Some(("InvalidSelector", "the HPA target's scale is missing a selector".to_owned())),
        };
        let metrics = autoscaler.spec.metrics.as_deref().unwrap_or_default();
        let is_idle = target.as_ref().is_ok_and(|target| target.replicas == 0) && hpa::stays_at_zero(&autoscaler);
        let metrics = if has_selector && !is_idle { metrics } else { &[] };
        let needs_usage = metrics.iter().any(|metric| metric.resource.is_some() || metric.container_resource.is_some());
        let resource_usage =
            if needs_usage { self.fetch_usage(namespace, &selector).await } else { Ok(HashMap::new()) };
        let mut custom_metrics = Vec::new();
        for metric in metrics {
            custom_metrics.push(match self.metric_path(namespace, metric, &selector) {
                Some((group, path)) => Some(self.fetch_metric(group, &path).await),
                None => None,
            });
        }
        // Fetching metrics takes time, so read the scale again.
        let target = match target {
            Ok(_) if !metrics.is_empty() => self.target(&autoscaler).await?.map(|(target, _)| target),
            unchanged => unchanged,
        };
        let mut history = take_history().unwrap_or_default();
        let input =
            Input { hpa: &autoscaler, target, pods: &pods, selector_error, usage: resource_usage, custom_metrics, now };
        let plan = hpa::plan(&input, &mut history);
        self.histories.lock().insert(item.key.clone(), history);
        Ok(plan)
    }
}

impl HpaController {
    /// Returns the scale target and its pod selector. The outer error is a failed request, which is retried; the inner
    /// one says why the target cannot be scaled, and goes into the HPA's status.
    async fn target(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
    ) -> client::Result<Result<(Target, Option<Selector>), String>> {
        let target_ref = &autoscaler.spec.scale_target_ref;
        let version = target_ref.api_version.as_deref().unwrap_or("v1");
        let catalog = self.caches.catalog().borrow().clone();
        let (resource, response) = match get_scale(
            &self.client,
            &catalog,
            object::namespace(autoscaler),
            version,
            &target_ref.kind,
            &target_ref.name,
        )
        .await?
        {
            ScaleLookup::Found { target, scale } => (target, scale),
            ScaleLookup::NotFound(Resource { group, plural, .. }) => {
                let dot = if group.is_empty() { "" } else { "." };
                return Ok(Err(format!("{plural}{dot}{group} {:?} not found", target_ref.name)));
            }
            ScaleLookup::ClusterScoped => {
                let kind = &target_ref.kind;
                return Ok(Err(format!("kind {kind:?} is cluster-scoped: the target must be in the HPA's namespace")));
            }
            ScaleLookup::NotScalable => {
                let kind = &target_ref.kind;
                return Ok(Err(format!("kind {kind:?} in {version:?} does not exist or has no scale subresource")));
            }
        };
        let replicas = response["spec"]["replicas"].as_i64().and_then(|count| i32::try_from(count).ok()).unwrap_or(0);
        let selector = Selector::parse(response["status"]["selector"].as_str().unwrap_or_default());
        let resource_version = response["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
        let target = Target { resource, resource_version, replicas };
        Ok(Ok((target, selector.ok().filter(|selector| !selector.is_everything()))))
    }

    /// Records this HPA's selector. Returns an error message if another HPA also selects some of these pods.
    fn find_overlap(&self, key: &Key, selector: &Selector, pods: &[Arc<Pod>]) -> Option<String> {
        let mut selectors = self.selectors.lock();
        selectors.insert(key.clone(), selector.clone());
        let selects_any = |selector: &Selector| pods.iter().any(|pod| selector.matches(pod.metadata.labels.as_ref()));
        let namespace_peers = selectors.iter().filter(|(other, _)| other.namespace == key.namespace && *other != key);
        let other = namespace_peers.filter(|(_, selector)| selects_any(selector)).map(|(other, _)| other).min()?;
        // `{name namespace}` is how Kubernetes prints an HPA key in this message.
        let [this_hpa, other] = [key, other].map(|key| format!("{{{} {}}}", key.name, key.namespace));
        Some(format!("pods by selector {selector} are controlled by more than one HPA (e.g. [{this_hpa} {other}])"))
    }

    /// Returns the API group of a custom or external metric, and its path after the version.
    fn metric_path(
        &self,
        namespace: &str,
        metric: &MetricSpec,
        pod_selector: &Selector,
    ) -> Option<(&'static str, String)> {
        const CUSTOM_METRICS_GROUP: &str = "custom.metrics.k8s.io";
        let metric_selector = |metric: &MetricIdentifier| {
            metric.selector.as_ref().map(|selector| Selector::from_typed(selector).to_string()).unwrap_or_default()
        };
        if let Some(source) = &metric.external {
            let path = format!("namespaces/{namespace}/{}", source.metric.name);
            return Some((
                "external.metrics.k8s.io",
                with_query(path, &[("labelSelector", metric_selector(&source.metric))]),
            ));
        }
        if let Some(source) = &metric.pods {
            let path = format!("namespaces/{namespace}/pods/*/{}", source.metric.name);
            let query =
                [("labelSelector", pod_selector.to_string()), ("metricLabelSelector", metric_selector(&source.metric))];
            return Some((CUSTOM_METRICS_GROUP, with_query(path, &query)));
        }
        let source = metric.object.as_ref()?;
        let (described, name) = (&source.described_object, &source.metric.name);
        let catalog = self.caches.catalog().borrow().clone();
        let kind = versions_of(&catalog, described.api_version.as_deref().unwrap_or("v1"), &described.kind).pop();
        let resource = kind.map_or_else(|| format!("{}s", described.kind.to_lowercase()), |kind| kind.resource());
        let path = match &*resource {
            // An HPA may read only the metrics of its own namespace, whatever name it gives.
            "namespaces" => format!("namespaces/{namespace}/metrics/{name}"),
            _ => format!("namespaces/{namespace}/{resource}/{}/{name}", described.name),
        };
        Some((CUSTOM_METRICS_GROUP, with_query(path, &[("metricLabelSelector", metric_selector(&source.metric))])))
    }

    /// Fetches metric values in thousandths, each with the name of the described object.
    async fn fetch_metric(&self, group: &str, path: &str) -> Result<Vec<(String, f64)>, String> {
        let mut response: client::Result<Value> = Ok(Value::Null);
        for version in ["v1beta2", "v1beta1"] {
            response = self.client.call(Method::GET, format!("/apis/{group}/{version}/{path}"), None).await;
            if !response.as_ref().is_err_and(client::Error::is_not_found) {
                break;
            }
        }
        let list = response.map_err(|error| format!("unable to get metrics of {group}: {error}"))?;
        let items = list["items"].as_array().into_iter().flatten();
        let parse_item = |item: &Value| {
            let value: Quantity = item["value"].as_str()?.parse().ok()?;
            let object = item["describedObject"]["name"].as_str().unwrap_or_default();
            Some((object.to_owned(), value.milli() as f64))
        };
        let values: Vec<(String, f64)> = items.filter_map(parse_item).collect();
        if values.is_empty() { Err(format!("no metrics returned from {group}")) } else { Ok(values) }
    }

    /// Fetches container usage by pod.
    async fn fetch_usage(&self, namespace: &str, selector: &Selector) -> Result<HashMap<String, PodUsage>, String> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods");
        let path = with_query(path, &[("labelSelector", selector.to_string())]);
        let list: Value = self
            .client
            .call(Method::GET, path, None)
            .await
            .map_err(|error| format!("unable to get metrics for resource: {error}"))?;
        let amount = |usage: &Value, key: &str| -> Quantity {
            usage[key].as_str().and_then(|text| text.parse().ok()).unwrap_or(Quantity::ZERO)
        };
        let items = list["items"].as_array().into_iter().flatten();
        let pods = items.filter_map(|pod| {
            let containers = pod["containers"].as_array()?.iter().filter_map(|container| {
                let usage = &container["usage"];
                let resource_usage = (amount(usage, "cpu").milli() as f64, amount(usage, "memory").units() as f64);
                Some((container["name"].as_str()?.to_owned(), resource_usage))
            });
            let resource_usage = PodUsage { containers: containers.collect(), window: window(pod) };
            Some((pod["metadata"]["name"].as_str()?.to_owned(), resource_usage))
        });
        Ok(pods.collect())
    }
}

fn window(sample: &Value) -> Option<MetricWindow> {
    let end: Timestamp = sample["timestamp"].as_str()?.parse().ok()?;
    let length = SignedDuration::from_nanos(time::duration(sample["window"].as_str()?)?);
    Some(MetricWindow { start: end.checked_sub(length).ok()?, length })
}
