//! Disks that are reverted, cloned, or partly missing.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};

use crate::operator::{
    jobs::Job,
    machine::{copy_disk, remove},
    run::{AGENT, DiskImage, Operator, next_server},
    volumes::IDLE,
};

const HIDDEN_PATHS: [&str; 11] = [
    "store",
    "tls",
    "tls/ca.crt",
    "tls/ca.key",
    "tls/encryption.key",
    "tls/service-account.key",
    "tls/settings",
    "tls/trust.json",
    "token",
    "server-token",
    "kubeconfig.yaml",
];

/// Takes a server back to an image of its disk, as a VM snapshot does.
pub fn revert(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let image = disk_image(operator, index)?;
    let server = &mut operator.machines[index];
    server.stop()?;
    server.note("revert the disk");
    copy_disk(&image, &server.data_dir)?;
    if operator.disk_images[&index].server_urls != operator.writer.state().servers {
        // The manual's step, since no broadcast finds a server that was restored after the image was saved.
        operator.configure_join(index, next_server(index))?;
    }
    Ok(())
}

/// Boots an image of a server's disk on the spare host, while that server runs.
pub fn boot_clone(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    copy_disk(&disk_image(operator, index)?, &operator.spare.data_dir)?;
    operator.spare.note(&format!("clone the disk of {}", operator.machines[index].name));
    operator.spare.run_briefly()?;
    ensure!(operator.machines[index].is_running(), "the clone has stopped its original");
    remove(&operator.spare.data_dir)
}

/// Starts a server without each of its files in turn. It must serve the same cluster, or refuse and change nothing.
pub fn hide_files(operator: &mut Operator) -> Result<()> {
    let index = operator.any_server();
    let mut paths = HIDDEN_PATHS;
    operator.rng.shuffle(&mut paths);
    for path in paths {
        start_without(operator, index, path).with_context(|| format!("a start without {path}"))?;
    }
    Ok(())
}

/// Starts the agent without a part of its identity, and then puts that back.
pub fn hide_agent_file(operator: &mut Operator) -> Result<()> {
    let name = operator.any_of(&["agent/identity.json", "agent/secret"]);
    let hidden = operator.cluster.path("hidden");
    let agent = &mut operator.machines[AGENT];
    let path = agent.data_dir.join(name);
    agent.stop()?;
    agent.note(&format!("hide {name}"));
    fs::rename(&path, &hidden)?;
    agent.run_briefly()?;
    Ok(fs::rename(&hidden, &path)?)
}

/// Backs up before and after the idle volume's directory vanishes. A restore must find the volume in the first backup.
pub fn hide_volume(operator: &mut Operator) -> Result<()> {
    operator.complete(Job::Backup)?;
    remove(&operator.volume_dir(IDLE)?)?;
    let backup = operator.begin(Job::Backup)?;
    operator.end(backup)?;
    operator.machines[0].run("backup restore --volumes").map(drop)
}

fn start_without(operator: &mut Operator, index: usize, name: &str) -> Result<()> {
    let hidden = operator.cluster.path("hidden");
    let server = &mut operator.machines[index];
    let path = server.data_dir.join(name);
    if !path.exists() {
        return Ok(());
    }
    server.stop()?;
    server.note(&format!("hide {name}"));
    fs::rename(&path, &hidden)?;
    let before = server.identity();
    server.start()?;
    if operator.becomes_ready(index)? {
        operator.settle()?;
        if path.exists() {
            return remove(&hidden);
        }
    } else {
        operator.machines[index].stop()?;
        let after = operator.machines[index].identity();
        let changed = before.keys().chain(after.keys()).find(|file| before.get(*file) != after.get(*file));
        ensure!(changed.is_none(), "the server refused to start, but changed {changed:?}");
    }
    fs::rename(&hidden, &path).context("put it back")
}

/// Returns an image that lacks acknowledged writes: a new one, or one from an earlier step.
fn disk_image(operator: &mut Operator, index: usize) -> Result<PathBuf> {
    let server = &mut operator.machines[index];
    let image = server.data_dir.with_extension("image");
    if operator.rng.bool() || !image.exists() {
        server.stop()?;
        server.note("save an image of the disk");
        copy_disk(&server.data_dir, &image)?;
        let server_urls = operator.writer.state().servers.clone();
        operator.disk_images.insert(index, DiskImage { settings: operator.settings.clone(), server_urls });
        operator.settle()?;
    }
    operator.settings.meet(&operator.disk_images[&index].settings);
    Ok(image)
}
