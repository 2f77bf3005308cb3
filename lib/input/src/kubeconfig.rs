//! Reads kubeconfigs (client-go's `clientcmd`), for the commands and for the API server's webhooks.
//!
//! A field is decoded, and the file that it names is read, only when a caller asks for it. So a broken entry of another
//! context does no harm. Which credentials it supports is each caller's policy.

use std::{
    io,
    path::{Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use crate::Numbers;

const UNSUPPORTED_CLUSTER_FIELDS: [&str; 2] = ["proxy-url", "tls-server-name"];
const UNSUPPORTED_USER_FIELDS: [&str; 5] = ["exec", "auth-provider", "username", "password", "as-user-extra"];
/// How PEM starts, as text and in base64.
const PEM_MARKERS: [&str; 2] = ["-----BEGIN", "LS0tLS1CRUdJT"];

/// Names a file, an entry or a field, but never a credential.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{list}: no entry is named {name:?}")]
    NoEntry { list: &'static str, name: String },
    #[error("{field} {}", path.display())]
    ReadReferenced { field: &'static str, path: PathBuf, source: io::Error },
    #[error("{field}: expected a file name, got PEM data: use {field}-data, with the data in base64")]
    DataAsPath { field: &'static str },
    #[error("{field}-data: not valid base64")]
    NotBase64 { field: &'static str },
    #[error("{field}-data")]
    Encoding { field: &'static str, source: crate::Error },
    #[error("the user has `{field}`, but no `as`")]
    NoImpersonatedUser { field: &'static str },
    #[error("the user's `{field}` is not a valid name")]
    InvalidName { field: &'static str },
}

/// One or several kubeconfig files. As in kubectl, the first file that defines an entry wins.
///
/// No type here that holds credentials has `Debug`.
#[derive(Default)]
pub struct Kubeconfig {
    files: Vec<File>,
}

struct File {
    root: Value,
    /// The base of relative paths.
    dir: PathBuf,
    /// `None` if it was parsed from text.
    path: Option<PathBuf>,
}

impl File {
    fn parse(text: &str, dir: &Path) -> Result<File, crate::Error> {
        // A token may look like a number.
        let root = crate::document(text)?.to_value_with(Numbers::Strings)?;
        Ok(File { root, dir: dir.to_owned(), path: None })
    }

    fn read(path: &Path) -> io::Result<File> {
        let dir = path.parent().unwrap_or(Path::new("."));
        let file = File::parse(&crate::read(path)?, dir).map_err(crate::file::invalid_data)?;
        Ok(File { path: Some(path.to_owned()), ..file })
    }
}

impl Kubeconfig {
    /// Reads and merges files. A relative path in a file is relative to that file's directory.
    pub fn read(paths: &[PathBuf]) -> Result<Kubeconfig, Error> {
        let read = |path: &PathBuf| File::read(path).map_err(|source| Error::Read { path: path.clone(), source });
        Ok(Kubeconfig { files: paths.iter().map(read).collect::<Result<_, _>>()? })
    }

    /// Parses one file, whose relative paths are relative to `dir`.
    pub fn parse(text: &str, dir: &Path) -> Result<Kubeconfig, crate::Error> {
        Ok(Kubeconfig { files: vec![File::parse(text, dir)?] })
    }

    pub fn current_context(&self) -> Option<&str> {
        self.files.iter().find_map(|file| non_empty_str(&file.root["current-context"]))
    }

    pub fn context(&self, name: &str) -> Result<Context<'_>, Error> {
        let entry = self.find("contexts", "context", name)?;
        Ok(Context {
            cluster: entry.text("cluster").unwrap_or_default(),
            user: entry.text("user").unwrap_or_default(),
            namespace: entry.text("namespace"),
        })
    }

    pub fn cluster(&self, name: &str) -> Result<Cluster<'_>, Error> {
        self.find("clusters", "cluster", name).map(Cluster)
    }

    pub fn user(&self, name: &str) -> Result<User<'_>, Error> {
        self.find("users", "user", name).map(User)
    }

    /// As in kubectl, an entry without a name has the empty name.
    fn find(&self, list: &'static str, key: &str, name: &str) -> Result<Entry<'_>, Error> {
        let found = self.files.iter().find_map(|file| {
            let items = file.root[list].as_array()?;
            let item = items.iter().find(|item| item["name"].as_str().unwrap_or_default() == name)?;
            Some(Entry { fields: &item[key], file })
        });
        found.ok_or_else(|| Error::NoEntry { list, name: name.to_owned() })
    }
}

/// An entry of `contexts`. A name that it does not set is empty.
#[derive(Debug, PartialEq, Eq)]
pub struct Context<'a> {
    pub cluster: &'a str,
    pub user: &'a str,
    pub namespace: Option<&'a str>,
}

/// An entry of `clusters`.
pub struct Cluster<'a>(Entry<'a>);

impl Cluster<'_> {
    /// The URL, which may contain a password.
    pub fn server(&self) -> Option<&str> {
        self.0.text("server")
    }

    /// The URL, which may contain a password.
    pub fn proxy_url(&self) -> Option<&str> {
        self.0.text("proxy-url")
    }

    pub fn tls_server_name(&self) -> Option<&str> {
        self.0.text("tls-server-name")
    }

    pub fn extension(&self, name: &str) -> Option<&Value> {
        self.0.fields["extensions"].as_array()?.iter().find(|item| item["name"] == name)?.get("extension")
    }

    /// The CA bundle as PEM.
    pub fn certificate_authority(&self) -> Result<Option<Vec<u8>>, Error> {
        self.0.pem("certificate-authority")
    }

    /// Only the boolean `true` turns verification off.
    pub fn skips_tls_verify(&self) -> bool {
        self.0.fields["insecure-skip-tls-verify"] == true
    }

    /// The fields that are set, that kubectl would act on, and that the API server's clients do not support.
    pub fn unsupported_fields(&self) -> Vec<&'static str> {
        self.0.those_set(&UNSUPPORTED_CLUSTER_FIELDS)
    }

    /// The files that the entry names.
    pub fn files(&self) -> Vec<PathBuf> {
        Vec::from_iter(self.0.path("certificate-authority"))
    }
}

/// An entry of `users`.
pub struct User<'a>(Entry<'a>);

/// One header of an impersonated request.
#[derive(Debug, PartialEq, Eq)]
pub struct Impersonation<'a> {
    /// The field of the kubeconfig, for errors.
    pub field: &'static str,
    pub header: &'static str,
    pub value: &'a str,
}

