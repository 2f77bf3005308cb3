//! Downloads a snapshot, and gets what encrypts it.
//!
//! The archive comes in clear, over TLS. A response header has a [`Seal`] for this one file, so the command learns
//! neither the cluster's passphrase nor a key of other snapshots.

use std::{
    io::{Cursor, Read},
    path::{Path, PathBuf},
};

use admin_client::{AdminClient, Download};
use api::cluster_api::paths;
use apiserver::{SEAL_HEADER, SealFormat};
use base64::{Engine, prelude::BASE64_STANDARD};
use reporting::{Context, Progress, Result, one_line};

use super::{Seal, Secret, head::Head, passphrase::Passphrase, secret::SecretKind};

/// The first word of the header.
const TOKEN: &str = "token";
const PASSPHRASE: &str = "passphrase";

/// Lets a server give commands their seals.
pub fn register(server: &apiserver::Server, data_dir: &Path, secret: &Secret) {
    let (data_dir, secret) = (data_dir.to_owned(), secret.clone());
    server.register_snapshot_seal(move |format| header(&secret, &data_dir, format).map_err(|error| one_line(&error)));
}

/// A download that has begun.
pub struct Sealing {
    download: Download,
    passphrase: Option<Passphrase>,
    configured_file: Option<PathBuf>,
}

/// `passphrase` replaces the cluster's secret.
pub async fn start(
    admin: &AdminClient,
    passphrase: Option<Passphrase>,
    format: SealFormat,
    progress: Progress,
) -> Result<Sealing> {
    let path = if passphrase.is_some() { paths::SNAPSHOT.to_owned() } else { format.path() };
    let download = admin.download(&path, "take a snapshot", progress).await?;
    Ok(Sealing { download, passphrase, configured_file: None })
}

impl Sealing {
    /// Sets the snapshot passphrase of this machine's server, for a server that sends no seal. See
    /// [`api::release_0_3_0`].
    pub fn with_configured_file(self, configured_file: Option<PathBuf>) -> Sealing {
        Sealing { configured_file, ..self }
    }

    pub fn kind(&self) -> SecretKind {
        match (&self.passphrase, self.download.header(SEAL_HEADER)) {
            (Some(_), _) => SecretKind::GivenPassphrase,
            (None, Some(header)) if header.starts_with(PASSPHRASE) => SecretKind::ClusterPassphrase,
            (None, None) if self.configured_file.is_some() => SecretKind::ClusterPassphrase,
            (None, _) => SecretKind::ServerToken,
        }
    }

    /// Returns the seal and the archive. Blocks.
    pub fn split(mut self) -> Result<(Seal, impl Read)> {
        let head = Head::read(&mut self.download)?;
        let seal = match (self.passphrase, self.download.header(SEAL_HEADER), self.configured_file) {
            (Some(passphrase), ..) => Seal::new(&[passphrase])?,
            (None, Some(header), _) => {
                parse_header(header).context("the server has sent an invalid key for the snapshot")?
            }
            (None, None, Some(file)) => Seal::new(&[Passphrase::read(&file)?])?,
            (None, None, None) => seal_with_own_token(&head)?,
        };
        Ok((seal, Cursor::new(head.0).chain(self.download)))
    }
}

fn header(secret: &Secret, data_dir: &Path, format: SealFormat) -> Result<String> {
    let kind = if secret.kind() == SecretKind::ServerToken { TOKEN } else { PASSPHRASE };
    Ok(format!("{kind} {}", BASE64_STANDARD.encode(secret.seal(data_dir, format)?.encode())))
}

fn parse_header(header: &str) -> Option<Seal> {
    let (_kind, encoded) = header.split_once(' ')?;
    Seal::decode(&BASE64_STANDARD.decode(encoded).ok()?).ok()
}

fn seal_with_own_token(head: &Head) -> Result<Seal> {
    let token =
        head.server_token().context("the cluster has no server token to encrypt with: set --passphrase-file")?;
    Seal::new(&[Passphrase::of_token(&token)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{
        Opener, inspect, save,
        tests::{archive_with_token, passphrase, token},
    };

    #[tokio::test]
    async fn command_encrypts_with_a_secret_that_it_is_not_given() {
        let dir = tempfile::tempdir().unwrap();
        let archive = archive_with_token(&token(1)).await;
        let secret = Secret::Passphrase(passphrase());
        let [sent, another] = [(); 2].map(|()| header(&secret, dir.path(), SealFormat::Any).unwrap());
        assert_ne!(sent, another);
        let of_old_server = seal_with_own_token(&Head::read(archive.as_slice()).unwrap()).unwrap();
        for (name, seal, opens_with) in [
            ("sent", parse_header(&sent).unwrap(), passphrase()),
            ("old", of_old_server, Passphrase::of_bytes(token(1).as_bytes())),
        ] {
            let file = dir.path().join(name);
            save(&file, &seal, |out| out.write_all(&archive)).unwrap();
            inspect(&file, &Opener::default().with_passphrase(opens_with)).unwrap();
        }
        assert!(header(&Secret::MissingPassphrase, dir.path(), SealFormat::Any).is_err());
    }
}
