//! A server's join secrets in the key directory, and the token files that users read.
//!
//! Invariant: a server token is recorded as a former one before its secret is overwritten.

use std::path::Path;

use api::cluster_api::TokenRole;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utils::KeyFile;

use super::{
    JoinSecret, TrustState, authority::LoadedCa, fingerprint, join_secret::derived_passphrase, parse_token_flag,
    server_token_misuse_error, snapshot_passphrase, trust_file,
};
use crate::{
    cluster::shared_secrets::proof::SharedSecrets,
    error::Error,
    util::{
        self, clock,
        data_dir::{self, JOIN_TOKEN, SERVER_TOKEN, read, read_replaceable, shared_path, write_if_changed},
    },
};

pub const ROLES: [TokenRole; 2] = [TokenRole::Agent, TokenRole::Server];
const PASSPHRASES_FILE: &str = "tls/snapshot-tokens.json";
/// Opening a snapshot costs a slow key derivation for each.
const MAX_FORMER_PASSPHRASES: usize = 16;

/// What a server lets machines join with, besides the stored tokens.
pub struct JoinSecrets {
    pub agent: JoinSecret,
    /// Distinct from the agents' secret, because a joining server receives every key.
    pub server: JoinSecret,
    /// Whether `--token` has set `agent`, which disables its rotation.
    pub is_from_flag: bool,
    /// Those that have not been ended.
    pub shared: SharedSecrets,
    /// The secrets of this server's flags, ended or not, by flag.
    pub given: Vec<(&'static str, String)>,
}

/// The secrets that a server's flags give it.
#[derive(Default)]
pub struct GivenSecrets<'a> {
    /// The value of `--token`, if it sets the agents' token.
    pub token: Option<&'a str>,
    pub shared: SharedSecrets,
}

/// The passphrases that a server's tokens give to snapshots.
pub struct SnapshotTokens {
    /// Each of them opens a new snapshot. That of the current server token is first.
    pub seal: Vec<String>,
    /// Those, and the former ones, newest first.
    pub open: Vec<String>,
}

/// The passphrases that follow neither from the servers' secret nor from the trust state.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Passphrases {
    /// The shared secret that joins servers.
    shared: Option<String>,
    /// Newest first.
    former: Vec<String>,
}

impl JoinSecrets {
    /// Determines the secrets, and writes their files. A secret that exists nowhere becomes a new seed.
    pub(super) fn load(
        data_dir: &Path,
        ca: &LoadedCa,
        state: &TrustState,
        flags: &GivenSecrets<'_>,
        now: i64,
    ) -> Result<JoinSecrets, Error> {
        let ca_hash = hex::encode(Sha256::digest(&ca.der));
        let token = flags.token.map(|token| parse_token_flag(token, &ca_hash, state.former())).transpose()?;
        let SharedSecrets { server: shared_server, agent: shared_agent } = &flags.shared;
        let given: Vec<_> = [("--token", &token), ("--token", shared_server), ("--agent-token", shared_agent)]
            .into_iter()
            .filter_map(|(flag, secret)| Some((flag, secret.clone()?)))
            .collect();
        for (flag, _) in given.iter().filter(|(_, secret)| state.tokens.refuses(secret)) {
            tracing::warn!("the secret of {flag} was revoked, and joins no machine; change or remove the flag");
        }
        let accepted = |secret: &Option<String>| secret.clone().filter(|secret| !state.tokens.refuses(secret));
        let token = accepted(&token);
        let secrets = JoinSecrets {
            is_from_flag: token.is_some(),
            agent: match token {
                Some(secret) => JoinSecret { ca_hash: ca_hash.clone(), secret, is_seed: false },
                None => current_secret(data_dir, TokenRole::Agent, ca, &ca_hash, state)?,
            },
            server: current_secret(data_dir, TokenRole::Server, ca, &ca_hash, state)?,
            shared: SharedSecrets { server: accepted(shared_server), agent: accepted(shared_agent) },
            given,
        };
        if secrets.agent.secret == secrets.server.secret {
            return Err(server_token_misuse_error());
        }
        match secrets.write(data_dir, now) {
            // A full disk must not stop a server that has only to renew its token files. It retries each minute.
            Err(error) if secrets.are_stored(data_dir) => tracing::warn!(%error, "failed to renew the token files"),
            result => result?,
        }
        Ok(secrets)
    }

