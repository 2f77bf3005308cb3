//! The secrets of snapshots that the flags, the environment and this machine's config file give.

use std::{
    env,
    path::{Path, PathBuf},
};

use admin_client::AdminClient;
use anyhow::{Context, Result};
use machine::paths::{DATA_DIR, DEFAULT_CONFIG};
use operations::snapshot::{Opener, passphrase::Passphrase};

use super::{
    flags::{self, Command, SnapshotSecret, TokenFile},
    parse, prompt,
};

/// Fails only for a flag. A configured file may be lost with the machine that is being restored.
pub fn opener(secret: &SnapshotSecret, data_dir: &Path) -> Result<Opener> {
    let mut opener = Opener::default().with_data_dir(data_dir).with_prompt(prompt::ask_secret);
    if let Some(file) = &secret.passphrase.passphrase_file {
        opener = opener.with_passphrase(Passphrase::read_to_decrypt(file)?);
    }
    let token_file = TokenFile { token_file: secret.token_file.clone() };
    if let Some(token) = token_file.read_or(secret.token.clone()).context("cannot read the token")? {
        opener = opener.with_passphrase(Passphrase::of_bytes(token.as_bytes()));
    }

    let mut tokens = Vec::from_iter(["MINIK8S_TOKEN", "K3S_TOKEN"].map(env::var).into_iter().flatten());
    let variables = ["MINIK8S_TOKEN_FILE", "K3S_TOKEN_FILE", "MINIK8S_SNAPSHOT_PASSPHRASE_FILE"];
    let mut files = Vec::from_iter(variables.into_iter().filter_map(env::var_os).map(PathBuf::from));
    if let Some(server) = configured_server() {
        tokens.extend(server.token);
        let configured = [server.token_file.token_file, server.snapshot_passphrase_file];
        files.extend(configured.into_iter().flatten().map(|file| of_service(&file)));
    }
    let of_tokens = tokens.iter().map(|token| Passphrase::of_bytes(input::first_line(token).as_bytes()));
    // A pipe would block.
    let of_files = files.iter().filter(|file| file.is_file()).filter_map(|file| Passphrase::read_to_decrypt(file).ok());
    Ok(of_tokens.chain(of_files).fold(opener, Opener::with_configured))
}

/// The snapshot passphrase of this machine's server, if that is of the same cluster. See [`api::release_0_3_0`].
pub fn configured_passphrase_file(admin: &AdminClient) -> Option<PathBuf> {
    let server = configured_server().filter(|server| admin.is_cluster_of(&of_service(&server.data.data_dir)))?;
    server.snapshot_passphrase_file.as_deref().map(of_service)
}

/// The data directory that messages name. From another machine, it can only be the default.
pub fn data_dir_of(admin: &AdminClient) -> PathBuf {
    admin.kube_context().data_dir.clone().unwrap_or_else(|| DATA_DIR.into())
}

fn configured_server() -> Option<Box<flags::Server>> {
    let path = Path::new(DEFAULT_CONFIG);
    // Without the file, there may still be drop-ins.
    match parse::parse_config("server", path, &input::read(path).unwrap_or_default()).ok()? {
        Command::Server(server) => Some(server),
        _ => None,
    }
}

/// The service runs in the root directory.
fn of_service(path: &Path) -> PathBuf {
    Path::new("/").join(path)
}
