//! Derives this server's shared secrets for its current CA.

use api::cluster_api::TokenRole;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;

use super::proof::BoundSecret;
use crate::pki::token_files::JoinSecrets;

/// Runs when it is first awaited, so that it does not slow down a start. `None` if the runtime is shutting down.
type Derivation = Shared<BoxFuture<'static, Option<BoundSecret>>>;

#[derive(Default)]
pub struct Verifiers {
    current: Mutex<Vec<Verifier>>,
}

#[derive(Clone)]
pub(super) struct Verifier {
    pub role: TokenRole,
    pub derivation: Derivation,
    secret: String,
    ca_hash: String,
}

impl Verifiers {
    /// The agents' secrets come first, so that a secret with both roles has the lesser one.
    pub(super) fn of(&self, secrets: &JoinSecrets) -> Vec<Verifier> {
        let permanent = (!secrets.agent.is_seed).then_some(&secrets.agent.secret);
        let accepted = [
            (TokenRole::Agent, permanent),
            (TokenRole::Agent, secrets.shared.agent.as_ref()),
            (TokenRole::Server, secrets.shared.server.as_ref()),
        ];
        let ca_hash = &secrets.agent.ca_hash;
        let mut current = self.current.lock();
        let mut verifiers = Vec::new();
        for (role, secret) in accepted {
            let Some(secret) = secret else { continue };
            let known = current.iter().find(|it| it.role == role && it.secret == *secret && it.ca_hash == *ca_hash);
            verifiers.push(known.cloned().unwrap_or_else(|| Verifier::new(role, secret, ca_hash)));
        }
        current.clone_from(&verifiers);
        verifiers
    }
}

impl Verifier {
    fn new(role: TokenRole, secret: &str, ca_hash: &str) -> Verifier {
        let (owned_secret, owned_hash) = (secret.to_owned(), ca_hash.to_owned());
        let derive = move || BoundSecret::derive(&owned_secret, &owned_hash);
        let derivation = async move { utils::spawn_blocking(derive).await.ok() }.boxed().shared();
        Verifier { role, derivation, secret: secret.to_owned(), ca_hash: ca_hash.to_owned() }
    }
}
