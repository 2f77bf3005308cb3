//! Completes S3 settings from the standard `AWS_*` variables and files. Never asks an instance metadata service.

use std::{env, path::PathBuf};

use backup::{BucketLookup, BucketPath, Credentials, S3Config, Storage};
use reporting::{Context, Result};

const DEFAULT_REGION: &str = "us-east-1";
const DEFAULT_PROFILE: &str = "default";

#[derive(Clone)]
pub struct S3Settings {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub ca_file: Option<PathBuf>,
    pub skip_tls_verify: bool,
    pub credentials: Option<Credentials>,
    pub credentials_file: Option<PathBuf>,
    pub lookup: BucketLookup,
}

impl S3Settings {
    /// Reads the files at each call, so that a server picks up new keys without a restart.
    pub fn storage(&self, path: BucketPath) -> Result<Storage> {
        let endpoint = self.endpoint.clone().or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let region = self.region.clone().or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        // The variable is often set for a whole machine, and so does not ask for TLS as the flag does.
        let uses_tls = !endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        let bundle = variable(&["AWS_CA_BUNDLE"]).filter(|_| uses_tls).map(PathBuf::from);
        let read_ca =
            |file: &PathBuf| input::read(file).with_context(|| format!("read the CA file {}", file.display()));
        let config = S3Config {
            endpoint,
            region: region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
            credentials: self.credentials()?,
            ca_pem: self.ca_file.as_ref().or(bundle.as_ref()).map(read_ca).transpose()?.map(String::into_bytes),
            skip_tls_verify: self.skip_tls_verify,
            lookup: self.lookup,
        };
        Ok(Storage::s3(path, config)?)
    }

    fn credentials(&self) -> Result<Credentials> {
        let from_variables = || find_credentials(|name| variable(&[name])).filter(|_| self.credentials_file.is_none());
        if let Some(credentials) = self.credentials.clone().or_else(from_variables) {
            return Ok(credentials);
        }
        let file = self.credentials_file.clone().or_else(standard_credentials_file).context(
            "there are no S3 credentials: set --s3-credentials-file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )?;
        let text = input::read(&file).with_context(|| format!("read the S3 credentials in {}", file.display()))?;
        let profile = variable(&["AWS_PROFILE"]).unwrap_or_else(|| DEFAULT_PROFILE.to_owned());
        parse_credentials(&text, &profile).with_context(|| {
            format!("{} needs aws_access_key_id and aws_secret_access_key below [{profile}]", file.display())
        })
    }
}

fn standard_credentials_file() -> Option<PathBuf> {
    let in_home = || variable(&["HOME"]).map(|home| PathBuf::from(home).join(".aws/credentials"));
    variable(&["AWS_SHARED_CREDENTIALS_FILE"]).map(PathBuf::from).or_else(|| in_home().filter(|file| file.exists()))
}

/// The first of these environment variables that is set.
fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| env::var(name).ok().filter(|value| !value.is_empty()))
}

/// Lines before the first section belong to every profile, so a file of `AWS_*=` lines works too.
fn parse_credentials(text: &str, profile: &str) -> Option<Credentials> {
    let mut is_selected = true;
    let mut settings = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[') {
            is_selected = section.split(']').next().map(str::trim) == Some(profile);
        } else if is_selected {
            settings.extend(line.split_once('=').map(|(key, value)| (key.trim(), value.trim().trim_matches('"'))));
        }
    }
    find_credentials(|name| {
        let (_, value) = settings.iter().rfind(|(key, value)| key.eq_ignore_ascii_case(name) && !value.is_empty())?;
        Some((*value).to_owned())
    })
}

fn find_credentials(get: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    Some(Credentials {
        access_key: get("AWS_ACCESS_KEY_ID")?,
        secret_key: get("AWS_SECRET_ACCESS_KEY")?,
        session_token: get("AWS_SESSION_TOKEN"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_the_selected_profile() {
        let text = "[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n# aws_session_token = c\n\
                    [other]\nAWS_ACCESS_KEY_ID=d\nAWS_SECRET_ACCESS_KEY=\"e\"\nAWS_SESSION_TOKEN=f\n\
                    [partial]\naws_access_key_id = g\n";
        for (profile, expected) in
            [("default", Some(("a", "b=", None))), ("other", Some(("d", "e", Some("f")))), ("partial", None)]
        {
            let parsed = parse_credentials(text, profile);
            let keys = parsed.as_ref().map(|it| (&*it.access_key, &*it.secret_key, it.session_token.as_deref()));
            assert_eq!(keys, expected);
        }
    }
}
