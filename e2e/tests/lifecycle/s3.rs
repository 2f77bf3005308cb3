//! MinIO on a test host, with the bucket `backups`.

use std::{fs, path::PathBuf, process::Stdio};

use anyhow::Result;
use e2e::{
    host::{Host, Running},
    tools,
    wait::{seconds, wait},
};
use tempfile::TempDir;

pub const ACCESS_KEY: &str = "test-access-key";
pub const SECRET_KEY: &str = "test-secret-key";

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

    /// Clients need [`S3::certificate`].
    pub fn start_with_tls(host: &Host) -> Result<S3> {
        let (dir, identity) = (tempfile::tempdir()?, rcgen::generate_simple_self_signed([host.address.clone()])?);
        fs::write(dir.path().join("public.crt"), identity.cert.pem())?;
        fs::write(dir.path().join("private.key"), identity.signing_key.serialize_pem())?;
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
        command.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]).env("HOME", self.dir.path());
        self.process = Some(Running(command.stdout(Stdio::null()).spawn()?));
        wait("ready MinIO", seconds(120), || self.request("GET", "").map(Some)).map(drop)
    }

    /// Sends a signed request without a body. `path` may have curl's ranges, such as `[1-9]`.
    pub fn request(&self, method: &str, path: &str) -> Result<String> {
        self.host.sh(&format!(
            "curl -sSf -m 30 --noproxy '*' --cacert {} --aws-sigv4 aws:amz:us-east-1:s3 -u {ACCESS_KEY}:{SECRET_KEY} \
             -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -d '' -X {method} '{}/{path}'",
            self.certificate().display(),
            self.endpoint
        ))
    }

    fn launch(host: &Host, scheme: &str, dir: TempDir) -> Result<S3> {
        let keys = format!("[default]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n");
        fs::write(dir.path().join("credentials"), keys)?;
        let mut s3 =
            S3 { endpoint: format!("{scheme}://{}:9000", host.address), host: host.clone(), process: None, dir };
        s3.resume()?;
        s3.request("PUT", "backups")?;
        Ok(s3)
    }
}
