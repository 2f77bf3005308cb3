//! Holds requests back until a starting server is known to have the cluster's settings. Its own may admit what the
//! cluster refuses.

use std::time::Duration;

use kinds::status::Status;

use crate::{
    app::App,
    authn::Peer,
    cluster::settings,
    request::{
        info::{Route, Verb},
        user::MASTERS,
    },
};

/// Longer than a restarted server needs to hear from the leader.
const MAX_WAIT: Duration = Duration::from_secs(3);

pub async fn pass(app: &App, peer: &Peer, route: Option<&Route>) -> Result<(), Status> {
    let state = &app.cluster.settings;
    if state.is_admitted() || is_needed_without_quorum(peer, route) {
        return Ok(());
    }
    // Boxed, because this future is part of every request's.
    let waited = Box::pin(tokio::time::timeout(MAX_WAIT, state.wait_until_admitted())).await;
    waited.map_err(|_| settings::not_admitted(&app.storage))
}

/// Probes, the other servers, and an administrator who looks for the cause. No setting restricts what a certificate of
/// `system:masters` reads.
fn is_needed_without_quorum(peer: &Peer, route: Option<&Route>) -> bool {
    let is_master = matches!(peer, Peer::Tls(Some(identity)) if identity.in_group(MASTERS));
    match route {
        Some(Route::Health(_) | Route::CaCerts) => true,
        Some(Route::Resource(info)) => {
            is_master && matches!(info.verb, Verb::Get | Verb::List) && info.subresource_spec.is_none()
        }
        Some(Route::Review(_) | Route::Remote(_)) => false,
        Some(_) | None => is_master,
    }
}
