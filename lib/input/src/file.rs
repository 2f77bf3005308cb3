//! Reads files, and selects them by extension.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use crate::{error::Error, text};

/// The extensions of the files that a manifest directory applies.
pub const MANIFEST_EXTENSIONS: &[&str] = &["yaml", "yml", "json"];

/// Far more than a kubeconfig with a thousand clusters. It stops a mistaken path such as `/dev/zero`.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Reads a text file in any encoding that [`decode`](crate::decode) accepts.
pub fn read(path: &Path) -> io::Result<String> {
    read_at_most(path, MAX_FILE_BYTES)
}

/// [`read`] with the caller's size limit.
pub fn read_at_most(path: &Path, max_bytes: u64) -> io::Result<String> {
    Ok(text::decode(&read_raw(path, max_bytes)?).map_err(invalid_data)?.into_owned())
}

/// Reads a file through [`to_utf8`](crate::to_utf8). For PEM files, whose comments may be in any encoding.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = text::to_utf8(&read_raw(path, MAX_FILE_BYTES)?).map_err(invalid_data)?.into_owned();
    text::refuse_nul(&bytes).map_err(invalid_data)?;
    Ok(bytes)
}

/// Whether the file has one of these extensions, in upper or lower case.
pub fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|known| found.eq_ignore_ascii_case(known)))
}

/// The files that the previous scan of a directory skipped, so that each is logged once.
#[derive(Debug, Default)]
pub struct SkippedFiles(BTreeSet<PathBuf>);

impl SkippedFiles {
    /// Records the files that a scan skipped. Returns those that the previous scan did not.
    pub fn update(&mut self, skipped: BTreeSet<PathBuf>) -> Vec<PathBuf> {
        let new = skipped.difference(&self.0).cloned().collect();
        self.0 = skipped;
        new
    }
}

/// Reads a file as it is, unless it is larger than `max_bytes`.
pub fn read_raw(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let too_large =
        || io::Error::new(io::ErrorKind::FileTooLarge, format!("the file is larger than {max_bytes} bytes"));
    let file = File::open(path)?;
    if file.metadata()?.len() > max_bytes {
        return Err(too_large());
    }
    // Pipes and devices report no length, so limit the read as well.
    let mut bytes = Vec::new();
    file.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes { Err(too_large()) } else { Ok(bytes) }
}

pub(crate) fn invalid_data(error: Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stops_reading_at_the_limit() {
        let error = read_at_most(Path::new("/dev/zero"), 1024).unwrap_err();
        assert_eq!(error.to_string(), "the file is larger than 1024 bytes");
    }

    #[test]
    fn extensions_match_in_any_case() {
        for (name, matches) in
            [("a.YAML", true), ("a.Yml", true), ("a.json", true), ("a.yaml~", false), ("yaml", false)]
        {
            assert_eq!(has_extension(Path::new(name), MANIFEST_EXTENSIONS), matches, "{name}");
        }
    }

    #[test]
    fn reports_a_skipped_file_once() {
        let mut skipped = SkippedFiles::default();
        let mut scan = |names: &[&str]| skipped.update(names.iter().map(PathBuf::from).collect());
        assert_eq!(scan(&["a"]), [Path::new("a")]);
        assert_eq!(scan(&["a", "b"]), [Path::new("b")]);
        assert!(scan(&["a", "b"]).is_empty());
    }
}
