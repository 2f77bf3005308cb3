//! Saves, lists and restores cluster snapshots, and runs a server's snapshot schedule.
//!
//! - `secret`, `download`: what a server and a command encrypt with; `opener`: what decrypts
//! - `etcd`: encrypts what the etcd API sends
//! - `reseal`: encrypts the files that are in clear, or have a former token
//!
//! Invariants: nothing is written without a [`Seal`]. An archive is never in memory. Only a restore loads the store in
//! it, once.

pub mod directory;
pub mod download;
mod draft;
pub mod etcd;
mod head;
mod opener;
pub mod passphrase;
pub mod reseal;
pub mod restore;
mod retention;
pub mod s3;
pub mod schedule;
pub mod secret;
pub mod status;
pub mod store_version;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
};

use apiserver::Snapshot;
use machine::paths;
use reporting::{Context, Result};
use store::SnapshotSummary;

use self::{
    draft::Draft,
    passphrase::{Encryptor, Passphrase, Sealed},
};
pub use self::{
    opener::Opener,
    passphrase::Seal,
    schedule::{Schedule, newest_scheduled, run_schedule, scheduled_files},
    secret::{KEEP_NEW_TOKEN, Secret, keep_token_notice},
};

pub const EXTENSION: &str = "snapshot";
/// The time in the names of scheduled snapshots.
pub const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Follows the advice to start a restored server.
pub const SERVICE_HINT: &str =
    "to run it as a service:  systemctl start minik8s, or on a new machine `minik8s install server` with those flags";
/// The old servers look for a restored one only at the addresses of their members.
pub const NEW_ADDRESS_HINT: &str = "if this server replaces the cluster at a new address, run `minik8s server reset \
    --join URL` on each old server before it starts: otherwise they can form a second, writable cluster";

const BUFFER_BYTES: usize = 64 << 10;
/// Unless `TMPDIR` is set. `/tmp` is often in memory.
const SPOOL_DIR: &str = "/var/tmp";

/// Saves the archive that `write` produces. The file appears only once it has been read back. Also returns its size in
/// bytes.
pub fn save(
    file: &Path,
    seal: &Seal,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(SnapshotSummary, u64)> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let saved = Draft::write(dir, seal, write).and_then(|draft| draft.publish(file));
    saved.with_context(|| format!("write {}", file.display()))
}

/// Writes an archive to a pipe, but only once all of it is verified. Also returns the number of bytes written.
pub fn send(mut archive: impl Read, mut out: impl Write, seal: &Seal) -> Result<(SnapshotSummary, u64)> {
    let dir = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map_or_else(|| SPOOL_DIR.into(), PathBuf::from);
    let mut draft = Draft::write(&dir, seal, |spool| io::copy(&mut archive, spool).map(drop))
        .with_context(|| format!("download the snapshot to {} (TMPDIR selects another directory)", dir.display()))?;
    let bytes = draft.copy_to(&mut out).context("send the snapshot")?;
    Ok((draft.summary, bytes))
}

/// Copies an unencrypted archive, and reads it with `parse` meanwhile. Also returns its size in bytes.
pub fn inspect_copy<T>(from: impl Read, to: impl Write, parse: Parse<T>) -> Result<(T, u64)> {
    let mut tee = Tee { from, to, bytes: 0 };
    let parsed = parse(&mut tee)?;
    io::copy(&mut tee, &mut io::sink())?;
    Ok((parsed, tee.bytes))
}

pub struct Opened<T> {
    pub contents: T,
    /// `None` if an earlier release wrote the file in clear.
    pub secret: Option<Passphrase>,
}

/// Reads a snapshot file with `parse`, such as [`Snapshot::read`].
pub fn read<T>(file: &Path, opener: &Opener, parse: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> Result<Opened<T>> {
    let context = || format!("read {}", file.display());
    decode(File::open(paths::input(file)).with_context(context)?, opener, parse).with_context(context)
}

/// Verifies a snapshot file. Returns its summary and its size in bytes.
pub fn inspect(file: &Path, opener: &Opener) -> Result<(SnapshotSummary, u64)> {
    let summary = read(file, opener, |archive| Snapshot::inspect(archive))?.contents;
    Ok((summary, fs::metadata(file).with_context(|| format!("read {}", file.display()))?.len()))
}

/// Lists a server's scheduled snapshots, and those that preceded its upgrades.
pub fn automatic_files(data_dir: &Path) -> Result<Vec<PathBuf>> {
    Ok([scheduled_files(data_dir)?, store_version::snapshots(data_dir)?, crate::upgrade::snapshot::list(data_dir)?]
        .concat())
}

/// Reads an unencrypted archive.
pub type Parse<T> = fn(&mut dyn Read) -> io::Result<T>;

/// Passes `write` a writer that encrypts.
fn encode<T>(out: impl Write, seal: &Seal, write: impl FnOnce(&mut dyn Write) -> Result<T>) -> Result<T> {
    let mut out = Encryptor::new(seal, out)?;
    let written = write(&mut out)?;
    out.finish()?;
    Ok(written)
}

/// Returns what `parse` makes of an archive, but of an encrypted one only once all of it has proved authentic.
fn decode<T>(
    input: impl Read,
    opener: &Opener,
    parse: impl FnOnce(&mut dyn Read) -> io::Result<T>,
) -> Result<Opened<T>> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
    let mut start = Vec::new();
    (&mut input).take(passphrase::MAGIC.len() as u64).read_to_end(&mut start)?;
    let mut input = start.as_slice().chain(input);
    if start != passphrase::MAGIC {
        return Ok(Opened { contents: parse(&mut input)?, secret: None });
    }
    let sealed = Sealed::new(input)?;
    let (seal, secret) = opener.unlock(&sealed)?;
    Ok(Opened { contents: decrypt(sealed, &seal, parse)?, secret: Some(secret) })
}

/// Like [`decode`], for what has just been written with `seal`.
fn read_back<T>(input: impl Read, seal: &Seal, parse: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> Result<T> {
    decrypt(Sealed::new(input)?, seal, parse)
}

fn decrypt<T>(sealed: Sealed<impl Read>, seal: &Seal, parse: impl FnOnce(&mut dyn Read) -> io::Result<T>) -> Result<T> {
    let mut plain = sealed.open(seal)?;
    let parsed = parse(&mut plain)?;
    plain.finish()?;
    Ok(parsed)
}

struct Tee<R, W> {
    from: R,
    to: W,
    bytes: u64,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.to.write_all(&buffer[..count])?;
        self.bytes += count as u64;
        Ok(count)
    }
}
