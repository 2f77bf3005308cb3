//! Polls what the volumes of all pods were built from, and wakes only the workers whose volumes are out of date.
//!
//! Each ConfigMap and Secret is fetched once, however many pods refer to it.

use std::{collections::HashMap, sync::Arc};

use client::{Client, Object};
use futures_util::{StreamExt, stream::FuturesUnordered};
use jiff::Timestamp;

use super::{
    inputs::saves_same_services,
    references::{CachedCredentials, get_content},
    worker::Signals,
};
use crate::{context::Context, podenv::env::Sources};

/// Hides the latency of a distant server, without a burst of requests.
const MAX_PARALLEL_REQUESTS: usize = 8;

/// What a pod's volumes were last built from.
pub struct PolledSources {
    pub namespace: String,
    pub sources: Arc<Sources>,
    pub credentials: CachedCredentials,
}

struct PolledPod {
    last: Arc<PolledSources>,
    signals: Arc<Signals>,
}

/// Makes one pass over the pods of these workers.
pub async fn poll(context: Arc<Context>, workers: Vec<Arc<Signals>>, now: Timestamp) {
    let services = context.services.list();
    let signing_key = context.signing_key.borrow().clone();
    let mut pods = Vec::new();
    for signals in workers {
        let Some(last) = signals.polled_sources.lock().clone() else { continue };
        // A refresh also saves the Services, for container restarts without an API server.
        let has_same_services = saves_same_services(&last.sources.services, &services, &last.namespace);
        let credentials = &last.credentials;
        if has_same_services && credentials.has_fresh_tokens(now) && credentials.is_of_key(signing_key.as_deref()) {
            pods.push(PolledPod { last, signals });
        } else {
            signals.request_refresh();
        }
    }
    tokio::join!(
        poll_objects(&context.client, &pods, |sources| &sources.config_maps),
        poll_objects(&context.client, &pods, |sources| &sources.secrets),
    );
}

type ObjectsByName<K> = HashMap<String, Option<Arc<K>>>;

async fn poll_objects<K: Object + PartialEq>(
    client: &Client,
    pods: &[PolledPod],
    objects: fn(&Sources) -> &ObjectsByName<K>,
) {
    let mut users: HashMap<(&str, &str), Vec<&PolledPod>> = HashMap::new();
    for pod in pods {
        for name in objects(&pod.last.sources).keys() {
            users.entry((&pod.last.namespace, name)).or_default().push(pod);
        }
    }
    let mut requests = FuturesUnordered::new();
    for ((namespace, name), users) in users {
        if requests.len() == MAX_PARALLEL_REQUESTS {
            requests.next().await;
        }
        requests.push(async move {
            match get_content::<K>(client, namespace, name).await {
                Ok(current) => {
                    for pod in users {
                        if objects(&pod.last.sources).get(name) != Some(&current) {
                            pod.signals.request_refresh();
                        }
                    }
                }
                Err(error) => tracing::debug!(namespace, name, %error, "failed to poll a ConfigMap or Secret"),
            }
        });
    }
    while requests.next().await.is_some() {}
}
