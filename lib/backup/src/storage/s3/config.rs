//! The settings of an S3 client, and their validation.

use std::fmt;

use http::Uri;
use reqwest::Url;
use tls_verify::{CaBundle, Verifier};

use crate::{Error, Result};

/// Amazon prefers the bucket in the host name, and Alibaba requires it.
const VIRTUAL_HOST_DOMAINS: [&str; 2] = [".amazonaws.com", ".aliyuncs.com"];

pub struct S3Config {
    /// A URL, or a host for HTTPS. `None` is Amazon S3.
    pub endpoint: Option<String>,
    pub region: String,
    pub credentials: Credentials,
    /// Replaces the system's certificate authorities.
    pub ca_pem: Option<Vec<u8>>,
    pub skip_tls_verify: bool,
    pub lookup: BucketLookup,
}

#[derive(Clone)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

/// Whether a URL has the bucket in its host name or in its path.
#[derive(Debug, Clone, Copy)]
pub enum BucketLookup {
    Auto,
    Dns,
    Path,
}

impl S3Config {
    pub(super) fn bucket_url(&self, bucket: &str) -> Result<Url> {
        if !is_name(&self.region) {
            return Err(invalid("the region must be a name such as us-east-1"));
        }
        let mut url = self.endpoint_url().ok_or_else(|| {
            invalid("the endpoint must be HOST[:PORT], or an https:// or http:// URL without credentials")
        })?;
        let domain = url.domain().unwrap_or_default().to_owned();
        let is_virtual_host = match self.lookup {
            // A wildcard certificate does not cover a name with dots.
            BucketLookup::Auto => !bucket.contains('.') && VIRTUAL_HOST_DOMAINS.iter().any(|it| domain.ends_with(it)),
            BucketLookup::Dns => true,
            BucketLookup::Path => false,
        };
        if !is_virtual_host {
            let path = format!("{}/{bucket}/", url.path().trim_end_matches('/'));
            url.set_path(&path);
        } else if domain.is_empty() || url.set_host(Some(&format!("{bucket}.{domain}"))).is_err() {
            return Err(invalid("the bucket and the endpoint do not form a host name: use the lookup type `path`"));
        }
        Ok(url)
    }

    pub(super) fn verifier(&self, url: &Url) -> Result<Verifier> {
        match (url.scheme(), &self.ca_pem) {
            ("http", Some(_)) => Err(invalid("a CA file is set, but the endpoint does not use HTTPS")),
            _ if self.skip_tls_verify => Ok(Verifier::insecure()),
            (_, Some(pem)) => {
                let bundle = CaBundle::from_pem(pem).ok().filter(|bundle| !bundle.is_empty());
                bundle.map(Verifier::new).ok_or_else(|| invalid("the CA file has no PEM certificate"))
            }
            (_, None) => Ok(Verifier::new(CaBundle::system())),
        }
    }

    fn endpoint_url(&self) -> Option<Url> {
        let text = match self.endpoint.as_deref() {
            // Amazon's global endpoint only redirects to that of the region.
            None | Some("s3.amazonaws.com") => format!("https://s3.{}.amazonaws.com", self.region),
            Some(url) if url.contains("://") => url.to_owned(),
            Some(host) => format!("https://{host}"),
        };
        let mut url = Url::parse(&text).ok()?;
        url.set_query(None);
        url.set_fragment(None);
        // `object_store` panics unless both parsers accept it.
        url.as_str().parse::<Uri>().ok()?;
        let has_credentials = !url.username().is_empty() || url.password().is_some();
        (["http", "https"].contains(&url.scheme()) && !has_credentials).then_some(url)
    }
}

impl Credentials {
    /// `object_store` panics on what does not fit in a header.
    pub(super) fn validate(&self) -> Result<()> {
        if self.session_token.iter().chain([&self.access_key]).any(|text| text.contains(char::is_control)) {
            return Err(invalid("the access key or the session token has a control character, such as a line end"));
        }
        Ok(())
    }
}

/// Whether text can be a region or an error code, and so is safe to print.
pub fn is_name(text: &str) -> bool {
    const MAX_NAME_BYTES: usize = 64;
    (1..=MAX_NAME_BYTES).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

pub fn invalid(reason: impl fmt::Display) -> Error {
    Error::Invalid(format!("cannot create the S3 client: {reason}"))
}
