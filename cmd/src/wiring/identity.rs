//! Tells a first start from the start of a server that has lost files.
//!
//! Invariant: only a first start creates a cluster or a member. Any other start stops before it writes a file.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Result, bail, ensure};
use api::cluster_api::ServerJoinRequest;
use machine::{
    data_dir::{LAST_MEMBER_FILE, store_dir},
    install::record::{Installation, Role},
    next_start::NextStart,
};
use node::registration::bootstrap::stored_node_name;
use store::{MemberInfo, Store};
use utils::AtomicFile;

use super::join;

/// A server writes these once it has a store. A join or a restore does not write them.
const FILES_OF_A_START: [&str; 2] = ["kubeconfig.yaml", "tls/apiserver-node-client.crt"];
/// A join or a restore writes these before the store.
const FILES_OF_A_CLUSTER: [&str; 3] = ["tls/ca.crt", "tls/ca.key", "server-token"];

/// Fails if a part of the data directory is missing. An interrupted first start or join may resume.
pub fn check(data_dir: &Path, is_joining: bool) -> Result<()> {
    if !store::store_exists(&store_dir(data_dir)) {
        return check_without_store(data_dir, is_joining, is_installed(data_dir));
    }
    match apiserver::check_keys(data_dir) {
        Err(error) if is_joining || has_had_keys(data_dir) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Fails for a joined server that has lost its member ID, and would take the place of the cluster's first server.
pub fn check_member_id(data_dir: &Path, store: &Store, config: &store::Config, own: &ServerJoinRequest) -> Result<()> {
    if store.status().member_id != config.member_id {
        return Ok(());
    }
    let members = store.snapshot().members();
    let is_own = |info: &MemberInfo| info.name == own.name && info.peer_urls.contains(&own.url);
    if let Some(id) = lost_member_id(&members, config.member_id, last_member_id(data_dir), is_own) {
        bail!(
            "{} is missing, or this is the store of another server than member {id:016x} at {}: put the file back, or \
             run `minik8s server reset`, and start this server with --join and --token",
            config.dir.join("member").display(),
            own.url
        );
    }
    Ok(())
}

/// Records the member ID of a server that has started. A full disk must not stop that server.
pub fn record_member_id(data_dir: &Path, id: u64) {
    let path = data_dir.join(LAST_MEMBER_FILE);
    if last_member_id(data_dir) != Some(id)
        && let Err(error) = AtomicFile::new(&path).write(format!("{id:016x}\n"))
    {
        tracing::warn!(%error, "failed to record the server's member ID in {}", path.display());
    }
}

fn last_member_id(data_dir: &Path) -> Option<u64> {
    u64::from_str_radix(fs::read_to_string(data_dir.join(LAST_MEMBER_FILE)).ok()?.trim(), 16).ok()
}

/// Returns the member that this server is, unless that is `first_id`. Its name and address decide only without the ID
/// of its last start, because servers may share a name and take each other's addresses.
fn lost_member_id(
    members: &BTreeMap<u64, MemberInfo>,
    first_id: u64,
    last_id: Option<u64>,
    is_own: impl Fn(&MemberInfo) -> bool,
) -> Option<u64> {
    let current = |id: u64| members.get(&id).filter(|info| !info.removed);
    match last_id {
        Some(id) if id == first_id => None,
        Some(id) if current(id).is_some() => Some(id),
        _ if current(first_id).is_some_and(&is_own) => None,
        _ => members.keys().copied().find(|id| current(*id).is_some_and(&is_own)),
    }
}

/// Whether a directory without a store shows that it has belonged to a cluster.
pub fn has_remains(data_dir: &Path) -> bool {
    has_any(data_dir, &FILES_OF_A_START)
        || has_any(data_dir, &FILES_OF_A_CLUSTER)
        || matches!(stored_node_name(data_dir), Ok(Some(_)))
}

/// A user who cannot read the record is not starting the machine's service.
pub fn is_installed(data_dir: &Path) -> bool {
    matches!(Installation::using(data_dir), Ok(Some(Installation { role: Role::Server, .. })))
}

fn check_without_store(data_dir: &Path, is_joining: bool, is_installed: bool) -> Result<()> {
    let dir = data_dir.display();
    let has_started = has_any(data_dir, &FILES_OF_A_START);
    let is_store_lost = match NextStart::load(data_dir)? {
        Some(NextStart::FinishReset(_)) => {
            bail!("the reset of {dir} is not finished: run `minik8s server reset` again")
        }
        Some(NextStart::Join) if !is_joining => bail!(
            "the server in {dir} was reset: start it with --join and --token, or restore a snapshot. To create a new, \
             empty cluster, repeat the reset with --new-cluster"
        ),
        _ if is_joining && join::pending_rejoin(data_dir)?.is_some() => false,
        Some(_) => has_started || !is_joining && has_any(data_dir, &FILES_OF_A_CLUSTER),
        None => is_installed || has_started || !is_joining && has_remains(data_dir),
    };
    let restore_flag = if has_any(data_dir, &["tls/ca.crt", "kubeconfig.yaml"]) { " --in-place" } else { "" };
    ensure!(
        !is_store_lost,
        "{} is missing or empty, and this is not a first start; nothing was changed. If its disk is not mounted, mount \
         it. If the store is lost and the cluster has other servers, run `minik8s server reset`, and start this one \
         with --join and --token. If it has none, run `minik8s snapshot restore{restore_flag} FILE` or `minik8s backup \
         restore{restore_flag}`. To create a new, empty cluster, reset with --new-cluster",
        store_dir(data_dir).display()
    );
    Ok(())
}

/// A first start writes its keys before the kubeconfig, and before anything goes into the store.
fn has_had_keys(data_dir: &Path) -> bool {
    has_any(data_dir, &["kubeconfig.yaml", "tls/encryption.key"])
        || matches!(store::export_offline(&store::Config::new(store_dir(data_dir))), Ok(Some(_)))
}

fn has_any(data_dir: &Path, files: &[&str]) -> bool {
    files.iter().any(|name| data_dir.join(name).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_starts_and_joins_need_no_store() {
        let unfinished = NextStart::FinishReset("before-1".to_owned());
        for (files, next_start, is_installed, may_create, may_join) in [
            ("", None, false, true, true),
            ("", None, true, false, false),
            ("", Some(NextStart::CreateOrJoin), true, true, true),
            ("", Some(NextStart::Join), true, false, true),
            ("", Some(unfinished), false, false, false),
            // An interrupted join.
            ("server-token", None, false, false, true),
            ("server-token", Some(NextStart::CreateOrJoin), true, false, true),
            ("server-token kubeconfig.yaml", None, false, false, false),
            ("server-token kubeconfig.yaml rejoin", None, true, false, true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            files.split_whitespace().for_each(|name| fs::write(dir.path().join(name), "m8s1.ab.c").unwrap());
            if let Some(next_start) = &next_start {
                next_start.save(dir.path()).unwrap();
            }
            let allowed = [false, true].map(|joins| check_without_store(dir.path(), joins, is_installed).is_ok());
            assert_eq!(allowed, [may_create, may_join], "{files:?}, {next_start:?}, installed: {is_installed}");
        }
    }

    #[test]
    fn last_member_id_outranks_the_address() {
        let member = |url: &str| MemberInfo { peer_urls: vec![url.to_owned()], ..MemberInfo::default() };
        let members = BTreeMap::from([(1, member("a")), (0x2b, member("b"))]);
        for (case, last_id, url, expected) in [
            ("first server at the other's address", Some(1), "b", None),
            ("joined server at the first's address", Some(0x2b), "a", Some(0x2b)),
            ("first server without a record", None, "a", None),
            ("joined server without a record", None, "b", Some(0x2b)),
            ("restored in place", Some(9), "c", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            if let Some(id) = last_id {
                record_member_id(dir.path(), id);
            }
            let is_own = |info: &MemberInfo| info.peer_urls == [url];
            assert_eq!(lost_member_id(&members, 1, last_member_id(dir.path()), is_own), expected, "{case}");
        }
    }

    #[tokio::test]
    async fn interrupted_first_start_resumes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(store::Config::new(store_dir(dir.path()))).await.unwrap();
        store.shutdown().await.unwrap();
        check(dir.path(), false).unwrap();
        fs::write(dir.path().join("kubeconfig.yaml"), "").unwrap();
        assert!(check(dir.path(), false).is_err());
    }
}
