//! The legacy ServiceAccount token controller, keyed by account.

use std::{collections::BTreeMap, sync::Arc};

use api::{validation::names::dns1123_subdomain, well_known::LEGACY_TOKEN_TYPE};
use client::{Client, Key, ListParams, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use tokio::sync::mpsc;

use crate::{
    framework::{
        builder::ControllerBuilder,
        plan::Plan,
        runner::{Controller, Enqueue, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    serviceaccount::token_secret,
};

/// Starts the controller. The returned channel enqueues a created or deleted account.
pub fn start(builder: &mut ControllerBuilder<'_>) -> mpsc::Sender<Enqueue> {
    let triggers = Triggers::new();
    let sender = triggers.sender();
    builder.run(Arc::new(TokenController { client: builder.executor.client.clone() }), triggers);
    sender
}

/// Does not cache Secrets, so Secrets that cannot be listed block no other controller.
struct TokenController {
    client: Client,
}

impl Controller for TokenController {
    const NAME: &'static str = "tokens-controller";
    const WORKERS: usize = 4;

    /// The empty key stands for all accounts.
    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        Ok(vec![Key::default()])
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let Key { namespace, name } = &item.key;
        let token_secrets = ListParams::fields(format!("type={LEGACY_TOKEN_TYPE}"));
        let mut secrets: BTreeMap<Key, Vec<Secret>> = BTreeMap::new();
        for secret in self.client.list::<Secret>(namespace, &token_secrets).await?.items {
            let account = token_secret::account_name(&secret);
            if name.is_empty() || name == account {
                secrets.entry(Key::new(object::namespace(&secret), account)).or_default().push(secret);
            }
        }
        let mut accounts = Vec::new();
        for (key, secrets) in secrets {
            accounts.push((self.account(&key).await?, secrets));
        }
        Ok(token_secret::plan(&accounts))
    }
}

impl TokenController {
    async fn account(&self, key: &Key) -> client::Result<Option<ServiceAccount>> {
        // The name comes from an annotation, and a request with an invalid one may fail.
        if !dns1123_subdomain(&key.name).is_empty() {
            return Ok(None);
        }
        match self.client.get(&key.namespace, &key.name).await {
            Ok(account) => Ok(Some(account)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }
}
