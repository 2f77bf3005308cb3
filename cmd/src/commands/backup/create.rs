//! `minik8s backup create`.
//!
//! Invariant: a backup is complete or does not exist. So the latest one can always be restored, and retention never
//! replaces the last copy of a lost node's volumes with backups that lack them.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use api::{cluster_api::paths, meta, well_known::CONTROL_PLANE_LABEL};
use backup::{Backup, Entry, NewBackup, Repository, Writer};
use jiff::Timestamp;
use node::volumes::backup::protocol::{Frame, Request};
use reqwest::Method;
use serde_json::Value;
use store::SnapshotSummary;
use tokio::task::spawn_blocking;

use super::{
    entries,
    grouping::{self, EXCLUDE_ANNOTATION, Plan, was_created},
    manifest::{
        MANIFEST_FILE, Manifest, OBJECTS_FILE, SNAPSHOT_FILE, SavedVolume, VOLUME, VOLUMES_DIR, is_reclaimed, reference,
    },
    node_client::NodeClient,
};
use crate::{
    cli::flags::backup::CreateBackup,
    migration::{cluster::Cluster, select::is_cluster_state, served_kind},
    util::{
        admin_client::AdminClient,
        progress::{Progress, size},
    },
};

/// A cluster that provisions volumes all the time must still get its backup.
const MAX_SNAPSHOT_ATTEMPTS: usize = 3;
/// Enough for a node to create a new volume's directory.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(2);

pub struct Created {
    pub backup: Backup,
    /// The volumes without data in the backup: first those of other provisioners, then the excluded local ones.
    pub left_out: Vec<String>,
    /// The volumes whose data is saved, but which the snapshot may lack.
    pub late: Vec<String>,
}

pub async fn run(CreateBackup { repository, server }: CreateBackup) -> Result<()> {
    let server = AdminClient::find(server)?;
    // Creates no repository for a cluster that cannot be reached.
    cluster_id(&server).await?;
    let repository = spawn_blocking(move || repository.open_or_init()).await??;
    let backup = create(&server, Arc::new(repository), false).await?.backup;
    println!("created backup {}: {}, {} uploaded", backup.short_id(), size(backup.bytes), size(backup.added_bytes));
    Ok(())
}

/// Prints nothing if `scheduled`. Dropping the future aborts the backup.
pub async fn create(server: &AdminClient, repository: Arc<Repository>, scheduled: bool) -> Result<Created> {
    let progress = (!scheduled).then(|| Progress::start("backing up the store", 0));
    let new = NewBackup { cluster: cluster_id(server).await?, time: Timestamp::now(), scheduled };
    let cluster = Cluster::connect(server.clone()).await?;
    let State { snapshot, objects, plan, late_uids } = read_state(&cluster).await?;
    let Objects { lines, for_plan, unlisted } = objects;
    let left_out: Vec<String> = plan.unsupported.iter().chain(&plan.excluded).map(ToString::to_string).collect();
    let servers =
        for_plan.into_iter().filter(|it| it["kind"] == "Node" && meta::label(it, CONTROL_PLANE_LABEL).is_some());
    let server_nodes = servers.map(|node| meta::name(&node).to_owned()).collect();
    let mut manifest = Manifest { volumes: plan.excluded, server_nodes, unlisted };
    // Freezes no pod for a backup that is going to fail.
    for volume in plan.groups.iter().flatten() {
        let hint = || format!("cannot back up {volume} (to leave it out, annotate it with {EXCLUDE_ANNOTATION}=true)");
        check_available(&cluster, volume).await.with_context(hint)?;
    }
    let mut writer = spawn_blocking(move || {
        let image = apiserver::Snapshot::read(&snapshot).map_err(anyhow::Error::msg)?.image;
        SnapshotSummary::of(image).map_err(anyhow::Error::msg)?;
        let mut writer = repository.writer(new)?;
        add_file(&mut writer, OBJECTS_FILE, &lines)?;
        add_file(&mut writer, SNAPSHOT_FILE, &snapshot).map(|()| IdleWriter(Some(writer)))
    })
    .await??;
    drop(progress);
    for (index, mut group) in plan.groups.into_iter().enumerate() {
        writer = capture(&cluster, writer, index, &mut group, scheduled).await?;
        manifest.volumes.extend(group);
    }
    for volume in &plan.unsupported {
        warn(scheduled, &format!("the data of {volume} is not backed up: it is not of the local provisioner"));
    }
    let mut late = Vec::new();
    for volume in &manifest.volumes {
        if volume.path.is_some() && late_uids.contains(meta::uid(&volume.persistent_volume)) {
            warn(scheduled, &format!("{volume} is newer than the snapshot: restore it with --claim and --overwrite"));
            late.push(volume.to_string());
        }
    }
    let _progress = (!scheduled).then(|| Progress::start("completing the backup", 0));
    spawn_blocking(move || {
        let mut writer = writer.into_inner();
        add_file(&mut writer, MANIFEST_FILE, &serde_json::to_vec(&manifest)?)?;
        Ok(Created { backup: writer.commit()?, left_out, late })
    })
    .await?
}

/// Returns the UID of the namespace `kube-system`, which neither a restore nor a new CA changes.
pub async fn cluster_id(server: &AdminClient) -> Result<String> {
    let namespace: Value =
        server.request_json(Method::GET, "/api/v1/namespaces/kube-system", "identify the cluster").await?;
    Ok(meta::uid(&namespace).to_owned())
}

/// A writer between two blocking steps. Dropping a writer accesses the repository, which must not block the runtime.
struct IdleWriter(Option<Writer>);

impl IdleWriter {
    fn into_inner(mut self) -> Writer {
        self.0.take().expect("only this method and `drop` take the writer")
    }
}

