//! Certificate rotation: renews the node's certificate in the last third of its lifetime, authenticating with the
//! current one. Also applies the cluster's revocations and CA rotations.

use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use crate::tls::ServingConfig;
use api::{cluster_api::TrustUpdate, well_known::TRUST_VERSION_ANNOTATION};
use client::{Client, Credentials};
use host::util::blocking::in_place;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use tokio::sync::watch;
use utils::{Backoff, with_causes};

use crate::{
    Error,
    registration::{
        bootstrap::{self, Identity, JoinParams},
        cert_metrics::CertificateMetrics,
        trust,
    },
};

/// Bounds a sleep, since the wall clock can jump and keeps running during suspend.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// The delay after every renewal attempt, since it may have failed or yielded a certificate that is already due.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Backoff bounds for following a revocation or a CA rotation, for which an administrator is waiting.
const SYNC_BACKOFF_MIN: Duration = Duration::from_millis(250);
const SYNC_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The API client and the kubelet server's TLS configuration, which use the node's certificates, and the inputs for
/// renewing those.
pub struct Renewal {
    pub client: Client,
    pub credentials: Credentials,
    pub serving_config: watch::Sender<ServingConfig>,
    pub identity: Identity,
    pub node_name: String,
    pub node_ip: IpAddr,
    /// Where the identity is kept.
    pub dir: PathBuf,
    pub rejoin: Option<Rejoin>,
    pub metrics: Arc<CertificateMetrics>,
}

/// How to replace a certificate that has expired, as happens when a slow clock is corrected.
pub struct Rejoin {
    pub servers: Vec<String>,
    pub token: String,
}

impl Renewal {
    /// Runs until dropped.
    pub async fn run(mut self) {
        self.metrics.set_identity(&self.identity);
        // A stored identity may lack a serving certificate.
        let mut delay = match &self.identity.serving {
            Some(_) => renewal_delay(bootstrap::renewal_time(&self.identity.certificate), Timestamp::now()),
            None => self.obtain_serving_certificate().await,
        };
        let (namespaces, mut announced) = (self.client.cache::<Namespace>(), None::<String>);
        let mut backoff = Backoff::new(SYNC_BACKOFF_MIN, SYNC_BACKOFF_MAX);
        loop {
            let announcement = trust::next_announcement(&namespaces, TRUST_VERSION_ANNOTATION, announced.as_deref());
            let announcement = tokio::time::timeout(delay, announcement).await;
            if let Ok(version) = announcement {
                // A failure must not hold up a renewal.
                if let Err(error) = self.sync_trust().await {
                    tracing::warn!(
                        error = with_causes(&error),
                        "failed to follow a revocation or CA rotation; retrying"
                    );
                    backoff.sleep().await;
                } else {
                    announced = version;
                    backoff.reset();
                }
            }
            delay = renewal_delay(bootstrap::renewal_time(&self.identity.certificate), Timestamp::now());
            if !delay.is_zero() {
                continue;
            }
            match self.renew().await {
                Ok(()) => tracing::info!("the node's certificate has been renewed"),
                Err(error) => {
                    self.metrics.record_renewal_error();
                    tracing::warn!(
                        error = with_causes(&error),
                        "failed to renew the node's certificate; retrying (restarting with --token also helps)"
                    );
                }
            }
            delay = RETRY_DELAY;
        }
    }

