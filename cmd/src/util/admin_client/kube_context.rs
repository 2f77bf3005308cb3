//! Reads one context from kubeconfig files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use reqwest::header::{HeaderMap, HeaderValue};
use serde_json::Value;

const UNSUPPORTED_CLUSTER_FIELDS: [&str; 2] = ["proxy-url", "tls-server-name"];
const UNSUPPORTED_USER_FIELDS: [&str; 5] = ["exec", "auth-provider", "username", "password", "as-user-extra"];
const IMPERSONATION_HEADERS: [(&str, &str); 3] =
    [("as", "impersonate-user"), ("as-uid", "impersonate-uid"), ("as-groups", "impersonate-group")];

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
        let mut configs = Vec::new();
        for file in files {
            let fields = read_yaml(file).with_context(|| format!("read {}", file.display()))?;
            configs.push(Entry { fields, dir: file.parent().unwrap_or(Path::new(".")) });
        }
        resolve(&configs, name).with_context(|| format!("cannot use {}", display(files)))
    }

    /// The bearer token. A token file is read each time, because its token may be rotated.
    pub fn current_token(&self) -> Option<String> {
        self.token_file.as_deref().and_then(|file| read_token(file).ok()).or_else(|| self.token.clone())
    }
}

pub fn display(files: &[PathBuf]) -> String {
    files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(":")
}

fn resolve(configs: &[Entry], name: Option<&str>) -> Result<KubeContext> {
    let name = name.or_else(|| configs.iter().find_map(|config| config.text("current-context")));
    let context = find(configs, "context", name.context("no context is selected: current-context is not set")?)?;
    let cluster = find(configs, "cluster", context.text("cluster").unwrap_or_default())?;
    let user = find(configs, "user", context.text("user").unwrap_or_default())?;

    let server = cluster.text("server").context("the current cluster has no server URL")?;
    let certificate_pem = user.pem("client-certificate")?;
    let mut identity_pem = certificate_pem.clone();
    if let Some(pem) = &mut identity_pem {
        pem.push(b'\n');
        pem.extend(user.pem("client-key")?.unwrap_or_default());
    }
    let token_file = user.path("tokenFile");
    let token = match user.text("token") {
        Some(token) => Some(token.to_owned()),
        None => token_file.as_deref().map(read_token).transpose()?,
    };
    Ok(KubeContext {
        server: server.to_owned(),
        namespace: context.text("namespace").map(str::to_owned),
        ca_pem: cluster.pem("certificate-authority")?,
        skips_tls_verify: cluster.fields["insecure-skip-tls-verify"] == true,
        certificate_pem,
        identity_pem,
        token,
        token_file,
        impersonation: impersonation(&user)?,
        unsupported_field: cluster.first_set(&UNSUPPORTED_CLUSTER_FIELDS).or(user.first_set(&UNSUPPORTED_USER_FIELDS)),
    })
}

fn find<'a>(configs: &[Entry<'a>], kind: &str, name: &str) -> Result<Entry<'a>> {
    let found = configs.iter().find_map(|config| {
        let entry = config.fields[format!("{kind}s")].as_array()?.iter().find(|entry| entry["name"] == name)?;
        Some(Entry { fields: entry[kind].clone(), dir: config.dir })
    });
    found.with_context(|| format!("the kubeconfig has no {kind} named {name:?}"))
}

fn impersonation(user: &Entry) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (field, header) in IMPERSONATION_HEADERS.into_iter().filter(|(field, _)| user.is_set(field)) {
        ensure!(user.is_set("as"), "the user has `{field}`, but no `as`");
        let values = &user.fields[field];
        for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
            let value = value.as_str().and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
            headers.append(header, value.with_context(|| format!("the user's `{field}` is not a valid name"))?);
        }
    }
    Ok(headers)
}

fn read_yaml(file: &Path) -> Result<Value> {
    Ok(input::document(&input::read(file)?)?.to_value_with(input::Numbers::Strings)?)
}

fn read_token(file: &Path) -> Result<String> {
    Ok(input::read(file).with_context(|| format!("read {}", file.display()))?.trim().to_owned())
}

/// A kubeconfig or a part of it.
struct Entry<'a> {
    fields: Value,
    /// The base of relative paths.
    dir: &'a Path,
}

impl Entry<'_> {
    fn text(&self, name: &str) -> Option<&str> {
        self.fields[name].as_str().filter(|text| !text.is_empty())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).map(|path| self.dir.join(path))
    }

    fn is_set(&self, name: &str) -> bool {
        match &self.fields[name] {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        }
    }

    fn first_set(&self, names: &[&'static str]) -> Option<&'static str> {
        names.iter().copied().find(|name| self.is_set(name))
    }

    /// Reads a certificate or key, either inline from `<name>-data` or from the file that `<name>` refers to.
    fn pem(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if let Some(data) = self.text(&format!("{name}-data")) {
            let bytes =
                BASE64_STANDARD.decode(data).ok().with_context(|| format!("{name}-data is not valid base64"))?;
            return Ok(Some(input::to_utf8(&bytes).with_context(|| format!("{name}-data"))?.into_owned()));
        }
        let Some(path) = self.path(name) else { return Ok(None) };
        Ok(Some(input::read_bytes(&path).with_context(|| format!("read {}", path.display()))?))
    }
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
        assert!(resolve(&[], None).is_err_and(|error| error.to_string().contains("no context")));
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