impl Drop for IdleWriter {
    fn drop(&mut self) {
        if let Some(writer) = self.0.take() {
            std::thread::spawn(move || drop(writer));
        }
    }
}

struct State {
    snapshot: Vec<u8>,
    objects: Objects,
    plan: Plan,
    /// The planned volumes that were provisioned too late even for the last snapshot.
    late_uids: BTreeSet<String>,
}

/// Repeats the snapshot until it records the directory of every planned volume. A restored cluster would otherwise
/// provision an empty one, which `backup restore --volumes` keeps.
async fn read_state(cluster: &Cluster) -> Result<State> {
    let volumes = cluster.resource(&reference(VOLUME, "", ""))?;
    let mut attempts = 0;
    loop {
        let earlier = cluster.list(volumes, "").await?;
        let snapshot = cluster.admin.fetch(Method::GET, paths::SNAPSHOT, "take a snapshot").await?;
        let objects = list_objects(cluster).await?;
        let plan = grouping::plan(&objects.for_plan);
        let late_uids = plan.provisioned_since(&earlier);
        attempts += 1;
        if late_uids.is_empty() || attempts == MAX_SNAPSHOT_ATTEMPTS {
            return Ok(State { snapshot, objects, plan, late_uids });
        }
        tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await;
    }
}

#[derive(Default)]
struct Objects {
    /// The content of [`OBJECTS_FILE`].
    lines: Vec<u8>,
    for_plan: Vec<Value>,
    unlisted: Vec<String>,
}

async fn list_objects(cluster: &Cluster) -> Result<Objects> {
    let (mut objects, mut seen) = (Objects::default(), BTreeSet::new());
    for resource in &cluster.resources {
        let (group, kind) = served_kind(resource);
        let is_saved = resource.namespaced && !is_cluster_state((group, kind)) || (group, kind) == ("", "Namespace");
        let is_planned = group.is_empty() && grouping::KINDS.contains(&kind);
        // A kind is listed once, in its preferred version.
        let is_needed = (is_saved || is_planned) && seen.insert((group, kind));
        if !is_needed {
            continue;
        }
        let mut list = match cluster.list(resource, "").await {
            // A broken webhook or extension must not stop backups.
            Err(error) if group.contains('.') => {
                tracing::warn!("`backup restore --namespace` will lack {kind}.{group}: {error:#}");
                objects.unlisted.push(format!("{kind}.{group}"));
                continue;
            }
            list => list?,
        };
        for object in &mut list {
            meta::unset(object, "managedFields");
            if is_saved {
                objects.lines.extend(format!("{object}\n").bytes());
            }
        }
        if is_planned {
            objects.for_plan.extend(list);
        }
    }
    Ok(objects)
}

async fn check_available(cluster: &Cluster, volume: &SavedVolume) -> Result<()> {
    let exists = NodeClient { server: &cluster.admin, node: volume.node() }.has_volume(volume).await?;
    ensure!(
        exists || !was_created(&volume.persistent_volume) || is_deleted(cluster, volume).await?,
        "its directory is missing on node {}: run `minik8s backup restore --volumes`",
        volume.node()
    );
    Ok(())
}

async fn capture(
    cluster: &Cluster,
    writer: IdleWriter,
    index: usize,
    group: &mut Vec<SavedVolume>,
    scheduled: bool,
) -> Result<IdleWriter> {
    let node = group.first().map(SavedVolume::node).unwrap_or_default().to_owned();
    let subject = format!("{} on node {node}", group.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
    let progress = (!scheduled).then(|| Progress::start(&format!("backing up {subject}"), 0));
    let done = progress.as_ref().map(|progress| Arc::clone(&progress.done)).unwrap_or_default();
    let request = Frame::Request(Request::Capture(group.iter().map(SavedVolume::id).collect()));
    // Numbered, because the repository takes paths in ascending order.
    let (dir, mut volumes) = (Path::new(VOLUMES_DIR).join(format!("{index:06}")), std::mem::take(group));
    let client = NodeClient { server: &cluster.admin, node: &node };
    let stored = client.call(request.encode().into(), move |input| {
        let mut writer = writer.into_inner();
        let summary = entries::store(input, &mut writer, &dir, &mut volumes, &done)?;
        Ok((IdleWriter(Some(writer)), volumes, summary))
    });
    let (writer, volumes, summary) = stored.await.with_context(|| format!("cannot back up {subject}"))?;
    for mut volume in volumes {
        if is_deleted(cluster, &volume).await? {
            // Its node may have been removing the files while they were copied.
            (volume.path, volume.bytes) = (None, 0);
        } else {
            ensure!(
                volume.path.is_some() || !was_created(&volume.persistent_volume),
                "cannot back up {volume}: its directory is missing"
            );
        }
        group.push(volume);
    }
    drop(progress);
    if !scheduled {
        let frozen = summary.frozen_millis.map(|millis| format!(", frozen for {millis} ms")).unwrap_or_default();
        println!("{subject}: {}{frozen}", size(group.iter().map(|volume| volume.bytes).sum()));
    }
    Ok(writer)
}

fn warn(scheduled: bool, warning: &str) {
    if scheduled {
        tracing::warn!("{warning}");
    } else {
        eprintln!("warning: {warning}");
    }
}

async fn is_deleted(cluster: &Cluster, volume: &SavedVolume) -> Result<bool> {
    Ok(cluster.get(&volume.persistent_volume).await?.is_none_or(|current| is_reclaimed(&current)))
}

fn add_file(writer: &mut Writer, name: &str, mut content: &[u8]) -> Result<()> {
    Ok(writer.add(&Entry::file(name, content.len() as u64), &mut content)?)
}
