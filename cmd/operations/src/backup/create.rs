//! Creates a backup.
//!
//! Invariant: a backup has the store, and each volume either whole or listed as missing.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use admin_client::AdminClient;
use api::{
    cluster_api::{ClusterStatus, paths},
    meta,
    well_known::CONTROL_PLANE_LABEL,
};
use apiserver::Snapshot;
use backup::{Backup, Location, NewBackup, NewFile, Repository, StoreVersion, Writer};
use jiff::Timestamp;
use reporting::{Context, Progress, Reporter, Result, one_line};
use reqwest::Method;
use serde_json::Value;
use store::SnapshotSummary;
use utils::spawn_blocking;
use volume_protocol::handle::Handle;

use super::{
    capture::{Captured, Capturer},
    destination,
    external::{self, Candidate, RepositoryDir},
    grouping::{self, Plan},
    keys,
    manifest::{MANIFEST_FILE, Manifest, OBJECTS_FILE, SNAPSHOT_FILE, SavedVolume, VOLUME},
    node_dirs,
    objects::{self, Objects},
    repository::RepositoryConfig,
    restore::source::read_manifest,
    schedule::last_backup,
    server_dirs,
    shared_writer::SharedWriter,
};
use crate::{
    cluster::{Cluster, reference},
    snapshot::inspect_copy,
};

/// A cluster that provisions volumes all the time must still get its backup.
const MAX_SNAPSHOT_ATTEMPTS: usize = 3;
/// The server ends a download that the repository slows too much. The next one adds only what is new.
const MAX_DOWNLOAD_ATTEMPTS: usize = 3;
/// Enough for a node to create a new volume's directory.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(2);
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Clone, Copy, Default)]
pub struct Options {
    pub scheduled: bool,
    /// Reads also the files that have not changed since the last backup.
    pub reads_all: bool,
}

pub struct Created {
    pub backup: Backup,
    /// What the backup lacks without being incomplete: `hostPath` volumes, files of nodes, excluded local volumes.
    pub left_out: Vec<String>,
    /// The volumes whose data is saved, but which the snapshot may lack.
    pub late: Vec<String>,
    /// The pods that were frozen because admission denied their hooks, each with the reason.
    pub skipped_hooks: Vec<String>,
}

/// Creates a backup for a user, and the repository if there is none. Records the backup in the cluster.
pub async fn create_on_demand(
    server: &AdminClient,
    config: RepositoryConfig,
    reads_all: bool,
    reporter: &Reporter,
) -> Result<Backup> {
    // Creates no repository for a cluster that cannot be reached.
    cluster_id(server).await?;
    let previous = destination::previous(server).await?;
    let location = config.location.clone();
    let repository =
        reporter.blocking(move |reporter| destination::open_or_create(&config, previous.as_deref(), reporter)).await?;
    let options = Options { reads_all, ..Options::default() };
    let backup = create(server, Arc::new(repository), &location, options, reporter).await?.backup;
    if let Some(warning) = last_backup::record(server, &backup, &location).await {
        reporter.warning(warning);
    }
    Ok(backup)
}

/// Backs up the store, the volumes, and the nodes' own files.
///
/// It streams a snapshot and the objects into the repository, and then the new files that nothing writes to. It then
/// has each node capture the rest, one group of volumes at a time, and commits.
///
/// The backup exists only after the commit. A group that fails is listed as missing, and makes the backup incomplete;
/// only a failure of the store or the repository is an error. If the future is dropped or the process is killed, there
/// is no new backup, the earlier ones stay usable, and the nodes thaw their pods by themselves.
pub async fn create(
    server: &AdminClient,
    repository: Arc<Repository>,
    location: &Location,
    Options { scheduled, reads_all }: Options,
    reporter: &Reporter,
) -> Result<Created> {
    // This backup may fail, or be incomplete, and then leaves the record as it is.
    let to_list = Arc::clone(&repository);
    if let Err(error) = last_backup::forget_deleted(server, location, move || Ok(to_list), reporter).await {
        tracing::warn!("cannot tell whether the repository still has the last recorded backup: {error:#}");
    }
    let new = NewBackup { cluster: cluster_id(server).await?, time: Timestamp::now(), scheduled, reads_all };
    let cluster = Cluster::connect(server.clone()).await?;
    let earlier = earlier_backups(&repository, &new.cluster).await?;
    let to_write = Arc::clone(&repository);
    let writer = SharedWriter::new(spawn_blocking(move || to_write.writer(new)).await??);
    let created = write(&cluster, &writer, Target { repository: &repository, location, earlier }, reporter).await;
    writer.close().await;
    created
}

struct Target<'a> {
    repository: &'a Arc<Repository>,
    location: &'a Location,
    /// The cluster's backups in it.
    earlier: Vec<Backup>,
}

