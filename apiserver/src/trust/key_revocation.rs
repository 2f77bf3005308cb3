//! Ends the streams that a token of a revoked signing key may have opened. A token is checked only once per request.

use std::{future::pending, sync::Arc};

use tokio::sync::watch;

use super::Trust;
use crate::pki::Pki;

/// The next revocation of a signing key. A ServiceAccount's requests for a stream have it as an extension.
#[derive(Clone)]
pub struct KeyRevocation {
    pki: watch::Receiver<Arc<Pki>>,
    revoked_keys: usize,
}

impl KeyRevocation {
    pub fn new(trust: &Trust) -> KeyRevocation {
        let pki = trust.pki.subscribe();
        let revoked_keys = pki.borrow().state.revoked_signing_keys.len();
        KeyRevocation { pki, revoked_keys }
    }

    /// Never resolves for `None`.
    pub async fn wait(revocation: Option<KeyRevocation>) {
        let Some(KeyRevocation { mut pki, revoked_keys }) = revocation else { return pending().await };
        let _ = pki.wait_for(|pki| pki.state.revoked_signing_keys.len() != revoked_keys).await;
    }
}
