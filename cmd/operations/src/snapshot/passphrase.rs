//! The passphrase of encrypted snapshots and of backup repositories.
//!
//! - `cipher`: the format of an encrypted snapshot

mod cipher;

use std::{io::ErrorKind, path::Path};

use input::passphrase::{MIN_BYTES, first_line, to_utf8};
use reporting::{Context, Result, bail, ensure};
use utils::text::size;

pub use self::cipher::Seal;
pub(super) use self::cipher::{Encryptor, MAGIC, Sealed};

/// Far more than a line of text, or a key file of random bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase {
    bytes: Vec<u8>,
    /// A stored snapshot may be encrypted with the file's byte order mark and encoding as part of the passphrase. These
    /// are those forms, tried after `bytes` when decrypting.
    raw_forms: Vec<Vec<u8>>,
}

impl std::fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passphrase")
    }
}

impl Passphrase {
    /// Reads the first line of a file, and refuses a passphrase that is too short to encrypt with.
    pub fn read(file: &Path) -> Result<Passphrase> {
        let content = Self::content(file)?;
        let passphrase = Self::parse(&content);
        // A file in use may reach the length only with its byte order mark, so also accept one whose raw first line is
        // long enough.
        ensure!(
            passphrase.bytes.len().max(first_line(&content).len()) >= MIN_BYTES && !passphrase.bytes.is_empty(),
            "the passphrase in {} is shorter than {MIN_BYTES} bytes: use a longer one",
            file.display()
        );
        Ok(passphrase)
    }

    /// Like [`Self::read`], but accepts any non-empty passphrase: a byte order mark may have counted towards the
    /// minimum length when the snapshot was saved.
    pub fn read_to_decrypt(file: &Path) -> Result<Passphrase> {
        let passphrase = Self::parse(&Self::content(file)?);
        ensure!(!passphrase.bytes.is_empty(), "the passphrase file {} is empty", file.display());
        Ok(passphrase)
    }

    pub fn of_bytes(bytes: &[u8]) -> Passphrase {
        Passphrase { bytes: bytes.to_vec(), raw_forms: Vec::new() }
    }

    /// The part of a server token that encrypts snapshots, which all of its copies share.
    pub fn of_token(token: &str) -> Passphrase {
        Passphrase::of_bytes(apiserver::snapshot_passphrase(token).as_bytes())
    }

    pub(super) fn raw_forms(&self) -> &[Vec<u8>] {
        &self.raw_forms
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// A repository's passphrase must be text, so that restic can use it too.
    pub fn text(&self) -> Result<&str> {
        str::from_utf8(&self.bytes).ok().context("the passphrase is not text: create one with `openssl rand -hex 16`")
    }

    fn content(file: &Path) -> Result<Vec<u8>> {
        match input::read_raw(file, MAX_FILE_BYTES) {
            Err(error) if error.kind() == ErrorKind::FileTooLarge => bail!(
                "the passphrase file {} is larger than {}: name the right file, or a copy of only its first line",
                file.display(),
                size(MAX_FILE_BYTES)
            ),
            content => content.with_context(|| format!("cannot read the passphrase in {}", file.display())),
        }
    }

    pub(super) fn parse(content: &[u8]) -> Passphrase {
        let utf8 = to_utf8(content).unwrap_or_else(|| content.to_vec());
        let bytes = input::passphrase::parse(content);
        // Build the raw forms from the file as it is, and from its first line as Windows tools would save it: UTF-8
        // or UTF-16 with a byte order mark.
        let mut files = vec![content.to_vec()];
        if let Some(line) = std::str::from_utf8(&utf8).ok().and_then(|text| text.lines().next()) {
            let utf16 = |end: &str| -> Vec<u8> {
                format!("\u{feff}{line}{end}").encode_utf16().flat_map(u16::to_le_bytes).collect()
            };
            files.extend([format!("\u{feff}{line}").into_bytes(), utf16("\r\n"), utf16("")]);
        }
        let mut raw_forms = Vec::new();
        for form in files.iter().map(|file| first_line(file).to_vec()) {
            if form != bytes && !raw_forms.contains(&form) {
                raw_forms.push(form);
            }
        }
        Passphrase { bytes, raw_forms }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{
        cipher::tests::{open, seal},
        *,
    };

    fn utf16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn encoding_and_line_ending_are_not_part_of_the_passphrase() {
        for content in
            [b"correct horse\r\n".to_vec(), "\u{feff}correct horse".into(), utf16("\u{feff}correct horse\r\n")]
        {
            assert_eq!(Passphrase::parse(&content).bytes, b"correct horse", "{content:x?}");
        }
        assert_eq!(Passphrase::parse(b"\x80\xff random \xfe\nmore").bytes, b"\x80\xff random \xfe");
    }

    #[test]
    fn utf16_without_a_mark_is_decoded_and_utf32_is_not() {
        let big_endian = Vec::from_iter("correct horse\n".encode_utf16().flat_map(u16::to_be_bytes));
        for content in [utf16("correct horse\r\n"), big_endian] {
            assert_eq!(Passphrase::parse(&content).bytes, b"correct horse", "{content:x?}");
        }
        let utf32 = b"\xff\xfe\0\0a\0\0\0";
        assert_eq!(Passphrase::parse(utf32).bytes, utf32);
    }

    #[test]
    fn snapshot_encrypted_with_a_byte_order_mark_opens_with_either_file() {
        let with_bom = "\u{feff}correct horse\r\n";
        for (file, encrypted_with) in [
            (with_bom.as_bytes().to_vec(), "\u{feff}correct horse".as_bytes().to_vec()),
            (utf16(with_bom), utf16("\u{feff}correct horse\r")),
        ] {
            let sealed = seal(&[Passphrase::of_bytes(&encrypted_with)], b"the cluster");
            for content in [&file[..], b"correct horse\n"] {
                assert_eq!(open(&Passphrase::parse(content), sealed.as_slice()).expect("opened"), b"the cluster");
            }
        }
    }

    #[test]
    fn endless_file_is_refused() {
        let error = Passphrase::read_to_decrypt(Path::new("/dev/zero")).unwrap_err();
        assert!(error.to_string().contains("is larger than"), "{error}");
    }

    #[test]
    fn reads_first_line_and_rejects_short_passphrase() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("passphrase");
        fs::write(&file, " correct horse \nand more\n").expect("written");
        assert_eq!(Passphrase::read(&file).expect("read").bytes, b"correct horse");
        fs::write(&file, "short\n").expect("written");
        assert!(Passphrase::read(&file).is_err_and(|error| error.to_string().contains("shorter than 12")));
    }
}