async fn write(cluster: &Cluster, writer: &SharedWriter, target: Target<'_>, reporter: &Reporter) -> Result<Created> {
    let server = &cluster.admin;
    let Target { repository, location, earlier } = target;
    let progress = reporter.progress("backing up the store", 0);
    let State { snapshot, credentials, objects, mut plan, late_uids } = save_state(cluster, writer).await?;
    let Objects { file: objects_file, for_plan, unlisted } = objects;
    let status: ClusterStatus = server.request_json(Method::GET, paths::STATUS, "list the servers").await?;
    let server_dirs = server_dirs::find(&status.members, &for_plan, earlier.last());
    let node_dirs = node_dirs::find(server, &for_plan).await;
    let unsaved_files = [server_dirs.unsaved_files, node_dirs.unsaved_files].concat();
    let mut unsaved = [external::writable_host_paths(&for_plan), node_dirs.left_out, unsaved_files.clone()].concat();
    let excluded = Vec::from_iter(plan.excluded.iter().map(ToString::to_string));
    let servers = for_plan.iter().filter(|it| it["kind"] == "Node" && meta::label(it, CONTROL_PLANE_LABEL).is_some());
    let mut manifest = Manifest {
        volumes: plan.excluded,
        server_nodes: servers.map(|node| meta::name(node).to_owned()).collect(),
        servers: status.members.len(),
        unlisted,
        lists_external: true,
        excluded_dirs: plan.excluded_dirs,
        missing_node_dirs: node_dirs.missing,
        installed_at: node_dirs.installed_at,
        unsaved_files,
        ..Manifest::default()
    };
    let mut candidates = external::plan(&plan.unsupported, &for_plan);
    if let Location::Directory(dir) = location.clone() {
        let dir = spawn_blocking(move || repository_dir(dir)).await?;
        for Candidate { volume, .. } in candidates.iter_mut().filter(|it| it.volume.missing.is_none()) {
            volume.missing = dir.conflict_with(volume, &for_plan);
        }
    }
    drop(progress);

    let mut capturer = Capturer::new(server, writer, reporter);
    let (unreadable, readable) = check_external(&mut capturer, candidates, repository, &earlier).await;
    manifest.volumes.extend(unreadable);
    plan.groups.extend(readable.into_iter().map(|volume| vec![volume]));
    grouping::connect(&mut plan.groups, &for_plan);
    drop(for_plan);
    plan.groups.extend(node_dirs.groups);
    plan.groups.extend(server_dirs.dirs.into_iter().map(|dir| vec![dir]));
    capturer.store_new_files(&plan.groups).await?;
    let objects_bytes = writer.run(|writer| writer.add_new_file(Path::new(OBJECTS_FILE), objects_file)).await?;
    manifest.objects_bytes = Some(objects_bytes);
    writer.run(|writer| writer.add_new_file(Path::new(SNAPSHOT_FILE), snapshot)).await?;
    let Captured { volumes, skipped_hooks } = capturer.capture_all(&plan.groups).await?;
    for volume in volumes {
        match (matches!(volume.handle(), Handle::NodeDir(_)), &volume.missing) {
            _ if volume.member.is_some() => manifest.server_dirs.push(volume),
            (false, _) => manifest.volumes.push(volume),
            (true, None) => manifest.node_dirs.push(volume),
            (true, Some(reason)) => {
                unsaved.push(format!("the {volume} of node {} ({reason})", volume.node()));
                manifest.missing_node_dirs.entry(volume.node().to_owned()).or_default().push(volume.id().handle);
            }
        }
    }
    let progress = reporter.progress("completing the backup", 0);
    writer.add_file(MANIFEST_FILE, serde_json::to_vec(&manifest)?).await?;
    let backup = writer.commit(manifest.summary()).await?;
    // They outlast this backup, if it is deleted.
    let to_write = Arc::clone(repository);
    let id = backup.cluster.clone();
    if let Err(error) = spawn_blocking(move || keys::save(&to_write, &id, &credentials)).await? {
        reporter.warning(format!("cannot save the revocations beside the backup: {}", one_line(&error)));
    }
    drop(progress);

    for denial in &skipped_hooks {
        reporter.warning(format!("skipped the hooks and froze {denial}"));
    }
    for subject in &unsaved {
        reporter.warning(format!("not backed up: {subject}"));
    }
    let mut late = Vec::new();
    for volume in &manifest.volumes {
        if volume.path.is_some() && late_uids.contains(meta::uid(&volume.persistent_volume)) {
            reporter.warning(format!("{volume} is newer than the snapshot: restore it with --claim and --overwrite"));
            late.push(volume.to_string());
        }
    }
    Ok(Created { backup, left_out: [unsaved, excluded].concat(), late, skipped_hooks })
}

async fn earlier_backups(repository: &Arc<Repository>, cluster: &str) -> Result<Vec<Backup>> {
    let repository = Arc::clone(repository);
    let mut backups = spawn_blocking(move || repository.list()).await??.backups;
    backups.retain(|backup| backup.cluster == cluster);
    Ok(backups)
}

