//! Atomic writes of the installed files, which can be undone.

use std::{
    fs,
    io::{self, ErrorKind, Read},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use host::paths::is_same_file;
use reporting::{Context, Result};
use utils::AtomicFile;

use crate::{release::sha256_file, updater::process::RUNNING_BINARY};

/// The new content of a file.
pub struct Replacement {
    pub path: String,
    pub mode: u32,
    pub text: String,
    /// `text` without its secrets.
    pub redacted_text: String,
    /// `None` if the file does not exist yet.
    pub old_text: Option<String>,
}

impl Replacement {
    pub fn new(path: &str, mode: u32, text: String) -> Result<Replacement> {
        Ok(Replacement { path: path.to_owned(), mode, redacted_text: text.clone(), text, old_text: read(path)? })
    }

    pub fn is_changed(&self) -> bool {
        self.old_text.as_ref() != Some(&self.text)
    }

    pub fn write(&self) -> Result<()> {
        write(&self.path, self.mode, self.text.as_bytes())
    }

    pub fn restore(&self) -> Result<()> {
        match &self.old_text {
            Some(_) if !self.is_changed() => Ok(()),
            Some(text) => write(&self.path, self.mode, text.as_bytes()),
            None => remove(&self.path),
        }
    }
}

pub fn read(path: &str) -> Result<Option<String>> {
    match input::read(Path::new(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).with_context(|| format!("cannot read {path}")),
    }
}

pub fn write(path: &str, mode: u32, mut content: impl Read) -> Result<()> {
    let dir = Path::new(path).parent().context("the file has no directory")?;
    let mut write = || -> io::Result<()> {
        fs::create_dir_all(dir)?;
        AtomicFile::new(Path::new(path)).unique_temp_in(dir).write_with(|file| {
            io::copy(&mut content, file)?;
            file.set_permissions(fs::Permissions::from_mode(mode))
        })
    };
    write().with_context(|| format!("cannot write {path}"))
}

pub fn copy_own_binary(path: &str) -> Result<()> {
    write(path, 0o755, fs::File::open(RUNNING_BINARY).context("cannot read the minik8s binary")?)
}

/// Whether `path` is an executable copy of this binary.
pub fn is_own_binary(path: &Path) -> bool {
    let own = Path::new(RUNNING_BINARY);
    let compare = || -> io::Result<bool> {
        let metadata = fs::metadata(path)?;
        Ok(metadata.permissions().mode() & 0o100 != 0
            && metadata.len() == fs::metadata(own)?.len()
            && sha256_file(path)? == sha256_file(own)?)
    };
    is_same_file(path, own) || compare().unwrap_or(false)
}

/// Succeeds if the file does not exist.
pub fn remove(path: &str) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {path}")),
    }
}
