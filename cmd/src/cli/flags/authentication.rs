//! The flags for OIDC, service account tokens and anonymous requests, which are named after kube-apiserver's.

use std::path::PathBuf;

use apiserver::{AccessControlFiles, OidcOptions, TokenOptions};
use clap::{Args, builder::NonEmptyStringValueParser};

use super::values::boolean;

const SIGNING_ALGORITHMS: [&str; 9] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"];

#[derive(Args, Clone, Debug)]
pub struct Authentication {
    /// Accept requests without credentials, which by default may read only the health checks.
    #[arg(long, env = "MINIK8S_ANONYMOUS_AUTH", value_name = "BOOL", action = clap::ArgAction::Set)]
    #[arg(num_args = 0..=1, default_value_t = true, default_missing_value = "true", value_parser = boolean)]
    anonymous_auth: bool,
    /// Issuer of service account tokens. If repeated, the first issues new tokens and all are accepted. The default,
    /// `https://kubernetes.default.svc.cluster.local`, is always accepted.
    #[arg(long, env = "MINIK8S_SERVICE_ACCOUNT_ISSUER", value_name = "URL", value_parser = issuer)]
    service_account_issuer: Vec<String>,
    /// URL of the signing keys in /.well-known/openid-configuration. Defaults to /openid/v1/jwks at this server.
    #[arg(long, env = "MINIK8S_SERVICE_ACCOUNT_JWKS_URI", value_name = "URL", value_parser = https_url)]
    service_account_jwks_uri: Option<String>,
    /// Audiences of the service account tokens that the API server accepts, besides the default issuer. Defaults to
    /// the issuers.
    #[arg(long, env = "MINIK8S_API_AUDIENCES", value_name = "AUDIENCE", value_delimiter = ',')]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    api_audiences: Vec<String>,
    #[command(flatten)]
    oidc: Oidc,
}

#[derive(Args, Clone, Debug)]
#[group(requires_all = ["oidc_issuer_url", "oidc_client_id"], conflicts_with = "authentication_config")]
struct Oidc {
    /// URL of an OIDC issuer whose ID tokens authenticate users. For several issuers, use --authentication-config.
    #[arg(long, env = "MINIK8S_OIDC_ISSUER_URL", value_name = "URL", value_parser = https_url)]
    oidc_issuer_url: Option<String>,
    /// Client ID that ID tokens must have as an audience.
    #[arg(long, env = "MINIK8S_OIDC_CLIENT_ID", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    oidc_client_id: Option<String>,
    /// CA certificates of the issuer. Defaults to the machine's.
    #[arg(long, env = "MINIK8S_OIDC_CA_FILE", value_name = "FILE")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim that holds the user name.
    #[arg(long, env = "MINIK8S_OIDC_USERNAME_CLAIM", value_name = "CLAIM", default_value = "sub")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    oidc_username_claim: String,
    /// Prefix of user names, or - for none. Defaults to the issuer's URL and #, except for the claim `email`.
    #[arg(long, env = "MINIK8S_OIDC_USERNAME_PREFIX", value_name = "PREFIX")]
    oidc_username_prefix: Option<String>,
    /// Claim that holds the user's groups.
    #[arg(long, env = "MINIK8S_OIDC_GROUPS_CLAIM", value_name = "CLAIM")]
    oidc_groups_claim: Option<String>,
    /// Prefix of group names, such as `oidc:`.
    #[arg(long, env = "MINIK8S_OIDC_GROUPS_PREFIX", value_name = "PREFIX")]
    oidc_groups_prefix: Option<String>,
    /// Claim that ID tokens must have, with its value. Repeat the flag for each claim.
    #[arg(long, env = "MINIK8S_OIDC_REQUIRED_CLAIM", value_name = "CLAIM=VALUE", value_parser = required_claim)]
    oidc_required_claim: Vec<(String, String)>,
    /// Algorithms that may sign ID tokens: RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or ES512.
    #[arg(long, env = "MINIK8S_OIDC_SIGNING_ALGS", value_name = "NAME", value_delimiter = ',')]
    #[arg(default_value = "RS256", value_parser = signing_algorithm)]
    oidc_signing_algs: Vec<String>,
}

impl Authentication {
    pub fn add_to(self, access: AccessControlFiles) -> AccessControlFiles {
        let issuers = &self.service_account_issuer;
        AccessControlFiles {
            tokens: TokenOptions::of_cluster(issuers, &self.api_audiences, self.service_account_jwks_uri),
            oidc: self.oidc.options(),
            rejects_anonymous: !self.anonymous_auth,
            ..access
        }
    }
}

impl Oidc {
    fn options(self) -> Option<OidcOptions> {
        Some(OidcOptions {
            issuer_url: self.oidc_issuer_url?,
            client_id: self.oidc_client_id?,
            ca_file: self.oidc_ca_file,
            username_claim: self.oidc_username_claim,
            username_prefix: self.oidc_username_prefix.unwrap_or_default(),
            groups_claim: self.oidc_groups_claim.unwrap_or_default(),
            groups_prefix: self.oidc_groups_prefix.unwrap_or_default(),
            required_claims: self.oidc_required_claim,
            signing_algs: self.oidc_signing_algs,
        })
    }
}

/// A JWT's issuer is any string, but a URI if it has a colon.
fn issuer(text: &str) -> Result<String, &'static str> {
    let has_scheme = |(scheme, _): (&str, &str)| scheme.starts_with(|first: char| first.is_ascii_alphabetic());
    let is_valid =
        !text.is_empty() && !text.contains(char::is_whitespace) && text.split_once(':').is_none_or(has_scheme);
    is_valid.then(|| text.to_owned()).ok_or("expected a URL, such as https://k8s.example.org")
}

fn https_url(text: &str) -> Result<String, &'static str> {
    let has_host = text.strip_prefix("https://").is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
    let is_valid = has_host && !text.contains(char::is_whitespace);
    is_valid.then(|| text.to_owned()).ok_or("expected an https:// URL")
}

fn required_claim(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').map(|(claim, value)| (claim.trim().to_owned(), value.trim().to_owned()));
    pair.filter(|(claim, _)| !claim.is_empty()).ok_or("expected CLAIM=VALUE")
}

fn signing_algorithm(text: &str) -> Result<String, String> {
    let is_known = SIGNING_ALGORITHMS.contains(&text);
    is_known.then(|| text.to_owned()).ok_or_else(|| format!("expected one of {}", SIGNING_ALGORITHMS.join(", ")))
}
