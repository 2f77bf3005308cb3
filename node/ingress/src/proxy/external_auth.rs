//! External authentication (`auth-url`): builds the subrequest and interprets its response. Pure.

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header, request::Parts, uri::Authority};
use ingress_config::{Auth, SIGNIN_VARIABLES};

use super::headers::{is_set_by_proxy, is_spelling_of, remove, remove_spellings};
use crate::routing::{filters::RequestContext, table::normalize_host};

/// The subrequest has no body and no upgrade.
const OMITTED_HEADERS: [HeaderName; 5] =
    [header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::EXPECT, header::CONNECTION, header::UPGRADE];

#[derive(Debug)]
pub enum Verdict {
    /// Proceed, and add these cookies to the response; the session may have been renewed.
    Allowed(Vec<HeaderValue>),
    Denied(Response<()>),
    /// The client gets the auth server's response.
    Relayed,
    /// An unexpected status code.
    Unexpected,
}

/// Builds the subrequest from the original headers plus the `X-Original-*` and `X-Forwarded-*` headers. Returns `None`
/// for an invalid host, part of which the auth server could read as a path.
pub fn subrequest(auth: &Auth, context: &RequestContext<'_>) -> Option<Parts> {
    context.host.parse::<Authority>().ok().filter(|host| !host.as_str().contains('@'))?;
    let (mut request, ()) = Request::new(()).into_parts();
    (request.method, request.uri) = (auth.method.clone(), auth.url.path.clone().into());
    request.headers.clone_from(&context.parts.headers);
    for name in OMITTED_HEADERS {
        request.headers.remove(name);
    }
    if let Some(names) = auth.forward.as_ref().map(|it| &it.request_headers).filter(|names| !names.is_empty()) {
        remove(&mut request.headers, |name| !names.contains(name) && !is_set_by_proxy(name));
    }
    // With this header, ingress-nginx tells an auth server who asks.
    remove_spellings(&mut request.headers, "x-sent-from");
    if let Some(host) = &auth.url.host {
        request.headers.insert(header::HOST, host.clone());
    }
    let (uri, method) = (context.request_uri(), context.parts.method.as_str());
    let url = format!("{}://{}{uri}", context.scheme(), context.host);
    for (name, value) in [
        ("x-original-url", &*url),
        ("x-original-uri", uri),
        ("x-original-method", method),
        ("x-forwarded-uri", uri),
        ("x-forwarded-method", method),
        ("x-auth-request-redirect", uri),
    ] {
        remove_spellings(&mut request.headers, name);
        request.headers.insert(name, value.parse().ok()?);
    }
    Some(request)
}

pub fn verdict(auth: &Auth, context: &RequestContext<'_>, status: StatusCode, auth_headers: &HeaderMap) -> Verdict {
    if status.is_success() {
        let is_passed = |cookie: &&HeaderValue| {
            let name = cookie.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
            auth.forward.as_ref().is_none_or(|it| it.cookies.iter().any(|listed| listed.as_bytes() == name))
        };
        return Verdict::Allowed(auth_headers.get_all(header::SET_COOKIE).iter().filter(is_passed).cloned().collect());
    }
    if auth.forward.is_some() && !status.is_informational() {
        return Verdict::Relayed;
    }
    if !matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Verdict::Unexpected;
    }
    let mut denied = Response::new(());
    *denied.status_mut() = status;
    copy_headers(&[header::WWW_AUTHENTICATE, header::SET_COOKIE], auth_headers, denied.headers_mut());
    let signin_template = auth.signin.as_ref().filter(|_| status == StatusCode::UNAUTHORIZED);
    if let Some(location) = signin_template.and_then(|location| signin_url(location, context).parse().ok()) {
        *denied.status_mut() = StatusCode::FOUND;
        denied.headers_mut().insert(header::LOCATION, location);
    }
    Verdict::Denied(denied)
}

/// Copies the auth response headers into the request. The client's own values are removed first, including `_`
/// spellings, which many backends treat as `-`.
pub fn apply_auth_headers(auth: &Auth, auth_headers: &HeaderMap, request: &mut HeaderMap) {
    remove(request, |name| auth.response_headers.iter().any(|listed| is_spelling_of(name, listed.as_str())));
    copy_headers(&auth.response_headers, auth_headers, request);
}

fn copy_headers(names: &[HeaderName], from: &HeaderMap, to: &mut HeaderMap) {
    for (name, value) in from.iter().filter(|(name, _)| names.contains(name)) {
        to.append(name, value.clone());
    }
}