impl User<'_> {
    /// The certificate as PEM.
    pub fn client_certificate(&self) -> Result<Option<Vec<u8>>, Error> {
        self.0.pem("client-certificate")
    }

    /// The private key as PEM.
    pub fn client_key(&self) -> Result<Option<Vec<u8>>, Error> {
        self.0.pem("client-key")
    }

    pub fn token(&self) -> Option<&str> {
        self.0.text("token")
    }

    pub fn token_file(&self) -> Option<PathBuf> {
        self.0.path("tokenFile")
    }

    /// A field that is set, such as `exec`, for the caller to decode. Numbers are strings.
    pub fn field(&self, name: &str) -> Option<&Value> {
        self.0.is_set(name).then(|| &self.0.fields[name])
    }

    /// The kubeconfig that has this entry.
    pub fn origin(&self) -> Option<&Path> {
        self.0.file.path.as_deref()
    }

    /// Whether `as` is set.
    pub fn impersonates(&self) -> bool {
        self.0.is_set("as")
    }

    /// The headers for `as`, `as-uid` and `as-groups`.
    pub fn impersonation(&self) -> Result<Vec<Impersonation<'_>>, Error> {
        let mut headers = Vec::new();
        for (field, header) in
            [("as", "impersonate-user"), ("as-uid", "impersonate-uid"), ("as-groups", "impersonate-group")]
        {
            if !self.0.is_set(field) {
                continue;
            }
            if !self.impersonates() {
                return Err(Error::NoImpersonatedUser { field });
            }
            let values = &self.0.fields[field];
            for value in values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice) {
                let value = value.as_str().ok_or(Error::InvalidName { field })?;
                headers.push(Impersonation { field, header, value });
            }
        }
        Ok(headers)
    }

    /// The fields that are set, that kubectl would act on, and that the API server's clients do not support.
    pub fn unsupported_fields(&self) -> Vec<&'static str> {
        self.0.those_set(&UNSUPPORTED_USER_FIELDS)
    }

    /// Whether the entry has this key, even with an empty value.
    pub fn has_key(&self, field: &str) -> bool {
        self.0.fields.get(field).is_some()
    }

    /// The files that the entry names.
    pub fn files(&self) -> Vec<PathBuf> {
        ["client-certificate", "client-key", "tokenFile"].into_iter().filter_map(|field| self.0.path(field)).collect()
    }
}

