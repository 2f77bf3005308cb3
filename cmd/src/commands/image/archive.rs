//! An image archive that can be read once for each node.

use std::{
    fs::File,
    io::{Read, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use ring::digest;

use crate::util::progress::Progress;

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
        let progress = Progress::start("reading the archive", meta.len());
        let (mut hash, mut size, mut buffer) = (digest::Context::new(&digest::SHA256), 0, vec![0; CHUNK_BYTES]);
        while let count @ 1.. = source.read(&mut buffer)? {
            hash.update(&buffer[..count]);
            if let Some(spool) = &mut spool {
                spool.write_all(&buffer[..count]).context("write a temporary file")?;
            }
            size += count as u64;
            progress.add(count);
        }
        let hex: Vec<String> = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        Ok(Archive { file: spool.unwrap_or(source), digest: format!("sha256:{}", hex.concat()), size })
    }

    /// A path that opens the archive at its start.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}