    pub fn of(&self, role: TokenRole) -> &JoinSecret {
        match role {
            TokenRole::Agent => &self.agent,
            TokenRole::Server => &self.server,
        }
    }

    /// Whether both are permanent tokens, as in a cluster that 0.3.0 has created. See `api::release_0_3_0`.
    pub fn are_permanent(&self) -> bool {
        !self.agent.is_seed && !self.server.is_seed
    }

    /// Writes the files that are missing or outdated.
    pub fn write(&self, data_dir: &Path, now: i64) -> Result<(), Error> {
        let shared = self.shared.server.as_deref().map(snapshot_passphrase);
        let mut passphrases = Passphrases::read(data_dir)?;
        if passphrases.shared != shared {
            if let Some(former) = std::mem::replace(&mut passphrases.shared, shared) {
                passphrases.add_former(former);
            }
            passphrases.write(data_dir)?;
        }
        ROLES.into_iter().try_for_each(|role| write_secret(data_dir, role, self.of(role), now))
    }

    fn are_stored(&self, data_dir: &Path) -> bool {
        ROLES.into_iter().all(|role| matches!(read_secret(data_dir, role), Ok(Some(it)) if it == *self.of(role)))
    }
}

/// The name of a role's token file, and of its secret in snapshots.
pub fn file_name(role: TokenRole) -> &'static str {
    match role {
        TokenRole::Agent => JOIN_TOKEN,
        TokenRole::Server => SERVER_TOKEN,
    }
}

pub fn role_of_file(name: &str) -> Option<TokenRole> {
    ROLES.into_iter().find(|role| file_name(*role) == name)
}

/// Writes one of the [shared files](data_dir::SHARED_FILES), as a snapshot or a join response has it.
pub fn write_shared_file(data_dir: &Path, name: &str, content: &[u8]) -> Result<(), Error> {
    data_dir::create_dir(&data_dir.join(KeyFile::DIR))?;
    match role_of_file(name).zip(JoinSecret::parse(&String::from_utf8_lossy(content))) {
        Some((role, secret)) => write_secret(data_dir, role, &secret, clock::seconds()),
        None => data_dir::write(&shared_path(data_dir, name), content),
    }
}

/// Gives a cluster that predates server tokens the one that its next start would generate.
pub fn ensure_server_token(data_dir: &Path) -> Result<(), Error> {
    if read_secret(data_dir, TokenRole::Server)?.is_some() {
        return Ok(());
    }
    let path = data_dir.join("tls/ca.crt");
    let Some(ca_hash) = read(&path)?.as_deref().and_then(fingerprint) else {
        return Err(Error::Damaged { path, problem: "it is missing, or has no certificate".into() });
    };
    write_secret(data_dir, TokenRole::Server, &new_seed(&ca_hash), clock::seconds())
}

/// Derives an agent token for display from the content of the agents' secret file.
pub fn derive_one_day_token(secret: &str) -> Option<String> {
    JoinSecret::parse(secret).map(|secret| secret.one_day_token(clock::seconds()))
}

/// Returns a server token that is valid now, however long the server has been stopped.
pub fn fresh_server_token(data_dir: &Path) -> Result<Option<String>, Error> {
    let secret = read_secret(data_dir, TokenRole::Server)?;
    Ok(secret.map(|secret| secret.file_token(TokenRole::Server, clock::seconds())))
}

/// Whether 0.3.0 could read the token files, and would revive none of the `given` secrets. See `api::release_0_3_0`.
pub fn tokens_allow_rollback(data_dir: &Path, given: &[String]) -> Result<bool, Error> {
    let tokens = trust_file::load(data_dir)?.tokens;
    for role in ROLES {
        if read_secret(data_dir, role)?.is_some_and(|secret| secret.is_seed) {
            return Ok(false);
        }
    }
    Ok(!given.iter().any(|secret| tokens.refuses(secret)))
}

/// Reads the passphrases from a data directory of any release. Writes nothing.
pub fn snapshot_tokens(data_dir: &Path) -> Result<SnapshotTokens, Error> {
    let secret = read_replaceable(&shared_path(data_dir, SERVER_TOKEN))?;
    let current = match secret.filter(|text| JoinSecret::parse(text).is_some()) {
        Some(secret) => Some(snapshot_passphrase(&secret)),
        // The token file still opens the snapshot from which the lost secret is restored.
        None => {
            let token = read_replaceable(&data_dir.join(SERVER_TOKEN))?;
            token.as_deref().and_then(derived_passphrase).map(str::to_owned)
        }
    };
    let Passphrases { shared, former } = Passphrases::read(data_dir)?;
    let kept = trust_file::load(data_dir)?.tokens.kept_passphrases().to_vec();
    let seal = distinct(current.into_iter().chain(shared).chain(kept));
    let open = distinct(seal.iter().cloned().chain(former));
    Ok(SnapshotTokens { seal, open })
}

