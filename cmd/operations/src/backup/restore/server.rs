//! Restores a cluster into the data directory of its first server. Everything blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use apiserver::{Snapshot, VolumeAnnotations};
use host::paths::{Paths, StorageDirs};
use node::{
    eviction,
    volumes::{
        backup::unpack::{Unpacker, has_data},
        local, pending_restore,
    },
};
use reporting::{Context, Error, Reporter, Result, ensure};
use volume_protocol::handle::Handle;

use super::{Source, external::check_has_data, report_restored, report_with_advice};
use crate::{
    backup::{
        entries,
        external::path_of,
        manifest::{SNAPSHOT_FILE, SavedVolume},
    },
    snapshot::{
        NEW_ADDRESS_HINT, SERVICE_HINT,
        passphrase::Passphrase,
        restore::{Restore, RestoreMode, keys},
    },
};

pub struct Target {
    data_dir: PathBuf,
    storage: StorageDirs,
    pub(super) mode: RestoreMode,
}

impl Target {
    pub fn new(data_dir: &Path, configured_dir: Option<PathBuf>, mode: RestoreMode) -> Result<Target> {
        let data_dir = std::path::absolute(data_dir).context("resolve --data-dir")?;
        let has_server = store::has_files(&data_dir.join("store")) || data_dir.join("kubeconfig.yaml").exists();
        ensure!(
            !has_server || mode.in_place || mode.keys_only,
            "{} already has a server: to restore into its running cluster, add --volumes or --namespace; to replace \
             its store and keep its volumes, stop it and add --in-place; to get back only lost keys, add --keys-only",
            data_dir.display()
        );
        ensure!(
            configured_dir.as_deref().is_none_or(Path::is_absolute),
            "--default-local-storage-path: expected an absolute path"
        );
        Ok(Target { storage: StorageDirs { configured_dir, ..Paths::new(&data_dir).storage() }, data_dir, mode })
    }

    /// `later` has the credentials that the repository has received since the backup.
    pub fn restore(
        &self,
        source: &Source,
        later: Vec<Snapshot>,
        passphrase: &Passphrase,
        reporter: &Reporter,
    ) -> Result<()> {
        let archive = source.reader.open(Path::new(SNAPSHOT_FILE))?;
        let action = "cannot read the store";
        if self.mode.keys_only {
            let saved = reporter.during("reading the store", || Snapshot::read_credentials(archive)).context(action)?;
            let later = later.iter().filter(|it| it.is_of_same_cluster(&saved));
            let newest = later.chain([&saved]).max_by_key(|it| it.trust_version().ok()).unwrap_or(&saved);
            return keys::restore(&self.data_dir, &newest.keys, self.mode.force, reporter);
        }
        let read = || reporter.during("reading the store", || Snapshot::read(archive)).context(action);
        let restore = Restore::prepare(&self.data_dir, read, |_| Ok(later), self.mode, reporter)?;
        reporter.record_change();
        if !self.mode.in_place {
            return self.restore_with_volumes(source, restore, passphrase, reporter);
        }
        let flags = restore.start_flags();
        restore.commit(Some(passphrase), reporter)?;
        reporter.info(format!("start the server with {flags}"));
        reporter.info(SERVICE_HINT);
        reporter.info(NEW_ADDRESS_HINT);
        reporter.info(format!(
            "if volumes were lost or deleted too, then run:  minik8s backup restore {} --volumes",
            source.id
        ));
        Ok(())
    }

