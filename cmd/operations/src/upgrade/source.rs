//! Reads the files of a release from a directory or a URL.

use std::{
    env, fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::atomic::Ordering,
    time::Duration,
};

use api::cluster_api::upgrade::{MAX_BINARY_BYTES, SignedRelease};
use machine::release::{self, CHECKSUMS_FILE, MANIFEST_FILE, Release, SIGNATURE_FILE};
use reporting::{Context, Error, Progress, Reporter, Result, ensure};
use reqwest::{Client, Url};
use tempfile::{NamedTempFile, TempPath};
use utils::text::size;

/// Holds the checksums of more than a hundred files.
const MAX_TEXT_BYTES: u64 = 16 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for a binary at 250 kbit/s.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);

pub enum Source {
    Directory(PathBuf),
    Url { client: Client, base: Url },
}

/// A file that has matched its signed checksum.
pub struct Binary {
    pub name: String,
    pub digest: String,
    file: LocalFile,
}

enum LocalFile {
    Original(PathBuf),
    Downloaded(TempPath),
}

impl Source {
    pub fn parse(text: &str) -> Result<Source> {
        if !text.contains("://") {
            ensure!(Path::new(text).is_dir(), "{text} is not a directory: give the directory or URL of a release");
            return Ok(Source::Directory(text.into()));
        }
        let base = Url::parse(text).map_err(Error::library).context("SOURCE is not a valid URL")?;
        ensure!(matches!(base.scheme(), "http" | "https"), "SOURCE must be a directory, or an http or https URL");
        let builder = http_client::builder().read_timeout(STALL_TIMEOUT).timeout(DOWNLOAD_TIMEOUT);
        Ok(Source::Url { client: builder.build().context("cannot create an HTTP client")?, base })
    }

    pub async fn signed_release(&self, reporter: &Reporter) -> Result<SignedRelease> {
        Ok(SignedRelease {
            checksums: self.text(CHECKSUMS_FILE, reporter).await?,
            signature: self.text(SIGNATURE_FILE, reporter).await.context("cannot verify the signature")?,
            manifest: self.text(MANIFEST_FILE, reporter).await?,
        })
    }

    pub async fn binary(&self, release: &Release, architecture: &str, reporter: &Reporter) -> Result<Binary> {
        let expected = release.binary_digest(architecture)?;
        let name = release::binary_name(architecture);
        let file = self.fetch(&name, MAX_BINARY_BYTES, reporter).await?;
        let digest = release::sha256_file(file.path()).with_context(|| format!("cannot read {name}"))?;
        ensure!(
            digest == expected,
            "{name} does not match its checksum: it is truncated or changed; download it again"
        );
        Ok(Binary { name, digest, file })
    }

    async fn text(&self, name: &str, reporter: &Reporter) -> Result<String> {
        let file = self.fetch(name, MAX_TEXT_BYTES, reporter).await?;
        fs::read_to_string(file.path()).with_context(|| format!("cannot read {name}"))
    }

    async fn fetch(&self, name: &str, limit: u64, reporter: &Reporter) -> Result<LocalFile> {
        match self {
            Source::Directory(dir) => {
                let path = dir.join(name);
                check_file(&path, limit).with_context(|| format!("cannot read {}", path.display()))?;
                Ok(LocalFile::Original(path))
            }
            Source::Url { client, base } => {
                let mut url = base.clone();
                url.set_path(&format!("{}/{name}", base.path().trim_end_matches('/')));
                // The user and the query may hold secrets.
                let shown = format!("{}{}", url.origin().ascii_serialization(), url.path());
                let progress = reporter.progress(&format!("downloading {name}"), 0);
                let file = download(client, url, limit, progress).await;
                Ok(LocalFile::Downloaded(file.with_context(|| format!("cannot download {shown}"))?))
            }
        }
    }
}

impl Binary {
    pub fn path(&self) -> &Path {
        self.file.path()
    }
}

impl LocalFile {
    fn path(&self) -> &Path {
        match self {
            LocalFile::Original(path) => path,
            LocalFile::Downloaded(path) => path,
        }
    }
}

async fn download(client: &Client, url: Url, limit: u64, progress: Progress) -> Result<TempPath> {
    let mut response = match client.get(url).send().await {
        Ok(response) => response,
        Err(error) => {
            let route = http_client::Proxies::from_env().describe_route(&error);
            return Err(error.without_url()).context(format!("the request{route} failed"));
        }
    };
    ensure!(response.status().is_success(), "the server responded with {}", response.status());
    progress.total.store(response.content_length().unwrap_or(0), Ordering::Relaxed);
    let mut file = create_temporary_file().context("cannot create a file in TMPDIR")?;
    while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
        progress.add(chunk.len());
        check_size(progress.done.load(Ordering::Relaxed), limit)?;
        file.write_all(&chunk).context("cannot write to TMPDIR")?;
    }
    Ok(file.into_temp_path())
}

/// Prefers `/var/tmp`, because `/tmp` is often in memory.
fn create_temporary_file() -> io::Result<NamedTempFile> {
    if env::var_os("TMPDIR").is_some() {
        return NamedTempFile::new();
    }
    NamedTempFile::new_in("/var/tmp").or_else(|_| NamedTempFile::new())
}

fn check_file(path: &Path, limit: u64) -> Result<()> {
    let metadata = fs::metadata(path)?;
    ensure!(metadata.is_file(), "it is not a regular file");
    check_size(metadata.len(), limit)
}

fn check_size(bytes: u64, limit: u64) -> Result<()> {
    ensure!(bytes <= limit, "it is larger than {}", size(limit));
    Ok(())
}

#[cfg(test)]
mod tests {
    use axum::{
        Router,
        http::{StatusCode, Uri},
    };
    use tokio::net::TcpListener;

    use super::*;
    use crate::upgrade::test_release::{assert_fails, directory, release};

    #[tokio::test]
    async fn directories_and_urls_are_verified_and_bounded() -> Result<()> {
        // Another test may have installed it.
        utils::tls::install_provider();
        let dir = tempfile::tempdir()?;
        fs::copy(directory().join("minik8s-linux-amd64"), dir.path().join("minik8s-linux-amd64"))?;
        fs::write(dir.path().join("minik8s-linux-arm64"), "truncated")?;
        fs::write(dir.path().join(CHECKSUMS_FILE), vec![b'0'; MAX_TEXT_BYTES as usize + 1])?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://user:secret@{}/v1/?token=secret", listener.local_addr()?);
        let root = dir.path().to_owned();
        let serve = move |uri: Uri| {
            let content = uri.path().strip_prefix("/v1/").and_then(|name| fs::read(root.join(name)).ok());
            async { content.ok_or(StatusCode::NOT_FOUND) }
        };
        tokio::spawn(axum::serve(listener, Router::new().fallback(serve)).into_future());
        for text in [url, dir.path().display().to_string()] {
            let source = Source::parse(&text)?;
            assert_eq!(fs::read(source.binary(&release(), "amd64", &Reporter::to_log()).await?.path())?, b"amd64\n");
            assert_fails(source.binary(&release(), "arm64", &Reporter::to_log()).await, "does not match its checksum");
            assert_fails(source.signed_release(&Reporter::to_log()).await, "larger than");
            let error =
                format!("{:#}", source.text(MANIFEST_FILE, &Reporter::to_log()).await.expect_err("a missing file"));
            assert!(error.contains(MANIFEST_FILE) && !error.contains("secret"), "{error}");
        }
        Ok(())
    }
}