    /// Retries until a renewal succeeds, and returns the delay before the next check.
    async fn obtain_serving_certificate(&mut self) -> Duration {
        while let Err(error) = self.renew().await {
            self.metrics.record_renewal_error();
            tracing::debug!(error = with_causes(&error), "failed to get a serving certificate; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        RETRY_DELAY
    }

    /// Applies and confirms the cluster's trust state.
    async fn sync_trust(&mut self) -> Result<(), Error> {
        loop {
            let applied = TrustUpdate { ca: self.identity.ca.clone(), trust: self.identity.trust.clone() };
            let current = trust::exchange(&self.client, &applied).await?;
            if current == applied {
                return Ok(());
            }
            let next = Identity { ca: current.ca, trust: current.trust, ..self.identity.clone() };
            let next = if next.is_of_signing_ca() { next } else { self.with_new_certificate(next).await? };
            self.install(next)?;
            tracing::info!(version = self.identity.trust.version, "applied the cluster's CAs and revocations");
        }
    }

    async fn renew(&mut self) -> Result<(), Error> {
        if !self.identity.is_unexpired(Timestamp::now())
            && let Some(rejoin) = &self.rejoin
        {
            let join_params = JoinParams {
                servers: &rejoin.servers,
                token: Some(rejoin.token.as_str()),
                node_name: &self.node_name,
                node_ip: self.node_ip,
                dir: self.dir.clone(),
            };
            // A join retries forever, and logs why.
            let joined = tokio::time::timeout(RETRY_DELAY, bootstrap::load_or_join(&join_params)).await;
            match joined {
                Ok(Ok(next)) => return self.install(next),
                Ok(Err(error)) => tracing::warn!(%error, "failed to replace the expired certificate with --token"),
                Err(_) => {}
            }
        }
        let next = self.with_new_certificate(self.identity.clone()).await?;
        self.install(next)
    }

    async fn with_new_certificate(&self, identity: Identity) -> Result<Identity, Error> {
        let response = bootstrap::renew(&self.client, &self.node_name, self.node_ip, &self.dir).await?;
        // Keep the trusted CAs, and the network settings that the node's pod CIDRs came from.
        let Identity { ca, trust, cluster, .. } = identity;
        let next = Identity { ca, trust, cluster, ..response };
        if !next.is_of_signing_ca() {
            return Err(Error::Refused("the server is at another step of a CA rotation than this node".to_owned()));
        }
        Ok(next)
    }

    /// Uses an identity at once, even on a full disk. It becomes `self.identity`, which the node confirms to the
    /// servers, only once it would survive a crash.
    fn install(&mut self, next: Identity) -> Result<(), Error> {
        let tls = Arc::new(next.tls()?);
        if (&next.ca, &next.certificate) != (&self.identity.ca, &self.identity.certificate) {
            self.credentials.replace(next.ca.as_bytes(), &next.pem()).map_err(Error::Client)?;
        }
        self.serving_config.send_modify(|config| {
            config.tls = tls;
            config.sessions.enforce(next.client_policy());
        });
        self.metrics.set_identity(&next);
        in_place(|| bootstrap::save(&self.dir, &next))?;
        self.identity = next;
        Ok(())
    }
}

/// Returns how long to sleep before renewal; zero if it is due. Pure.
fn renewal_delay(renew_at: Option<Timestamp>, now: Timestamp) -> Duration {
    let remaining = renew_at.map_or(jiff::SignedDuration::ZERO, |renew_at| renew_at.duration_since(now));
    Duration::try_from(remaining).unwrap_or(Duration::ZERO).min(MAX_SLEEP)
}

#[cfg(test)]
pub(crate) mod tests {
    use crate::tls;
    use api::cluster_api::{NodeJoinRequest, Trust, paths};
    use axum::{Extension, Router, routing::post};
    use client::{HttpsConfig, ListParams};
    use hyper_util::{
        rt::{TokioExecutor, TokioIo},
        server::conn::auto::Builder,
        service::TowerToHyperService,
    };
    use k8s_openapi::api::core::v1::Node;
    use parking_lot::Mutex;
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, DnType, IsCa, KeyPair,
    };
    use serde_json::{Value, json};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn waits_until_renewal_time() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let table = [(None, 0), (Some(99), 0), (Some(100), 0), (Some(130), 30), (Some(100_000), MAX_SLEEP.as_secs())];
        for (renew_at, expected) in table {
            assert_eq!(renewal_delay(renew_at.map(at), at(100)), Duration::from_secs(expected), "{renew_at:?}");
        }
    }

    pub(crate) type Issuer = CertifiedIssuer<'static, KeyPair>;
    /// Each request with the certificate that it was made with.
    type RequestLog = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

    pub(crate) fn issuer() -> Issuer {
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA")
    }