fn read_secret(data_dir: &Path, role: TokenRole) -> Result<Option<JoinSecret>, Error> {
    let path = shared_path(data_dir, file_name(role));
    let Some(text) = read(&path)? else { return Ok(None) };
    let damaged = || Error::Damaged { path, problem: "the file contains no token".into() };
    JoinSecret::parse(&text).map(Some).ok_or_else(damaged)
}

/// Returns the secret of the latest replacement, else the one on disk, else a new seed.
fn current_secret(
    data_dir: &Path,
    role: TokenRole,
    ca: &LoadedCa,
    ca_hash: &str,
    state: &TrustState,
) -> Result<JoinSecret, Error> {
    let name = file_name(role);
    let bound = |secret: String, is_seed: bool| JoinSecret { ca_hash: ca_hash.to_owned(), secret, is_seed };
    if let Some(replacement) = state.tokens.replacement(role)
        && let Some(nonce) = &replacement.nonce
    {
        // 0.3.0 derives a rotated agent token from the nonce alone. See `api::release_0_3_0`.
        let is_permanent_agent_token = role == TokenRole::Agent && !replacement.is_seed;
        let label = if is_permanent_agent_token { nonce.clone() } else { format!("{name} {nonce}") };
        return Ok(bound(ca.derived.token_secret(&label), replacement.is_seed));
    }
    Ok(match read_secret(data_dir, role)? {
        // It was the secret of a flag.
        Some(old) if state.tokens.refuses(&old.secret) => {
            bound(ca.derived.token_secret(&format!("{name} after {}", old.secret)), true)
        }
        // A CA rotation replaces the secret too, or the old server token would fetch the new CA's key.
        Some(old) if state.former().contains(&old.ca_hash) => bound(ca.derived.token_secret(name), old.is_seed),
        // The `uninstall` or `server reset` of 0.3.0 has left it from another cluster. See `api::release_0_3_0`.
        Some(old) if old.ca_hash != ca_hash && !data_dir.join(name).exists() => new_seed(ca_hash),
        Some(old) => bound(old.secret, old.is_seed),
        None => new_seed(ca_hash),
    })
}

fn new_seed(ca_hash: &str) -> JoinSecret {
    JoinSecret { ca_hash: ca_hash.to_owned(), secret: hex::encode(util::random::bytes::<16>()), is_seed: true }
}

fn write_secret(data_dir: &Path, role: TokenRole, secret: &JoinSecret, now: i64) -> Result<(), Error> {
    if role == TokenRole::Server
        && let Ok(Some(old)) = read_secret(data_dir, role)
        && old != *secret
    {
        let mut passphrases = Passphrases::read(data_dir)?;
        passphrases.add_former(snapshot_passphrase(&old.encode()));
        passphrases.write(data_dir)?;
    }
    let name = file_name(role);
    write_if_changed(&data_dir.join(data_dir::stored_name(name)), format!("{}\n", secret.encode()).as_bytes())?;
    let file = KeyFile::new(data_dir, name);
    let content = format!("{}\n", secret.file_token(role, now));
    let is_current = read_replaceable(&file.path())?.is_some_and(|old| old == content);
    let written = if is_current { file.adopt() } else { file.write(content) };
    written.map_err(|source| Error::File { action: "write", path: file.path(), source })
}

impl Passphrases {
    /// A damaged file counts as empty, because the current token does not depend on it.
    fn read(data_dir: &Path) -> Result<Passphrases, Error> {
        let text = read_replaceable(&data_dir.join(PASSPHRASES_FILE))?;
        Ok(text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default())
    }

    fn write(&self, data_dir: &Path) -> Result<(), Error> {
        write_if_changed(&data_dir.join(PASSPHRASES_FILE), &serde_json::to_vec(self).expect("strings serialize"))
    }

    fn add_former(&mut self, passphrase: String) {
        self.former.retain(|former| *former != passphrase);
        self.former.insert(0, passphrase);
        self.former.truncate(MAX_FORMER_PASSPHRASES);
    }
}

