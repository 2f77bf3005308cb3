//! Loads the Secrets and CA bundles that the route table references, in the background and namespace by namespace.

mod schedule;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Instant,
};

use api::cluster_api::{
    ingress_secrets::{CheckRequest, CheckResponse, MAX_SECRETS, SecretVersion},
    paths,
};
use client::{Client, RequestContent};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::Method;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::{sync::watch, time::sleep_until};

use self::schedule::Schedule;
use crate::{
    access::secrets::SecretRef,
    proxy::ProxyState,
    routing::table::{BackendTls, NamespacedName, RouteTable},
    telemetry::events::LoadErrors,
};

/// Hides most of the latency of the API server, without taking many of its seats.
const CONCURRENT_READS: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reference {
    Certificate(NamespacedName),
    Auth(SecretRef),
    BackendTls(Arc<BackendTls>),
}

/// Why a reference is not usable, or not in full.
pub struct LoadFailure {
    /// The message of its event, if it gets one.
    pub message: Option<String>,
    /// Whether some of it is in use, such as the valid lines of a password file.
    pub is_partial: bool,
}

/// What the loader has done so far.
#[derive(Default)]
pub struct Progress {
    /// The last table of which every reference has been tried, as far as the limits allow.
    pub table: Arc<RouteTable>,
    pub errors: LoadErrors,
}

pub struct Loader<'a> {
    client: &'a Client,
    proxy: &'a ProxyState,
    table: Arc<RouteTable>,
    schedule: Schedule<Reference>,
    errors: BTreeMap<Reference, String>,
    /// Whether `errors` may differ from those in the [`Progress`].
    has_new_errors: bool,
}

impl<'a> Loader<'a> {
    pub fn new(client: &'a Client, proxy: &'a ProxyState) -> Loader<'a> {
        Loader {
            client,
            proxy,
            table: Arc::default(),
            schedule: Schedule::default(),
            errors: BTreeMap::new(),
            has_new_errors: false,
        }
    }

    /// Follows the tables until their sender is dropped.
    pub async fn run(mut self, mut tables: watch::Receiver<Arc<RouteTable>>, progress: watch::Sender<Progress>) {
        loop {
            if tables.has_changed().unwrap_or(false) {
                let table = Arc::clone(&tables.borrow_and_update());
                self.set_table(table);
            }
            let has_loaded = self.load_batch(Instant::now()).await;
            let is_complete = !self.schedule.has_untried(Instant::now());
            let errors = mem::take(&mut self.has_new_errors).then(|| self.errors());
            progress.send_modify(|progress| {
                if let Some(errors) = errors {
                    progress.errors = errors;
                }
                if is_complete {
                    progress.table = Arc::clone(&self.table);
                }
            });
            if has_loaded {
                continue;
            }
            let has_new_table = tokio::select! {
                result = tables.changed() => if result.is_ok() { true } else { return },
                () = sleep_until(self.schedule.next_due(Instant::now()).into()) => false,
            };
            if has_new_table {
                tables.mark_changed();
            }
        }
    }

    pub fn set_table(&mut self, table: Arc<RouteTable>) {
        if table.has_same_secrets(&self.table) {
            self.table = table;
            return;
        }
        let certificates = table.certificates().into_iter().cloned().map(Reference::Certificate);
        let auth = table.auth_secrets.iter().cloned().map(Reference::Auth);
        let policies = table.backend_tls.values().flat_map(BTreeMap::values).cloned().map(Reference::BackendTls);
        let references: BTreeSet<Reference> = certificates.chain(auth).chain(policies).collect();
        self.errors.retain(|reference, _| references.contains(reference));
        self.has_new_errors = true;
        self.schedule.set(references.into_iter().map(|reference| (reference.namespace().to_owned(), reference)));
        // The ACME controller withdraws its challenges after it has written a Secret.
        if table.acme.challenges != self.table.acme.challenges {
            for secret in &table.acme.requested {
                self.schedule.retry_failed(&secret.0, &Reference::Certificate(secret.clone()));
            }
        }
        self.proxy.auth_secrets.retain(&table.auth_secrets);
        self.table = table;
    }

    /// Reads some of the references that are due. Returns whether there were any.
    async fn load_batch(&mut self, now: Instant) -> bool {
        self.skip_unchanged(now).await;
        let batch = self.schedule.next_batch(now);
        if batch.is_empty() {
            return false;
        }
        let reads: Vec<BoxFuture<'_, _>> = batch.into_iter().map(|reference| self.load(reference).boxed()).collect();
        let results: Vec<_> = stream::iter(reads).buffer_unordered(CONCURRENT_READS).collect().await;
        for (reference, result) in results {
            let is_loaded = result.as_ref().err().is_none_or(|failure| failure.is_partial);
            self.schedule.record(reference.namespace(), &reference, is_loaded, Instant::now());
            let message = result.err().and_then(|failure| failure.message);
            self.has_new_errors |= self.errors.get(&reference) != message.as_ref();
            match message {
                Some(message) => self.errors.insert(reference, message),
                None => self.errors.remove(&reference),
            };
        }
        true
    }

    /// Asks the API server which of the loaded Secrets that are due it need not read again.
    async fn skip_unchanged(&mut self, now: Instant) {
        let due = self.schedule.take_refresh(now);
        for references in due.chunks(MAX_SECRETS) {
            let (references, secrets): (Vec<&Reference>, Vec<SecretVersion>) =
                references.iter().filter_map(|reference| Some((reference, self.version(reference)?))).unzip();
            if secrets.is_empty() {
                continue;
            }
            let unchanged = match check_secrets(self.client, secrets).await {
                Ok(response) => response.unchanged,
                Err(error) => return tracing::debug!(%error, "failed to check for changed Secrets; reading all"),
            };
            for reference in unchanged.into_iter().filter_map(|position| references.get(position).copied()) {
                self.schedule.record(reference.namespace(), reference, true, now);
            }
        }
    }

    fn version(&self, reference: &Reference) -> Option<SecretVersion> {
        let (name, resource_version) = match reference {
            Reference::Certificate(secret) => (secret.1.as_str(), self.proxy.certificates.version(secret)?),
            Reference::Auth(secret) => (secret.name(), self.proxy.auth_secrets.version(secret)?),
            Reference::BackendTls(_) => return None,
        };
        Some(SecretVersion { namespace: reference.namespace().to_owned(), name: name.to_owned(), resource_version })
    }

    async fn load(&self, reference: Reference) -> (Reference, Result<(), LoadFailure>) {
        let result = match &reference {
            Reference::Certificate(secret) => self.proxy.certificates.load(self.client, secret, &self.table.acme).await,
            Reference::Auth(secret) => self.proxy.auth_secrets.load(self.client, secret).await,
            Reference::BackendTls(policy) => self.proxy.backends.load_policy(self.client, policy).await,
        };
        (reference, result)
    }

    fn errors(&self) -> LoadErrors {
        let mut errors = LoadErrors::default();
        for (reference, message) in &self.errors {
            match reference {
                Reference::Certificate(secret) => errors.certificates.insert(secret.clone(), message.clone()),
                Reference::Auth(secret) => errors.auth_secrets.insert(secret.clone(), message.clone()),
                Reference::BackendTls(tls) => errors.backend_policies.insert(tls.policy.clone(), message.clone()),
            };
        }
        errors
    }
}

