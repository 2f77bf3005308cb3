//! The passphrase in a passphrase file.
//!
//! Invariant: the result for a file never changes, because stored snapshots and repositories are encrypted with it.

/// Shorter passphrases can be brute-forced.
pub const MIN_BYTES: usize = 12;

/// Returns the first line that is not blank. If the file is not text, that is of its bytes as they are: random bytes
/// are a valid passphrase.
pub fn parse(content: &[u8]) -> Vec<u8> {
    first_line(to_utf8(content).as_deref().unwrap_or(content).trim_ascii_start()).to_vec()
}

/// Returns `None` if the content cannot be converted.
pub fn to_utf8(content: &[u8]) -> Option<Vec<u8>> {
    let missing_mark: &[u8] = match content {
        // UTF-32, whose mark begins like that of UTF-16.
        [0xff, 0xfe, 0, 0, ..] => return None,
        // Without a mark, UTF-16 shows in the zero bytes of the first two ASCII characters.
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => &[0xff, 0xfe],
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => &[0xfe, 0xff],
        _ => &[],
    };
    let marked = [missing_mark, content].concat();
    let utf8 = crate::to_utf8(&marked).ok()?;
    Some(utf8.into_owned())
}

pub fn first_line(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == b'\n').next().unwrap_or_default().trim_ascii()
}
