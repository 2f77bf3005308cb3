//! Release directories, signed by minisign with throwaway keys.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use e2e::host::{binary, stdout_of};
use serde_json::Value;

pub const BINARY: &str = if cfg!(target_arch = "aarch64") { "minik8s-linux-arm64" } else { "minik8s-linux-amd64" };
/// The directory with a copy of the binary that the cluster starts with.
pub const OLD: &str = "old";
/// The release of the binary under test, with bytes appended so that it differs from [`OLD`].
pub const NEW: &str = "new";
/// The name of the key that the machines trust.
pub const KEY: &str = "publisher";

pub struct Releases {
    dir: PathBuf,
    version: String,
    manifest: Value,
}

impl Releases {
    /// Writes [`KEY`], [`OLD`] and [`NEW`] to a directory.
    pub fn create(dir: &Path, old: &Path) -> Result<Releases> {
        let new = binary()?;
        let text = stdout_of(Command::new(&new).arg("version").output()?, "minik8s version")?;
        let after = |label: &str| {
            let value = text.split_once(label).and_then(|(_, rest)| rest.split([' ', '+', ')', '\n']).next());
            value.with_context(|| format!("no {label:?} in {text:?}"))
        };
        let manifest = packaged_manifest(after("commit ")?)?;
        let releases = Releases { dir: dir.to_owned(), version: after("minik8s ")?.to_owned(), manifest };
        releases.generate_key(KEY)?;
        for (release, source) in [(OLD, old), (NEW, &new)] {
            // Each machine downloads and hashes the binary, and a third of a debug build is symbols.
            releases.sh(&format!("mkdir {release}; strip -o {release}/{BINARY} {}", source.display()))?;
        }
        releases.sh(&format!("echo appended >>{NEW}/{BINARY}"))?;
        releases.publish(NEW, &releases.version)?;
        Ok(releases)
    }

    /// Writes `NAME.key` and `NAME.pub`.
    pub fn generate_key(&self, name: &str) -> Result<()> {
        self.sh(&format!("minisign -G -W -s {name}.key -p {name}.pub"))
    }

    pub fn copy(&self, from: &str, to: &str) -> Result<()> {
        self.sh(&format!("cp -r {from} {to}"))
    }

    pub fn publish_script(&self, release: &str, script: &str) -> Result<()> {
        fs::create_dir(self.dir.join(release))?;
        fs::write(self.dir.join(release).join(BINARY), format!("#!/bin/sh\n{script}\n"))?;
        self.publish(release, &self.version)
    }

    /// Adds the manifest, the checksums and their signature to a directory with a binary.
    pub fn publish(&self, release: &str, version: &str) -> Result<()> {
        let mut manifest = self.manifest.clone();
        manifest["version"] = version.into();
        fs::write(self.dir.join(release).join("release.json"), manifest.to_string())?;
        self.sh(&format!("cd {release}; sha256sum {BINARY} release.json >SHA256SUMS"))?;
        self.sign(release, KEY)
    }

    /// Also adds the public key, as `make dist` does. Nothing may trust that copy.
    pub fn sign(&self, release: &str, key: &str) -> Result<()> {
        self.sh(&format!("minisign -S -s {key}.key -m {release}/SHA256SUMS; cp {key}.pub {release}/minisign.pub"))
    }

    fn sh(&self, script: &str) -> Result<()> {
        stdout_of(Command::new("sh").args(["-ec", script]).current_dir(&self.dir).output()?, script).map(drop)
    }
}

/// Returns the `release.json` that `make dist` writes.
fn packaged_manifest(commit: &str) -> Result<Value> {
    let dir = tempfile::tempdir()?;
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../cmd/packaging/manifest.sh"));
    script.arg(dir.path()).env("MINIK8S_COMMIT", commit).env("SOURCE_DATE_EPOCH", "0");
    stdout_of(script.output()?, "manifest.sh")?;
    Ok(serde_json::from_slice(&fs::read(dir.path().join("release.json"))?)?)
}
