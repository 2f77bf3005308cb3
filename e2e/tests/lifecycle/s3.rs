//! MinIO on a test host, with the bucket `backups`.

pub mod garage;
pub mod proxy;

use std::{collections::BTreeSet, fs, path::PathBuf, process::Stdio};

use anyhow::{Result, ensure};
use e2e::{
    host::{Host, Running},
    tools,
    wait::{seconds, wait},
};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tempfile::TempDir;

/// The keys have the format that Garage requires.
pub const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
pub const SECRET_KEY: &str = "7e577e577e577e577e577e577e577e577e577e577e577e577e577e577e577e57";
/// For a bucket in the host name. Every name below `localhost` resolves without a name server.
pub const DOMAIN: &str = "s3.localhost";
pub const PORT: u16 = 9000;

/// The content of a credentials file.
pub fn credentials() -> String {
    format!("[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n")
}

pub struct S3 {
    pub endpoint: String,
    host: Host,
    process: Option<Running>,
    dir: TempDir,
}

impl S3 {
    pub fn start(host: &Host) -> Result<S3> {
        S3::launch(host, "http", tempfile::tempdir()?)
    }

    /// Clients need [`S3::certificate`]. It is its own CA, like one from `openssl req -x509`.
    pub fn start_with_tls(host: &Host) -> Result<S3> {
        let dir = tempfile::tempdir()?;
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([host.address.clone()])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(dir.path().join("public.crt"), params.self_signed(&key)?.pem())?;
        fs::write(dir.path().join("private.key"), key.serialize_pem())?;
        S3::launch(host, "https", dir)
    }

    pub fn flags(&self) -> String {
        format!("--s3-endpoint {} --s3-credentials-file {}/credentials", self.endpoint, self.dir.path().display())
    }

    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join("public.crt")
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn resume(&mut self) -> Result<()> {
        let mut command = self.host.command(&tools::find("minio")?);
        command.args(["server", "--quiet", "--certs-dir"]).arg(self.dir.path()).arg(self.dir.path().join("data"));
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY), ("MINIO_DOMAIN", DOMAIN)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]).env("HOME", self.dir.path());
        self.process = Some(Running(command.stdout(Stdio::null()).spawn()?));
        wait("ready MinIO", seconds(120), || self.request("GET", "").map(Some)).map(drop)
    }

    /// Sends a signed request without a body. `path` may have curl's ranges, such as `[1-9]`.
    pub fn request(&self, method: &str, path: &str) -> Result<String> {
        self.curl(&format!("-d '' -X {method}"), path)
    }

    /// Lists the bucket, which must fit on one page.
    pub fn keys(&self) -> Result<BTreeSet<String>> {
        let list = self.request("GET", "backups")?;
        ensure!(list.contains("<IsTruncated>false"), "{list}");
        Ok(list.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next()).map(str::to_owned).collect())
    }

    pub fn get(&self, key: &str) -> Result<Vec<u8>> {
        let file = tempfile::NamedTempFile::new()?;
        self.curl(&format!("-d '' -X GET -o {}", file.path().display()), &format!("backups/{key}"))?;
        Ok(fs::read(file.path())?)
    }

    pub fn put(&self, key: &str, text: &str) -> Result<()> {
        self.curl(&format!("-H 'content-type: text/plain' -d '{text}' -X PUT"), &format!("backups/{key}")).map(drop)
    }

    fn curl(&self, flags: &str, path: &str) -> Result<String> {
        self.host.sh(&format!(
            "curl -sSf -m 30 --noproxy '*' --cacert {} --aws-sigv4 aws:amz:us-east-1:s3 -u {ACCESS_KEY}:{SECRET_KEY} \
             -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' {flags} '{}/{path}'",
            self.certificate().display(),
            self.endpoint
        ))
    }

    fn launch(host: &Host, scheme: &str, dir: TempDir) -> Result<S3> {
        fs::write(dir.path().join("credentials"), credentials())?;
        let mut s3 =
            S3 { endpoint: format!("{scheme}://{}:{PORT}", host.address), host: host.clone(), process: None, dir };
        s3.resume()?;
        s3.request("PUT", "backups")?;
        Ok(s3)
    }
}
