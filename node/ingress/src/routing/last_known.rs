//! The objects that the routing table was last built from, saved for a start without an API server. Services,
//! EndpointSlices and Namespaces are not among them: [`shared::last_known`] preloads their shared caches.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use api::{meta, net::gateway::Objects};
use client::state_file::StateFile;
use k8s_openapi::api::{
    core::v1::Pod,
    networking::v1::{Ingress, IngressClass},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shared::ingress_proxy::STATE_FILE;
use tokio::{sync::watch, time::sleep};
use utils::KeyFile;

use crate::{
    access::secrets::{SecretData, SecretRef},
    listener::sni::KeyPair,
    routing::table::NamespacedName,
};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub ingresses: Vec<Arc<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    /// By plural resource name, such as `httproutes`.
    pub gateway_objects: Option<BTreeMap<String, Vec<Arc<Value>>>>,
    /// The same for Traefik's Middlewares.
    #[serde(default)]
    pub middlewares: Option<BTreeMap<String, Vec<Arc<Value>>>>,
    /// The same for ReferenceGrants, which also apply without a Gateway.
    #[serde(default)]
    pub grants: Option<BTreeMap<String, Vec<Arc<Value>>>>,
    /// The host ports of this node's pods.
    #[serde(default)]
    pub host_port_pods: Vec<Pod>,
    /// By Secret.
    pub key_pairs: Vec<(NamespacedName, Arc<KeyPair>)>,
    /// The CA bundle of each BackendTLSPolicy; `None` if the policy uses the system roots.
    pub ca_bundles: Vec<(NamespacedName, Option<String>)>,
    #[serde(default)]
    pub auth_secrets: Vec<(SecretRef, Arc<SecretData>)>,
}

pub struct LastKnown {
    file: StateFile,
    /// `None` until an API server has answered.
    latest: watch::Sender<Option<Arc<State>>>,
}

impl LastKnown {
    pub fn new(data_dir: &Path) -> LastKnown {
        LastKnown {
            file: StateFile::in_key_dir(KeyFile::of_node(data_dir, STATE_FILE)),
            latest: watch::Sender::new(None),
        }
    }

    pub async fn load(&self) -> Option<State> {
        self.file.load().await
    }

    pub fn update(&self, state: State) {
        self.latest.send_replace(Some(Arc::new(state)));
    }

    /// Writes updates to the file until dropped.
    pub async fn run(&self) {
        let mut updates = self.latest.subscribe();
        updates.mark_changed();
        while updates.changed().await.is_ok() {
            let state = updates.borrow_and_update().clone();
            if let Some(state) = state {
                // `save` returns how long to wait before the next write.
                sleep(self.file.save(state).await).await;
            }
        }
    }

    /// Writes the latest update now.
    pub async fn flush(&self) {
        let state = self.latest.borrow().clone();
        if let Some(state) = state {
            self.file.save(state).await;
        }
    }
}

pub fn to_lists(objects: &Objects) -> BTreeMap<String, Vec<Arc<Value>>> {
    objects.iter().map(|(resource, all)| (resource.clone(), all.values().cloned().collect())).collect()
}

pub fn from_lists(lists: BTreeMap<String, Vec<Arc<Value>>>) -> Objects {
    let keyed = |object: Arc<Value>| ((meta::namespace(&object).to_owned(), meta::name(&object).to_owned()), object);
    lists.into_iter().map(|(resource, all)| (resource, all.into_iter().map(keyed).collect())).collect()
}
