//! Kubelet credential provider plugins: programs that issue short-lived registry credentials.
//! <https://kubernetes.io/docs/tasks/administer-cluster/kubelet-credential-provider/>

mod cache;
mod config;
mod exec;

use std::{
    cmp::Reverse,
    fmt,
    path::Path,
    time::{Duration, Instant},
};

use host::util::keyed_mutex::KeyedMutex;
use parking_lot::Mutex;

use self::{cache::Cache, config::Plugin, exec::Credentials};
use super::{Auth, PullSecret, Reference, match_length};

/// The kubelet's limit for one run of a plugin.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The configured plugins; none by default.
#[derive(Default)]
pub struct CredentialProviders(Vec<Provider>);

/// Shows no arguments, variables or credentials.
impl fmt::Debug for CredentialProviders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|provider| &provider.plugin.name)).finish()
    }
}

struct Provider {
    plugin: Plugin,
    timeout: Duration,
    cache: Mutex<Cache>,
    /// One run per image at a time, so that pods that start together share its result.
    runs: KeyedMutex,
}

impl CredentialProviders {
    /// Reads a `CredentialProviderConfig` file or a directory of them, and checks that `bin_dir` has each plugin.
    pub fn load(config: &Path, bin_dir: &Path) -> Result<CredentialProviders, String> {
        let provider =
            |plugin| Provider { plugin, timeout: PLUGIN_TIMEOUT, cache: Mutex::default(), runs: KeyedMutex::default() };
        Ok(CredentialProviders(config::load(config, bin_dir)?.into_iter().map(provider).collect()))
    }

    /// Returns the credentials for an image, most specific first, and a message for each plugin that failed.
    pub async fn credentials(&self, image: &Reference) -> (Vec<PullSecret>, Vec<String>) {
        let (mut found, mut failures) = (Vec::<(usize, Auth)>::new(), Vec::new());
        for provider in &self.0 {
            if provider.plugin.match_images.iter().all(|pattern| match_length(pattern, image).is_none()) {
                continue;
            }
            match provider.credentials(image).await {
                Ok(credentials) => found.extend(
                    credentials.into_iter().filter_map(|(pattern, auth)| Some((match_length(&pattern, image)?, auth))),
                ),
                Err(reason) => failures.push(format!("credential provider {} {reason}", provider.plugin.name)),
            }
        }
        found.sort_by_key(|(length, _)| Reverse(*length));
        (found.into_iter().map(|(_, auth)| PullSecret { uid: None, auth }).collect(), failures)
    }
}

impl Provider {
    async fn credentials(&self, image: &Reference) -> Result<Credentials, String> {
        // The time limit includes the wait for other runs, or a hanging plugin would hold up each pod in turn.
        let credentials = tokio::time::timeout(self.timeout, self.cached_or_run(image)).await;
        credentials.unwrap_or_else(|_| Err(format!("did not finish within {:?}", self.timeout)))
    }

    async fn cached_or_run(&self, image: &Reference) -> Result<Credentials, String> {
        let name = image.name();
        let _run = self.runs.acquire(&name).await;
        let cached = self.cache.lock().get(image, Instant::now());
        if let Some(credentials) = cached {
            return Ok(credentials);
        }
        let response = exec::run(&self.plugin, &name).await?;
        self.cache.lock().insert(image, &response, Instant::now());
        Ok(response.credentials)
    }
}

#[cfg(test)]
mod tests;
