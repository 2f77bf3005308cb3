//! Annotates PersistentVolumes for `minik8s backup restore`, which runs while there is no API server. The server does
//! it at its first start, before a node can run a pod.

use std::{collections::BTreeMap, fs, io, path::Path};

use kinds::{catalog::core, status::Status};
use utils::AtomicFile;

use super::update;
use crate::{app::App, error::Error};

/// Holds [`VolumeAnnotations`] until they are applied.
const FILE: &str = "restored-volumes";

/// Annotations, by the name of their PersistentVolume.
pub type VolumeAnnotations = BTreeMap<String, BTreeMap<String, String>>;

pub fn annotate_volumes_at_start(data_dir: &Path, annotations: &VolumeAnnotations) -> io::Result<()> {
    AtomicFile::new(&data_dir.join(FILE)).write(serde_json::to_vec(annotations)?)
}

pub async fn apply(app: &App) -> Result<(), Error> {
    let file = app.cluster.data_dir.join(FILE);
    let failed = |problem: String| Error::Bootstrap { object: file.display().to_string(), problem };
    let content = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        content => content.map_err(|error| failed(error.to_string()))?,
    };
    let volumes: VolumeAnnotations = serde_json::from_slice(&content).map_err(|error| failed(error.to_string()))?;
    for (name, annotations) in &volumes {
        let annotated = annotate(app, name, annotations).await;
        annotated.map_err(|status| failed(format!("persistentvolume {name}: {}", status.message)))?;
    }
    fs::remove_file(&file).map_err(|error| failed(error.to_string()))
}

async fn annotate(app: &App, name: &str, annotations: &BTreeMap<String, String>) -> Result<(), Status> {
    let kind = core("persistentvolumes");
    // A backup can have a volume that is newer than its snapshot.
    let Some(mut volume) = app.storage.find(kind, "", name)? else { return Ok(()) };
    for (key, value) in annotations {
        api::meta::set_annotation(&mut volume, key, value);
    }
    update(app, kind, volume).await
}
