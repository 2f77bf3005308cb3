//! Takes one order from the account's registration to the certificate.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName};
use shared::ingress::acme::Challenges;

use super::{
    Config, certificate::KeyPair, error::Error, requests::Request, solver::Solver, storage::Storage,
    transport::Transport,
};

const POLLING: RetryPolicy =
    RetryPolicy::new().initial_delay(Duration::from_millis(500)).backoff(1.5).timeout(Duration::from_secs(120));

pub async fn run(
    request: &Request,
    transport: Transport,
    storage: &Storage,
    solver: &Solver<'_>,
) -> Result<KeyPair, Error> {
    let key = rcgen::KeyPair::generate()?;
    let mut params = CertificateParams::new(Vec::from_iter(request.hosts.clone()))?;
    params.distinguished_name = DistinguishedName::new();
    let placeholder = KeyPair { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem() };
    storage.check_writable(&request.secret, &placeholder).await?;

    let account = register(solver.config, transport, storage).await?;
    let identifiers: Vec<Identifier> = request.hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    let challenges = pending_challenges(&mut order, request).await?;
    let silent_node = solver.present(&challenges).await?;
    validate(&mut order).await.map_err(|cause| match silent_node {
        Some(address) => Error::NodeSilent { cause: Box::new(cause), address },
        None => cause,
    })?;
    let csr = params.serialize_request(&key)?;
    order.finalize_csr(csr.der()).await?;
    Ok(KeyPair { chain: order.poll_certificate(&POLLING).await?, key: placeholder.key })
}

/// Registering a known key returns its account, so this also recovers from a CA that has lost its accounts.
async fn register(config: &Config, transport: Transport, storage: &Storage) -> Result<Account, Error> {
    let (key, contact) = (storage.account_key().await?, format!("mailto:{}", config.email));
    let builder = Account::builder_with_http(Box::new(transport));
    let (account, _) = builder.create_from_key(key, config.directory.clone()).await?;
    account.update_contacts(&[contact.as_str()]).await?;
    Ok(account)
}

async fn pending_challenges(order: &mut Order, request: &Request) -> Result<Challenges, Error> {
    let (mut authorizations, mut challenges) = (order.authorizations(), Challenges::new());
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }
        let host = authorization.identifier().to_string();
        let is_base64url =
            |token: &str| token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        let challenge = authorization
            .challenge(ChallengeType::Http01)
            .filter(|challenge| request.hosts.contains(&host) && is_base64url(&challenge.token))
            .ok_or_else(|| Error::Unexpected(format!("offers no valid HTTP-01 challenge for {host}")))?;
        challenges.insert(host, challenge.key_authorization().as_str().to_owned());
    }
    Ok(challenges)
}

async fn validate(order: &mut Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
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
