//! Pushes the tenant's images, which are made of the parts of the cluster's images.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use e2e::{Cluster, host::Host};
use serde_json::Value;

use crate::{
    api::{items, text},
    manual::NAMESPACE,
};

/// Pushes a copy of `image` whose last layer has another page, and the two images that pair the configuration of one
/// with the layers of the other. Returns their names, the copy first.
pub fn push_variants(cluster: &Cluster, image: &str) -> Result<Vec<String>> {
    let host = cluster.registry.host();
    let base = image.replace(['/', ':'], "-");
    let dir = cluster.path(&base);
    let copy = |from: &str, to: &str| {
        host.sh(&format!("skopeo --insecure-policy copy -q --src-tls-verify=false --dest-tls-verify=false {from} {to}"))
    };
    copy(&format!("docker://127.0.0.1:5000/{image}"), &format!("dir:{}", dir.display()))?;
    let original: Value = serde_json::from_slice(&fs::read(dir.join("manifest.json"))?)?;
    let last = items(&original["layers"]).len().checked_sub(1).context("the image has no layer")?;
    let mut own = original.clone();

    let layer = blob_name(&original["layers"][last]);
    let diff_id = host.sh(&format!(
        "set -e; cd {}; mkdir www; echo {NAMESPACE} >www/index.html; gzip -dc {layer} >layer.tar
         tar -rf layer.tar ./www/index.html; gzip -1 -c layer.tar >blob; sha256sum layer.tar | cut -d' ' -f1",
        dir.display()
    ))?;
    store_blob(host, &dir, &mut own["layers"][last])?;
    let mut config: Value = serde_json::from_slice(&fs::read(dir.join(blob_name(&original["config"])))?)?;
    config["rootfs"]["diff_ids"][last] = format!("sha256:{}", diff_id.trim()).into();
    fs::write(dir.join("blob"), config.to_string())?;
    store_blob(host, &dir, &mut own["config"])?;

    let mut names = Vec::new();
    for (tag, config, layers) in [("own", &own, &own), ("own-layers", &original, &own), ("own-config", &own, &original)]
    {
        let mut manifest = layers.clone();
        manifest["config"] = config["config"].clone();
        fs::write(dir.join("manifest.json"), manifest.to_string())?;
        let name = format!("{NAMESPACE}/{base}:{tag}");
        copy(&format!("dir:{}", dir.display()), &format!("docker://127.0.0.1:5000/{name}"))?;
        names.push(name);
    }
    Ok(names)
}

fn blob_name(descriptor: &Value) -> &str {
    text(&descriptor["digest"]).trim_start_matches("sha256:")
}

/// Renames the file `blob` to its digest, and points the descriptor at it.
fn store_blob(host: &Host, dir: &Path, descriptor: &mut Value) -> Result<()> {
    let file = dir.join("blob");
    let digest = host.sh(&format!("sha256sum {} | cut -d' ' -f1", file.display()))?;
    descriptor["digest"] = format!("sha256:{}", digest.trim()).into();
    descriptor["size"] = fs::metadata(&file)?.len().into();
    Ok(fs::rename(file, dir.join(digest.trim()))?)
}
