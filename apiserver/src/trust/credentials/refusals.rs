//! What the cluster refuses during a rotation of all credentials. The holder of a leaked credential has access until
//! the rotation is nearly over, and must not get a credential that outlasts it. Pure.

use api::cluster_api::{CredentialStep, Step};
use kinds::{kind::SubresourceAction, status::Status};

use crate::{
    authn::{Peer, bootstrap_token},
    pki::{SERVER_CLIENT_USER, TrustState},
    request::{info::Route, user::Identity},
};

/// client-go retries ten times, which with this delay spans the time for which tokens are withheld.
const RETRY_SECONDS: u32 = 10;

/// Decides on an authenticated user, before authorization. The last step deletes the bootstrap tokens that are created
/// meanwhile.
pub fn check_user(state: &TrustState, user: &Identity) -> Result<(), Status> {
    if state.credential_rotation.in_progress() && user.user.starts_with(bootstrap_token::USER_PREFIX) {
        return Err(Status::unauthorized());
    }
    Ok(())
}

/// Decides an authorized request. Only `peer` can exempt a request, since a user can be impersonated.
pub fn check_request(state: &TrustState, peer: &Peer, route: &Route) -> Result<(), Status> {
    let Peer::Tls(certificate) = peer else { return Ok(()) };
    if !state.credential_rotation.in_progress() {
        return Ok(());
    }
    let action = match route {
        Route::Snapshot => "hand out a snapshot",
        Route::Servers => "join a server",
        Route::CreateToken | Route::RotateToken | Route::RotateServerToken => "hand out a join token",
        Route::RotateSigning => "rotate the signing key",
        // They can add an authenticator, or send the snapshots elsewhere.
        Route::ChangeClusterSettings => "change the settings",
        Route::Resource(info) if matches!(info.action(), Some(SubresourceAction::Token)) && withholds_tokens(state) => {
            // The old CA is retired by now, so neither certificate is forged.
            if certificate.as_ref().is_some_and(|it| it.node().is_some() || it.user == SERVER_CLIENT_USER) {
                return Ok(());
            }
            return Err(Status::too_many_requests(message("issue a ServiceAccount token"), RETRY_SECONDS));
        }
        _ => return Ok(()),
    };
    refuse(state, action)
}

/// Fails during a rotation. `action` completes the sentence "cannot ...".
pub fn refuse(state: &TrustState, action: &str) -> Result<(), Status> {
    if state.credential_rotation.in_progress() { Err(Status::service_unavailable(message(action))) } else { Ok(()) }
}

/// Whether a new key may be signing while the old ones are still accepted. It begins one confirmed state before that
/// key is made, so that every server knows in time.
pub fn withholds_tokens(state: &TrustState) -> bool {
    match state.credential_rotation.step() {
        CredentialStep::Ca => state.step() == Step::Done,
        CredentialStep::Signing => true,
        CredentialStep::Revoke | CredentialStep::Encryption | CredentialStep::Tokens | CredentialStep::Done => false,
    }
}

fn message(action: &str) -> String {
    format!(
        "cannot {action} while the cluster's credentials are being replaced: try again once `minik8s \
         rotate-credentials` has finished. If it has stopped, run it again on a server"
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kinds::catalog::built_in;

    use super::*;
    use crate::request::{info, query::Query, user::NODES};

    #[test]
    fn refusals_by_step_and_peer() {
        const TOKEN: &str = "/api/v1/namespaces/n/serviceaccounts/a/token";
        let admin = Identity::master("admin");
        let node = Identity { user: "system:node:a".into(), groups: vec![NODES.into()], ..Identity::default() };
        let bootstrap = Identity { user: "system:bootstrap:abcdef".into(), ..Identity::default() };
        let certificate = |identity: &Identity| Peer::Tls(Some(Arc::new(identity.clone())));
        let in_process = Peer::InProcess(Arc::new(admin.clone()));
        // The codes at: revoke, encryption, ca once the CA is replaced, signing, tokens, done.
        for (peer, user, request, expected) in [
            (certificate(&admin), &admin, ("GET", "/minik8s/v1/snapshot"), [503, 503, 503, 503, 503, 200]),
            (in_process.clone(), &admin, ("GET", "/minik8s/v1/snapshot"), [200; 6]),
            (certificate(&admin), &admin, ("GET", "/api/v1/pods"), [200; 6]),
            (certificate(&admin), &admin, ("POST", TOKEN), [200, 200, 429, 429, 200, 200]),
            (Peer::Tls(None), &node, ("POST", TOKEN), [200, 200, 429, 429, 200, 200]),
            (certificate(&node), &node, ("POST", TOKEN), [200; 6]),
            (in_process, &admin, ("POST", TOKEN), [200; 6]),
            (Peer::Tls(None), &bootstrap, ("GET", "/api/v1/pods"), [401, 401, 401, 401, 401, 200]),
        ] {
            let (method, path) = request;
            let route = info::parse(built_in(), &method.parse().unwrap(), path, &Query::parse(None)).unwrap();
            let mut state = TrustState::default();
            for code in expected {
                state.credential_rotation.advance();
                let decision = check_user(&state, user).and_then(|()| check_request(&state, &peer, &route));
                let actual = decision.map_or_else(|status| status.code, |()| 200);
                assert_eq!(actual, code, "{} {path} at {:?}", user.user, state.credential_rotation.step());
            }
        }
    }
}
