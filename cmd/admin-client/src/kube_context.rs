//! The server and the credentials that a command takes from a kubeconfig's context.

use std::path::{Path, PathBuf};

use input::kubeconfig::{self, Cluster, Impersonation, Kubeconfig, User};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reporting::{Context, Result, ensure};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;

use crate::exec::{CLUSTER_EXTENSION, Plugin};

const SERVER_FILE: &str = "kubeconfig.yaml";

/// A server, and how to authenticate to it.
#[derive(Default)]
pub struct KubeContext {
    /// The context's name, and the files that it was read from, as in KUBECONFIG.
    pub name: String,
    pub files: String,
    /// Set if this is the kubeconfig that a server keeps in its data directory.
    pub data_dir: Option<PathBuf>,
    pub server: String,
    pub namespace: Option<String>,
    pub ca_pem: Option<Vec<u8>>,
    pub skips_tls_verify: bool,
    pub tls_server_name: Option<String>,
    pub proxy_url: Option<String>,
    pub certificate_pem: Option<Vec<u8>>,
    /// The client certificate and its key.
    pub identity_pem: Option<Vec<u8>>,
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub impersonation: HeaderMap,
    /// The user name and the password.
    pub basic_auth: Option<(String, String)>,
    pub plugin: Option<Plugin>,
}

impl KubeContext {
    /// Reads the context `name`, or the current one. As in kubectl, the first file that defines an entry wins.
    pub fn load(files: &[PathBuf], name: Option<&str>) -> Result<KubeContext> {
        let config = Kubeconfig::read(files)?;
        let data_dir = match files {
            [file] if file.ends_with(SERVER_FILE) && file.with_file_name("tls/ca.key").exists() => file.parent(),
            _ => None,
        };
        let files = Vec::from_iter(files.iter().map(|file| file.display().to_string())).join(":");
        let context = resolve(&config, name).with_context(|| format!("cannot use {files}"))?;
        Ok(KubeContext { files, data_dir: data_dir.filter(|_| name.is_none()).map(Path::to_owned), ..context })
    }

    /// Reads the admin's kubeconfig in a server's data directory.
    pub fn of_server(data_dir: &Path) -> Result<KubeContext> {
        KubeContext::load(&[data_dir.join(SERVER_FILE)], None)
    }

    /// Reads a server's kubeconfig again. The server rewrites it when it revokes the admin's certificate or rotates its
    /// CA, and the context may then have a new name.
    pub(crate) fn reread(&self) -> Option<KubeContext> {
        let files = [self.data_dir.as_ref()?.join(SERVER_FILE)];
        KubeContext::load(&files, Some(&self.name)).or_else(|_| KubeContext::load(&files, None)).ok()
    }

    pub fn has_ca_of(&self, other: &KubeContext) -> bool {
        self.ca_pem.is_some() && self.ca_pem == other.ca_pem
    }

    /// The bearer token. A token file is read each time, because its token may be rotated.
    pub fn current_token(&self) -> Option<String> {
        self.token_file.as_deref().and_then(|file| read_token(file).ok()).or_else(|| self.token.clone())
    }
}

fn resolve(config: &Kubeconfig, name: Option<&str>) -> Result<KubeContext> {
    let name = name.or(config.current_context()).context("no context is selected: current-context is not set")?;
    let context = config.context(name)?;
    let cluster = config.cluster(context.cluster)?;
    let server = cluster.server().context("the current cluster has no server URL")?;
    let mut resolved = KubeContext {
        name: name.to_owned(),
        server: if server.contains("://") { server.to_owned() } else { format!("https://{server}") },
        namespace: context.namespace.map(str::to_owned),
        ca_pem: cluster.certificate_authority()?,
        skips_tls_verify: cluster.skips_tls_verify(),
        tls_server_name: cluster.tls_server_name().map(str::to_owned),
        proxy_url: cluster.proxy_url().map(str::to_owned),
        ..KubeContext::default()
    };
    match config.user(context.user) {
        // As for `kubectl proxy`, which adds the credentials.
        Err(_) if context.user.is_empty() => {}
        user => add_user(&mut resolved, &user?, &cluster)?,
    }
    Ok(resolved)
}

