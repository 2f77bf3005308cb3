//! Image garbage collection.

mod max_age;

use std::{
    collections::BTreeSet,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use client::{Cache, Heartbeat};
use host::{
    disk::Disk,
    util::pod_object::{container_statuses, containers, is_terminal},
};
use image::{GcScope, Image, ImageError, ImageStore};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use runtime::Runtime;

use self::max_age::UnusedImages;
use crate::{eviction::EvictionManager, history::PodHistory};

/// How often disk usage is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long the loop may go without a heartbeat. A disk full of images takes minutes to clean.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(1800);

/// When images are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Disk usage above which images are collected. At 100 they never are, not even under disk pressure.
    pub high_threshold_percent: u8,
    /// Disk usage at which collection stops.
    pub low_threshold_percent: u8,
    /// Gives a freshly pulled or imported image time to be used.
    pub min_age: Duration,
    /// An image that is unused for longer is removed, whatever the disk usage and the thresholds.
    pub max_age: Option<Duration>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            high_threshold_percent: 85,
            low_threshold_percent: 80,
            min_age: Duration::from_secs(120),
            max_age: None,
        }
    }
}

impl Policy {
    /// As in the kubelet, all unused images are removed before a pod is evicted.
    fn under_disk_pressure(self) -> Policy {
        match self.high_threshold_percent {
            100 => self,
            _ => Policy { high_threshold_percent: 0, low_threshold_percent: 0, ..self },
        }
    }
}

/// Picks the oldest unused image past the minimum age. `images` pairs each image with its age. Pure.
fn next_victim<'a>(images: &'a [(Image, Duration)], in_use: &BTreeSet<String>, min_age: Duration) -> Option<&'a str> {
    let is_removable = |(image, age): &&(Image, Duration)| !in_use.contains(&image.id) && *age >= min_age;
    images.iter().filter(is_removable).max_by_key(|(_, age)| *age).map(|(image, _)| image.id.as_str())
}

/// Images of these pods, whether or not their containers have been created yet.
fn pod_image_ids<'a>(images: &ImageStore, pods: impl IntoIterator<Item = &'a Pod>) -> BTreeSet<String> {
    let names: BTreeSet<&str> = pods.into_iter().flat_map(image_names).collect();
    // The bare ID of an image without proof does not resolve, but the image may have no other copy.
    names.into_iter().map(|name| images.get(name).map_or_else(|| name.to_owned(), |image| image.id)).collect()
}

/// Returns the names in a pod's spec, and the digests that its containers restart from. No lease outlasts a reboot.
fn image_names(pod: &Pod) -> Vec<&str> {
    let mut names: Vec<&str> = pod.spec.iter().flat_map(containers).filter_map(|it| it.image.as_deref()).collect();
    if !pod.status.as_ref().is_some_and(is_terminal) {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        names.extend(volumes.filter_map(|volume| volume.image.as_ref()?.reference.as_deref()));
        names.extend(container_statuses(pod).filter_map(|status| status.image_id.rsplit('@').next()));
    }
    names
}

/// Returns the images needed by checkpointed pods and preloaded archives, for callers without a pod cache, such as the
/// CLI.
pub fn required_image_ids(images: &ImageStore, data_dir: &Path) -> std::io::Result<BTreeSet<String>> {
    let pods = crate::pod::checkpoint::load_all(&host::paths::Paths::new(data_dir).pods())?;
    let mut required = pod_image_ids(images, pods.iter().filter_map(|(_, pod)| pod.as_ref()));
    required.append(&mut images.preloaded_ids());
    Ok(required)
}

