//! The join tokens and secrets that were replaced or ended. Part of the trust state. Pure.
//!
//! Invariant: merging an earlier state into a later one changes nothing, so no restore revives a token.

use std::{cmp::Ordering, collections::BTreeSet};

use api::cluster_api::TokenRole;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::snapshot_passphrase;

/// At this many ended tokens, a new epoch lists those that remain instead.
const MAX_ENDED: usize = 1000;
/// Each passphrase costs a slow key derivation per snapshot.
const MAX_KEPT_PASSPHRASES: usize = 4;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenState {
    /// `None` until the first replacement: the secret is then the one in the key directory.
    agent: Option<Replacement>,
    server: Option<Replacement>,
    /// A stored token of an earlier epoch has ended, unless its ID is in `spared`.
    epoch: i64,
    spared: BTreeSet<String>,
    /// The IDs of the stored tokens that were ended in this epoch.
    ended: BTreeSet<String>,
    /// The digests of the `--token` and `--agent-token` secrets that were ended. They need not be slow: a reader of
    /// this state has the cluster's keys.
    refused: BTreeSet<String>,
    /// How often all tokens were ended after a leak.
    leaks: u64,
}

/// The latest replacement of a secret. The later of two is the greater.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Replacement {
    /// See [`next_order`].
    pub order: i64,
    /// Servers derive the secret from it and the CA's key. `None` once `--token` has replaced that secret.
    pub nonce: Option<String>,
    pub is_seed: bool,
    /// The store's revision at the time. Only a rotation that 0.3.0 stores after it counts. See `api::release_0_3_0`.
    pub revision: u64,
    /// Those of the server tokens from before a restore, newest first. They seal snapshots too.
    pub kept_passphrases: Vec<String>,
}

impl Replacement {
    pub fn seed(nonce: [u8; 16]) -> Replacement {
        Replacement { nonce: Some(hex::encode(nonce)), is_seed: true, ..Replacement::default() }
    }
}

impl TokenState {
    pub fn replacement(&self, role: TokenRole) -> Option<&Replacement> {
        match role {
            TokenRole::Agent => self.agent.as_ref(),
            TokenRole::Server => self.server.as_ref(),
        }
    }

    /// Replaces a secret, which ends the tokens that are derived from it.
    pub fn replace(&mut self, role: TokenRole, mut new: Replacement, now: i64) {
        let slot = match role {
            TokenRole::Agent => &mut self.agent,
            TokenRole::Server => &mut self.server,
        };
        let previous = slot.take().unwrap_or_default();
        new.order = next_order(previous.order, now);
        new.revision = new.revision.max(previous.revision);
        *slot = Some(new);
    }

    pub fn kept_passphrases(&self) -> &[String] {
        self.server.as_ref().map(|server| server.kept_passphrases.as_slice()).unwrap_or_default()
    }

    /// The epoch of a token that is stored now.
    pub fn epoch(&self) -> i64 {
        self.epoch
    }

    pub fn has_ended(&self, id: &str, epoch: i64) -> bool {
        self.ended.contains(id) || (epoch < self.epoch && !self.spared.contains(id))
    }

    /// Ends one stored token. `remaining` has the IDs of all the others.
    pub fn end(&mut self, id: &str, remaining: BTreeSet<String>, now: i64) {
        if self.ended.len() < MAX_ENDED {
            self.ended.insert(id.to_owned());
        } else {
            self.end_stored(now);
            self.spared = remaining;
        }
    }

    pub fn refuses(&self, secret: &str) -> bool {
        self.refused.contains(&digest(secret))
    }

    /// Ends a secret that the user has given.
    pub fn refuse(&mut self, secret: &str) {
        self.refused.insert(digest(secret));
    }

    pub fn leaks(&self) -> u64 {
        self.leaks
    }

    /// Ends all tokens. Each running server then refuses the secrets of its flags.
    pub fn replace_after_leak(&mut self, nonce: [u8; 16], now: i64) {
        self.replace_all(Vec::new(), nonce, now);
        self.leaks += 1;
    }

    /// Ends all tokens, because a restore on a new machine cannot know which were ended after its snapshot. The
    /// snapshot's server token goes on sealing: it is the one that the user has kept.
    pub fn replace_after_restore(&mut self, previous_server_token: &str, nonce: [u8; 16], now: i64) {
        let mut kept = self.kept_passphrases().to_vec();
        let previous = snapshot_passphrase(previous_server_token);
        if !previous.is_empty() && !kept.contains(&previous) {
            kept.insert(0, previous);
        }
        if kept.len() > MAX_KEPT_PASSPHRASES {
            // The oldest stays, since a user who has never kept a new token has only that one.
            kept.remove(MAX_KEPT_PASSPHRASES - 1);
        }
        self.replace_all(kept, nonce, now);
    }

