//! Why an order failed. The messages become events.

use client::Key;
use utils::with_causes;

use super::dns01;

pub const BINDING_REQUIRED: &str = "externalAccountRequired";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{}", with_causes(.0))]
    Api(#[from] client::Error),
    #[error("{}", describe_acme(.0))]
    Acme(#[from] instant_acme::Error),
    #[error("cannot reach the ACME server: {0}")]
    Unreachable(String),
    #[error("the ACME server {0}")]
    Unexpected(String),
    #[error("{cause}; the server got no challenge response from port 80 of node {address}")]
    NodeSilent { cause: Box<Error>, address: String },
    #[error(transparent)]
    Dns(#[from] dns01::Error),
    #[error("{cause}; {check}")]
    NotPropagated { cause: Box<Error>, check: dns01::Error },
    #[error("cannot generate a key: {0}")]
    Key(#[from] rcgen::Error),
    #[error("Secret {0} has no valid account key; delete it to register a new account")]
    AccountKey(Key),
    #[error("the Secret is not managed by minik8s")]
    ForeignSecret,
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Error {
        let route = http_client::Proxies::from_env().describe_route(&error);
        Error::Unreachable(match with_causes(&error.without_url()) {
            cause if cause.contains("UnknownIssuer") => {
                "its certificate is signed by an unknown authority; set --acme-ca-file or install ca-certificates"
                    .into()
            }
            cause => cause + &route,
        })
    }
}

/// Returns the type of an ACME problem document, without its namespace.
pub fn problem_type(error: &instant_acme::Error) -> Option<&str> {
    let instant_acme::Error::Api(problem) = error else { return None };
    problem.r#type.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")
}

fn describe_acme(error: &instant_acme::Error) -> String {
    match error {
        _ if problem_type(error) == Some(BINDING_REQUIRED) => {
            "the ACME server needs an external account; set --acme-eab-key-id and --acme-eab-hmac-key-file".to_owned()
        }
        instant_acme::Error::Api(problem) => problem.to_string().replacen("API error", "the ACME server reports", 1),
        instant_acme::Error::Json(_) => "the response is not an ACME message; check --acme-directory".to_owned(),
        other => other.to_string(),
    }
}
