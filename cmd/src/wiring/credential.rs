//! What `--token` gives a joining machine: a join token, or a shared secret from which one is derived.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use apiserver::{BoundSecret, PROOF_HEADER, PROOF_PARAMETER};
use node::registration::bootstrap::{self, Token};
use reporting::one_line;

use crate::cli::flags::TokenFile;

/// Delay after all servers have been tried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const MIN_SECRET_BYTES: usize = 8;

pub enum Credential {
    /// `m8s1.<sha256 of the CA>.<secret>`
    Token(String),
    SharedSecret(String),
}

impl Credential {
    pub fn parse(text: &str) -> Result<Credential> {
        let text = text.trim();
        if text.starts_with("m8s1.") {
            Token::parse(text)?;
            return Ok(Credential::Token(text.to_owned()));
        }
        reject_k3s_token(text)?;
        ensure!(
            text.len() >= MIN_SECRET_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic()),
            "expected a join token (m8s1...), or a shared secret of at least {MIN_SECRET_BYTES} printable ASCII characters without spaces"
        );
        Ok(Credential::SharedSecret(text.to_owned()))
    }

    /// Returns a join token. A shared secret is bound to `trusted_ca_hash`, or else to the CA of the first server that
    /// proves that it knows the secret. Waits while the servers are unreachable.
    pub async fn resolve(&self, servers: &[String], trusted_ca_hash: Option<String>) -> Result<String> {
        match (self, trusted_ca_hash) {
            (Credential::Token(token), _) => Ok(token.clone()),
            (Credential::SharedSecret(secret), Some(ca_hash)) => Ok(derive(secret, ca_hash).await?.token),
            (Credential::SharedSecret(secret), None) => discover(secret, servers).await,
        }
    }
}

/// Reads the token of a machine that joins a cluster. Once it has joined, an unusable `--token-file` counts as no
/// token: provisioning tools delete or overwrite the file, and one in `/run` does not survive a reboot.
pub fn read_join_token(file: &TokenFile, token_flag: Option<String>, has_joined: bool) -> Result<Option<String>> {
    let Some(path) = &file.token_file else { return file.read_or(token_flag) };
    let token = file.read_or(None).and_then(|token| {
        let text = token.as_deref().unwrap_or_default();
        Credential::parse(text).with_context(|| format!("--token-file {}", path.display()))?;
        Ok(token)
    });
    match token {
        Err(error) if has_joined => {
            tracing::warn!(error = one_line(&error), "ignoring the token file: this machine has already joined");
            Ok(None)
        }
        token => token,
    }
}

/// Rejects `K10<sha256 of the CA>::<credentials>`.
pub fn reject_k3s_token(text: &str) -> Result<()> {
    ensure!(
        !(text.starts_with("K10") && text.contains("::")),
        "this is a k3s token (K10...), which is valid only for its k3s cluster: use the one that `minik8s token` prints on a server, or give all machines the same plain secret"
    );
    Ok(())
}

async fn discover(secret: &str, servers: &[String]) -> Result<String> {
    ensure!(!servers.is_empty(), "no server to join: give --join https://HOST:6443");
    let mut pending: Vec<&str> = servers.iter().map(|server| server.trim_end_matches('/')).collect();
    let (mut refusals, mut last_reported) = (Vec::new(), Vec::new());
    loop {
        let mut failures = Vec::new();
        // A server that has responded is not asked again, because each response is a guess for a false server.
        for server in std::mem::take(&mut pending) {
            let ca = match bootstrap::fetch_ca(server, &format!("?{PROOF_PARAMETER}=true")).await {
                Ok(ca) => ca,
                Err(reason) => {
                    pending.push(server);
                    failures.push(reason);
                    continue;
                }
            };
            let Some(proofs) = ca.headers.get(PROOF_HEADER).and_then(|proofs| proofs.to_str().ok()) else {
                refusals.push(format!("{server} accepts no shared secrets, so it is not a minik8s server"));
                continue;
            };
            let bound = derive(secret, ca.hash.clone()).await?;
            if bound.is_proven_by(proofs) {
                return Ok(bound.token);
            }
            refusals.push(format!("{server} does not know this secret"));
        }
        if pending.is_empty() {
            bail!(
                "--token: {}; nothing secret was sent. Check --join and --token, or use a whole token (m8s1...) of that server",
                refusals.join("; ")
            );
        }
        if failures != last_reported {
            tracing::warn!("failed to join the cluster, retrying: {}", [&failures[..], &refusals].concat().join("; "));
            last_reported = failures;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn derive(secret: &str, ca_hash: String) -> Result<BoundSecret> {
    let secret = secret.to_owned();
    Ok(utils::spawn_blocking(move || BoundSecret::derive(&secret, &ca_hash)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_malformed_tokens_without_showing_them() {
        for (text, message) in
            [("m8s1.ab.hunter2", "whole"), ("K10ab::server:hunter2", "k3s"), ("hunter2", "at least 8")]
        {
            let error = Credential::parse(text).err().expect("rejected").to_string();
            assert!(error.contains(message) && !error.contains("hunter2"), "{error}");
        }
        assert!(matches!(Credential::parse("K10.my.secret\n"), Ok(Credential::SharedSecret(_))));
    }

    #[test]
    fn unusable_token_file_fails_only_before_joining() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        let file = TokenFile { token_file: Some(path.clone()) };
        for content in [None, Some(""), Some("# overwritten after the join"), Some("m8s1.ab")] {
            if let Some(content) = content {
                std::fs::write(&path, content).expect("written");
            }
            let error = read_join_token(&file, None, false).expect_err("rejected").to_string();
            assert!(error.contains("--token-file"), "{error}");
            assert_eq!(read_join_token(&file, None, true).expect("ignored"), None, "{content:?}");
        }
        std::fs::write(&path, "mysecret\n").expect("written");
        assert_eq!(read_join_token(&file, None, true).expect("read").as_deref(), Some("mysecret"));
    }

    /// Other releases must derive the same values. These were computed with Python's hashlib.
    #[test]
    fn derivation_is_stable_and_bound_to_the_ca() {
        let bound = BoundSecret::derive("mysecret", "ab");
        assert_eq!(bound.proof, "56c049637b8edccc5be5cf6f65fbe93013bbc62b36b9bb6b994affab53c76356");
        assert_eq!(bound.token, "m8s1.ab.shared.42f9d196a1ad450a8a46e8d33ff01bd44209e7c04a51704ee84a4932d9d44f4a");
        assert!(bound.is_proven_by(&format!("a,b,{}", bound.proof)));
        assert!(!bound.is_proven_by(&format!("a,b,c,{}", bound.proof)) && !bound.is_proven_by(""));
        assert!(!BoundSecret::derive("mysecret", "cd").is_proven_by(&bound.proof));
    }
}
