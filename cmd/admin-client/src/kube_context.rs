//! The server and the credentials that a command takes from a kubeconfig's context.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use input::{
    kubeconfig,
    kubeconfig::{Impersonation, Kubeconfig, User},
};
use reqwest::header::{HeaderMap, HeaderValue};

/// A server, and how to authenticate to it.
#[derive(Default)]
pub struct KubeContext {
    pub server: String,
    pub namespace: Option<String>,
    pub ca_pem: Option<Vec<u8>>,
    pub skips_tls_verify: bool,
    pub certificate_pem: Option<Vec<u8>>,
    /// The client certificate and its key.
    pub identity_pem: Option<Vec<u8>>,
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub impersonation: HeaderMap,
    /// A field that is set, and that kubectl would act on.
    pub unsupported_field: Option<&'static str>,
}

impl KubeContext {
    /// Reads the context `name`, or the current one. As in kubectl, the first file that defines an entry wins.
    pub fn load(files: &[PathBuf], name: Option<&str>) -> Result<KubeContext> {
        resolve(&Kubeconfig::read(files)?, name).with_context(|| format!("cannot use {}", display(files)))
    }

    /// The bearer token. A token file is read each time, because its token may be rotated.
    pub fn current_token(&self) -> Option<String> {
        self.token_file.as_deref().and_then(|file| read_token(file).ok()).or_else(|| self.token.clone())
    }
}

pub fn display(files: &[PathBuf]) -> String {
    files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(":")
}

fn resolve(config: &Kubeconfig, name: Option<&str>) -> Result<KubeContext> {
    let name = name.or(config.current_context()).context("no context is selected: current-context is not set")?;
    let context = config.context(name)?;
    let cluster = config.cluster(context.cluster)?;
    let user = config.user(context.user)?;

    let server = cluster.server().context("the current cluster has no server URL")?;
    let certificate_pem = user.client_certificate()?;
    let mut identity_pem = certificate_pem.clone();
    if let Some(pem) = &mut identity_pem {
        pem.push(b'\n');
        pem.extend(user.client_key()?.unwrap_or_default());
    }
    let token_file = user.token_file();
    let token = match user.token() {
        Some(token) => Some(token.to_owned()),
        None => token_file.as_deref().map(read_token).transpose()?,
    };
    Ok(KubeContext {
        server: server.to_owned(),
        namespace: context.namespace.map(str::to_owned),
        ca_pem: cluster.certificate_authority()?,
        skips_tls_verify: cluster.skips_tls_verify(),
        certificate_pem,
        identity_pem,
        token,
        token_file,
        impersonation: impersonation(&user)?,
        unsupported_field: cluster.unsupported_fields().into_iter().chain(user.unsupported_fields()).next(),
    })
}

fn impersonation(user: &User<'_>) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for Impersonation { field, header, value } in user.impersonation()? {
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| kubeconfig::Error::InvalidName { field })?;
        headers.append(header, value);
    }
    Ok(headers)
}

fn read_token(file: &Path) -> Result<String> {
    Ok(input::read(file).with_context(|| format!("tokenFile {}", file.display()))?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const BASE: &str = "current-context: a
contexts: [{name: a, context: {cluster: c, user: u}}, {name: b, context: {cluster: c, user: u, namespace: shop}}]
clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1', certificate-authority: ca.crt}}]
users: [{name: u, user: {token: base}}]";

    /// Merges `first` with `BASE`, which is in another directory.
    fn load(dir: &Path, first: &str, context: Option<&str>) -> Result<KubeContext> {
        fs::create_dir_all(dir.join("base"))?;
        for (name, text) in [("first", first), ("base/config", BASE), ("base/ca.crt", "pem")] {
            fs::write(dir.join(name), text)?;
        }
        KubeContext::load(&[dir.join("first"), dir.join("base/config")], context)
    }

    fn load_user(dir: &Path, fields: &str) -> Result<KubeContext> {
        load(dir, &format!("users: [{{name: u, user: {{{fields}}}}}]"), None)
    }

    #[test]
    fn merges_files_and_selects_the_context() -> Result<()> {
        let dir = tempfile::tempdir()?;
        for (first, name, namespace) in [
            ("", None, None),
            ("current-context: ''", None, None),
            ("current-context: b", None, Some("shop")),
            ("current-context: b", Some("a"), None),
        ] {
            let context = load(dir.path(), first, name)?;
            assert_eq!(context.namespace.as_deref(), namespace, "{first}");
            assert_eq!(context.ca_pem, Some(b"pem".to_vec()));
        }
        assert!(load(dir.path(), "", Some("none")).is_err());
        assert!(resolve(&Kubeconfig::default(), None).is_err_and(|error| error.to_string().contains("no context")));
        Ok(())
    }

    #[test]
    fn reads_credentials() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let context = load_user(dir.path(), "client-certificate: base/ca.crt, client-key-data: a2V5")?;
        assert_eq!((context.current_token(), context.identity_pem), (None, Some(b"pem\nkey".to_vec())));
        fs::write(dir.path().join("token"), "old\n")?;
        let context = load_user(dir.path(), "tokenFile: token")?;
        fs::write(dir.path().join("token"), "new\n")?;
        assert_eq!(context.current_token().as_deref(), Some("new"));
        Ok(())
    }

    #[test]
    fn no_user_setting_is_lost() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let context = load_user(dir.path(), "as: ann, as-groups: [a, b], as-user-extra: {}")?;
        assert_eq!(context.impersonation["impersonate-user"], "ann");
        assert_eq!(context.impersonation.get_all("impersonate-group").iter().count(), 2);
        assert_eq!(context.unsupported_field, None);
        assert_eq!(load_user(dir.path(), "exec: {command: login}")?.unsupported_field, Some("exec"));
        for invalid in ["as-groups: [a]", "as: true", "tokenFile: none", "client-certificate-data: '?'"] {
            assert!(load_user(dir.path(), invalid).is_err(), "{invalid}");
        }
        Ok(())
    }
}
