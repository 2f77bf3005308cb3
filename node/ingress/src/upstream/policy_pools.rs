//! The connections of one BackendTLSPolicy. Routes share one only if they present the same client certificate.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

use super::{pool::ConnectionPool, tls::Tls};
use crate::{listener::sni::Certificates, routing::table::NamespacedName};

pub struct PolicyPools {
    tls: Tls,
    anonymous: Arc<ConnectionPool>,
    by_secret: Mutex<BTreeMap<NamespacedName, ClientPool>>,
}

struct ClientPool {
    key: Arc<CertifiedKey>,
    pool: Arc<ConnectionPool>,
}

impl PolicyPools {
    pub fn new(tls: Tls) -> PolicyPools {
        PolicyPools { anonymous: Arc::new(ConnectionPool::new(Some(tls.clone()))), tls, by_secret: Mutex::default() }
    }

    /// Returns the pool that presents a Secret's current certificate, or the anonymous pool if that is not loaded.
    pub fn get(&self, certificates: &Certificates, secret: Option<&NamespacedName>) -> Arc<ConnectionPool> {
        let Some((secret, key)) = secret.and_then(|secret| Some((secret, certificates.key(secret)?))) else {
            return Arc::clone(&self.anonymous);
        };
        let mut by_secret = self.by_secret.lock();
        if let Some(cached) = by_secret.get(secret).filter(|cached| Arc::ptr_eq(&cached.key, &key)) {
            return Arc::clone(&cached.pool);
        }
        let pool = Arc::new(ConnectionPool::new(Some(self.tls.with_client_certificate(Arc::clone(&key)))));
        by_secret.insert(secret.clone(), ClientPool { key, pool: Arc::clone(&pool) });
        pool
    }

    /// Drops the pools of Secrets that are no longer loaded.
    pub fn expire(&self, certificates: &Certificates) {
        self.by_secret.lock().retain(|secret, _| certificates.key(secret).is_some());
    }

    pub fn for_each(&self, action: fn(&ConnectionPool)) {
        action(&self.anonymous);
        self.by_secret.lock().values().for_each(|cached| action(&cached.pool));
    }
}
