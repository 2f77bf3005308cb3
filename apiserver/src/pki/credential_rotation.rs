//! How far the rotations of all credentials have come. Part of the trust state. Pure.

use std::collections::BTreeSet;

use api::cluster_api::CredentialStep;
use serde::{Deserialize, Serialize};

/// The order of the fields makes a later state the greater one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct CredentialRotation {
    /// Includes a rotation in progress.
    begun: u64,
    /// That of the latest rotation.
    step: CredentialStep,
    /// The users whose certificates it has revoked. The certificates' records end with their CA.
    pub users: BTreeSet<String>,
}

impl CredentialRotation {
    /// How many rotations have begun.
    pub fn begun(&self) -> u64 {
        self.begun
    }

    pub fn step(&self) -> CredentialStep {
        self.step
    }

    pub fn in_progress(&self) -> bool {
        self.step != CredentialStep::Done
    }

    /// How many rotations have replaced the CA.
    pub fn past_ca(&self) -> u64 {
        if self.step > CredentialStep::Ca { self.begun } else { self.begun.saturating_sub(1) }
    }

    /// Takes the next step, or begins a rotation.
    pub fn advance(&mut self) {
        if !self.in_progress() {
            self.begun += 1;
        }
        self.step = match self.step {
            CredentialStep::Done => CredentialStep::Revoke,
            CredentialStep::Revoke => CredentialStep::Encryption,
            CredentialStep::Encryption => CredentialStep::Ca,
            CredentialStep::Ca => CredentialStep::Signing,
            CredentialStep::Signing => CredentialStep::Tokens,
            CredentialStep::Tokens => CredentialStep::Done,
        };
    }

    /// Keeps the state that is further along.
    pub fn merge(&mut self, other: &CredentialRotation) {
        if *other > *self {
            self.clone_from(other);
        }
    }
}

#[cfg(test)]
mod tests {
    use CredentialStep::{Ca, Done, Encryption, Revoke, Signing, Tokens};

    use super::*;

    #[test]
    fn steps_follow_in_order_and_no_merge_takes_one_back() {
        let mut state: CredentialRotation = serde_json::from_str("{}").unwrap();
        assert_eq!((state.begun(), state.step(), state.past_ca()), (0, Done, 0));
        for (begun, step, past_ca) in [
            (1, Revoke, 0),
            (1, Encryption, 0),
            (1, Ca, 0),
            (1, Signing, 1),
            (1, Tokens, 1),
            (1, Done, 1),
            (2, Revoke, 1),
        ] {
            let mut earlier = state.clone();
            state.advance();
            state.merge(&earlier);
            assert_eq!((state.begun(), state.step(), state.past_ca()), (begun, step, past_ca));
            earlier.merge(&state);
            assert_eq!(earlier, state);
        }
    }
}
