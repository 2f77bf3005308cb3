//! `minik8s dev --from`: fills a new data directory from a file, before the server and the nodes start.
//!
//! Invariant: the state is written first and the store last. So `dev rm` accepts what a killed restore has left, and no
//! cluster starts from it.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
};

use api::meta::time;
use apiserver::clone::{self, NewCluster};
use host::paths::Paths;
use machine::{
    dev::{
        state::{Origin, State},
        workers,
    },
    rollback::Rollback,
};
use netdata::{Dual, dev::bridge::NodeBridge};
use node::registration::bootstrap;
use operations::snapshot::store_version;
use reporting::{Context, Reporter, Result, bail, ensure};
use store::Export;
use tokio::runtime::Handle;
use utils::{spawn_blocking, text::escape, user::is_rootless};

use super::{
    archive::Archive,
    images,
    manifest::{self, Manifest},
    objects,
    reset::{self, Kubelet, Original},
    volumes::Restorer,
};
use crate::registry_hosting;

/// The file of `--from`.
pub struct Source {
    path: PathBuf,
    archive: Archive,
    manifest: Manifest,
}

/// The clone, which has not started yet.
pub struct Target<'a> {
    pub node: &'a node::Config,
    pub state: &'a State,
    pub bridge: Option<&'a NodeBridge>,
    pub worker_args: &'a [OsString],
    /// The resources to encrypt at rest.
    pub encrypt: &'a [String],
}

impl Source {
    /// Opens the file for a new cluster in `data_dir`, and gives `state` its origin. Writes nothing.
    pub fn for_clone(
        path: &Path,
        nodes: Option<u8>,
        state: &mut State,
        data_dir: &Path,
        is_new: bool,
    ) -> Result<Source> {
        ensure!(is_new, not_new(data_dir));
        let source = Source::open(path).with_context(|| format!("--from {}", path.display()))?;
        source.initialize(nodes, state)?;
        Ok(source)
    }

    fn open(path: &Path) -> Result<Source> {
        let archive = Archive::open(path)?;
        let manifest: Manifest = archive.read_json(manifest::MEMBER)?;
        manifest.validate()?;
        Ok(Source { path: path.to_owned(), archive, manifest })
    }

    fn initialize(&self, wanted_nodes: Option<u8>, state: &mut State) -> Result<()> {
        let Manifest { nodes, settings, registry_ports, addresses, .. } = &self.manifest;
        let saved_nodes = u8::try_from(nodes.len())?;
        state.nodes = wanted_nodes.unwrap_or(saved_nodes);
        ensure!(
            state.nodes >= saved_nodes,
            "--nodes {}: a clone starts with at least the {saved_nodes} saved nodes; omit the flag",
            state.nodes
        );
        state.origin = Some(Origin {
            node_name: nodes[0].clone(),
            settings: settings.clone(),
            registry_ports: registry_ports.clone(),
            blocked: addresses.clone(),
        });
        Ok(())
    }

    /// Leaves a complete, stopped cluster, or else nothing once `rollback` is dropped. Returns notes for the user.
    pub async fn restore(
        self,
        cluster: &Target<'_>,
        rollback: &mut Rollback,
        shutdown: impl Future,
        reporter: &Reporter,
    ) -> Result<String> {
        let data_dir = &cluster.node.data_dir;
        // Another command may have created a cluster before this one took the lock.
        ensure!(!store::store_exists(&data_dir.join("store")), not_new(data_dir));
        let failed = format!("cannot clone {}", self.path.display());
        let _progress = reporter.progress(&format!("cloning {}", self.path.display()), 0);
        rollback.track_contents(data_dir)?;
        rollback.track_contents(&Paths::new(data_dir).agent_dir())?;
        let restore = Restore {
            node_dirs: workers::node_dirs(data_dir, u8::try_from(self.manifest.nodes.len())?),
            kubelets: kubelets(cluster, &self.manifest.nodes),
            data_dir: data_dir.clone(),
            state: cluster.state.clone(),
            encrypt: cluster.encrypt.to_vec(),
            image_cache_dir: cluster.node.images.cache.as_ref().map(|cache| cache.dir.clone()),
            source: self,
        };
        let cancellation = restore.source.archive.cancellation.clone();
        let mut work = pin!(restore.run());
        let notes = tokio::select! {
            biased;
            _ = shutdown => {
                cancellation.cancel();
                // Nothing may write while the rollback removes the files.
                let _ = work.await;
                bail!("{failed}: interrupted")
            }
            notes = &mut work => notes.context(failed)?,
        };
        rollback.commit();
        Ok(notes)
    }
}

