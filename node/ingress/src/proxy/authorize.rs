//! Combines a rule's client certificate check, allowlist, basic authentication and `auth-url` into one decision.

use std::{borrow::Cow, mem, net::IpAddr, pin::pin, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use rustls::pki_types::UnixTime;

use super::{
    Downstream,
    external_auth::{self, Verdict},
    forwarding::{Forwarding, with_timeout},
    headers::{add_hop, is_certificate_header, remove, remove_hop_by_hop, remove_spellings},
};
use crate::{
    access::basic_auth::credentials,
    error::ProxyError,
    routing::{
        edits::{Editor, HeaderChanges, Outcome, RequestEdits, Variables},
        filters::RequestContext,
        path_forms::{paths_to_authorize, with_path},
        table::{AuthBackend, ExternalAuth, Route, Rule, normalize_host, pick_backend},
    },
    upstream::{
        body::{RequestBody, ResponseBody},
        pool::UpstreamRequest,
    },
};

const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The authentication schemes for which a browser asks for a password.
const PASSWORD_SCHEMES: [&str; 4] = ["Basic", "Digest", "NTLM", "Negotiate"];

pub enum Decision {
    Allowed(Box<Grant>),
    Denied(Box<Response<ResponseBody>>),
}

/// What authentication adds to an allowed request and its response.
#[derive(Default)]
pub struct Grant {
    certificate_headers: HeaderMap,
    pub auth_headers: HeaderMap,
    cookies: Vec<HeaderValue>,
}

impl Grant {
    /// Sets the headers that identify the client, in place of its own. Returns the cookies for the response.
    pub fn apply(&mut self, rule: &Rule, request: &mut HeaderMap) -> Vec<HeaderValue> {
        self.set_certificate_headers(request);
        set_user_header(rule, request);
        if rule.basic_auth.as_ref().is_some_and(|basic| !basic.passes_password) {
            request.remove(header::AUTHORIZATION);
        }
        if let Some(config) = &rule.external_auth {
            external_auth::apply_auth_headers(&config.auth, &self.auth_headers, request);
        }
        mem::take(&mut self.cookies)
    }

    fn set_certificate_headers(&self, request: &mut HeaderMap) {
        if !self.certificate_headers.is_empty() {
            remove(request, is_certificate_header);
            request.extend(self.certificate_headers.clone());
        }
    }
}

impl Forwarding<'_> {
    pub(super) async fn authorize(
        &self,
        downstream: &Downstream,
        client: IpAddr,
        context: &RequestContext<'_>,
    ) -> Result<Decision, ProxyError> {
        let (rule, secrets, mut grant) = (self.rule, &self.state.auth_secrets, Box::<Grant>::default());
        if let Some(policy) = &rule.client_policy {
            let ca = secrets.client_ca(&policy.settings).ok_or(ProxyError::NoAuthSecret)?;
            // Browsers reuse a connection for other hosts of its certificate, and open a new one after a 421.
            let is_other_host = |sni: &String| !sni.is_empty() && *sni != normalize_host(context.host);
            if downstream.sni.as_ref().is_some_and(|sni| !downstream.was_certificate_requested || is_other_host(sni)) {
                return Err(ProxyError::MisdirectedRequest);
            }
            let checked = policy.check(&ca, downstream.certificate.as_deref(), UnixTime::now());
            if let (Err(ProxyError::InvalidClientCertificate), Some(page)) = (&checked, &policy.settings.error_page) {
                return Ok(denial(StatusCode::FOUND, header::LOCATION, page));
            }
            grant.certificate_headers = checked?;
        }
        if rule.is_any_sufficient && rule.sources.allowed.is_some() && rule.sources.admits(client) {
            return Ok(Decision::Allowed(grant));
        }
        if let Some(basic) = &rule.basic_auth {
            let users = secrets.users(basic).ok_or(ProxyError::NoAuthSecret)?;
            let turn = || secrets.hashing_turn(&basic.secret.namespace);
            match (
                users.authenticate(&context.parts.headers, &self.state.hashing_permits, turn).await?,
                rule.is_any_sufficient,
            ) {
                (true, true) => return Ok(Decision::Allowed(grant)),
                (true, false) => {}
                (false, true) if rule.external_auth.is_some() => {}
                (false, _) => return Ok(denial(StatusCode::UNAUTHORIZED, header::WWW_AUTHENTICATE, &basic.challenge)),
            }
        }
        let Some(config) = &rule.external_auth else { return Ok(Decision::Allowed(grant)) };
        let mut response = self.check_each_reading(config, context, client, &grant).await?;
        match external_auth::verdict(&config.auth, context, response.status(), response.headers()) {
            Verdict::Allowed(cookies) => Ok(Decision::Allowed(Box::new(Grant {
                auth_headers: response.into_parts().0.headers,
                cookies,
                ..*grant
            }))),
            Verdict::Relayed => {
                remove_hop_by_hop(response.headers_mut());
                Ok(Decision::Denied(Box::new(response)))
            }
            Verdict::Denied(response) => Ok(match &rule.basic_auth {
                Some(basic) if rule.is_any_sufficient && !response.status().is_redirection() => {
                    denial(StatusCode::UNAUTHORIZED, header::WWW_AUTHENTICATE, &basic.challenge)
                }
                _ => without_body(response),
            }),
            Verdict::Unexpected => Err(ProxyError::AuthBadStatus),
        }
    }

    /// Asks the auth server about each reading of the path. Returns the first denial, or else the first response.
    async fn check_each_reading(
        &self,
        auth_config: &ExternalAuth,
        context: &RequestContext<'_>,
        client: IpAddr,
        grant: &Grant,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let mut first = None;
        for path in paths_to_authorize(context.parts.uri.path())? {
            let mut parts = Cow::Borrowed(context.parts);
            if path != parts.uri.path() {
                parts.to_mut().uri = with_path(&context.parts.uri, &path)?;
            }
            let context = RequestContext { parts: &parts, ..*context };
            let response = self.check_auth(auth_config, &context, client, grant).await?;
            if !response.status().is_success() {
                return Ok(response);
            }
            first.get_or_insert(response);
        }
        first.ok_or(ProxyError::AuthUnreachable)
    }

    async fn check_auth(
        &self,
        auth_config: &ExternalAuth,
        context: &RequestContext<'_>,
        client: IpAddr,
        grant: &Grant,
    ) -> Result<Response<ResponseBody>, ProxyError> {
        let mut upstream_request =
            external_auth::subrequest(&auth_config.auth, context).ok_or(ProxyError::InvalidHost)?;
        grant.set_certificate_headers(&mut upstream_request.headers);
        set_user_header(self.rule, &mut upstream_request.headers);
        let (mut changes, mut variables) = (HeaderChanges::default(), Variables::new(&context.parts.uri, client));
        changes.extend(&auth_config.auth.header_changes, &mut variables, context)?;
        changes.apply_to_request(&mut upstream_request.headers);
        let to = match &auth_config.backend {
            AuthBackend::Service(to) => {
                let from = auth_config.auth.forward.as_ref().map_or(self.rule.meter.namespace(), |it| &it.namespace);
                self.state.backends.references.check_auth_server(from, &to.service)?;
                to
            }
            AuthBackend::Host(_) | AuthBackend::SameHost(_) => {
                let port = if auth_config.auth.url.is_tls { 443 } else { 80 };
                let Route { matcher, rule } = self
                    .table
                    .auth_route(port, &auth_config.backend, &upstream_request)
                    .ok_or(ProxyError::NoAuthRoute)?;
                // A rule without a host also serves its namespace's hosts while the routes without one are another's.
                if let AuthBackend::SameHost(host) = &auth_config.backend
                    && !self.table.owners.grants(self.rule.meter.namespace(), host)
                {
                    return Err(ProxyError::NoAuthRoute);
                }
                // The client has passed only its own route's certificate check.
                let own = self.rule.client_policy.as_ref().map(|policy| &policy.settings);
                if rule.client_policy.as_ref().is_some_and(|policy| Some(&policy.settings) != own) {
                    return Err(ProxyError::NoAuthRoute);
                }
                if !rule.sources.admits(client) {
                    return Err(ProxyError::SourceDenied);
                }
                let is_secure = auth_config.auth.url.is_tls;
                let context = RequestContext { parts: &upstream_request, port, is_secure, ..*context };
                auth_route_edits(rule, client, &context)?.apply(
                    &mut upstream_request,
                    &[&rule.filters],
                    &matcher.path,
                )?;
                let backend = pick_backend(&rule.backends, self.state.backends.next_counter());
                backend.and_then(|backend| backend.to.as_ref()).ok_or(ProxyError::NoAuthRoute)?
            }
        };
        add_hop(&mut upstream_request.headers, self.hops);
        let mut upstream_request = UpstreamRequest::new(upstream_request, RequestBody::buffered(Bytes::new()));
        let auth_response = pin!(self.send(to, &mut upstream_request));
        match with_timeout(Some(AUTH_TIMEOUT), auth_response).await {
            Ok(response) => Ok(response),
            Err(ProxyError::BackendNotFound) => Err(ProxyError::NoAuthService),
            Err(_) => Err(ProxyError::AuthUnreachable),
        }
    }
}

