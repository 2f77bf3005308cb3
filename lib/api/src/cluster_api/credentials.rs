//! The rotation of all credentials. A [`RotateRequest`](super::RotateRequest) moves it on by one step.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Pending, Step};

/// The steps, in order: `docs/design/credentials.md`. Servers also keep this in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialStep {
    /// The join tokens and the users' certificates are ended.
    Revoke,
    /// The key encryption key and the data key are being replaced.
    Encryption,
    /// The CA is being rotated.
    Ca,
    /// A new key signs ServiceAccount tokens, and the old ones are still accepted.
    Signing,
    /// The old signing keys are revoked. Token Secrets and the join tokens are replaced next.
    Tokens,
    /// No rotation is in progress.
    #[default]
    Done,
}

impl CredentialStep {
    /// Without `Done`.
    pub const ALL: [CredentialStep; 5] = [Self::Revoke, Self::Encryption, Self::Ca, Self::Signing, Self::Tokens];

    pub fn title(self) -> &'static str {
        match self {
            Self::Revoke => "step 1 of 5 (revoke): ending join tokens and users' certificates",
            Self::Encryption => "step 2 of 5 (encryption): replacing the keys that encrypt the store",
            Self::Ca => "step 3 of 5 (ca): replacing the CA",
            Self::Signing => "step 4 of 5 (signing): replacing the signing key and the pods' tokens",
            Self::Tokens | Self::Done => "step 5 of 5 (tokens): replacing join tokens and token Secrets",
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CredentialStatus {
    /// As in [`CaStatus`](super::CaStatus).
    pub version: u64,
    /// How many rotations have begun.
    pub rotations: u64,
    pub step: CredentialStep,
    /// No step is taken during a CA rotation.
    pub ca_step: Step,
    pub pending: Pending,
    /// The Nodes that have no recorded node secret, and so cannot get a certificate of the new CA.
    pub nodes_without_secret: Vec<String>,
    /// The users whose certificates the rotation in progress has revoked, or the next one would.
    pub users: BTreeSet<String>,
    /// Which of `--token` and `--agent-token` the responding server has.
    pub token_flags: Vec<String>,
}
