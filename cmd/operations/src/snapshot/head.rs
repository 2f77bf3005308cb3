//! The keys and tokens at the beginning of an unencrypted archive, which can be read without its store.

use std::io::{self, Read};

/// Several times what the keys take.
const HEAD_BYTES: u64 = 256 << 10;

pub struct Head(pub Vec<u8>);

impl Head {
    pub fn read(archive: impl Read) -> io::Result<Head> {
        let mut bytes = Vec::new();
        archive.take(HEAD_BYTES).read_to_end(&mut bytes)?;
        Ok(Head(bytes))
    }

    /// Returns `None` if the file is missing or empty, or if this is no archive.
    pub fn file(&self, name: &str) -> Option<Vec<u8>> {
        let mut archive = tar::Archive::new(self.0.as_slice());
        let mut entries = archive.entries().ok()?.raw(true).map_while(Result::ok);
        let mut entry = entries.find(|entry| *entry.path_bytes() == *name.as_bytes())?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content).ok()?;
        (!content.is_empty()).then_some(content)
    }

    pub fn server_token(&self) -> Option<String> {
        Some(String::from_utf8(self.file(super::secret::SERVER_TOKEN)?).ok()?.trim().to_owned())
    }
}
