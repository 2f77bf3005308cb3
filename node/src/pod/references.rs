//! Reads what a pod refers to: ConfigMaps, Secrets, tokens, certificates, PVCs, its RuntimeClass and pull credentials.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    path::Path,
    sync::Arc,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::{Cache, Client, Object, object};
use futures_util::future::try_join_all;
use host::util::pod_object::containers;
use image::{PullSecret, Reference};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim, Pod, Secret},
    node::v1::RuntimeClass,
};
use shared::{
    storage::{claim_of, is_bound, volume_name},
    views::service::Service,
};
use utils::with_causes;

use super::{certificates, pull_secrets, spec};
use crate::{
    podenv::{
        env::{self, BoundClaim, NodeView, Sources, TokenKey},
        token_request::token,
    },
    volumes::payload,
};

/// How long a pod waits for the first list of Services, which a reachable server sends well within this time.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(3);
/// The kubelet's limit, however long a token is valid.
const MAX_TOKEN_AGE: SignedDuration = SignedDuration::from_hours(24);

/// A pod's cached tokens and certificates.
#[derive(Clone, Default)]
pub struct CachedCredentials {
    /// Each token with the period from its request to its refresh. A clock that is set back also leaves that period.
    tokens: HashMap<TokenKey, (String, Range<Timestamp>)>,
    /// The signing key that was announced when the tokens were last checked.
    pub signing_key: Option<String>,
    certificates: certificates::Certificates,
}

impl CachedCredentials {
    /// Whether no token is due for its refresh.
    pub fn has_fresh_tokens(&self, now: Timestamp) -> bool {
        self.tokens.values().all(|(_, fresh)| fresh.contains(&now))
    }

    /// Makes the tokens of other keys than the announced one due. If an announcement is withdrawn, as by a restore, all
    /// are.
    pub fn follow_signing_key(&mut self, announced: Option<String>) {
        for (token, fresh) in self.tokens.values_mut() {
            let is_due = match announced {
                Some(_) => key_id(token) != announced,
                None => self.signing_key.is_some(),
            };
            if is_due {
                fresh.end = fresh.start;
            }
        }
        self.signing_key = announced;
    }

    /// Whether all tokens have followed an announcement. A server that lags may still sign with the previous key.
    pub fn is_of_key(&self, announced: Option<&str>) -> bool {
        let is_signed_by_it = |token: &str| announced.is_none() || key_id(token).as_deref() == announced;
        self.signing_key.as_deref() == announced
            && self.tokens.values().all(|(token, fresh)| !fresh.is_empty() && is_signed_by_it(token))
    }
}

/// Returns the `kid` in a token's header.
fn key_id(token: &str) -> Option<String> {
    let header = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').next()?).ok()?;
    let header: serde_json::Value = serde_json::from_slice(&header).ok()?;
    header["kid"].as_str().map(str::to_owned)
}

/// Fetches everything that the pod's volumes and containers refer to. A missing object is recorded in the result;
/// an unreachable server is an error.
pub async fn sources(
    client: &Client,
    pod: &Pod,
    services: Vec<Arc<Service>>,
    node: NodeView,
    credentials: &mut CachedCredentials,
) -> Result<Sources, client::Error> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let referenced = payload::references(pod);
    let mut maps: BTreeSet<String> = referenced.config_maps.into_iter().collect();
    let mut secrets: BTreeSet<String> = referenced.secrets.into_iter().collect();
    for container in pod.spec.iter().flat_map(containers) {
        let (env_maps, env_secrets) = env::references(container);
        maps.extend(env_maps);
        secrets.extend(env_secrets);
    }
    let (config_maps, secrets) = tokio::try_join!(
        get_all(maps, |name| async move { get_content::<ConfigMap>(client, namespace, &name).await }),
        get_all(secrets, |name| async move { get_content::<Secret>(client, namespace, &name).await }),
    )?;
    let now = Timestamp::now();
    for key in referenced.tokens {
        if credentials.tokens.get(&key).is_none_or(|(_, fresh)| !fresh.contains(&now))
            && let Some(token) = token(client, pod, &key).await?
        {
            // Refresh at 80% of the TTL, since clients reread the file only periodically.
            let refresh_at = now + SignedDuration::from_secs(key.expiration_seconds * 4 / 5).min(MAX_TOKEN_AGE);
            credentials.tokens.insert(key, (token, now..refresh_at));
        }
    }
    let tokens = credentials.tokens.iter().map(|(key, (token, _))| (key.clone(), token.clone())).collect();
    let bound_claims = resolve_claims(client, pod, namespace).await?;
    let bundles = certificates::bundles(client, pod).await?;
    let node_name = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default();
    credentials.certificates = certificates::certificates(client, pod, node_name, &credentials.certificates).await;
    let certificates = credentials.certificates.clone();
    // Each container reads its own env files when it starts.
    let files = HashMap::new();
    let memory_limit_bytes = pod.spec.as_ref().map(spec::pod_cgroup).and_then(|cgroup| cgroup.memory_limit);
    Ok(Sources {
        config_maps,
        secrets,
        services,
        tokens,
        bundles,
        certificates,
        env_files: files,
        bound_claims,
        memory_limit_bytes,
        node,
    })
}

