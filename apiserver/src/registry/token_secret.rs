//! Fills in `kubernetes.io/service-account-token` Secrets (legacy tokens) as they are written.

use api::{
    json::{object_mut, str_field},
    meta::{self, group_resource::SECRETS},
    well_known::{LEGACY_TOKEN_TYPE, SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use kinds::{catalog::core, status::Status};

use super::change::{Change, WriteOp};
use crate::{
    app::App,
    authn::{BoundObjects, Claims, Reference, sign},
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
    let (namespace, name) = (meta::namespace(&change.new).to_owned(), meta::name(&change.new).to_owned());
    let account = meta::annotation(&change.new, SERVICE_ACCOUNT_NAME_ANNOTATION).unwrap_or_default().to_owned();
    if change.new.pointer("/data/token").is_some() {
        return Ok(());
    }
    // If the ServiceAccount does not exist yet, store the Secret without a token. A later write of the Secret fills it
    // in.
    let Some(service_account) = app.storage.find(core("serviceaccounts"), &namespace, &account)? else { return Ok(()) };
    let (now, uid) = (clock::seconds(), meta::uid(&service_account).to_owned());
    let bound = BoundObjects {
        namespace: namespace.clone(),
        serviceaccount: Reference { name: account.clone(), uid: uid.clone() },
        pod: None,
        secret: Some(Reference { name, uid: meta::uid(&change.new).to_owned() }),
        node: None,
    };
    let claims = Claims {
        iss: app.authn.tokens.issuer.clone(),
        sub: format!("system:serviceaccount:{namespace}:{account}"),
        aud: app.authn.tokens.audiences.clone(),
        exp: now + TOKEN_TTL_SECONDS,
        iat: now,
        // Nothing refreshes this token, so it must stay valid if the clock is set back.
        nbf: 0,
        jti: util::random::uid(),
        bound,
    };
    let keys = app.authn.signing_keys.ring()?;
    let token = sign(keys.signer(now), &claims);
    // Guard against the key being removed before this Secret exists.
    change.claims.compare.push(keys.guard());
    let data = object_mut(&mut change.new, "data");
    for (key, value) in [("token", &token), ("ca.crt", &app.pki().ca_pem), ("namespace", &namespace)] {
        data[key] = BASE64_STANDARD.encode(value).into();
    }
    meta::set_annotation(&mut change.new, SERVICE_ACCOUNT_UID_ANNOTATION, &uid);
    Ok(())
}
