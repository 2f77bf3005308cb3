//! What a server encrypts its snapshots with, and what the user must keep to restore them.

use std::path::Path;

use api::release_0_3_0;
use apiserver::SealFormat;
use reporting::{Result, bail, ensure};

use super::{Seal, passphrase::Passphrase};

/// Relative to the data directory, and the name in an archive.
pub(super) const SERVER_TOKEN: &str = "server-token";

/// For a command that has replaced the server token, and does not know the servers' data directory.
pub const KEEP_NEW_TOKEN: &str = "the server token has changed: keep a new copy of /var/lib/minik8s/server-token \
    outside the cluster, and the old copy for older snapshots. Unless the cluster has a snapshot passphrase, a restore \
    needs it";

/// Says what to keep of a new or replaced server token.
pub fn keep_token_notice(data_dir: &Path) -> String {
    format!(
        "keep a copy of {} outside the cluster: unless the cluster has a snapshot passphrase, its snapshots are \
         encrypted with that token, and a restore needs it",
        data_dir.join(SERVER_TOKEN).display()
    )
}

#[derive(Clone, Debug, Default)]
pub enum Secret {
    #[default]
    ServerToken,
    Passphrase(Passphrase),
    /// The cluster has a passphrase, which this server lacks. The user may have kept nothing else.
    MissingPassphrase,
}

impl Secret {
    /// Reads the tokens, which are replaced while the server runs. Call it after the snapshot is taken: they are then
    /// at least as new as it is. Blocks.
    pub fn seal(&self, data_dir: &Path, format: SealFormat) -> Result<Seal> {
        match self {
            Secret::Passphrase(passphrase) => Seal::new(std::slice::from_ref(passphrase)),
            Secret::MissingPassphrase => bail!(
                "this server lacks the cluster's snapshot passphrase: give it with `minik8s settings set \
                 snapshot-passphrase-file=FILE`, or run `minik8s snapshot save --passphrase-file FILE`"
            ),
            Secret::ServerToken => {
                let mut tokens = apiserver::snapshot_tokens(data_dir)?.seal;
                ensure!(
                    !tokens.is_empty(),
                    "{} is missing, and snapshots are encrypted with it: copy it from another server",
                    data_dir.join(SERVER_TOKEN).display()
                );
                if format == SealFormat::SingleSecret {
                    tokens.truncate(1);
                }
                Seal::new(&Vec::from_iter(tokens.iter().map(|token| Passphrase::of_bytes(token.as_bytes()))))
            }
        }
    }

    pub fn kind(&self) -> SecretKind {
        match self {
            Secret::ServerToken => SecretKind::ServerToken,
            Secret::Passphrase(_) | Secret::MissingPassphrase => SecretKind::ClusterPassphrase,
        }
    }
}

/// What a snapshot is encrypted with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretKind {
    ServerToken,
    ClusterPassphrase,
    /// The command's `--passphrase-file`.
    GivenPassphrase,
}

impl SecretKind {
    /// Says what a restore needs. `data_dir` is that of a server.
    pub fn notice(self, data_dir: &Path) -> String {
        let secret = match self {
            SecretKind::ServerToken => format!("the server token ({})", data_dir.join(SERVER_TOKEN).display()),
            SecretKind::ClusterPassphrase => "the cluster's snapshot passphrase".to_owned(),
            SecretKind::GivenPassphrase => "the passphrase in --passphrase-file".to_owned(),
        };
        format!("encrypted with {secret}: keep a copy of that outside the cluster, because a restore needs it")
    }

    /// The earlier release finds no secret by itself.
    pub fn rollback_hint(self, data_dir: &Path) -> String {
        let file = match self {
            SecretKind::ServerToken => data_dir.join(SERVER_TOKEN).display().to_string(),
            SecretKind::ClusterPassphrase | SecretKind::GivenPassphrase => "FILE".to_owned(),
        };
        format!("to restore it with minik8s {}, add --passphrase-file {file}", release_0_3_0::VERSION)
    }
}