fn add_user(context: &mut KubeContext, user: &User<'_>, cluster: &Cluster<'_>) -> Result<()> {
    context.impersonation = impersonation(user)?;
    // As in client-go, credentials are never sent in clear.
    if !context.server.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https")) {
        return Ok(());
    }
    context.certificate_pem = user.client_certificate()?;
    if let Some(certificate) = &context.certificate_pem {
        context.identity_pem = Some([certificate.clone(), user.client_key()?.unwrap_or_default()].join(&b'\n'));
    }
    context.token_file = user.token_file();
    context.token = match user.token() {
        Some(token) => Some(token.to_owned()),
        None => context.token_file.as_deref().map(read_token).transpose()?,
    };
    let text = |field| user.field(field).and_then(Value::as_str).map(str::to_owned);
    context.basic_auth = text("username").map(|name| (name, text("password").unwrap_or_default()));
    // As in client-go, the credentials in the file take precedence over a plugin.
    if context.token.is_some() || context.identity_pem.is_some() || context.basic_auth.is_some() {
        return Ok(());
    }
    if let (Some(exec), Some(file)) = (user.field("exec"), user.origin()) {
        context.plugin =
            Some(Plugin::parse(exec, cluster.extension(CLUSTER_EXTENSION).cloned(), file).context("exec")?);
    } else if let Some(provider) = user.field("auth-provider") {
        ensure!(provider["name"] == "oidc", "auth-provider: as in kubectl, only oidc is left: use an exec plugin");
        // kubectl renews this token, and writes it to the file.
        let token = provider["config"]["id-token"].as_str();
        context.token = Some(token.context("auth-provider has no id-token: run any kubectl command first")?.to_owned());
    }
    Ok(())
}

fn impersonation(user: &User<'_>) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for Impersonation { field, header, value } in user.impersonation()? {
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| kubeconfig::Error::InvalidName { field })?;
        headers.append(header, value);
    }
    let field = "as-user-extra";
    for (key, values) in user.field(field).and_then(Value::as_object).into_iter().flatten() {
        ensure!(user.impersonates(), kubeconfig::Error::NoImpersonatedUser { field });
        let invalid = || kubeconfig::Error::InvalidName { field };
        let name = format!("impersonate-extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        let name = HeaderName::try_from(name).map_err(|_| invalid())?;
        for value in values.as_array().ok_or_else(invalid)? {
            let value = value.as_str().and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
            headers.append(&name, value.ok_or_else(invalid)?);
        }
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
    fn plain_http_server_gets_no_credentials() -> Result<()> {
        let dir = tempfile::tempdir()?;
        for user in ["token: t", "username: a, password: b", "exec: {command: login}"] {
            let first = format!(
                "clusters: [{{name: c, cluster: {{server: 'HTTP://a.test'}}}}]\nusers: [{{name: u, user: {{{user}}}}}]"
            );
            let context = load(dir.path(), &first, None)?;
            assert!(context.token.is_none() && context.basic_auth.is_none() && context.plugin.is_none(), "{user}");
        }
        Ok(())
    }

    #[test]
    fn no_user_setting_is_lost() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let context = load_user(dir.path(), "as: ann, as-groups: [a, b], as-user-extra: {a/b: [c]}")?;
        assert_eq!(context.impersonation["impersonate-user"], "ann");
        assert_eq!(context.impersonation.get_all("impersonate-group").iter().count(), 2);
        assert_eq!(context.impersonation["impersonate-extra-a%2fb"], "c");
        let oidc = load_user(dir.path(), "auth-provider: {name: oidc, config: {id-token: jwt}}")?;
        assert_eq!(oidc.token.as_deref(), Some("jwt"));
        assert_eq!(load_user(dir.path(), "username: a, password: b")?.basic_auth, Some(("a".into(), "b".into())));
        for invalid in [
            "as-groups: [a]",
            "as: true",
            "exec: {command: login}",
            "auth-provider: {name: gcp}",
            "tokenFile: none",
            "client-certificate-data: '?'",
        ] {
            assert!(load_user(dir.path(), invalid).is_err(), "{invalid}");
        }
        Ok(())
    }
}
