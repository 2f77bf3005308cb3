//! Options of a server that stands in for a lone kube-apiserver, as under controller-runtime's envtest.
//!
//! Such a server takes its certificates and keys from the caller. It creates only the objects that kube-apiserver
//! creates, and leaves out the work of other components: signing CSRs, filling in token Secrets, and `metrics.k8s.io`.

use std::path::PathBuf;

use crate::{admission::plugins::selection::AdmissionPlugins, authn::TokenOptions, authz::AuthorizationModes};

pub struct Standalone {
    pub credentials: CredentialFiles,
    pub tokens: TokenOptions,
    pub authorization: AuthorizationModes,
    pub admission_plugins: AdmissionPlugins,
    /// Whether the `serviceaccount-token` controller is enabled, whose tokens the API server issues.
    pub fills_token_secrets: bool,
}

/// PEM files, named after kube-apiserver's flags.
pub struct CredentialFiles {
    pub tls_cert: PathBuf,
    pub tls_private_key: PathBuf,
    /// `None` disables client certificates.
    pub client_ca: Option<PathBuf>,
    /// `None` uses a generated key.
    pub service_account_signing_key: Option<PathBuf>,
    pub service_account_keys: Vec<PathBuf>,
}