/// Checks disk usage periodically until dropped. Always removes unreferenced content at startup.
pub async fn run(
    runtime: Runtime,
    pods: Arc<Cache<Pod>>,
    policy: Policy,
    eviction: &EvictionManager,
    history: Option<Arc<PodHistory>>,
    heartbeat: Arc<Heartbeat>,
) {
    heartbeat.while_waiting(pods.synced()).await;
    let mut first = true;
    let unused = Arc::new(Mutex::new(UnusedImages::default()));
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = eviction.image_gc_requested() => {}
        }
        let is_disk_low = eviction.is_disk_low();
        let policy = if is_disk_low { policy.under_disk_pressure() } else { policy };
        heartbeat.beat();
        let (runtime, pods) = (runtime.clone(), Arc::clone(&pods));
        let is_startup = std::mem::take(&mut first);
        let unused = Arc::clone(&unused);
        let history = history.clone();
        let work = move || {
            // History gives up its space before images and pods do.
            if let Some(history) = history {
                history.maintain(is_disk_low);
            }
            if is_startup {
                let images = runtime.images();
                // `gc` spares images that have a lease, the record of a container using them. Also spare those that
                // pods name, and those preloaded from archives.
                let mut protected = pod_image_ids(images, pods.list().iter().map(AsRef::as_ref));
                protected.append(&mut images.preloaded_ids());
                images.gc(&protected, GcScope::Unreferenced)?;
            }
            if let Some(cache) = runtime.images().cache().filter(|_| is_disk_low && policy.high_threshold_percent < 100)
            {
                cache.clear_if_on_disk_of(runtime.images().root());
            }
            let protected = || pod_image_ids(runtime.images(), pods.list().iter().map(AsRef::as_ref));
            free_space(runtime.images(), protected, policy)?;
            match policy.max_age {
                Some(max_age) => unused.lock().remove_expired(runtime.images(), protected(), max_age, Instant::now()),
                None => Ok(()),
            }
        };
        if let Ok(Err(error)) = utils::spawn_blocking(work).await {
            // The next tick tries again.
            tracing::warn!(%error, "failed to garbage collect images");
        }
        if is_disk_low {
            eviction.finish_image_gc(tokio::time::Instant::now().into_std());
        }
    }
}

