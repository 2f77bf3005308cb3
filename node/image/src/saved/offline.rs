//! Finds the saved image that a clone uses for `imagePullPolicy: Always` while the registry is unreachable.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};

use crate::{
    Endpoint, Image, ImageError, ImageStore, Reference, index::Origin, registry::Registry, registry_config::is_loopback,
};

/// Enough for a name lookup and a TLS handshake across an ocean. A pod waits this long only if packets are dropped.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// A closed loopback port refuses at once, so a slow response only means a busy machine.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(10);

impl ImageStore {
    /// Returns the image if it is a saved one, and neither its registry nor a mirror responds. The caller checks the
    /// pull authorization.
    pub async fn saved_image_if_offline(&self, name: &str) -> Result<Option<Image>, ImageError> {
        let reference = Reference::parse(name)?;
        let Some(image) = self.find(&reference)? else { return Ok(None) };
        if !self.index()?.records.iter().any(|record| record.origin == Origin::Saved && record.image.id == image.id) {
            return Ok(None);
        }
        let mut endpoints = self.last_known_endpoints(&reference).await;
        endpoints.retain(|endpoint| endpoint.is_allowed(&[]));
        let probes: FuturesUnordered<_> = endpoints.into_iter().map(is_reachable).collect();
        let is_online = probes.any(std::future::ready).await;
        Ok((!is_online).then_some(image))
    }
}

async fn is_reachable(endpoint: Endpoint) -> bool {
    let limit = if is_loopback(&endpoint.host) { LOOPBACK_TIMEOUT } else { REMOTE_TIMEOUT };
    let Ok(registry) = Registry::new(&endpoint, None) else { return false };
    registry.responds_within(limit).await
}