    pub(crate) fn leaf(ca: &Issuer, name: &str) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        Identity {
            certificate: params.signed_by(&key, ca).expect("a certificate").pem(),
            serving: None,
            key: key.serialize_pem(),
            ca: ca.pem(),
            trust: Trust::default(),
            cluster: serde_json::from_value(cluster()).expect("a cluster"),
        }
    }

    fn cluster() -> Value {
        json!({"clusterCIDR": "10.244.0.0/16", "serviceCIDR": "10.96.0.0/16", "clusterDNS": "10.96.0.10"})
    }

    /// A server that signs every CSR, and lists no nodes.
    async fn serve(listener: TcpListener, ca: Arc<Issuer>, requests: RequestLog) {
        let server_identity = leaf(&ca, "server");
        let config = Arc::new(
            tls::config(&server_identity.certificate, &server_identity.key, &server_identity.ca)
                .expect("a configuration"),
        );
        let sign = move |body: String| async move {
            let NodeJoinRequest { csr, .. } = serde_json::from_str(&body).expect("a join request");
            let signed = CertificateSigningRequestParams::from_pem(&csr).expect("a request").signed_by(&*ca);
            let mut response = cluster();
            response["certificate"] = signed.expect("a certificate").pem().into();
            response["servingCertificate"] = response["certificate"].clone();
            response["trust"] = json!(Trust::default());
            response["servers"] = json!([]);
            response["ca"] = "another CA, which is not believed".into();
            response["clusterCIDR"] = "10.244.0.0/16,fd00:10:244::/56".into();
            response["serviceCIDR"] = "10.96.0.0/16,fd00:10:96::/112".into();
            response.to_string()
        };
        let record_request = move |Extension(client_cert): Extension<Vec<u8>>,
                                   request: axum::extract::Request,
                                   next: axum::middleware::Next| {
            requests.lock().push((request.uri().path().to_owned(), client_cert));
            next.run(request)
        };
        let list = || async { json!({"metadata": {"resourceVersion": "1"}, "items": []}).to_string() };
        let router = Router::new()
            .route(paths::JOIN, post(sign))
            .route("/api/v1/nodes", axum::routing::get(list))
            .layer(axum::middleware::from_fn(record_request));
        while let Ok((stream, _)) = listener.accept().await {
            let router = router.clone();
            let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&config));
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let certificates = stream.get_ref().1.peer_certificates().expect("a client certificate");
                let client_cert = certificates[0].to_vec();
                let service = TowerToHyperService::new(router.layer(Extension(client_cert)));
                let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
            });
        }
    }

    #[tokio::test]
    async fn renewal_updates_client_server_and_disk() {
        utils::tls::install_provider();
        let ca = issuer();
        let old = leaf(&ca, "system:node:n1");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let requests = RequestLog::default();
        tokio::spawn(serve(listener, Arc::new(ca), Arc::clone(&requests)));

        let servers = vec![format!("https://{address}")];
        let https = HttpsConfig { servers, preferred: None, ca: old.ca.clone().into_bytes(), identity: old.pem() };
        let client::HttpsClient { client, credentials, .. } = Client::https(&https).expect("a client");
        let config = tls::config(&old.certificate, &old.key, &old.ca).expect("a configuration");
        let (server, served) = watch::channel(ServingConfig::new(config));
        let tmp = tempfile::tempdir().expect("a directory");
        let dir = tmp.path().to_owned();
        let node_ip = IpAddr::from([127, 0, 0, 1]);
        let (node_name, identity) = ("n1".to_owned(), old.clone());
        let mut renewal = Renewal {
            client: client.clone(),
            credentials,
            serving_config: server,
            identity,
            node_name,
            node_ip,
            dir,
            rejoin: None,
            metrics: Arc::default(),
        };
        assert!(renewal.credentials.replace(old.ca.as_bytes(), b"nonsense").is_err(), "an invalid PEM is rejected");
        renewal.renew().await.expect("a renewal");
        let new = renewal.identity.clone();
        assert!(served.has_changed().expect("a sender"), "the kubelet server gets the new certificate");
        assert_eq!((new.ca.as_str(), new.cluster.clone()), (old.ca.as_str(), old.cluster.clone()));
        client.list::<Node>("", &ListParams::default()).await.expect("a list");
        let der = |identity: &Identity| {
            use rustls::pki_types::{CertificateDer, pem::PemObject};
            CertificateDer::from_pem_slice(identity.certificate.as_bytes()).expect("a certificate").to_vec()
        };
        let expected = [(paths::JOIN.to_owned(), der(&old)), ("/api/v1/nodes".to_owned(), der(&new))];
        let mut requests = requests.lock().clone();
        requests.retain(|(path, _)| !path.starts_with("/readyz"));
        assert_eq!(requests, expected);
        assert_ne!(der(&old), der(&new));
        let stored = bootstrap::stored_identity(tmp.path()).expect("readable").expect("an identity");
        assert_eq!((stored.0.certificate, stored.1.as_str()), (new.certificate, "n1"));
    }
}
