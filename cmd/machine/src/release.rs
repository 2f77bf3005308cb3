//! A signed release: verifies its files against the keys that this machine trusts, and checks the version skew.
//!
//! The signature covers `SHA256SUMS`, which covers `release.json` and the binaries.

mod keys;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use api::cluster_api::upgrade::SignedRelease;
use reporting::{Context, Result, ensure};
use ring::digest::{self, SHA256, SHA256_OUTPUT_LEN};
use semver::Version;
use serde::Deserialize;

pub use self::keys::{Keys, publisher_key};

pub const CHECKSUMS_FILE: &str = "SHA256SUMS";
pub const SIGNATURE_FILE: &str = "SHA256SUMS.minisig";
pub const MANIFEST_FILE: &str = "release.json";
/// This build's architecture, as in the names of a release's files.
pub const ARCH: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "amd64",
    b"aarch64" => "arm64",
    _ => std::env::consts::ARCH,
};

/// Invariant: only [`Keys::verify`] creates one.
#[derive(Clone, Debug)]
pub struct Release {
    pub manifest: Manifest,
    /// The key that has signed it.
    pub key_id: String,
    /// By file name.
    digests: BTreeMap<String, String>,
}

/// `release.json`. Later releases may add keys.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub name: String,
    pub version: String,
    pub commit: String,
    pub kubernetes: String,
    pub data_format: u32,
    /// The oldest version that `minik8s upgrade` may replace with this one.
    pub upgrades_from: String,
}

impl Release {
    /// In the form that machines report, such as `0.2.0+1a2b3c4d5e6f`.
    pub fn version(&self) -> String {
        format!("{}+{}", self.manifest.version, self.manifest.commit)
    }

    pub fn binary_digest(&self, architecture: &str) -> Result<&str> {
        let name = binary_name(architecture);
        self.digests.get(&name).map(String::as_str).with_context(|| format!("the release has no {name}"))
    }

    /// Checks that this release may replace the given build. A downgrade is refused, because old releases stay validly
    /// signed with all their known vulnerabilities.
    pub fn check_skew(&self, version: &str, kubernetes: &str, data_format: u32) -> Result<()> {
        let manifest = &self.manifest;
        let running = parse_version(version)?;
        let target = parse_version(&manifest.version)?;
        let oldest = parse_version(&manifest.upgrades_from)?;
        ensure!(
            target >= running,
            "{target} is older than the running {running}: use `minik8s upgrade --rollback`, or downgrade by hand"
        );
        ensure!(running >= oldest, "{target} cannot replace {running}: upgrade to {oldest} first");
        let from = parse_version(kubernetes)?;
        let to = parse_version(&manifest.kubernetes)?;
        ensure!(
            to.major == from.major && matches!(to.minor.checked_sub(from.minor), Some(0 | 1)),
            "Kubernetes v{to} cannot follow v{from}: upgrade by one minor version at a time"
        );
        ensure!(
            manifest.data_format == data_format,
            "{target} changes the data format from {data_format} to {}: upgrade by hand, as its release notes say",
            manifest.data_format
        );
        Ok(())
    }

    /// Parses files whose signature has been verified.
    fn parse(signed: &SignedRelease, key_id: &str) -> Result<Release> {
        let digests = parse_checksums(&signed.checksums)?;
        let listed =
            digests.get(MANIFEST_FILE).with_context(|| format!("{CHECKSUMS_FILE} lists no {MANIFEST_FILE}"))?;
        let actual = hex::encode(digest::digest(&SHA256, signed.manifest.as_bytes()));
        ensure!(actual == *listed, "{MANIFEST_FILE} does not match its checksum: download it again");
        let manifest: Manifest =
            serde_json::from_str(&signed.manifest).with_context(|| format!("{MANIFEST_FILE} is invalid"))?;
        // A publisher may sign other products with the same key.
        ensure!(manifest.name == "minik8s", "{MANIFEST_FILE} describes {:?}, not minik8s", manifest.name);
        Ok(Release { manifest, key_id: key_id.to_owned(), digests })
    }
}

pub fn binary_name(architecture: &str) -> String {
    format!("minik8s-linux-{architecture}")
}

/// Returns the digest in hexadecimal. Blocks.
pub fn sha256_file(path: &Path) -> io::Result<String> {
    let mut reader = BufReader::new(File::open(path)?);
    let mut context = digest::Context::new(&SHA256);
    while !reader.fill_buf()?.is_empty() {
        context.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    Ok(hex::encode(context.finish()))
}

/// Parses the output of `sha256sum`, in text or binary mode.
fn parse_checksums(text: &str) -> Result<BTreeMap<String, String>> {
    let mut digests = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let entry = line.split_once("  ").or_else(|| line.split_once(" *"));
        let entry = entry.filter(|(digest, _)| hex::decode(digest).is_ok_and(|bytes| bytes.len() == SHA256_OUTPUT_LEN));
        let (digest, name) = entry.with_context(|| format!("line {number} of {CHECKSUMS_FILE} is not a checksum"))?;
        let earlier = digests.insert(name.trim_start_matches("./").to_owned(), digest.to_ascii_lowercase());
        ensure!(earlier.is_none(), "{CHECKSUMS_FILE} lists {name:?} twice");
    }
    Ok(digests)
}

/// Drops the commit, which has no order.
fn parse_version(text: &str) -> Result<Version> {
    let number = text.split_once('+').map_or(text, |(number, _)| number);
    Version::parse(number.trim_start_matches('v')).ok().with_context(|| format!("{text:?} is not a version"))
}
