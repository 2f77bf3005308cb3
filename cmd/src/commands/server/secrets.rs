//! Decides what a server's `--token` and `--agent-token` grant. Pure.
//!
//! Invariant: a secret that this server knows as an agents' secret never joins servers.

use anyhow::{Context, Result, bail, ensure};
use apiserver::SharedSecrets;

use crate::wiring::credential::{Credential, reject_k3s_token};

/// Twenty random hexadecimal digits are out of reach for offline guessing.
const RECOMMENDED_SECRET_BYTES: usize = 20;

#[derive(Default)]
pub struct TokenFlags {
    pub token: Option<String>,
    pub agent_token: Option<String>,
    pub cluster_init: bool,
    pub is_joining: bool,
}

impl TokenFlags {
    /// Returns the value for [`Config::token`](crate::wiring::config::Config::token), and the shared secrets.
    /// `stored_token` is the content of `<data-dir>/token`.
    pub fn resolve(self, stored_token: &str) -> Result<(Option<String>, SharedSecrets)> {
        let agent = match self.agent_token.as_deref().map(Credential::parse).transpose().context("--agent-token")? {
            Some(Credential::Token(_)) => bail!("--agent-token: expected a plain secret, not a whole token (m8s1...)"),
            Some(Credential::SharedSecret(secret)) => Some(secret),
            None => None,
        };
        let mut secrets = SharedSecrets { agent, server: None };
        let Some(token) = self.token else { return Ok((None, secrets)) };
        let is_stored = stored_token.trim().rsplit('.').next() == Some(&token);
        if !is_stored {
            reject_k3s_token(&token).context("--token")?;
        }
        if (self.cluster_init || self.is_joining)
            && let Credential::SharedSecret(secret) = Credential::parse(&token).context("--token")?
        {
            ensure!(
                !is_stored && secrets.agent.as_ref() != Some(&secret),
                "--token is the agents' secret, and with --cluster-init or --join it would give them all of the cluster's keys: use another --token for servers; agents can keep theirs"
            );
            secrets.server = Some(secret);
            return Ok((self.is_joining.then_some(token), secrets));
        }
        Ok((Some(token), secrets))
    }

    /// Returns the flags whose secret is short enough to be guessed.
    pub fn weak_flags(&self) -> Vec<&'static str> {
        let is_weak = |token: &String| {
            let secret = token.strip_prefix("m8s1.").and_then(|rest| rest.rsplit('.').next()).unwrap_or(token);
            secret.len() < RECOMMENDED_SECRET_BYTES
        };
        let flags = [("--token", &self.token), ("--agent-token", &self.agent_token)];
        flags.into_iter().filter(|(_, token)| token.as_ref().is_some_and(is_weak)).map(|(flag, _)| flag).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_joins_servers_only_after_opting_in() {
        let secret = || Some("mysecret".to_owned());
        let flags = || TokenFlags { token: secret(), ..TokenFlags::default() };
        let stored = "m8s1.ab.mysecret\n";
        // The result is the configured token and the servers' secret.
        for (flags, stored, expected) in [
            (flags(), "", Some((secret(), None))),
            (flags(), stored, Some((secret(), None))),
            (TokenFlags { cluster_init: true, ..flags() }, "", Some((None, secret()))),
            (TokenFlags { is_joining: true, ..flags() }, "", Some((secret(), secret()))),
            (TokenFlags { cluster_init: true, ..flags() }, stored, None),
            (TokenFlags { is_joining: true, ..flags() }, stored, None),
            (TokenFlags { cluster_init: true, agent_token: secret(), ..flags() }, "", None),
        ] {
            assert_eq!(flags.resolve(stored).ok().map(|(token, secrets)| (token, secrets.server)), expected);
        }
    }
}
