//! Restores a cluster into the empty data directory of its first server. Everything blocks.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use node::{
    eviction,
    paths::{Paths, StorageDirs},
    volumes::{backup::unpack::Unpacker, local},
};

use super::{Source, print_restored, report_with_advice};
use crate::{
    commands::{
        backup::{
            entries,
            manifest::{SNAPSHOT_FILE, SavedVolume},
        },
        snapshot::restore,
    },
    util::progress::Progress,
};

pub struct Target {
    data_dir: PathBuf,
    storage: StorageDirs,
}

impl Target {
    pub fn new(data_dir: &Path, configured_dir: Option<PathBuf>) -> Result<Target> {
        let data_dir = std::path::absolute(data_dir).context("resolve --data-dir")?;
        ensure!(
            !store::store_exists(&data_dir.join("store")) && !data_dir.join("kubeconfig.yaml").exists(),
            "{} already has a server: to restore into its running cluster, add --volumes or --namespace; to restore \
             the whole cluster, use an empty --data-dir",
            data_dir.display()
        );
        ensure!(
            configured_dir.as_deref().is_none_or(Path::is_absolute),
            "--default-local-storage-path: expected an absolute path"
        );
        Ok(Target { storage: StorageDirs { configured_dir, ..Paths::new(&data_dir).storage() }, data_dir })
    }

    /// The store comes last, so that an interrupted restore can be repeated. A volume that fails stops nothing else.
    pub fn restore(&self, source: &Source) -> Result<()> {
        let archive = Progress::during("reading the store", || source.reader.read(Path::new(SNAPSHOT_FILE)))?;
        let snapshot = apiserver::Snapshot::read(&archive).map_err(anyhow::Error::msg)?;
        // Of several servers, it is not known which one this machine replaces.
        let own_node = if let [node] = &source.manifest.server_nodes[..] { Some(node.as_str()) } else { None };
        let mut other_nodes = BTreeSet::new();
        let mut errors = Vec::new();
        for volume in &source.manifest.volumes {
            if Some(volume.node()) == own_node {
                let restored = self.restore_volume(source, volume);
                errors.extend(restored.with_context(|| format!("cannot restore {volume}")).err());
            } else {
                other_nodes.insert(volume.node());
            }
        }
        let restore_store = || restore::restore(&self.data_dir, snapshot, restore::Target::EmptyDirectory);
        let contents = Progress::during("restoring the store", restore_store)?.contents;
        let data_dir = self.data_dir.display();
        apiserver::open_node_names(&self.data_dir, contents.revision)
            .with_context(|| format!("write to {data_dir}"))?;

        println!("restored {} keys as of revision {}", contents.keys, contents.revision);
        let node_flags = own_node.map(|node| format!(" --node --node-name {node}")).unwrap_or_default();
        println!("start the server with its previous flags:  minik8s server{node_flags} --data-dir {data_dir}");
        println!("for 24 hours, new machines can join under the old agents' names:  minik8s token create");
        if !other_nodes.is_empty() {
            println!("then join the nodes that had volumes: {}", Vec::from_iter(other_nodes).join(", "));
            println!("and run, with the same flags as now:  minik8s backup restore {} --volumes", source.id);
        }
        let advice = format!("start the server, then run `minik8s backup restore {} --volumes`", source.id);
        report_with_advice(&errors, "volumes", &advice)
    }

    fn restore_volume(&self, source: &Source, volume: &SavedVolume) -> Result<()> {
        let request = volume.restore_request(false);
        let dir = local::directory(&self.storage, &request.volume.handle)?;
        if dir.try_exists()? {
            println!("{volume}: kept the data in {}", dir.display());
            return Ok(());
        }
        let reader = source.reader_of(volume)?;
        let progress = Progress::start(&format!("restoring {volume}"), volume.bytes);
        let mut unpacker = Unpacker::new(&self.storage, &request, &eviction::Config::default())?;
        entries::load(reader, volume, &progress.done, &mut |entry, content| {
            unpacker.add(entry, content).map_err(io::Error::other)
        })?;
        unpacker.commit(&|| Ok(()))?;
        drop(progress);
        print_restored(volume);
        Ok(())
    }
}