pub(super) struct Restore {
    pub source: Source,
    pub data_dir: PathBuf,
    pub state: State,
    pub node_dirs: Vec<PathBuf>,
    pub kubelets: BTreeMap<String, Kubelet>,
    pub encrypt: Vec<String>,
    pub image_cache_dir: Option<PathBuf>,
}

impl Restore {
    /// Returns only when all its threads have ended.
    pub async fn run(self) -> Result<String> {
        self.state.save(&self.data_dir)?;
        for dir in &self.node_dirs {
            apiserver::create_private_dir(&Paths::new(dir).storage().default_dir)?;
        }
        let restore = Arc::new(self);
        let (export, notes, images) = tokio::join!(
            restore.on_thread(Restore::build_store),
            restore.on_thread(Restore::restore_volumes),
            restore.on_thread(Restore::restore_images),
        );
        let export = export?;
        let notes = notes? + &restore.flags_note();
        images?;
        store::restore(&store::Config::new(restore.data_dir.join("store")), export).context("write the store")?;
        store_version::record_build(&restore.data_dir);
        Ok(notes)
    }

    fn flags_note(&self) -> String {
        let missing = Vec::from_iter(self.source.manifest.other_flags.difference(&self.state.node_flags).cloned());
        if missing.is_empty() {
            return String::new();
        }
        format!("note: running without {}, unlike the saved cluster\n", escape(&missing.join(", ")))
    }

    async fn on_thread<T: Send + 'static>(self: &Arc<Self>, work: fn(&Restore) -> Result<T>) -> Result<T> {
        let restore = Arc::clone(self);
        spawn_blocking(move || work(&restore)).await?
    }

    /// Generates the keys of the cluster and its nodes. Returns the store as a snapshot has it.
    fn build_store(&self) -> Result<Export> {
        let Source { archive, manifest, .. } = &self.source;
        let original = Original::of(&objects::read(archive, |resource| Original::RESOURCES.contains(&resource))?);
        let target = reset::Target {
            cluster_id: clone::new_cluster_id(),
            kubelets: &self.kubelets,
            original_data_dir: &manifest.data_dir,
            data_dir: &self.data_dir,
            now: time::rfc3339(jiff::Timestamp::now().as_second()),
        };
        for number in 2..=u8::try_from(self.node_dirs.len())? {
            workers::Worker::new(&self.data_dir, number).create_dirs()?;
        }
        let mut node_secrets = BTreeMap::new();
        for (name, dir) in manifest.nodes.iter().zip(&self.node_dirs) {
            let agent_dir = Paths::new(dir).agent_dir();
            bootstrap::record_name(&agent_dir, name)?;
            node_secrets.insert(name.clone(), bootstrap::secret(&agent_dir)?);
        }
        let cluster = NewCluster { data_dir: &self.data_dir, encrypt: &self.encrypt, node_secrets };
        Handle::current().block_on(clone::import(&cluster, |import| {
            let adapt = |mut record| {
                reset::reset(&mut record, &original, &target);
                match registry_hosting::announce_in(record, self.state.registry_port)? {
                    Some(record) => Ok(import(record)?),
                    None => Ok(()),
                }
            };
            objects::for_each(archive, |_| true, adapt)
        }))
    }

    fn restore_volumes(&self) -> Result<String> {
        let Source { archive, manifest, .. } = &self.source;
        let node_dirs = manifest.nodes.iter().zip(&self.node_dirs).collect();
        let mut restorer = Restorer::new(archive, node_dirs, is_rootless());
        manifest.volume_groups.iter().try_for_each(|group| restorer.restore(group))?;
        let note = |volume: &String| {
            format!("note: {} lacks its device files and trusted.* attributes, which need root\n", escape(volume))
        };
        Ok(restorer.incomplete.iter().map(note).collect())
    }

    fn restore_images(&self) -> Result<()> {
        images::restore(&self.source.archive, &self.data_dir, &self.node_dirs, self.image_cache_dir.as_deref())
    }
}

fn kubelets(cluster: &Target<'_>, names: &[String]) -> BTreeMap<String, Kubelet> {
    let has_port_flag = cluster.worker_args.iter().any(|arg| arg.as_encoded_bytes().starts_with(b"--kubelet-port="));
    let kubelet = |number| {
        let ips = cluster.bridge.as_ref().map(|bridge| bridge.node_ips(number)).or(cluster.node.node_ips);
        let port = if number == 1 || has_port_flag { cluster.node.port } else { node::server::PORT };
        Kubelet { ips: ips.into_iter().flat_map(Dual::iter).collect(), port }
    };
    names.iter().cloned().zip((1..).map(kubelet)).collect()
}

fn not_new(data_dir: &Path) -> String {
    format!(
        "--from creates a new cluster, and {} is not empty; nothing was changed. Give the clone another --name, or \
         omit --from to start the existing cluster",
        data_dir.display()
    )
}
