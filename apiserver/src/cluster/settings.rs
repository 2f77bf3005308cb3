//! The API server's part in the cluster's settings: `docs/design/settings.md`. It keeps their record, holds requests
//! back until the server runs with them, and serves their routes. The process around it makes all decisions, as a
//! [`SettingsHandler`].
//!
//! - `record`: the sealed record, and what else a handler needs of its server
//! - [`routes`]: the handlers of the routes; `credentials`: replays the request that made a change

mod credentials;
mod record;
pub mod routes;

use std::sync::Arc;

use api::cluster_api::cluster_settings::{ChangeRequest, ChangeResponse, SettingsStatus, Value};
use futures_util::future::BoxFuture;
use kinds::status::Status;
use tokio::sync::SetOnce;

pub use self::{
    credentials::RequestCredentials,
    record::{SettingsStore, StoredSettings, WRAP_NAME},
};
use crate::{app::App, error::Error, storage::Storage};

/// Knows what the record means, and which settings this server runs with.
pub trait SettingsHandler: Send + Sync {
    /// Whether the server, which has just caught up, may serve with the settings that it has started with.
    fn admit(&self, store: SettingsStore) -> BoxFuture<'_, bool>;

    /// Must work without a quorum.
    fn status(&self, store: &SettingsStore) -> Result<SettingsStatus, Status>;

    /// Returns the value that this server runs with.
    fn value(&self, name: &str) -> Option<Value>;

    fn is_credential(&self, name: &str) -> bool;

    /// Validates a change, and begins it.
    fn change(
        &self,
        request: ChangeRequest,
        credentials: RequestCredentials,
    ) -> BoxFuture<'_, Result<ChangeResponse, Status>>;

    /// Returns what another server needs, with all credentials.
    fn export(&self, store: &SettingsStore) -> Result<serde_json::Value, Status>;

    /// Returns the settings that a server would not enforce if it knew only its own flags. See `api::release_0_3_0`.
    fn beyond_old_servers(&self) -> Vec<String>;
}

pub struct SettingsState {
    /// `None` for a development or standalone server, which has only its flags.
    handler: Option<Arc<dyn SettingsHandler>>,
    admitted: SetOnce<()>,
}

impl SettingsState {
    pub fn new(handler: Option<Arc<dyn SettingsHandler>>) -> SettingsState {
        SettingsState { admitted: SetOnce::new_with(handler.is_none().then_some(())), handler }
    }

    /// Whether the server is known to have started with the cluster's settings.
    pub fn is_admitted(&self) -> bool {
        self.admitted.initialized()
    }

    pub async fn wait_until_admitted(&self) {
        self.admitted.wait().await;
    }

    /// The `registries.yaml` that this server runs with.
    pub fn registries(&self) -> Option<Value> {
        self.handler.as_ref()?.value("registries")
    }

    /// Refuses a joining server that keeps no settings, if it would enforce less than the others.
    pub fn check_old_server(&self) -> Result<(), Status> {
        let names = self.handler.as_ref().map(|handler| handler.beyond_old_servers()).unwrap_or_default();
        if names.is_empty() {
            return Ok(());
        }
        Err(Status::bad_request(format!(
            "the new server's release cannot take this cluster's settings ({}): join with the release of the other \
             servers",
            names.join(", ")
        )))
    }
}

/// Call it once the server has caught up, and before it writes anything that depends on its settings.
pub async fn admit(app: &Arc<App>) -> Result<(), Error> {
    let state = &app.cluster.settings;
    let Some(handler) = state.handler.as_ref().filter(|_| !state.is_admitted()) else { return Ok(()) };
    // With another cluster's key, the record would seem to be damaged.
    app.storage.store.check_key()?;
    if !handler.admit(SettingsStore::new(app)).await {
        return Err(Error::OtherSettings);
    }
    let _ = state.admitted.set(());
    Ok(())
}

/// The response to a request that must wait until [`admit`] has succeeded.
pub fn not_admitted(storage: &Storage) -> Status {
    if storage.has_leader() {
        return Status::service_unavailable("the server is starting").retry_after(1);
    }
    storage.failure(store::Error::Unavailable)
}