/// The Services for a pod's service variables: the cluster's or, until those are listed, the ones in `cached`. None if
/// there are neither.
pub async fn services(cache: &Cache<Service>, cached: &Sources) -> Option<Vec<Arc<Service>>> {
    if cache.revision() == 0 && !cached.services.is_empty() {
        return Some(cached.services.clone());
    }
    tokio::time::timeout(SERVICES_TIMEOUT, cache.synced()).await.ok().map(|()| cache.list())
}

/// Resolves a pod's PVCs to their PersistentVolumes.
async fn resolve_claims(
    client: &Client,
    pod: &Pod,
    namespace: &str,
) -> Result<HashMap<String, Result<BoundClaim, String>>, client::Error> {
    let volumes = || pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let names = volumes().filter_map(|volume| claim_of(pod, volume)).collect();
    let ephemeral_claims: Vec<String> =
        volumes().filter(|volume| volume.ephemeral.is_some()).filter_map(|volume| claim_of(pod, volume)).collect();
    let get_claim = |name: String| async move { get_optional::<PersistentVolumeClaim>(client, namespace, &name).await };
    let claims = get_all(names, get_claim).await?;
    let lookups = claims.into_iter().map(|(name, claim)| (ephemeral_claims.contains(&name), name, claim));
    let lookups = lookups.map(|(is_ephemeral, name, claim)| async move {
        let Some(claim) = claim else {
            return Ok((name.clone(), Err(format!("persistentvolumeclaim {name:?} not found"))));
        };
        if is_ephemeral && object::controller(&*claim).map(|owner| owner.uid.as_str()) != Some(object::uid(pod)) {
            return Ok((name.clone(), Err(format!("persistentvolumeclaim {name:?} was not created for this pod"))));
        }
        let Some(volume) = volume_name(&claim).filter(|_| is_bound(&claim)) else {
            return Ok((name.clone(), Err(format!("persistentvolumeclaim {name:?} is not bound yet"))));
        };
        let found = match client.get::<PersistentVolume>("", volume).await {
            Ok(volume) => Ok(BoundClaim { claim: Arc::clone(&claim), volume: Arc::new(volume) }),
            Err(error) if error.is_not_found() => Err(format!("persistentvolume {volume:?} not found")),
            Err(error) => return Err(error),
        };
        Ok((name, found))
    });
    Ok(try_join_all(lookups).await?.into_iter().collect())
}

async fn get_all<K, F: Future<Output = Result<Option<Arc<K>>, client::Error>>>(
    names: BTreeSet<String>,
    get: impl Fn(String) -> F,
) -> Result<HashMap<String, Option<Arc<K>>>, client::Error> {
    let lookups: Vec<F> = names.iter().cloned().map(get).collect();
    let found = try_join_all(lookups).await?;
    Ok(names.into_iter().zip(found).collect())
}

