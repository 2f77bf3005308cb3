//! Fills in `kubernetes.io/service-account-token` Secrets (legacy tokens) as they are written.

use api::{
    json::{object_mut, str_field},
    meta::{self, group_resource::SECRETS},
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use kinds::{catalog::core, status::Status};
use serde_json::Value;

use super::change::{Change, WriteOp};
use crate::{
    app::App,
    authn::{BoundObjects, Claims, Reference, TokenOptions, sign},
    pki::TokenKey,
    trust::credentials::refusals,
    util::{self, clock},
};

/// In effect unlimited: a legacy token is revoked by deleting its Secret or ServiceAccount.
const TOKEN_TTL_SECONDS: i64 = 100 * 365 * 24 * 3600;

pub fn run(app: &App, change: &mut Change<'_>) -> Result<(), Status> {
    if !change.kind.is(SECRETS)
        || str_field(&change.new, "type") != LEGACY_TOKEN_TYPE
        || matches!(change.write.op, WriteOp::Delete(_))
        || app.standalone.as_ref().is_some_and(|standalone| !standalone.fills_token_secrets)
    {
        return Ok(());
    }
    if change.new.pointer("/data/token").is_some() {
        return Ok(());
    }
    // The rotation's last step fills it in.
    if refusals::withholds_tokens(&app.pki().state) {
        return Ok(());
    }
    let namespace = meta::namespace(&change.new);
    let account = meta::annotation(&change.new, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default();
    // If the ServiceAccount does not exist yet, store the Secret without a token. A later write of the Secret fills it
    // in.
    let Some(service_account) = app.storage.find(core("serviceaccounts"), namespace, account)? else { return Ok(()) };
    let now = clock::seconds();
    let keys = app.authn.signing_keys.ring()?;
    let pki = app.pki();
    let issuer = Issuer { key: keys.signer(now), options: &app.authn.tokens, ca_pem: &pki.ca_pem };
    issuer.fill(&mut change.new, meta::uid(&service_account), now);
    // Guard against the key being removed before this Secret exists.
    change.claims.compare.push(keys.guard());
    Ok(())
}

pub struct Issuer<'a> {
    pub key: &'a TokenKey,
    pub options: &'a TokenOptions,
    pub ca_pem: &'a str,
}

impl Issuer<'_> {
    /// Puts a new token and the CA into a token Secret.
    pub fn fill(&self, secret: &mut Value, account_uid: &str, now: i64) {
        let namespace = meta::namespace(secret).to_owned();
        let account = meta::annotation(secret, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default();
        let bound = BoundObjects {
            namespace: namespace.clone(),
            serviceaccount: Reference { name: account.to_owned(), uid: account_uid.to_owned() },
            pod: None,
            secret: Some(Reference { name: meta::name(secret).to_owned(), uid: meta::uid(secret).to_owned() }),
            node: None,
        };
        let claims = Claims {
            iss: self.options.secret_issuer().to_owned(),
            sub: format!("system:serviceaccount:{namespace}:{account}"),
            aud: self.options.audiences.clone(),
            exp: now + TOKEN_TTL_SECONDS,
            iat: now,
            // Nothing refreshes this token, so it must stay valid if the clock is set back.
            nbf: 0,
            jti: util::random::uid(),
            bound,
        };
        let token = sign(self.key, &claims);
        let data = object_mut(secret, "data");
        for (key, value) in [("token", token.as_str()), ("ca.crt", self.ca_pem), ("namespace", namespace.as_str())] {
            data[key] = BASE64_STANDARD.encode(value).into();
        }
        meta::set_annotation(secret, SERVICE_ACCOUNT_UID_ANNOTATION, account_uid);
    }
}
