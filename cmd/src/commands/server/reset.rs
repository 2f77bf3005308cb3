//! `minik8s server reset`: sets a stopped server's store, keys and tokens aside, so that it can join again.
//!
//! Invariant: nothing is deleted, no key leaves `tls`, the node is not touched, and an interrupted reset can be
//! repeated.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use machine::{
    data_dir::{self, CREDENTIAL_FILES, store_dir},
    key_dir,
    next_start::NextStart,
    rollback::Rollback,
};
use operations::snapshot::{restore::probe::Probe, store_version};

use crate::{
    cli::{flags::Reset, output::outln},
    wiring::{identity, join},
};

/// Longer than the other servers take to notice that they have lost their quorum with this one.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
const UNCHECKED: &str = ": if this is the only server, move its keys and tokens back before you restore it --in-place";

pub async fn run(flags: &Reset) -> Result<()> {
    join::validate_urls(&flags.join)?;
    let data_dir = std::path::absolute(flags.cluster.data_dir()).context("resolve --data-dir")?;
    let dir = data_dir.display();
    let is_installed = identity::is_installed(&data_dir);
    ensure!(
        data_dir::has_data(&data_dir)? || is_installed || flags.new_cluster && identity::has_remains(&data_dir),
        "there is no server in {dir}: set --data-dir to a server's data directory"
    );
    let _lock = Rollback::exclude_first_start(&data_dir)?;
    store_version::check_format_if_readable(&data_dir)?;
    if !flags.force {
        check_cluster_survives(&data_dir, &flags.join).await?;
    }
    set_aside(&data_dir)?;
    if flags.new_cluster {
        NextStart::CreateOrJoin.save(&data_dir)?;
        outln!("the next start without --join creates a new, empty cluster");
        return Ok(());
    }
    NextStart::Join.save(&data_dir)?;
    let command = if is_installed { "minik8s install".to_owned() } else { format!("minik8s server --data-dir {dir}") };
    let url = flags.join.first().map_or("https://HOST:6443", String::as_str);
    outln!("start it with its previous flags, and:  {}", join::command(&command, url, &join::token_file(&data_dir)));
    Ok(())
}

/// Fails if the cluster may need this server's store, or with an external etcd its keys.
async fn check_cluster_survives(data_dir: &Path, join_urls: &[String]) -> Result<()> {
    let config = store::Config::new(store_dir(data_dir));
    if !store::store_exists(&config.dir) {
        outln!("the store is missing{UNCHECKED}");
        return Ok(());
    }
    let mut urls = join_urls.to_vec();
    match store::known_peers(&config) {
        // The cluster has removed this server.
        Ok(None) => return Ok(()),
        Ok(Some(peers)) if peers.is_empty() => {
            ensure!(
                store::export_offline(&config)?.is_none(),
                "refusing to reset the only server of its cluster: no other store has its objects. To give up that \
                 cluster, add --force"
            );
            return Ok(());
        }
        Ok(Some(peers)) => urls.extend(peers.into_iter().flat_map(|peer| peer.peer_urls)),
        Err(error @ store::Error::InUse { .. }) => return Err(explain(error, data_dir)),
        Err(_) if store::external::is_external(&config.dir)? => ensure!(
            !urls.is_empty(),
            "refusing to reset: this server may have the only keys to the cluster in etcd. Name another server of \
             that cluster with --join, or add --force"
        ),
        Err(store::Error::Corrupt { .. }) if urls.is_empty() => {
            outln!("the store is damaged{UNCHECKED}");
            return Ok(());
        }
        Err(error) => ensure!(
            !urls.is_empty(),
            "cannot tell whether the cluster has other servers: {error}. Name one with --join, or add --force"
        ),
    }
    tokio::time::sleep(SETTLE_DELAY).await;
    ensure!(
        has_leader(data_dir, &urls, join_urls).await,
        "refusing to reset: no other server is ready with this cluster's CA ({}), so the cluster may need this one's \
         store. Start them, or name one that has your objects with --join. If they are lost or were reinstalled, see \
         `minik8s server recover`. To reset anyway, add --force",
        urls.join(", ")
    );
    Ok(())
}

