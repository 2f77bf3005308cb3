//! Lists and revokes client certificates.

use api::{
    cluster_api::{Certificate, RevokeRequest, RevokeResponse},
    meta::time::rfc3339,
};
use axum::body::Body;
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Request, Response, StatusCode};
use kinds::status::{Reason, Status};

use super::{Trust, commit, inventory, settled};
use crate::{
    pki::{SERVER_CLIENT_USER, TrustState},
    request::{
        body,
        user::{Identity, MASTERS},
    },
    response,
    storage::Storage,
    util::clock,
};

/// Keeps the record, which every node receives, under a megabyte.
pub(super) const MAX_REVOKED: usize = 10_000;
/// A revocation outlasts its certificate by this long, for machines whose clocks are behind.
const RETENTION_SECONDS: i64 = 30 * 24 * 3600;

pub async fn list(trust: &Trust, storage: &Storage) -> Result<Response<Body>, Status> {
    let (pki, _) = settled(trust, storage).await?;
    response::message(StatusCode::OK, &inventory::list(storage, &pki)?)
}

pub async fn revoke(
    trust: &Trust,
    storage: &Storage,
    caller: &Identity,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let request: RevokeRequest = body::read_message(request).await?;
    let (pki, revision) = settled(trust, storage).await?;
    let describe = |base64: &String| pki.describe_client(&BASE64_STANDARD.decode(base64).unwrap_or_default());
    let given = request.certificate.as_ref().map(describe).transpose().map_err(Status::bad_request)?;
    let ops = given.iter().map(inventory::put).collect();
    let certificates = select(&inventory::list(storage, &pki)?, given, &request)?;

    let mut state = pki.state.clone();
    add(&mut state, &certificates)?;
    if !request.dry_run && state != pki.state {
        log(&certificates, caller);
        commit(storage, state, revision, ops).await?;
    }
    let includes_caller = certificates.iter().any(|it| is_callers(it, caller));
    response::message(StatusCode::OK, &RevokeResponse { certificates, includes_caller })
}

/// Adds revocations to a state, and drops those that are no longer needed.
pub(super) fn add(state: &mut TrustState, certificates: &[Certificate]) -> Result<(), Status> {
    let cutoff = rfc3339(clock::seconds() - RETENTION_SECONDS);
    state.revoked.retain(|_, expires| *expires >= cutoff);
    state.revoked.extend(certificates.iter().map(|it| (it.serial.clone(), it.expires.clone())));
    if state.revoked.len() > MAX_REVOKED {
        return Err(Status::bad_request(format!(
            "at most {MAX_REVOKED} certificates can be revoked: replace the CA with `minik8s certificate rotate-ca`"
        )));
    }
    Ok(())
}

/// Call it before the commit, which may close the request's own connection.
pub(super) fn log(certificates: &[Certificate], caller: &Identity) {
    for Certificate { serial, user, .. } in certificates {
        tracing::info!(serial, user, by = caller.user, "revoking a client certificate");
    }
}

pub(super) fn is_callers(certificate: &Certificate, caller: &Identity) -> bool {
    caller.extra.iter().flat_map(|(_, values)| values).any(|id| has_id(certificate, id))
}

/// Resolves a request to certificates. Fails if any part of it matches nothing. Pure.
fn select(
    known: &[Certificate],
    given: Option<Certificate>,
    request: &RevokeRequest,
) -> Result<Vec<Certificate>, Status> {
    let not_found = |what: String| {
        let hint = "see `minik8s certificate ls`, or give the certificate or its kubeconfig with --file";
        Status::new(Reason::NotFound, format!("no known certificate has {what}: {hint}"))
    };
    if let Some(id) = request.ids.iter().find(|id| !known.iter().any(|it| has_id(it, id))) {
        return Err(not_found(format!("the serial number or fingerprint {id:?}")));
    }
    if let Some(user) = request.user.as_ref().filter(|user| !known.iter().any(|it| it.user == **user)) {
        return Err(not_found(format!("the user {user:?}")));
    }
    let is_selected =
        |it: &&Certificate| request.user.as_ref() == Some(&it.user) || request.ids.iter().any(|id| has_id(it, id));
    let selected: Vec<Certificate> = known.iter().filter(is_selected).cloned().chain(given).collect();
    if selected.is_empty() {
        return Err(Status::bad_request("no certificate is selected: set ids, user or certificate"));
    }
    // A server that was down could not catch up, and so would never learn that it needs a new one.
    if selected.iter().any(|it| it.user == SERVER_CLIENT_USER && it.groups.iter().any(|group| group == MASTERS)) {
        return Err(Status::bad_request(
            "servers replicate with this certificate, and its key is stored beside the CA's: replace both with \
             `minik8s certificate rotate-ca`, or end it with its server with `minik8s remove`",
        ));
    }
    Ok(selected)
}

/// Accepts the spellings of OpenSSL (`serial=0A1B`, `0a:1b`) and of the audit log (`X509SHA256=0a1b`).
fn has_id(certificate: &Certificate, id: &str) -> bool {
    let id = id.rsplit('=').next().unwrap_or(id).replace(':', "").to_ascii_lowercase();
    id == certificate.serial || id == certificate.fingerprint
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_all_requested_certificates_or_none() {
        let known = [("0a1b", "ann"), ("02", "ann"), ("03", SERVER_CLIENT_USER)].map(|(serial, user)| Certificate {
            serial: serial.into(),
            fingerprint: format!("ff{serial}"),
            user: user.into(),
            groups: vec![MASTERS.into()],
            ..Certificate::default()
        });
        for (ids, user, expected) in [
            ("serial=0A:1B", None, Ok(1)),
            ("X509SHA256=ff02 02", None, Ok(1)),
            ("", Some("ann"), Ok(2)),
            ("02 0a", None, Err(404)),
            ("", Some("bob"), Err(404)),
            ("03", None, Err(400)),
            ("", None, Err(400)),
        ] {
            let ids = ids.split_whitespace().map(str::to_owned).collect();
            let request = RevokeRequest { ids, user: user.map(str::to_owned), ..RevokeRequest::default() };
            let selected = select(&known, None, &request).map(|all| all.len()).map_err(|status| status.code);
            assert_eq!(selected, expected, "{request:?}");
        }
    }
}
