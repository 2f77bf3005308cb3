//! The flags that select a backup repository or an S3 endpoint.

use std::path::PathBuf;

use backup::{BucketLookup, Location};
use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use operations::{backup::repository::RepositoryConfig, s3::S3Settings};

use super::Output;

#[derive(Args, Debug, Clone)]
pub struct RepositoryArgs {
    /// Backup repository: a directory, or s3://BUCKET/PATH. On a server, defaults to that of its schedule.
    #[arg(long, env = "MINIK8S_REPOSITORY", value_name = "LOCATION")]
    pub repository: Location,
    /// File whose first line is the passphrase that encrypts the repository.
    #[arg(long, env = "MINIK8S_PASSPHRASE_FILE", value_name = "FILE")]
    pub passphrase_file: PathBuf,
    #[command(flatten)]
    pub s3: S3Args,
}

#[derive(Args, Debug, Clone)]
pub struct S3Args {
    /// S3 endpoint, such as https://nas.example.org:9000. Defaults to AWS_ENDPOINT_URL, then to Amazon S3.
    #[arg(long, env = "MINIK8S_S3_ENDPOINT", value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Region of the S3 bucket. Defaults to AWS_REGION, then to us-east-1.
    #[arg(long, env = "MINIK8S_S3_REGION", value_name = "NAME")]
    s3_region: Option<String>,
    /// CA certificates of the S3 endpoint, as PEM. Defaults to AWS_CA_BUNDLE, then to those of the system.
    #[arg(long, env = "MINIK8S_S3_CA_FILE", value_name = "FILE")]
    s3_ca_file: Option<PathBuf>,
    /// Accept any certificate from the S3 endpoint. This is insecure: prefer --s3-ca-file.
    #[arg(long, env = "MINIK8S_S3_SKIP_SSL_VERIFY")]
    s3_skip_ssl_verify: bool,
    /// Whether URLs have the S3 bucket in the host name (dns) or in the path.
    #[arg(long, env = "MINIK8S_S3_BUCKET_LOOKUP_TYPE", default_value = "auto", value_name = "TYPE")]
    #[arg(value_parser = bucket_lookup())]
    s3_bucket_lookup_type: BucketLookup,
    /// S3 keys, in the format of ~/.aws/credentials. Defaults to AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[arg(long, env = "MINIK8S_S3_CREDENTIALS_FILE", value_name = "FILE")]
    s3_credentials_file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub struct ListBackups {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: Output,
}

impl From<RepositoryArgs> for RepositoryConfig {
    fn from(flags: RepositoryArgs) -> RepositoryConfig {
        RepositoryConfig { location: flags.repository, passphrase_file: flags.passphrase_file, s3: flags.s3.settings() }
    }
}

impl S3Args {
    pub fn settings(&self) -> S3Settings {
        S3Settings {
            endpoint: self.s3_endpoint.clone(),
            region: self.s3_region.clone(),
            ca_file: self.s3_ca_file.clone(),
            credentials_file: self.s3_credentials_file.clone(),
            credentials: None,
            skip_tls_verify: self.s3_skip_ssl_verify,
            lookup: self.s3_bucket_lookup_type,
        }
    }
}

pub fn bucket_lookup() -> impl TypedValueParser<Value = BucketLookup> {
    PossibleValuesParser::new(["auto", "dns", "path"]).map(|name| match name.as_str() {
        "dns" => BucketLookup::Dns,
        "path" => BucketLookup::Path,
        _ => BucketLookup::Auto,
    })
}
