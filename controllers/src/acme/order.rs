//! Takes one order from the account's registration to the certificate.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use client::Key;
use ingress_config::acme::Challenges;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName};

use super::{
    DnsConfig, account,
    certificate::{Certificate, KeyPair},
    dns01,
    error::{Error, problem_type},
    http01::Solver,
    requests::Request,
    storage::Storage,
    transport::Transport,
};
use crate::framework::runner;

const POLLING: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(500)).backoff(1.5).timeout(Duration::from_secs(120));
/// The CA validates from several places, and the other sites of an anycast name server may lag behind the nearest.
const ANYCAST_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
struct PendingChallenges {
    http: Challenges,
    /// The value of each host's TXT record.
    dns: BTreeMap<String, String>,
}

/// An order for which the CA has the signing request. Some CAs take hours to issue the certificate.
pub struct Finalized {
    pub order: Order,
    /// The private key, in PEM.
    pub key: String,
    pub hosts: BTreeSet<String>,
}

/// The finalized orders without a certificate yet, by Secret.
#[derive(Default)]
pub struct Processing(pub BTreeMap<Key, Finalized>);

impl Processing {
    /// Returns the order to continue, unless the hosts have changed.
    pub fn take(&mut self, request: &Request) -> Option<Finalized> {
        self.0.remove(&request.secret).filter(|finalized| finalized.hosts == request.hosts)
    }

    /// Waits for the certificate. Keeps the order for the next attempt if it may still yield one.
    pub async fn download(&mut self, request: &Request, mut finalized: Finalized) -> Result<KeyPair, Error> {
        let error = match finalized.order.poll_certificate(&POLLING).await {
            Ok(chain) => return Ok(KeyPair { chain, key: finalized.key }),
            Err(instant_acme::Error::Timeout(_)) => Error::Unexpected("is still processing the order".to_owned()),
            Err(error) if is_unavailable(&error) => error.into(),
            Err(error) => return Err(error.into()),
        };
        self.0.insert(request.secret.clone(), finalized);
        Err(error)
    }
}

/// The caller withdraws the challenges, also if it cancels the order.
pub async fn run(
    request: &Request,
    current: Option<&Certificate>,
    transport: Transport,
    storage: &Storage,
    solver: &Solver<'_>,
) -> Result<Finalized, Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(Vec::from_iter(request.hosts.clone()))?;
    params.distinguished_name = DistinguishedName::new();
    let placeholder = KeyPair { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
    storage.check_writable(&request.secret, &placeholder).await?;

    let dns = &solver.config.dns;
    let account = account::register(solver.config, &transport, storage).await?;
    let mut order = create(&account, request, current).await?;
    let challenges = pending_challenges(&mut order, request, dns).await?;
    let failed_check = present_dns(&challenges.dns, dns, storage).await?;
    let silent_node = solver.present(&challenges.http).await?;
    validate(&mut order, dns).await.map_err(|cause| match (failed_check, silent_node) {
        (Some(check), _) => Error::NotPropagated { cause: Box::new(cause), check },
        (None, Some(address)) => Error::NodeSilent { cause: Box::new(cause), address },
        (None, None) => cause,
    })?;
    let csr = params.serialize_request(&key)?;
    order.finalize_csr(csr.der()).await?;
    Ok(Finalized { order, key: placeholder.key, hosts: request.hosts.clone() })
}

/// Names the certificate that the order replaces, which can exempt it from the CA's rate limits.
pub async fn create(account: &Account, request: &Request, current: Option<&Certificate>) -> Result<Order, Error> {
    let identifiers: Vec<Identifier> = request.hosts.iter().cloned().map(Identifier::Dns).collect();
    if let Some(Certificate { id: Some(id), hosts, .. }) = current
        && !hosts.is_disjoint(&request.hosts)
    {
        match account.new_order(&NewOrder::new(&identifiers).replaces(id.clone())).await {
            // The CA may lack ARI, or the certificate may be another account's or already replaced.
            Err(error) if !is_unavailable(&error) => tracing::debug!(%error, "ordering without `replaces`"),
            result => return Ok(result?),
        }
    }
    Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
}

fn is_unavailable(error: &instant_acme::Error) -> bool {
    let is_transport_error = matches!(error, instant_acme::Error::Other(cause) if cause.is::<Error>());
    is_transport_error || problem_type(error) == Some("rateLimited")
}

async fn pending_challenges(order: &mut Order, request: &Request, dns: &DnsConfig) -> Result<PendingChallenges, Error> {
    let mut authorizations = order.authorizations();
    let mut challenges = PendingChallenges::default();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let is_base64url =
            |token: &str| token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let name = if dns.covers(&host) { "DNS-01" } else { "HTTP-01" };
        let challenge = authorization
            .challenge(challenge_type(&host, dns))
            .filter(|challenge| request.hosts.contains(&host) && is_base64url(&challenge.token))
            .ok_or_else(|| Error::Unexpected(format!("offers no valid {name} challenge for {host}")))?;
        if challenge.r#type == ChallengeType::Dns01 {
            challenges.dns.insert(host, challenge.key_authorization().dns_value());
        } else {
            challenges.http.insert(host, challenge.key_authorization().as_str().to_owned());
        }
    }
    Ok(challenges)
}

fn challenge_type(host: &str, dns: &DnsConfig) -> ChallengeType {
    if dns.covers(host) { ChallengeType::Dns01 } else { ChallengeType::Http01 }
}

/// Returns a failed propagation check. The order continues, because the CA may reach what the server cannot.
async fn present_dns(
    values: &BTreeMap<String, String>,
    dns: &DnsConfig,
    storage: &Storage,
) -> Result<Option<dns01::Error>, Error> {
    if values.is_empty() {
        return Ok(None);
    }
    let mut records = storage.dns_records().await?;
    let mut challenges = Vec::new();
    for (host, value) in values {
        let challenge = dns01::Challenge::locate(dns, host, value, runner::now().as_second()).await?;
        records.push(challenge.record.clone());
        challenges.push(challenge);
    }
    // Stored first, so that the next leader can remove them.
    storage.save_dns_records(&records).await?;
    for challenge in &challenges {
        challenge.publish().await?;
    }
    let failed_check = dns01::wait_for_propagation(&challenges, dns.propagation_timeout).await;
    if let Some(error) = &failed_check {
        tracing::warn!(%error, "failed to confirm a DNS-01 challenge; continuing the order");
    }
    tokio::time::sleep(ANYCAST_DELAY).await;
    Ok(failed_check)
}

async fn validate(order: &mut Order, dns: &DnsConfig) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let host = authorization.identifier().to_string();
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(challenge_type(&host, dns))
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
        return Ok(());
    }
    // An invalid order need not say why. Its challenges do.
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        if let Some(problem) = authorization?.challenges.iter().find_map(|challenge| challenge.error.clone()) {
            return Err(Error::Acme(problem.into()));
        }
    }
    Err(Error::Unexpected("rejected the order without a reason".to_owned()))
}