async fn get_optional<K: Object>(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<K>>, client::Error> {
    match client.get::<K>(namespace, name).await {
        Ok(object) => Ok(Some(Arc::new(object))),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Fetches a ConfigMap or Secret without its metadata, which no pod sees and which is often most of its size.
pub async fn get_content<K: Object>(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<K>>, client::Error> {
    let mut found = get_optional::<K>(client, namespace, name).await?;
    if let Some(object) = &mut found {
        *Arc::make_mut(object).meta_mut() = Default::default();
    }
    Ok(found)
}

/// Returns the handler of the pod's RuntimeClass, or an empty string if it has none. A copy in `pod_dir` lets the pod
/// get a new sandbox while the API server is unavailable.
pub async fn runtime_handler(client: &Client, pod: &Pod, pod_dir: &Path) -> Result<String, String> {
    let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.as_deref());
    let Some(class) = class.filter(|name| !name.is_empty()) else { return Ok(String::new()) };
    let file = pod_dir.join("runtime-handler");
    match client.get("", class).await {
        Ok(RuntimeClass { handler, .. }) => {
            if let Err(error) = tokio::fs::write(&file, &handler).await {
                tracing::debug!(path = %file.display(), %error, "failed to save the runtime handler");
            }
            Ok(handler)
        }
        Err(error) => match tokio::fs::read_to_string(&file).await {
            Ok(handler) if error.is_transient() && !handler.is_empty() => Ok(handler),
            _ => Err(with_causes(&error)),
        },
    }
}

/// Returns the credentials for an image. Unreadable Secrets are skipped; the pull then reports the failure.
pub async fn pull_secrets(client: &Client, pod: &Pod, image: &str) -> PullSecrets {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let Ok(image) = Reference::parse(image) else { return Default::default() };
    let (mut files, mut missing) = (Vec::new(), Vec::new());
    let mut has_unread = false;
    let mut seen = BTreeSet::new();
    for secret_ref in pod.spec.iter().flat_map(|s| s.image_pull_secrets.iter().flatten()) {
        // A pod can list one large Secret thousands of times.
        if !seen.insert(&secret_ref.name) {
            continue;
        }
        match client.get::<Secret>(namespace, &secret_ref.name).await {
            Ok(secret) => {
                let uid = object::uid(&secret).to_owned();
                let mut data = secret.data.unwrap_or_default();
                let file = data.remove(".dockerconfigjson").or_else(|| data.remove(".dockercfg"));
                files.extend(file.map(|file| (uid, file.0)));
            }
            Err(error) if error.is_not_found() => missing.push(secret_ref.name.clone()),
            Err(error) => {
                tracing::debug!(secret = secret_ref.name, %error, "failed to get image pull secret");
                has_unread = true;
            }
        }
    }
    PullSecrets { secrets: pull_secrets::for_image(&files, &image), missing, has_unread }
}

#[derive(Default)]
pub struct PullSecrets {
    pub secrets: Vec<PullSecret>,
    /// The names of the Secrets that do not exist.
    pub missing: Vec<String>,
    /// Whether a Secret could not be read, as while no API server is reachable.
    pub has_unread: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_of_another_key_are_due() {
        let now = Timestamp::UNIX_EPOCH;
        let token = BASE64_URL_SAFE_NO_PAD.encode(r#"{"kid":"a"}"#) + ".e30.c2ln";
        for (before, announced, is_due) in [
            (None, None, false),
            (None, Some("a"), false),
            (None, Some("b"), true),
            (Some("a"), Some("a"), false),
            (Some("b"), Some("b"), true),
            (Some("a"), None, true),
        ] {
            let key = TokenKey { audience: None, expiration_seconds: 3600 };
            let tokens = HashMap::from([(key, (token.clone(), now..now + MAX_TOKEN_AGE))]);
            let mut credentials =
                CachedCredentials { tokens, signing_key: before.map(str::to_owned), ..CachedCredentials::default() };
            assert_eq!(credentials.is_of_key(announced), before == announced && !is_due, "{before:?} {announced:?}");
            credentials.follow_signing_key(announced.map(str::to_owned));
            let current = [credentials.has_fresh_tokens(now), credentials.is_of_key(announced)];
            assert_eq!(current, [!is_due; 2], "{before:?} {announced:?}");
        }
    }
}
