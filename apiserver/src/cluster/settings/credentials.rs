//! Replays the request that made a change, to see whether the new settings lock its user out.

use api::cluster_api::paths;
use axum::body::Body;
use http::{HeaderMap, Method, Request, StatusCode, Uri, header::AUTHORIZATION};

use super::SettingsStore;
use crate::{authn::Peer, endpoints::filters};

/// What authenticated a request. It may hold a token, and is kept only in memory.
#[derive(Clone)]
pub struct RequestCredentials {
    /// The user that the request ran as.
    pub user: String,
    peer: Peer,
    headers: HeaderMap,
}

/// Marks a request that only has to get as far as its handler. No client can set it.
#[derive(Clone)]
pub(super) struct Replay;

impl RequestCredentials {
    pub(super) fn new(user: &str, peer: Peer, all_headers: &HeaderMap) -> RequestCredentials {
        let mut headers = HeaderMap::new();
        for (name, value) in all_headers {
            if *name == AUTHORIZATION || name.as_str().starts_with("impersonate-") {
                headers.append(name.clone(), value.clone());
            }
        }
        RequestCredentials { user: user.to_owned(), peer, headers }
    }
}

impl SettingsStore {
    /// Returns the status with which this server responds to a change by that user.
    pub async fn replay(&self, credentials: &RequestCredentials) -> StatusCode {
        let mut request = Request::new(Body::empty());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(paths::CLUSTER_SETTINGS);
        *request.headers_mut() = credentials.headers.clone();
        request.extensions_mut().insert(Replay);
        Box::pin(filters::handle(self.app.clone(), credentials.peer.clone(), request)).await.status()
    }
}
