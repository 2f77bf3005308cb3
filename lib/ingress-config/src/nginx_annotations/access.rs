//! The annotations for basic authentication and client certificates. Pure.

use api::validation::names;
use client::Key;
use http::{HeaderName, HeaderValue, Uri};

use super::{
    AnnotationReader,
    values::{Parsed, number, regular_expression, require},
};
use crate::hosts::Sharing;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub basic_auth: Option<BasicAuth>,
    pub client_auth: Option<ClientAuth>,
    /// `satisfy: any`: one of the allowlist, basic authentication and `auth-url` suffices.
    pub is_any_sufficient: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    pub secret: Key,
    pub format: UsersFormat,
    /// The value of `WWW-Authenticate`.
    pub challenge: HeaderValue,
    /// Whether the backend gets the `Authorization` header.
    pub passes_password: bool,
    /// The header in which the backend gets the user's name.
    pub user_header: Option<HeaderName>,
}

/// How a Secret holds its users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersFormat {
    /// The key `auth` is an htpasswd file.
    File,
    /// Each key is a user.
    Map,
    /// Its only key is an htpasswd file, or it has the keys `username` and `password`.
    Traefik,
}

/// Authentication by client certificate. It applies to all Ingresses of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAuth {
    /// The Secret with `ca.crt`. `None` if an annotation is invalid, which refuses all clients.
    pub secret: Option<Key>,
    pub verify: VerifyClient,
    pub max_intermediates: u32,
    /// A regular expression that the subject's distinguished name must contain.
    pub subject_pattern: Option<String>,
    /// Where clients without a valid certificate are redirected.
    pub error_page: Option<HeaderValue>,
    pub passes_certificate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyClient {
    On,
    /// A client may send no certificate, but not an invalid one.
    Optional,
    /// The backend decides.
    OptionalNoCa,
}

impl AnnotationReader<'_> {
    pub(super) fn access(&mut self, namespace: &str, sharing: &Sharing) -> Access {
        let is_any = |text: &str| require(matches!(text, "any" | "all"), "must be any or all").map(|()| text == "any");
        Access {
            basic_auth: self.basic_auth(namespace),
            client_auth: self.client_auth(namespace, sharing),
            is_any_sufficient: self.read("satisfy", is_any) == Some(true),
        }
    }

    fn basic_auth(&mut self, namespace: &str) -> Option<BasicAuth> {
        let [has_type, has_secret] = ["auth-type", "auth-secret"].map(|name| self.values.contains_key(name));
        self.read("auth-type", |text| {
            require(text == "basic", "must be basic").and(require(has_secret, "needs auth-secret"))
        });
        let secret =
            self.read("auth-secret", |text| require(has_type, "needs auth-type").and(secret(text, namespace)))?;
        let format = self.read("auth-secret-type", |text| match text {
            "auth-file" => Ok(UsersFormat::File),
            "auth-map" => Ok(UsersFormat::Map),
            _ => Err("must be auth-file or auth-map"),
        });
        let challenge = self.read("auth-realm", challenge).unwrap_or(HeaderValue::from_static("Basic realm=\"\""));
        let format = format.unwrap_or(UsersFormat::File);
        Some(BasicAuth { secret, format, challenge, passes_password: false, user_header: None })
    }

    fn client_auth(&mut self, namespace: &str, sharing: &Sharing) -> Option<ClientAuth> {
        let (has_secret, invalid_before) = (self.values.contains_key("auth-tls-secret"), self.invalid.len());
        let verify = self.read("auth-tls-verify-client", |text| match text {
            "off" => Ok(None),
            _ if !has_secret => Err("needs auth-tls-secret"),
            "on" => Ok(Some(VerifyClient::On)),
            "optional" => Ok(Some(VerifyClient::Optional)),
            "optional_no_ca" => Ok(Some(VerifyClient::OptionalNoCa)),
            _ => Err("must be on, off, optional or optional_no_ca"),
        });
        let verify = verify.unwrap_or(has_secret.then_some(VerifyClient::On));
        let subject_pattern = self.read("auth-tls-match-cn", |text| {
            require(verify.is_some(), "needs auth-tls-secret and auth-tls-verify-client").and(regular_expression(text))
        });
        let verify = verify?;
        let max_intermediates = self.read("auth-tls-verify-depth", number).unwrap_or(1);
        let secret = self.read("auth-tls-secret", |text| ca_secret(text, namespace, sharing));
        Some(ClientAuth {
            secret: secret.filter(|_| self.invalid.len() == invalid_before),
            verify,
            max_intermediates,
            subject_pattern,
            error_page: self.read("auth-tls-error-page", |text| {
                text.parse::<Uri>().ok().and(text.parse().ok()).ok_or("must be a URL")
            }),
            passes_certificate: self.flag("auth-tls-pass-certificate-to-upstream"),
        })
    }
}

/// Parses `NAME` or `NAMESPACE/NAME`. The author of an Ingress must not make nodes read another namespace's Secrets.
fn secret(text: &str, own_namespace: &str) -> Parsed<Key> {
    let (namespace, name) = text.split_once('/').unwrap_or((own_namespace, text));
    let is_valid = namespace == own_namespace && names::dns1123_subdomain(name).is_empty();
    require(is_valid, "must name a Secret in the namespace of the Ingress").map(|()| Key::new(namespace, name))
}

/// Like [`secret`], but an administrator can let all namespaces use the CAs of one.
fn ca_secret(text: &str, own_namespace: &str, sharing: &Sharing) -> Parsed<Key> {
    let lender = text.split_once('/').map(|(namespace, _)| namespace);
    let lender = lender.filter(|namespace| !namespace.is_empty() && sharing.lends_client_cas(namespace));
    secret(text, lender.unwrap_or(own_namespace)).map_err(|_| {
        "must name a Secret in the namespace of the Ingress, or in one in the annotation \
         minik8s.io/client-ca-namespaces of the IngressClass minik8s"
    })
}

pub(crate) fn challenge(realm: &str) -> Parsed<HeaderValue> {
    let quoted = realm.replace('\\', "\\\\").replace('"', "\\\"");
    format!("Basic realm=\"{quoted}\"").parse().map_err(|_| "must be one line of text")
}
