//! Converts what earlier releases and restores have stored, at each start of a server.
//!
//! Invariant: a migration is idempotent, and writes only what 0.3.0 understands. So several servers may run it at once,
//! also during a rolling upgrade, a rollback need not undo it, and a restored snapshot is converted again.

use std::{sync::Arc, time::Duration};

use api::{
    meta,
    net::ingress_class::{CONTROLLER, NGINX_DEFAULTS_ANNOTATION, SSL_REDIRECT, stands_for_nginx},
};
use kinds::{built_in::core::pod::TOKEN_TTL_RANGE, catalog::built_in, status::Status};
use utils::Backoff;

use crate::{
    app::App,
    authn::signing_keys::SigningKeys,
    cluster::{bootstrap, carry_over},
    util::clock,
};

const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A failure can last, as when the store is full.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Runs every migration, even if one fails. Call once this replica has caught up.
pub async fn run_once(app: &App) -> Result<(), Status> {
    let recorded = record_first_signing_key(&app.authn.signing_keys).await;
    let redirected = redirect_nginx_classes_to_https(app).await;
    let renewed = carry_over::renew_token_secrets(app).await;
    recorded.and(redirected).and(renewed)
}

/// Retries [`run_once`] until it succeeds. The server serves meanwhile, so that a client can free a full store.
pub async fn run_until_done(app: Arc<App>) {
    let mut backoff = Backoff::new(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    while let Err(error) = run_once(&app).await {
        tracing::warn!(%error, "failed to migrate stored data; retrying");
        backoff.sleep().await;
    }
}

/// Release b9790e8 did not record how long its tokens last, so assume the maximum TTL. A shorter one would revoke
/// valid tokens without notice, which is left to `minik8s signing forget`.
async fn record_first_signing_key(signing_keys: &SigningKeys) -> Result<(), Status> {
    let now = clock::seconds();
    signing_keys.record_first_key(now, now + *TOKEN_TTL_RANGE.end()).await
}

/// A class for ingress-nginx that a release before 0.3.0 stored has no defaults, and serves TLS hosts over plain HTTP
/// too. It gets the redirect, unless it is annotated with `none`.
///
/// It does not get HSTS, which browsers would keep after a rollback, nor request buffering, which protects nothing.
async fn redirect_nginx_classes_to_https(app: &App) -> Result<(), Status> {
    let kind = built_in().by_plural("networking.k8s.io", "v1", "ingressclasses").expect("a built-in kind");
    // A class that cannot be written must not hold up the others.
    let mut result = Ok(());
    for name in app.storage.names(kind)? {
        if !stands_for_nginx(&name) {
            continue;
        }
        let Some(mut class) = app.storage.find(kind, "", &name)? else { continue };
        if class["spec"]["controller"] != CONTROLLER || meta::annotation(&class, NGINX_DEFAULTS_ANNOTATION).is_some() {
            continue;
        }
        meta::set_annotation(&mut class, NGINX_DEFAULTS_ANNOTATION, SSL_REDIRECT);
        if let Err(error) = bootstrap::update(app, kind, class).await {
            result = Err(error);
            continue;
        }
        tracing::warn!(
            "IngressClass {name} now redirects hosts with TLS to HTTPS. If a proxy in front ends TLS, name it in \
             --ingress-trusted-proxies, or clients loop. To undo this, run `kubectl annotate ingressclass {name} \
             --overwrite {NGINX_DEFAULTS_ANNOTATION}=none`"
        );
    }
    result
}
