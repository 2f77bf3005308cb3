//! The credentials for the next request. They may change while a command runs.

use std::sync::Arc;

use jiff::Timestamp;
use reporting::Result;
use tokio::sync::Mutex;
use utils::spawn_blocking;

use crate::KubeContext;

#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub tls: TlsCredentials,
    pub token: Option<String>,
    /// When to run the plugin again.
    pub renew_at: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct TlsCredentials {
    pub ca_pem: Option<Vec<u8>>,
    /// The client certificate and its key.
    pub identity_pem: Option<Vec<u8>>,
}

impl Credentials {
    /// Those that need no plugin.
    pub fn of(context: &KubeContext) -> Credentials {
        let tls = TlsCredentials { ca_pem: context.ca_pem.clone(), identity_pem: context.identity_pem.clone() };
        Credentials { tls, token: context.current_token(), renew_at: None }
    }
}

#[derive(Default)]
pub struct Authenticator {
    /// The plugin's last result. It is locked while the plugin runs, so that many requests cause one login.
    issued: Arc<Mutex<Option<Credentials>>>,
}

impl Authenticator {
    pub async fn current(&self, context: &Arc<KubeContext>) -> Result<Credentials> {
        let context = Arc::clone(context);
        let Some(plugin) = context.plugin.clone() else {
            return Ok(spawn_blocking(move || Credentials::of(context.reread().as_ref().unwrap_or(&context))).await?);
        };
        let mut issued = Arc::clone(&self.issued).lock_owned().await;
        if let Some(valid) = issued.as_ref().filter(|it| it.renew_at.is_none_or(|time| Timestamp::now() < time)) {
            return Ok(valid.clone());
        }

        // A task of its own, so that a request that times out does not end a login.
        tokio::spawn(async move { Ok(issued.insert(plugin.run(&context).await?).clone()) }).await?
    }

    pub fn is_logging_in(&self) -> bool {
        self.issued.try_lock().is_err()
    }

    /// Forgets what the server has rejected, unless another request has replaced it already.
    pub async fn forget(&self, rejected: &Credentials) {
        self.issued.lock().await.take_if(|issued| issued == rejected);
    }
}