impl Reference {
    fn namespace(&self) -> &str {
        match self {
            Reference::Certificate((namespace, _)) => namespace,
            Reference::Auth(secret) => secret.namespace(),
            Reference::BackendTls(backend_tls) => &backend_tls.policy.0,
        }
    }
}

impl LoadFailure {
    pub fn new(message: String) -> LoadFailure {
        LoadFailure { message: Some(message), is_partial: false }
    }
}

async fn check_secrets(client: &Client, secrets: Vec<SecretVersion>) -> client::Result<CheckResponse> {
    let content = RequestContent::json(&CheckRequest { secrets })?;
    client.call(Method::POST, paths::INGRESS_SECRETS.to_owned(), Some(content)).await
}

/// Joins the `ca.crt` of those ConfigMaps that exist.
pub async fn read_ca_bundle(client: &Client, config_maps: &[NamespacedName]) -> client::Result<String> {
    let mut bundle = String::new();
    for (namespace, name) in config_maps {
        match client.get::<ConfigMap>(namespace, name).await {
            Ok(map) => bundle.extend(map.data.and_then(|mut data| data.remove("ca.crt")).map(|pem| pem + "\n")),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bundle)
}

/// Publishes a table and loads all that it references.
#[cfg(test)]
pub async fn load_all(client: &Client, proxy: &ProxyState, table: RouteTable) -> LoadErrors {
    let table = Arc::new(table);
    proxy.set_table(&table);
    let mut loader = Loader::new(client, proxy);
    loader.set_table(table);
    while loader.schedule.has_untried(Instant::now()) {
        loader.load_batch(Instant::now()).await;
    }
    loader.errors()
}