/// This server may have lost its CA, so unverified servers count too. A single one must be named by the user: it may be
/// a peer that has lost its disk, and has created a new cluster.
async fn has_leader(data_dir: &Path, urls: &[String], join_urls: &[String]) -> bool {
    let verified = Probe::new(data_dir);
    let unverified = Probe::new(data_dir).with_unverified();
    if finds_leader(&verified, urls).await || finds_leader(&unverified, join_urls).await {
        return true;
    }
    let results = join_all(urls.chunks(1).map(|url| finds_leader(&unverified, url))).await;
    results.into_iter().filter(|has_leader| *has_leader).count() > 1
}

async fn finds_leader(probe: &Probe, urls: &[String]) -> bool {
    let urls = urls.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
    probe.find(&urls).await.is_some_and(|server| server.has_leader)
}

/// The store comes first, because its lock excludes a running server.
fn set_aside(data_dir: &Path) -> Result<()> {
    let store_dir = store_dir(data_dir);
    if store::has_files(&store_dir) {
        let kept = store::set_aside(&store_dir).map_err(|error| explain(error, data_dir))?;
        report("the store", &kept, &store_dir);
    }
    let name = match NextStart::load(data_dir)? {
        Some(NextStart::FinishReset(name)) => name,
        _ => format!("before-{}", jiff::Timestamp::now().as_millisecond()),
    };
    NextStart::FinishReset(name.clone()).save(data_dir)?;
    join::clear_rejoin(data_dir)?;
    super::address::forget(data_dir).context("remove the record of the server's address")?;
    for (what, dir, files) in [
        ("the keys and certificates", data_dir.join("tls"), &apiserver::TLS_FILES[..]),
        ("the links to the tokens and the kubeconfig", data_dir.to_owned(), &CREDENTIAL_FILES[..]),
    ] {
        let kept = move_files(&dir, files, &name).with_context(|| format!("set aside {what} in {}", dir.display()))?;
        if let Some(kept) = kept {
            report(what, &kept, &dir);
        }
    }
    key_dir::adopt_set_aside(data_dir)?;
    outln!("reset the server; its node, volumes and snapshots are unchanged");
    Ok(())
}

/// Moves files into a subdirectory, which also works if `dir` is a mount point. Returns it, unless it was not needed.
fn move_files(dir: &Path, files: &[&str], subdirectory: &str) -> Result<Option<PathBuf>> {
    let kept = dir.join(subdirectory);
    for name in files.iter().filter(|name| dir.join(name).symlink_metadata().is_ok()) {
        apiserver::create_private_dir(&kept)?;
        fs::rename(dir.join(name), kept.join(name))?;
    }
    if !kept.exists() {
        return Ok(None);
    }
    File::open(&kept)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    Ok(Some(kept))
}

fn report(what: &str, kept: &Path, origin: &Path) {
    outln!("set aside {what}; to go back before the next start:  mv {}/* {}/", kept.display(), origin.display());
}

fn explain(error: store::Error, data_dir: &Path) -> anyhow::Error {
    match error {
        store::Error::InUse { .. } => anyhow::anyhow!("the server in {} is running: stop it first", data_dir.display()),
        error => anyhow::Error::new(error).context("set aside the store"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumes_and_moves_only_the_servers_files() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        fs::create_dir_all(dir.join("medium/before-1")).unwrap();
        std::os::unix::fs::symlink("medium", dir.join("tls")).unwrap();
        for name in ["tls/before-1/ca.crt", "tls/ca.key", "tls/datastore.key", "token"] {
            fs::write(dir.join(name), "").unwrap();
        }
        NextStart::FinishReset("before-1".to_owned()).save(dir).unwrap();
        set_aside(dir).unwrap();
        for name in ["medium/before-1/ca.crt", "medium/before-1/ca.key", "tls/datastore.key", "medium/before-1/token"] {
            assert!(dir.join(name).exists(), "{name}");
        }
        assert!(!identity::has_remains(dir));
    }
}
