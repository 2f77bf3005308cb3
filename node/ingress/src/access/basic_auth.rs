//! HTTP basic authentication. <https://www.rfc-editor.org/rfc/rfc7617>

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, header};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::sync::Semaphore;
use utils::spawn_blocking;

use super::{password::PasswordHash, secrets::SecretData};
use crate::error::ProxyError;

/// Requests per Secret that may wait for a verification. A browser opens up to 100 streams at once.
const MAX_WAITING: usize = 128;

/// The users in a Secret.
pub struct Users {
    by_name: BTreeMap<String, User>,
    /// Why some or all users cannot log in. It quotes no value of the Secret.
    pub warning: Option<String>,
    waiting: Semaphore,
    /// One request per Secret competes for the hashing thread, so that guesses at one site do not starve the others.
    turn: Semaphore,
}

struct User {
    hash: PasswordHash,
    /// The digest of the last accepted password. Clients send it with every request.
    accepted: Mutex<Vec<u8>>,
}

impl Users {
    pub fn from_file(data: &SecretData) -> Result<Users, &'static str> {
        Ok(Users::from_htpasswd(&data.get("auth").ok_or("the key auth is missing")?.0))
    }

    pub fn for_middleware(data: &SecretData) -> Result<Users, &'static str> {
        let text = |key: &str| data.get(key).map(|value| String::from_utf8_lossy(&value.0));
        match (text("username"), text("password"), &Vec::from_iter(data.values())[..]) {
            (Some(name), Some(password), _) => Ok(Users::new(
                [("key password".to_owned(), &*name, PasswordHash::parse(&format!("{{PLAIN}}{password}")))].into_iter(),
            )),
            (_, _, [file]) => Ok(Users::from_htpasswd(&file.0)),
            _ => Err("it must have exactly one key, or the keys username and password"),
        }
    }

    fn from_htpasswd(file: &[u8]) -> Users {
        let file = String::from_utf8_lossy(file);
        let lines = file.lines().enumerate().filter(|(_, line)| !line.starts_with('#'));
        let entries = lines.filter_map(|(index, line)| {
            let (name, rest) = line.split_once(':')?;
            Some((format!("line {}", index + 1), name, parse_hash(rest)))
        });
        Users::new(entries)
    }

    pub fn from_map(data: &SecretData) -> Users {
        Users::new(data.iter().map(|(name, hash)| {
            (format!("key {name}"), name.as_str(), parse_hash(str::from_utf8(&hash.0).unwrap_or_default()))
        }))
    }

    /// Each entry is a location in the Secret, a user name and a hash.
    fn new<'a>(entries: impl Iterator<Item = (String, &'a str, Option<PasswordHash>)>) -> Users {
        let (mut by_name, mut warning) = (BTreeMap::new(), None::<String>);
        for (location, name, hash) in entries {
            match hash {
                Some(hash) => {
                    by_name.entry(name.to_owned()).or_insert(User { hash, accepted: Mutex::default() });
                }
                None => {
                    warning.get_or_insert_with(|| {
                        format!("the password hash in {location} is unknown or too costly; create it with htpasswd -B")
                    });
                }
            }
        }
        if by_name.is_empty() && warning.is_none() {
            warning = Some("no USER:HASH entry was found; check that the value is base64-encoded only once".to_owned());
        }
        Users { by_name, warning, waiting: Semaphore::new(MAX_WAITING), turn: Semaphore::new(1) }
    }

    /// Returns whether no user can log in.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns whether a request has a user's password. `hashing` limits the threads that compute hashes, and
    /// `namespace_turn` returns the permit for which the Secrets of this namespace compete first.
    pub async fn authenticate(
        &self,
        headers: &HeaderMap,
        hashing: &Arc<Semaphore>,
        namespace_turn: impl FnOnce() -> Arc<Semaphore>,
    ) -> Result<bool, ProxyError> {
        let Some((name, password)) = credentials(headers) else { return Ok(false) };
        let Some(user) = self.by_name.get(&name) else { return Ok(false) };
        let fingerprint = digest(&SHA256, &password).as_ref().to_vec();
        let was_accepted = || *user.accepted.lock() == fingerprint;
        if was_accepted() {
            return Ok(true);
        }
        let _waiting = self.waiting.try_acquire().map_err(|_| ProxyError::TooManyRequests)?;
        let _turn = self.turn.acquire().await;
        if was_accepted() {
            return Ok(true);
        }
        let _namespace_turn = namespace_turn().acquire_owned().await;
        let (permit, hash) = (Arc::clone(hashing).acquire_owned().await, user.hash.clone());
        // The thread holds the permit, because it continues if the client disconnects.
        let verification = spawn_blocking(move || {
            let _permit = permit;
            hash.verify(&password)
        });
        let is_valid = verification.await.unwrap_or(false);
        if is_valid {
            *user.accepted.lock() = fingerprint;
        }
        Ok(is_valid)
    }
}

/// A comment may follow the hash.
fn parse_hash(text: &str) -> Option<PasswordHash> {
    PasswordHash::parse(text.split(':').next().unwrap_or_default().trim())
}

pub fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((str::from_utf8(parts.next()?).ok()?.to_owned(), parts.next()?.to_vec()))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn warns_about_unusable_entries() {
        for (file, expected) in [
            ("ann:{PLAIN}a\n", None),
            ("# staff\nann:{PLAIN}a\nbob:b\n", Some("the password hash in line 3 is unknown or too costly")),
            ("YW5uOntQTEFJTn1h", Some("no USER:HASH entry was found")),
        ] {
            let data = SecretData::from([("auth".to_owned(), ByteString(file.into()))]);
            let warning = Users::from_file(&data).expect("users").warning;
            assert_eq!(warning.as_deref().and_then(|text| text.split(';').next()), expected, "{file}");
        }
    }
}
