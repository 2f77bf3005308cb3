//! `minik8s server generate-keys`: the last resort for a server whose keys have no copy.

use std::path::Path;

use anyhow::{Result, ensure};
use machine::data_dir::store_dir;
use operations::snapshot::{keep_token_notice, store_version};

use crate::cli::{output::outln, terminal::terminal};

pub fn run(data_dir: &Path, force: bool) -> Result<()> {
    let dir = data_dir.display();
    store_version::check_format(data_dir)?;
    let config = store::Config::new(store_dir(data_dir));
    ensure!(
        store::store_exists(&config.dir),
        "there is no server in {dir}: set --data-dir to a server's data directory"
    );
    let is_running = matches!(store::known_peers(&config), Err(store::Error::InUse { .. }));
    ensure!(!is_running, "the server in {dir} is running: stop it first");
    let missing = apiserver::missing_keys(data_dir)?;
    for name in &missing {
        outln!("{name} is missing: {}", consequence(name));
    }
    ensure!(
        force || missing.is_empty(),
        "nothing was changed: every other server, snapshot and backup of this cluster has these files, so take them \
         from there if you can. To generate new ones, add --force"
    );
    if force {
        apiserver::generate_missing_keys(data_dir)?;
    }
    if missing.is_empty() {
        outln!("no key or token is missing in {dir}");
    } else {
        terminal().record_change();
        outln!("generated them: start this server, and take a snapshot. All servers need the same keys and tokens");
        if missing.contains(&"server-token") {
            outln!("{}", keep_token_notice(data_dir));
        }
    }
    Ok(())
}

fn consequence(file: &str) -> &'static str {
    match file {
        "tls/ca.crt" | "tls/ca.key" => "with a new CA, all users need new kubeconfigs, and all nodes new tokens",
        "tls/service-account.key" => "with a new key, the tokens that it signed are refused: recreate their pods",
        "tls/encryption.key" => "it cannot be generated, because no other key can read the Secrets and the settings",
        _ => "machines that join from now on need the new token",
    }
}