/// If disk usage is above the high threshold, removes images until it is down to the low one. `protected` returns the
/// IDs of the images that pods need.
fn free_space(
    images: &ImageStore,
    protected: impl FnOnce() -> BTreeSet<String>,
    policy: Policy,
) -> Result<(), ImageError> {
    let disk_usage = || Disk::of(images.root()).map_err(ImageError::io("get disk usage of", images.root()));
    if !disk_usage()?.is_above_percent(policy.high_threshold_percent.into()) {
        return Ok(());
    }
    images.remove_shared_blobs();
    let mut protected = protected();
    protected.append(&mut images.preloaded_ids());
    // The layers of failed pulls belong to no image, and can fill the disk even if every image is in use. Untagged
    // images are left to the loop, which knows their age.
    let recorded = images.list()?.into_iter().map(|image| image.id);
    images.gc(&recorded.chain(protected.iter().cloned()).collect(), GcScope::Unreferenced)?;
    // One round per image is enough: every round but the last removes an image or adds one to `protected`.
    for _ in 0..=images.list()?.len() {
        let disk = disk_usage()?;
        if !disk.is_above_percent(policy.low_threshold_percent.into()) {
            break;
        }
        let now = SystemTime::now();
        let all: Vec<(Image, Duration)> =
            images.list()?.into_iter().map(|i| (i.clone(), images.age(&i, now))).collect();
        protected.append(&mut images.in_use()?);
        protected.append(&mut images.imported_ids()?);
        let Some(id) = next_victim(&all, &protected, policy.min_age) else {
            tracing::debug!(?disk, "the disk is nearly full, and every image is in use or imported");
            break;
        };
        match images.remove(id) {
            Ok(_) => {}
            // The image came into use after it was picked: keep it and pick another.
            Err(ImageError::InUse { .. }) => {
                protected.insert(id.to_owned());
                continue;
            }
            Err(error) => return Err(error),
        }
        let freed = images.gc(&protected, GcScope::Unreferenced)?;
        tracing::info!(image = id, bytes = freed.bytes, "removed an unused image, as the disk is nearly full");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_pressure_does_not_turn_collection_on() {
        let off = Policy { high_threshold_percent: 100, ..Policy::default() };
        assert_eq!(off.under_disk_pressure(), off);
    }

    #[test]
    fn removes_oldest_unused_image_first() {
        let image = |id: &str, age: u64| {
            let image = Image {
                id: id.to_owned(),
                digest: String::new(),
                reference: format!("docker.io/library/{id}:1"),
                config: image::ImageConfig::default(),
                layers: Vec::new(),
                size: 1,
                access: image::Access::Public,
            };
            (image, Duration::from_secs(age))
        };
        let images = [image("a", 900), image("b", 600), image("c", 300), image("d", 10)];
        let table: [(&[&str], Option<&str>); 4] =
            [(&[], Some("a")), (&["a"], Some("b")), (&["a", "b"], Some("c")), (&["a", "b", "c"], None)];
        for (in_use, expected) in table {
            let in_use = in_use.iter().map(|id| (*id).to_owned()).collect();
            assert_eq!(next_victim(&images, &in_use, Policy::default().min_age), expected, "{in_use:?}");
        }
        assert_eq!(next_victim(&images, &BTreeSet::new(), Duration::from_secs(901)), None);
    }

    #[test]
    fn protects_unproven_image_that_a_pod_names_by_id() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = ImageStore::open(dir.path(), image::Registries::default()).expect("a store");
        let id = format!("sha256:{}", "1".repeat(64));
        let index = serde_json::json!({"images": [Image { id: id.clone(), ..Image::default() }]});
        std::fs::write(images.root().join("index.json"), index.to_string()).expect("an index");
        let pod = serde_json::json!({"spec": {"containers": [{"name": "c", "image": id}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        assert_eq!(images.get(&id), None);
        images.gc(&pod_image_ids(&images, [&pod]), GcScope::Unreferenced).expect("collected");
        assert_eq!(images.list().expect("a list").len(), 1);
    }

    #[test]
    fn full_disk_spares_imported_images_and_those_that_pods_restart_from() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = ImageStore::open(dir.path(), image::Registries::default()).expect("a store");
        let digest = |number: u8| format!("sha256:{number:064}");
        let records = [
            ("imported:1", 1, 11, Some("Import")),
            ("earlier-docker-save:1", 2, 2, None),
            ("", 3, 13, Some("Pull")),
            ("", 4, 14, Some("Import")),
            ("pulled:1", 5, 15, Some("Pull")),
            ("earlier-oci-archive:1", 6, 16, None),
        ];
        let records = records.map(|(name, id, manifest, origin)| {
            let image =
                Image { id: digest(id), digest: digest(manifest), reference: name.to_owned(), ..Image::default() };
            let mut record = serde_json::json!(image);
            if let Some(origin) = origin {
                record["origin"] = origin.into();
            }
            record
        });
        let index = serde_json::json!({"images": records});
        std::fs::write(images.root().join("index.json"), index.to_string()).expect("an index");
        let pod = serde_json::json!({"status": {"containerStatuses": [{"imageID": format!("moved@{}", digest(13))}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let policy = Policy { min_age: Duration::ZERO, ..Policy::default() }.under_disk_pressure();
        free_space(&images, || pod_image_ids(&images, [&pod]), policy).expect("collected");
        let kept: Vec<String> = images.list().expect("a list").into_iter().map(|image| image.id).collect();
        assert_eq!(kept, [1, 2, 3, 6].map(digest));
    }

    #[test]
    fn collects_layers_of_failed_pulls_without_an_unused_image() {
        let dir = tempfile::tempdir().expect("a directory");
        let images = ImageStore::open(dir.path(), image::Registries::default()).expect("a store");
        let layer = images.root().join("layers/0123");
        std::fs::create_dir(&layer).expect("a layer");
        free_space(&images, BTreeSet::new, Policy::default().under_disk_pressure()).expect("collected");
        assert!(!layer.exists());
    }
}
