//! Binds a store directory to a cluster in etcd at its first start. The directory keeps a copy of the cluster's record,
//! so that it never serves another cluster, an emptied etcd, or an embedded store.

use std::{collections::BTreeMap, fs, io::ErrorKind, path::Path, time::Duration};

use bytes::Bytes;
use ring::rand::SystemRandom;

use super::{
    Datastore,
    connection::{Connection, Failure, RETRY_INTERVAL},
    error, import,
    keys::{CLUSTER, ClusterRecord},
    keyspace::Keyspace,
};
use crate::{
    Compare, Config, Error, Op, Operand, Relation, Revision, Snapshot, Txn,
    disk::{Disk, Mode, RealDisk},
    log::disk_error,
    member_key, members,
    mvcc::StateImage,
    raft,
};

const RECORD_FILE: &str = "external.json";
/// The record until etcd has it too. A start that was interrupted recognizes its own cluster by it.
const DRAFT_FILE: &str = "external.draft";
const EMBEDDED_DIRS: [&str; 3] = ["snapshot", "log", "checkpoint"];
/// At a first start, an etcd that is unreachable for this long probably means a wrong flag.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// More than etcd reaches in 30 years at 1,000 writes a second.
const MAX_ETCD_REVISION: Revision = 1_000_000_000_000;

/// Whether a store directory belongs to a server with an external etcd.
pub fn is_external(dir: &Path) -> Result<bool, Error> {
    match dir.join(RECORD_FILE).try_exists() {
        Err(cause) if cause.kind() == ErrorKind::NotADirectory => Ok(false),
        result => result.map_err(disk_error("read", dir)),
    }
}

/// An upper bound on the revisions that an external store has served. It needs no etcd, which may be lost. A damaged
/// record must not prevent a restore, and counts as having no offset.
pub fn revision_bound(dir: &Path) -> Revision {
    read_file(&dir.join(RECORD_FILE)).map_or(0, |record| record.revision_offset) + MAX_ETCD_REVISION
}

pub fn require_embedded(dir: &Path) -> Result<(), Error> {
    if is_external(dir)? {
        return Err(error(
            "this server keeps its cluster in an external etcd: start it with --datastore-endpoint. To move to the \
             embedded store, save a snapshot and restore it",
        ));
    }
    Ok(())
}

/// Returns the ID of the cluster in etcd, which a server presents when it joins.
pub async fn cluster_id(datastore: &Datastore) -> Result<String, Error> {
    let (_, record) = first_contact(datastore).await?;
    record.map(|record| record.id).ok_or_else(|| not_the_joined_cluster(datastore))
}

/// A store directory that is bound to a cluster.
pub struct Attached {
    pub record: ClusterRecord,
    pub member_id: u64,
    pub lock: fs::File,
}

/// Locks the directory. At a first start, creates the cluster in etcd, or finds the one that this server has joined.
pub async fn attach(config: &Config, datastore: &Datastore) -> Result<Attached, Error> {
    let dir = config.dir.as_path();
    RealDisk.create_dir_all(dir).map_err(disk_error("create", dir))?;
    let joined = members::joined_member_id(dir)?;
    let member_id = joined.unwrap_or(config.member_id);
    let is_embedded = !is_external(dir)? && EMBEDDED_DIRS.iter().any(|name| dir.join(name).exists());
    let restored = is_embedded.then(|| read_restored(config, member_id)).transpose()?;
    let lock = raft::lock(&dir.join("lock"))?;
    if !is_external(dir)? {
        let (connection, existing) = first_contact(datastore).await?;
        let first_start = FirstStart { dir, datastore, connection };
        let result = match (&restored, joined) {
            (None, Some(member_id)) => first_start.find_joined(existing, member_id).await,
            _ => first_start.create(restored.as_ref()).await,
        };
        result.map_err(|failure| match failure {
            Failure::Permanent(error) => error,
            failure => error(format!("etcd at {}: {failure}", first_start.connection.endpoint)),
        })?;
        RealDisk.rename(&dir.join(DRAFT_FILE), &dir.join(RECORD_FILE)).map_err(disk_error("write", dir))?;
        RealDisk.sync_dir(dir).map_err(disk_error("sync", dir))?;
        for name in EMBEDDED_DIRS {
            // etcd has all of it now, and what cannot be removed is never read again.
            let _ = fs::remove_dir_all(dir.join(name));
        }
    }
    Ok(Attached { record: read_file(&dir.join(RECORD_FILE))?, member_id, lock })
}

/// Reads an embedded store that has not run since its restore. Any other may have peers that go on without it.
fn read_restored(config: &Config, member_id: u64) -> Result<StateImage, Error> {
    let image = raft::read_offline(config, member_id)?.image;
    let snapshot = Snapshot { map: image.map.clone(), revision: image.base.revision };
    if snapshot.generation() == 0 || !snapshot.members().is_empty() {
        return Err(error(
            "this server keeps its cluster in the embedded store: start it without --datastore-endpoint. To move to \
             etcd, save a snapshot, restore it, and then add the flag",
        ));
    }
    Ok(image)
}

struct FirstStart<'a> {
    dir: &'a Path,
    datastore: &'a Datastore,
    connection: Connection,
}