fn distinct(passphrases: impl Iterator<Item = String>) -> Vec<String> {
    let mut distinct = Vec::new();
    for passphrase in passphrases {
        if !distinct.contains(&passphrase) {
            distinct.push(passphrase);
        }
    }
    distinct
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::pki::{
        Pki,
        tests::{NOW, inputs},
    };

    fn load(dir: &TempDir, shared: Option<&str>, now: i64) -> Pki {
        let mut inputs = inputs(dir.path(), &["a"], None, now);
        inputs.secrets.shared.server = shared.map(str::to_owned);
        Pki::load(&inputs).unwrap()
    }

    fn tokens(dir: &TempDir) -> [String; 2] {
        ROLES.map(|role| fs::read_to_string(dir.path().join(file_name(role))).unwrap())
    }

    #[test]
    fn new_cluster_has_only_expiring_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = load(&dir, None, NOW).join_secrets;
        let first = tokens(&dir);
        for (role, token) in ROLES.into_iter().zip(&first) {
            assert!(KeyFile::new(dir.path(), file_name(role)).is_linked());
            assert!(secrets.of(role).expiry_of(role, token.trim()).unwrap() <= NOW + 7 * 86_400);
        }
        assert!(!tokens_allow_rollback(dir.path(), &[]).unwrap());

        secrets.write(dir.path(), NOW + 86_400).unwrap();
        assert!(tokens(&dir).iter().all(|token| !first.contains(token)));
        assert_eq!(snapshot_tokens(dir.path()).unwrap().open, [snapshot_passphrase(&first[1])]);
        // The clock is corrected.
        load(&dir, None, NOW);
        assert_eq!(tokens(&dir), first);
    }

    #[test]
    fn permanent_tokens_of_an_earlier_release_stay() {
        let dir = tempfile::tempdir().unwrap();
        let ca_hash = load(&dir, None, NOW).join_secrets.agent.ca_hash;
        let permanent = ["of-agents", "of-servers"].map(|secret| format!("m8s1.{ca_hash}.{secret}\n"));
        for (role, token) in ROLES.into_iter().zip(&permanent) {
            KeyFile::new(dir.path(), file_name(role)).remove().unwrap();
            fs::remove_file(dir.path().join(data_dir::stored_name(file_name(role)))).unwrap();
            fs::write(dir.path().join(file_name(role)), token).unwrap();
        }
        assert_eq!(snapshot_tokens(dir.path()).unwrap().seal, [permanent[1].trim()]);
        assert!(load(&dir, None, NOW).join_secrets.are_permanent());
        assert_eq!(tokens(&dir), permanent);
        assert!(KeyFile::new(dir.path(), SERVER_TOKEN).is_linked() && tokens_allow_rollback(dir.path(), &[]).unwrap());
    }

    #[test]
    fn new_cluster_does_not_take_the_secrets_that_another_has_left() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tls")).unwrap();
        for name in ROLES.map(file_name) {
            fs::write(dir.path().join(data_dir::stored_name(name)), format!("m8s1.ab.old-{name}")).unwrap();
        }
        let secrets = load(&dir, None, NOW).join_secrets;
        assert!(ROLES.into_iter().all(|role| !secrets.of(role).secret.starts_with("old")));
    }

    #[test]
    fn replaced_tokens_open_snapshots_but_seal_none_after_a_leak() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = load(&dir, Some("mysecret"), NOW).state;
        let apply = |state: &TrustState| {
            trust_file::save(dir.path(), state).unwrap();
            load(&dir, Some("mysecret"), NOW);
            snapshot_passphrase(&tokens(&dir)[1])
        };
        let first = apply(&state);
        state.tokens.replace_after_restore(&tokens(&dir)[1], [1; 16], NOW);
        let second = apply(&state);
        assert_eq!(snapshot_tokens(dir.path()).unwrap().seal, [second.as_str(), "mysecret", first.as_str()]);

        state.tokens.replace_after_leak([2; 16], NOW);
        state.tokens.refuse("mysecret");
        let third = apply(&state);
        let SnapshotTokens { seal, open } = snapshot_tokens(dir.path()).unwrap();
        assert_eq!(seal, [third.as_str()]);
        assert_eq!(open, [third.as_str(), second.as_str(), "mysecret", first.as_str()]);
    }
}