/// The fields of a context, cluster or user.
struct Entry<'a> {
    fields: &'a Value,
    file: &'a File,
}

impl<'a> Entry<'a> {
    fn text(&self, field: &str) -> Option<&'a str> {
        non_empty_str(&self.fields[field])
    }

    fn path(&self, field: &str) -> Option<PathBuf> {
        self.text(field).map(|path| self.file.dir.join(path))
    }

    fn is_set(&self, field: &str) -> bool {
        match &self.fields[field] {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        }
    }

    fn those_set(&self, fields: &[&'static str]) -> Vec<&'static str> {
        fields.iter().copied().filter(|field| self.is_set(field)).collect()
    }

    /// Reads a certificate or key from `<field>-data`, or else from the file that `<field>` names.
    fn pem(&self, field: &'static str) -> Result<Option<Vec<u8>>, Error> {
        if let Some(data) = self.text(&format!("{field}-data")) {
            let bytes = BASE64_STANDARD.decode(data).map_err(|_| Error::NotBase64 { field })?;
            let pem = crate::to_utf8(&bytes).map_err(|source| Error::Encoding { field, source })?;
            return Ok(Some(pem.into_owned()));
        }
        let Some(name) = self.text(field) else { return Ok(None) };
        let path = self.file.dir.join(name);
        match crate::read_bytes(&path) {
            Ok(pem) => Ok(Some(pem)),
            // To show this file name would be to show the key.
            Err(_) if PEM_MARKERS.iter().any(|marker| name.contains(marker)) => Err(Error::DataAsPath { field }),
            Err(source) => Err(Error::ReadReferenced { field, path, source }),
        }
    }
}

fn non_empty_str(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Kubeconfig {
        Kubeconfig::parse(text, Path::new("/no-such-dir")).unwrap()
    }

    fn with_user(fields: &str) -> Kubeconfig {
        parse(&format!("users: [{{name: u, user: {{{fields}}}}}]"))
    }

    #[test]
    fn finds_entries_by_name() {
        let config = parse("contexts: [7, {name: 010, context: {cluster: c, namespace: shop}}]\ncurrent-context: 010");
        assert_eq!(config.current_context(), Some("010"));
        assert_eq!(config.context("010").unwrap(), Context { cluster: "c", user: "", namespace: Some("shop") });
        assert_eq!(config.context("b").unwrap_err().to_string(), "contexts: no entry is named \"b\"");

        let config = parse("contexts: [{context: {cluster: c}}]");
        assert_eq!(config.current_context(), None);
        assert_eq!(config.context("").unwrap().cluster, "c");
    }

    #[test]
    fn inline_data_wins_over_a_file() {
        let config = with_user("client-key: key.pem, client-key-data: a2V5, tokenFile: /token, token: 0123");
        let user = config.user("u").unwrap();
        assert_eq!(user.client_key().unwrap(), Some(b"key".to_vec()));
        assert_eq!(user.client_certificate().unwrap(), None);
        assert_eq!(user.token(), Some("0123"));
        assert_eq!(user.files(), [Path::new("/no-such-dir/key.pem"), Path::new("/token")]);
    }

    #[test]
    fn only_true_skips_tls_verification() {
        for (value, expected) in [("true", true), ("false", false), ("'true'", false), ("1", false), ("null", false)] {
            let config = parse(&format!("clusters: [{{name: c, cluster: {{insecure-skip-tls-verify: {value}}}}}]"));
            assert_eq!(config.cluster("c").unwrap().skips_tls_verify(), expected, "{value}");
        }
    }

    #[test]
    fn lists_unsupported_fields_that_are_set() {
        let config = with_user("exec: null, username: ann, password: hunter2, as-user-extra: {}");
        let user = config.user("u").unwrap();
        assert_eq!(user.unsupported_fields(), ["username", "password"]);
        assert!(user.has_key("exec"));
    }

    #[test]
    fn errors_name_the_field_but_no_secret() {
        for (fields, expected) in [
            ("client-key-data: 'hunter2?'", "client-key-data: not valid base64"),
            ("client-key: key.pem", "client-key /no-such-dir/key.pem"),
            ("client-key: '-----BEGIN PRIVATE KEY----- hunter2'", "client-key: expected a file name"),
            ("client-key: LS0tLS1CRUdJTihunter2", "client-key: expected a file name"),
        ] {
            let error = with_user(fields).user("u").unwrap().client_key().unwrap_err();
            assert!(error.to_string().starts_with(expected), "{error}");
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
        }
    }
}