    /// Ends the stored tokens, whose secrets would work with the new CA's hash. The two secrets change with its key.
    pub fn replace_ca(&mut self, now: i64) {
        self.end_stored(now);
        if let Some(server) = self.server.clone() {
            self.replace(TokenRole::Server, Replacement { kept_passphrases: Vec::new(), ..server }, now);
        }
    }

    /// Ends whatever `other` has ended, and takes the later of each replacement.
    pub fn merge(&mut self, other: &TokenState) {
        self.agent = self.agent.take().max(other.agent.clone());
        self.server = self.server.take().max(other.server.clone());
        match self.epoch.cmp(&other.epoch) {
            Ordering::Less => {
                self.epoch = other.epoch;
                self.spared.clone_from(&other.spared);
                self.ended.clone_from(&other.ended);
            }
            Ordering::Equal => {
                self.spared.retain(|id| other.spared.contains(id));
                self.ended.extend(other.ended.iter().cloned());
            }
            Ordering::Greater => {}
        }
        self.refused.extend(other.refused.iter().cloned());
        self.leaks = self.leaks.max(other.leaks);
    }

    fn replace_all(&mut self, kept_passphrases: Vec<String>, nonce: [u8; 16], now: i64) {
        self.end_stored(now);
        self.replace(TokenRole::Agent, Replacement::seed(nonce), now);
        self.replace(TokenRole::Server, Replacement { kept_passphrases, ..Replacement::seed(nonce) }, now);
    }

    fn end_stored(&mut self, now: i64) {
        self.epoch = next_order(self.epoch, now);
        self.spared.clear();
        self.ended.clear();
    }
}

/// Increases under any clock. It follows the clock, so that a change after a restore also outranks the changes that the
/// snapshot lacks, which an old server may bring back.
fn next_order(previous: i64, now: i64) -> i64 {
    now.max(previous + 1)
}

fn digest(secret: &str) -> String {
    hex::encode(Sha256::digest(format!("minik8s refused secret {secret}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn merged(first: &TokenState, second: &TokenState) -> TokenState {
        let mut merged = first.clone();
        merged.merge(second);
        merged
    }

    #[test]
    fn earlier_state_revives_nothing() {
        let changes: [fn(&mut TokenState); 7] = [
            |state| state.end("a", BTreeSet::new(), NOW),
            |state| state.replace(TokenRole::Agent, Replacement::seed([9; 16]), NOW),
            // The clock has gone back.
            |state| state.replace(TokenRole::Agent, Replacement::seed([1; 16]), 0),
            |state| state.refuse("mysecret"),
            |state| state.replace_after_restore("m8s1.ab.s3cret", [2; 16], 0),
            |state| state.replace_ca(0),
            |state| state.replace_after_leak([0; 16], 0),
        ];
        let mut states = vec![TokenState::default()];
        for (index, change) in changes.into_iter().enumerate() {
            let mut state = states[index].clone();
            change(&mut state);
            for earlier in &states {
                assert!(state != *earlier, "{index}");
                assert!(merged(&state, earlier) == state && merged(earlier, &state) == state, "{index}");
            }
            assert!(state.has_ended("a", 0) && !state.has_ended("b", state.epoch()), "{index}");
            states.push(state);
        }
    }

    #[test]
    fn ended_tokens_are_bounded() {
        let mut state = TokenState::default();
        for id in 0..=MAX_ENDED {
            state.end(&id.to_string(), BTreeSet::from(["live".to_owned()]), NOW);
        }
        assert!(state.ended.is_empty() && !state.has_ended("live", 0));
        assert!((0..=MAX_ENDED).all(|id| state.has_ended(&id.to_string(), 0)));
    }

    #[test]
    fn token_from_before_a_restore_seals_until_the_next_replacement() {
        let mut state = TokenState::default();
        for token in ["first", "second", "", "third", "fourth", "fifth"] {
            state.replace_after_restore(token, [1; 16], NOW);
        }
        assert_eq!(state.kept_passphrases(), ["fifth", "fourth", "third", "first"]);
        state.replace(TokenRole::Server, Replacement::seed([2; 16]), NOW);
        assert!(state.kept_passphrases().is_empty());
    }
}