/// Blocks.
fn repository_dir(dir: PathBuf) -> RepositoryDir {
    let paths = [std::path::absolute(&dir), dir.canonicalize()].into_iter().flatten().collect();
    RepositoryDir { paths, boot_id: fs::read_to_string(BOOT_ID_FILE).unwrap_or_default().trim().to_owned() }
}

/// Returns the external volumes that are missing, and those to capture.
pub(super) async fn check_external(
    capturer: &mut Capturer<'_>,
    mut candidates: Vec<Candidate>,
    repository: &Arc<Repository>,
    earlier: &[Backup],
) -> (Vec<SavedVolume>, Vec<SavedVolume>) {
    for candidate in &mut candidates {
        if candidate.volume.missing.is_some() {
            continue;
        }
        let name = candidate.volume.name();
        let Some(last) = earlier.iter().rfind(|backup| backup.is_known_to_have(name)) else {
            let had_data = earlier.iter().flat_map(Backup::missing_volumes).any(|it| it.volume == name && it.had_data);
            capturer.check_new(candidate, had_data).await;
            continue;
        };
        // An empty copy of a disk that is not mounted would let the good ones expire.
        let volume = &mut candidate.volume;
        if capturer.check_empty(volume).await {
            let had_data = had_data(repository, last, volume.name()).await;
            let had_data = had_data.inspect_err(|error| tracing::warn!("assuming that {volume} had data: {error:#}"));
            volume.missing = had_data.unwrap_or(true).then(external::emptied);
        }
    }
    candidates.into_iter().map(|candidate| candidate.volume).partition(|volume| volume.missing.is_some())
}

async fn had_data(repository: &Arc<Repository>, backup: &Backup, volume: &str) -> Result<bool> {
    let (repository, backup) = (Arc::clone(repository), backup.clone());
    let manifest = spawn_blocking(move || read_manifest(&repository.reader(&backup)?, &backup)).await??;
    Ok(manifest.volumes.iter().any(|saved| saved.name() == volume && saved.bytes > 0))
}

/// Returns the UID of the namespace `kube-system`, which neither a restore nor a new CA changes.
pub async fn cluster_id(server: &AdminClient) -> Result<String> {
    let namespace: Value =
        server.request_json(Method::GET, "/api/v1/namespaces/kube-system", "identify the cluster").await?;
    Ok(meta::uid(&namespace).to_owned())
}

struct State {
    snapshot: NewFile,
    credentials: Snapshot,
    objects: Objects,
    plan: Plan,
    /// The planned volumes that were provisioned too late even for the last snapshot.
    late_uids: BTreeSet<String>,
}

/// Repeats the snapshot until it records the directory of every planned volume. A restored cluster would otherwise
/// provision an empty one, which `backup restore --volumes` keeps.
async fn save_state(cluster: &Cluster, writer: &SharedWriter) -> Result<State> {
    let volumes = cluster.resource(&reference(VOLUME, "", ""))?;
    let mut attempts = 0;
    loop {
        let earlier = cluster.list(volumes, "").await?;
        let (snapshot, credentials) = save_snapshot(&cluster.admin, writer).await?;
        let objects = objects::save(cluster, writer).await?;
        let plan = grouping::plan(&objects.for_plan);
        let late_uids = plan.provisioned_since(&earlier);
        attempts += 1;
        if late_uids.is_empty() || attempts == MAX_SNAPSHOT_ATTEMPTS {
            return Ok(State { snapshot, credentials, objects, plan, late_uids });
        }
        tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
    }
}

/// Also returns the snapshot's credentials.
async fn save_snapshot(server: &AdminClient, writer: &SharedWriter) -> Result<(NewFile, Snapshot)> {
    let mut attempts = 0;
    loop {
        let archive = server.download(paths::SNAPSHOT, "take a snapshot", Progress::default()).await?;
        let saved = writer.run(move |writer| {
            let mut file = writer.new_file();
            let copied =
                inspect_copy(archive, Appender { writer, file: &mut file }, |it| Snapshot::read_credentials(it));
            writer.check()?;
            Ok(copied.map(|(credentials, _)| {
                let SnapshotSummary { generation, is_copy, revision, .. } = credentials.summary();
                writer.set_store_version(StoreVersion { generation, is_copy, revision });
                (file, credentials)
            }))
        });
        attempts += 1;
        match saved.await? {
            Err(error) if attempts < MAX_DOWNLOAD_ATTEMPTS => tracing::info!("taking the snapshot again: {error:#}"),
            saved => return saved.context("cannot take a snapshot"),
        }
    }
}

struct Appender<'a> {
    writer: &'a mut Writer,
    file: &'a mut NewFile,
}

impl io::Write for Appender<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.writer.append(self.file, data).map(|()| data.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