    /// The store comes last, so that an interrupted restore can be repeated. A volume that fails stops nothing else.
    fn restore_with_volumes(
        &self,
        source: &Source,
        restore: Restore<'_>,
        passphrase: &Passphrase,
        reporter: &Reporter,
    ) -> Result<()> {
        // Of several servers, it is not known which one this machine replaces.
        let own_node = if let [node] = &source.manifest.server_nodes[..] { Some(node.as_str()) } else { None };
        let mut other_nodes = BTreeSet::new();
        let mut errors = Vec::new();
        let mut pending = VolumeAnnotations::new();
        for volume in source.manifest.volumes.iter().chain(&source.manifest.node_dirs) {
            if volume.external.as_ref().is_some_and(|original| path_of(original).is_none()) {
                let name = volume.name();
                let advice = match volume.path {
                    Some(_) => "if that is lost too, delete the claim, and restore it with --namespace and --claim",
                    None => "no backup has its data",
                };
                reporter.warning(format!("{volume} keeps the storage of volume {name}; {advice}"));
            } else if volume.node().is_empty() {
                errors.extend(check_has_data(volume).with_context(|| format!("cannot restore {volume}")).err());
            } else if Some(volume.node()) == own_node {
                let restored = self.restore_volume(source, volume, reporter);
                if restored.is_err() {
                    note_pending(&mut pending, source, volume);
                } else if volume.external.is_some() && volume.path.is_some() {
                    // Even if it is empty, this machine has the volume's data now.
                    allow_empty(&mut pending, volume.name());
                }
                errors.extend(restored.with_context(|| format!("cannot restore {volume}")).err());
            } else {
                other_nodes.insert(volume.node());
                note_pending(&mut pending, source, volume);
            }
        }
        for name in &source.manifest.excluded_dirs {
            allow_empty(&mut pending, name);
        }
        let is_only_server = source.manifest.servers == 1;
        for dir in source.manifest.server_dirs.iter().filter(|_| is_only_server) {
            let restored = match dir.missing {
                Some(_) => Err(Error::message("no backup has them")),
                None => self.restore_volume(source, dir, reporter),
            };
            errors.extend(restored.with_context(|| format!("cannot restore {dir}")).err());
        }
        let data_dir = self.data_dir.display();
        apiserver::annotate_volumes_at_start(&self.data_dir, &pending)
            .with_context(|| format!("write to {data_dir}"))?;
        apiserver::open_node_names(&self.data_dir, restore.contents.revision)
            .with_context(|| format!("write to {data_dir}"))?;
        let flags = restore.start_flags();
        restore.commit(Some(passphrase), reporter)?;
        for files in &source.manifest.unsaved_files {
            reporter.warning(format!("backup {} lacks {files}", source.id));
        }

        let node_flags = own_node.map(|node| format!(" --node --node-name {node}")).unwrap_or_default();
        reporter.info(format!("start the server with {flags}:  minik8s server{node_flags} --data-dir {data_dir}"));
        reporter.info(SERVICE_HINT);
        reporter.info(NEW_ADDRESS_HINT);
        reporter.info("for 24 hours, new machines can join under the old agents' names:  minik8s token create");
        if !other_nodes.is_empty() {
            reporter.info(format!("then join the nodes that had volumes: {}", Vec::from_iter(other_nodes).join(", ")));
            reporter.info("(if one of them ran in this server, start the server with --node --node-name NAME)");
            reporter.info(format!(
                "once they are Ready, run with the same flags:  minik8s backup restore {} --volumes",
                source.id
            ));
        }
        for dir in source.manifest.server_dirs.iter().filter(|_| !is_only_server) {
            reporter
                .info(format!("for {dir}, run once it has joined:  minik8s backup restore {} --volumes", source.id));
        }
        let advice = format!("start the server, then run `minik8s backup restore {} --volumes`", source.id);
        report_with_advice(&errors, "volumes", &advice, reporter)
    }

    fn restore_volume(&self, source: &Source, volume: &SavedVolume, reporter: &Reporter) -> Result<()> {
        let request = volume.restore_request(false);
        let external_path = volume.external.as_ref().and_then(path_of);
        let is_local = matches!(volume.handle(), Handle::Local(_));
        let dir = match (volume.handle(), external_path) {
            (Handle::NodeDir(dir), _) => dir.target(&Paths::new(&self.data_dir), None),
            (_, Some(path)) => Path::new("/").join(path),
            (_, None) => local::directory(&self.storage, &request.volume.handle)?,
        };
        // A directory that is not the node's own may be an empty mount point.
        let is_kept = if is_local || volume.path.is_none() { dir.try_exists()? } else { has_data(&dir)? };
        if is_kept {
            reporter.info(format!("{volume}: kept the data in {}", dir.display()));
            return Ok(());
        }
        check_has_data(volume)?;
        let reader = source.reader_of(volume)?;
        let progress = reporter.progress(&format!("restoring {volume}"), volume.bytes);
        // The node's thresholds are unknown here, and no pod runs yet that could be evicted.
        let no_thresholds = eviction::Config { hard: BTreeMap::new(), ..eviction::Config::default() };
        let unpacker = if is_local {
            Unpacker::new(&self.storage, &request, &no_thresholds)
        } else {
            Unpacker::at(&dir, false, &no_thresholds)
        };
        let mut unpacker = unpacker.map_err(Error::library)?;
        entries::load(reader, volume, &progress.done, &mut |entry, content| {
            unpacker.add(entry, content).map_err(io::Error::other)
        })?;
        unpacker.commit(&|| Ok(())).map_err(Error::library)?;
        drop(progress);
        report_restored(volume, reporter);
        Ok(())
    }
}

/// Lets the pods of an external volume start on an empty directory of a new machine.
fn allow_empty(pending: &mut VolumeAnnotations, name: &str) {
    pending.insert(name.to_owned(), [(api::well_known::USED_ON_ANNOTATION.to_owned(), String::new())].into());
}

/// Makes the pods of an external volume wait until `--volumes` has written the data that the backup has of it.
fn note_pending(pending: &mut VolumeAnnotations, source: &Source, volume: &SavedVolume) {
    if volume.external.is_some() && volume.path.is_some() && volume.bytes > 0 {
        let installed_at = source.manifest.installed_at.get(volume.node()).copied();
        let machine = pending_restore::machine_of(volume.node(), installed_at);
        pending.insert(volume.name().to_owned(), [(pending_restore::ANNOTATION.to_owned(), machine)].into());
    }
}