impl FirstStart<'_> {
    async fn find_joined(&self, existing: Option<ClusterRecord>, member_id: u64) -> Result<(), Failure> {
        let keyspace = Keyspace::new(&self.datastore.prefix, 0);
        let member = self.connection.get(keyspace.key(&member_key(member_id))).await?;
        let record = existing.filter(|_| !member.kvs.is_empty());
        Ok(self.write_draft(&record.ok_or_else(|| not_the_joined_cluster(self.datastore))?)?)
    }

    async fn create(&self, restored: Option<&StateImage>) -> Result<(), Failure> {
        let revision_offset = restored.map_or(0, |image| image.base.revision);
        let record = match read_file(&self.dir.join(DRAFT_FILE)) {
            Ok(draft) if draft.revision_offset == revision_offset => draft,
            _ => {
                let record = ClusterRecord { id: random_id()?, revision_offset, is_importing: false };
                self.write_draft(&record)?;
                record
            }
        };
        let keyspace = Keyspace::new(&self.datastore.prefix, revision_offset);
        let claim = ClusterRecord { is_importing: restored.is_some(), ..record.clone() };
        let is_unused = Compare::Keys {
            start: Bytes::new(),
            end: Some(Bytes::new()),
            relation: Relation::Equal,
            operand: Operand::Version(0),
        };
        let put = Op::Put { key: Bytes::from_static(CLUSTER), value: claim.encode().into(), lease: None };
        let txn = Txn { compare: vec![is_unused], then: vec![put], otherwise: Vec::new() };
        self.connection.txn(keyspace.txn(&txn)).await?;
        match (fetch_record(&self.connection, &keyspace).await?, restored) {
            (Some(stored), _) if stored == record => Ok(()),
            (Some(stored), Some(image)) if stored == claim => {
                import::run(&self.connection, &keyspace, &claim, image).await
            }
            _ => {
                let advice = match restored {
                    Some(_) => "a snapshot is restored only under an unused --datastore-prefix",
                    None => {
                        "if this server has run before, mount its disk; otherwise add it with --join and --token, or \
                         choose another --datastore-prefix"
                    }
                };
                Err(error(format!("etcd already has a cluster under {}: {advice}", self.datastore.prefix)).into())
            }
        }
    }

    fn write_draft(&self, record: &ClusterRecord) -> Result<(), Error> {
        let path = self.dir.join(DRAFT_FILE);
        let mut file = RealDisk.open(&path, Mode::New).map_err(disk_error("create", &path))?;
        file.write_at(0, &record.encode()).map_err(disk_error("write", &path))?;
        file.sync().map_err(disk_error("sync", &path))?;
        RealDisk.sync_dir(self.dir).map_err(disk_error("sync", self.dir))
    }
}

/// Finds a member that responds, and reads the cluster's record from it.
async fn first_contact(datastore: &Datastore) -> Result<(Connection, Option<ClusterRecord>), Error> {
    let (keyspace, mut failures) = (Keyspace::new(&datastore.prefix, 0), BTreeMap::new());
    let search = async {
        loop {
            for endpoint in &datastore.endpoints {
                let attempt = async {
                    let connection = Connection::new(datastore, endpoint)?;
                    let record = fetch_record(&connection, &keyspace).await?;
                    Ok::<_, Failure>((connection, record))
                };
                match attempt.await {
                    Ok(found) => return found,
                    Err(failure) => failures.insert(endpoint.clone(), failure),
                };
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    let found = tokio::time::timeout(FIRST_CONTACT_TIMEOUT, search).await;
    found.map_err(|_| {
        let failures: Vec<_> = failures.iter().map(|(endpoint, failure)| format!("{endpoint}: {failure}")).collect();
        error(format!(
            "cannot connect to etcd at {}; check --datastore-endpoint, --datastore-cafile and --datastore-certfile",
            failures.join("; ")
        ))
    })
}

pub async fn fetch_record(connection: &Connection, keyspace: &Keyspace) -> Result<Option<ClusterRecord>, Failure> {
    let response = connection.get(keyspace.key(CLUSTER)).await?;
    Ok(response.kvs.first().and_then(|kv| serde_json::from_slice(&kv.value).ok()))
}

fn read_file(path: &Path) -> Result<ClusterRecord, Error> {
    let content = fs::read(path).map_err(disk_error("read", path))?;
    let corrupt = |cause: serde_json::Error| Error::Corrupt { path: path.into(), offset: 0, reason: cause.to_string() };
    serde_json::from_slice(&content).map_err(corrupt)
}

fn random_id() -> Result<String, Error> {
    let random = ring::rand::generate::<[u8; 8]>(&SystemRandom::new());
    let random = random.map_err(|_| error("cannot generate a cluster ID: the system has no random source"))?;
    Ok(format!("{:016x}", u64::from_le_bytes(random.expose())))
}

fn not_the_joined_cluster(datastore: &Datastore) -> Error {
    error(format!(
        "etcd does not have the cluster of --join under {}: use the same --datastore-endpoint and --datastore-prefix \
         as the other servers",
        datastore.prefix
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_directory_is_not_embedded() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("store");
        assert!(require_embedded(&dir).is_ok());
        // Unlike permissions, a symbolic link loop also stops root.
        std::os::unix::fs::symlink(&dir, &dir).unwrap();
        assert!(matches!(require_embedded(&dir), Err(Error::Disk { .. })));
    }

    #[test]
    fn revision_bound_includes_the_offset() {
        let dir = tempfile::tempdir().unwrap();
        let record = ClusterRecord { id: "a".to_owned(), revision_offset: 7, is_importing: false };
        fs::write(dir.path().join(RECORD_FILE), record.encode()).unwrap();
        assert_eq!(revision_bound(dir.path()), MAX_ETCD_REVISION + 7);
    }
}
