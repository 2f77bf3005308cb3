//! Derives this server's shared secrets for its current CA.

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;

use super::proof::{BoundSecret, SharedSecrets};
use crate::pki::{JoinToken, Pki};

/// Runs when it is first awaited, so that it does not slow down a start. `None` if the runtime is shutting down.
type Derivation = Shared<BoxFuture<'static, Option<BoundSecret>>>;

pub struct Verifiers {
    secrets: SharedSecrets,
    current: Mutex<Derivations>,
}

impl Verifiers {
    pub fn new(secrets: &SharedSecrets, pki: &Pki) -> Self {
        Self { secrets: secrets.clone(), current: Mutex::new(Derivations::new(secrets, pki)) }
    }

    pub(super) fn bound_to(&self, pki: &Pki) -> Derivations {
        let mut current = self.current.lock();
        if current.join_token.ca_hash != pki.join_token.ca_hash {
            *current = Derivations::new(&self.secrets, pki);
        }
        current.clone()
    }
}

/// The secrets, bound to one CA.
#[derive(Clone)]
pub(super) struct Derivations {
    /// The permanent agent token when this server started, or switched to that CA.
    pub join_token: JoinToken,
    pub server: Option<Derivation>,
    pub agent: Option<Derivation>,
    /// The secret part of `join_token`.
    pub permanent: Derivation,
}

impl Derivations {
    fn new(secrets: &SharedSecrets, pki: &Pki) -> Derivations {
        let derivation = |secret: &String| {
            let (secret, ca_hash) = (secret.clone(), pki.join_token.ca_hash.clone());
            let derive = move || BoundSecret::derive(&secret, &ca_hash);
            async move { utils::spawn_blocking(derive).await.ok() }.boxed().shared()
        };
        Derivations {
            join_token: pki.join_token.clone(),
            server: secrets.server.as_ref().map(derivation),
            agent: secrets.agent.as_ref().map(derivation),
            permanent: derivation(&pki.join_token.secret),
        }
    }
}
