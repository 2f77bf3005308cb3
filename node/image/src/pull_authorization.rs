//! Authorizes the use of already pulled images (ensure secret pulled images). Pure.
//!
//! Per <https://www.kubernetes.dev/resources/keps/2535/>, a pod needs a pull secret that has pulled the image before,
//! or one with the same credentials. Any pod may use images that were imported or pulled without a secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Auth;

/// Secrets recorded per image. An evicted secret must pull again.
const MAX_SECRETS: usize = 256;

/// Credentials that match an image.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PullSecret {
    /// The UID of the pod's Secret. `None` for the node's credentials, from a credential provider.
    pub uid: Option<String>,
    pub auth: Auth,
}

impl PullSecret {
    /// Hashes the credentials, independent of the Secret.
    fn digest(&self) -> String {
        let parts = match &self.auth {
            Auth::Basic { username, password } => ["basic", username, password],
            Auth::Bearer(token) => ["bearer", token, ""],
            Auth::Identity(token) => ["identity", token, ""],
        };
        hex::encode(Sha256::digest(parts.join("\0")))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Every pod. Also the default for images whose record lacks this field.
    #[default]
    #[serde(rename = "Anybody")]
    Public,
    /// Only pods with one of these secrets: credential digests by Secret UID.
    Secrets(BTreeMap<String, String>),
}

impl Access {
    /// Returns the access that allows no pod.
    pub(super) fn nobody() -> Access {
        Access::Secrets(BTreeMap::new())
    }

    /// Returns the access for an image pulled with `secret`.
    pub fn pulled_with(secret: Option<&PullSecret>) -> Access {
        let Some(secret @ PullSecret { uid: Some(uid), .. }) = secret else { return Access::Public };
        Access::Secrets(BTreeMap::from([(uid.clone(), secret.digest())]))
    }

    pub fn allows(&self, secrets: &[PullSecret]) -> bool {
        let Access::Secrets(authorized) = self else { return true };
        // A secret stays authorized after its password is rotated.
        secrets.iter().any(|secret| {
            secret.uid.as_ref().is_some_and(|uid| authorized.contains_key(uid))
                || authorized.values().any(|digest| *digest == secret.digest())
        })
    }

    /// Merges in the access from another pull of the same image.
    pub fn merge(self, other: Access) -> Access {
        let (Access::Secrets(mut authorized), Access::Secrets(new)) = (self, other) else { return Access::Public };
        while authorized.len() + new.len() > MAX_SECRETS && authorized.pop_first().is_some() {}
        authorized.extend(new);
        Access::Secrets(authorized)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(uid: &str, password: &str) -> PullSecret {
        let auth = Auth::Basic { username: "u".to_owned(), password: password.to_owned() };
        PullSecret { uid: Some(uid.to_owned()), auth }
    }

    #[test]
    fn allows_only_secrets_that_pulled_the_image() {
        let single = Access::pulled_with(Some(&secret("1", "p")));
        let both = single.clone().merge(Access::pulled_with(Some(&secret("2", "q"))));
        for (access, secrets, admitted) in [
            (&Access::Public, vec![], true),
            (&single, vec![], false),
            (&single, vec![secret("1", "p")], true),
            (&single, vec![secret("1", "changed")], true),
            (&single, vec![secret("3", "p")], true),
            (&single, vec![secret("3", "x"), secret("2", "q")], false),
            (&both, vec![secret("3", "x"), secret("2", "q")], true),
            (&both, vec![secret("1", "p")], true),
        ] {
            assert_eq!(access.allows(&secrets), admitted, "{access:?} {secrets:?}");
        }
        assert_eq!(both.merge(Access::Public), Access::Public);
    }

    #[test]
    fn image_pulled_with_node_credentials_is_public() {
        assert_eq!(Access::pulled_with(Some(&PullSecret { uid: None, ..secret("1", "p") })), Access::Public);
    }

    #[test]
    fn bounds_recorded_secrets() {
        let secrets = (0..2 * MAX_SECRETS).map(|n| Access::pulled_with(Some(&secret(&n.to_string(), &n.to_string()))));
        let Some(Access::Secrets(authorized)) = secrets.reduce(Access::merge) else {
            panic!("access must stay restricted")
        };
        assert_eq!(authorized.len(), MAX_SECRETS);
    }
}
