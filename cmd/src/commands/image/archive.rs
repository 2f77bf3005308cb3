//! An image archive that can be read once for each node.

use std::{
    fs::File,
    io::{Read, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use ring::digest;

use crate::cli::terminal::terminal;

pub const CHUNK_BYTES: usize = 256 << 10;

pub struct Archive {
    file: File,
    pub digest: String,
    pub size: u64,
}

impl Archive {
    /// Computes a file's digest. A pipe is copied to a temporary file, if possible in `spool_dir`, since `/tmp` is
    /// often in memory.
    pub fn read(path: &Path, spool_dir: &Path) -> Result<Archive> {
        let mut source = File::open(path)?;
        let meta = source.metadata()?;
        let spool = (!meta.is_file()).then(|| tempfile::tempfile_in(spool_dir).or_else(|_| tempfile::tempfile()));
        let mut spool = spool.transpose().context("create a temporary file")?;
        let progress = terminal().progress("reading the archive", meta.len());
        let (mut hash, mut size, mut buffer) = (digest::Context::new(&digest::SHA256), 0, vec![0; CHUNK_BYTES]);
        while let count @ 1.. = source.read(&mut buffer)? {
            hash.update(&buffer[..count]);
            if let Some(spool) = &mut spool {
                spool.write_all(&buffer[..count]).context("write a temporary file")?;
            }
            size += count as u64;
            progress.add(count);
        }
        let digest = format!("sha256:{}", hex::encode(hash.finish()));
        Ok(Archive { file: spool.unwrap_or(source), digest, size })
    }

    /// A path that opens the archive at its start.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}