/// Expands the sign-in URL and, unless it has one, adds `rd`: the URL to return to after signing in.
fn signin_url(template: &str, context: &RequestContext<'_>) -> String {
    let uri = context.request_uri();
    let (host, escaped) =
        (normalize_host(context.host), form_urlencoded::byte_serialize(uri.as_bytes()).collect::<String>());
    let values: [&str; SIGNIN_VARIABLES.len()] =
        [context.scheme(), &host, context.host, context.parts.method.as_str(), uri, &escaped];
    let mut parts = template.split('$');
    let mut url = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut variables = SIGNIN_VARIABLES.iter().zip(values);
        url.extend(variables.find_map(|(name, value)| Some([value, part.strip_prefix(name)?])).into_iter().flatten());
    }
    if template.contains("?rd=") || template.contains("&rd=") {
        return url;
    }
    format!(
        "{url}{}rd={}://{}{escaped}",
        if template.contains('?') { '&' } else { '?' },
        context.scheme(),
        context.host
    )
}

#[cfg(test)]
mod tests {
    use http::{Method, uri::PathAndQuery};
    use ingress_config::{AuthServer, AuthUrl};

    use super::*;
    use crate::routing::table::Path;

    fn auth(signin: Option<&str>) -> Auth {
        let (host, path) = (Some(HeaderValue::from_static("sso.org")), PathAndQuery::from_static("/verify"));
        let url = AuthUrl { server: AuthServer::Host("sso.org".to_owned()), is_tls: true, host, path };
        Auth {
            url,
            method: Method::GET,
            signin: signin.map(str::to_owned),
            response_headers: vec![HeaderName::from_static("x-user")],
            header_changes: Vec::new(),
            forward: None,
        }
    }

    fn headers(lines: &'static str) -> HeaderMap {
        let pairs = lines.split(", ").filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    fn with_context<T>(host: &str, test: impl FnOnce(&RequestContext<'_>) -> T) -> T {
        let (mut parts, ()) = Request::post("/a?b=$host&c").body(()).expect("a request").into_parts();
        parts.headers = headers(
            "cookie: s=1, content-length: 5, x-original-url: https://public.org/, x_original_uri: /, x-sent-from: a",
        );
        test(&RequestContext {
            parts: &parts,
            host,
            port: 443,
            https_port: 443,
            is_secure: true,
            matched: &Path::Prefix(String::new()),
        })
    }

    #[test]
    fn subrequest_describes_original_request() {
        let build = |host| with_context(host, |context| subrequest(&auth(None), context));
        let expected = headers(
            "host: sso.org, cookie: s=1, x-original-url: https://a.org/a?b=$host&c, x-original-uri: /a?b=$host&c, \
             x-original-method: POST, x-forwarded-uri: /a?b=$host&c, x-forwarded-method: POST, \
             x-auth-request-redirect: /a?b=$host&c",
        );
        let sent = build("a.org").expect("a subrequest");
        assert_eq!((sent.method, sent.uri.path(), sent.headers), (Method::GET, "/verify", expected));
        assert!(["public.org/?.a.org", "a.org@public.org", ""].into_iter().all(|host| build(host).is_none()));
    }

    #[test]
    fn status_code_decides_verdict() {
        let escaped_uri = "%2Fa%3Fb%3D%24host%26c";
        let oauth2 = Some("https://$host/start?rd=$escaped_request_uri");
        for (status, signin, expected) in [
            (202, oauth2, "allowed with 1".to_owned()),
            (401, None, "401 ".to_owned()),
            (403, oauth2, "403 ".to_owned()),
            (401, oauth2, format!("302 https://a.org/start?rd={escaped_uri}")),
            (401, Some("/in?rm=$request_method"), format!("302 /in?rm=POST&rd=https://a.org:8443{escaped_uri}")),
            (302, oauth2, "unexpected".to_owned()),
            (500, None, "unexpected".to_owned()),
        ] {
            let (status, auth_headers) = (StatusCode::from_u16(status).expect("a code"), headers("set-cookie: s=2"));
            let actual =
                match with_context("a.org:8443", |context| verdict(&auth(signin), context, status, &auth_headers)) {
                    Verdict::Allowed(cookies) => format!("allowed with {}", cookies.len()),
                    Verdict::Denied(response) => {
                        let to = response.headers().get(header::LOCATION).map(|to| to.to_str().expect("a text"));
                        format!("{} {}", response.status().as_u16(), to.unwrap_or_default())
                    }
                    Verdict::Relayed | Verdict::Unexpected => "unexpected".to_owned(),
                };
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn client_cannot_forge_auth_headers() {
        for (auth_headers, expected) in [("x-user: ann, x-other: 1", "a: 1, x-user: ann"), ("", "a: 1")] {
            let mut request = headers("a: 1, x-user: root, x_user: root");
            apply_auth_headers(&auth(None), &headers(auth_headers), &mut request);
            assert_eq!(request, headers(expected), "{auth_headers}");
        }
    }
}