/// Call it only after basic authentication has accepted the request.
fn set_user_header(rule: &Rule, request: &mut HeaderMap) {
    let Some(header) = rule.basic_auth.as_ref().and_then(|basic| basic.user_header.as_ref()) else { return };
    let user = credentials(request).and_then(|(user, _)| user.parse::<HeaderValue>().ok());
    remove_spellings(request, header.as_str());
    request.extend(user.map(|user| (header.clone(), user)));
}

/// Runs the snippets and Middlewares of the auth server's own Ingress. They must let the subrequest pass.
fn auth_route_edits(rule: &Rule, client: IpAddr, context: &RequestContext<'_>) -> Result<RequestEdits, ProxyError> {
    let mut editor = Editor::new(&context.parts.uri, client);
    match editor.run(rule, context)? {
        Outcome::Forward => editor.request_edits(context),
        Outcome::Reroute | Outcome::Respond(_) => Err(ProxyError::NoAuthRoute),
    }
}

/// Returns whether a denial asks for a password, or leads to a sign-in page.
pub fn is_login_prompt<B>(denial: &Response<B>) -> bool {
    let challenges = denial.headers().get_all(header::WWW_AUTHENTICATE).into_iter();
    let mut words = challenges.flat_map(|value| value.as_bytes().split(|byte| b", \t".contains(byte)));
    denial.status().is_redirection()
        || words.any(|word| PASSWORD_SCHEMES.iter().any(|scheme| word.eq_ignore_ascii_case(scheme.as_bytes())))
}

fn denial(status: StatusCode, name: HeaderName, value: &HeaderValue) -> Decision {
    let mut response = Response::new(());
    *response.status_mut() = status;
    response.headers_mut().insert(name, value.clone());
    without_body(response)
}

fn without_body(response: Response<()>) -> Decision {
    Decision::Denied(Box::new(response.map(|()| ResponseBody::buffered(Bytes::new()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_password_challenges_and_redirects_are_login_prompts() {
        for (status, challenge, expected) in [
            (302, "", true),
            (401, "basic realm=\"a\"", true),
            (401, "Bearer realm=\"a\",Digest realm=\"a\"", true),
            (401, "Bearer realm=\"a\"", false),
            (403, "", false),
        ] {
            let response = Response::builder().status(status).header(header::WWW_AUTHENTICATE, challenge).body(());
            assert_eq!(is_login_prompt(&response.expect("a response")), expected, "{status} {challenge}");
        }
    }
}
