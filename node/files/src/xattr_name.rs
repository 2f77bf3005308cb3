//! Names of extended attributes as text, which the protocol and restic's format require. Pure.
//!
//! A byte that is not UTF-8 becomes one of Unicode's last 128 code points, which are for private use. So does each byte
//! of such a code point. All other names stay as they are.

const ESCAPE_BASE: u32 = 0x10_FF00;
/// The others belong to the machine or to its type of file system, such as `security.selinux` and `btrfs.compression`.
const PORTABLE_XATTRS: [&str; 5] = ["user.", "trusted.", "system.posix_acl_", "security.capability", "security.NTACL"];

pub fn is_portable(name: &str) -> bool {
    PORTABLE_XATTRS.iter().any(|prefix| name.starts_with(prefix))
}

pub fn encode(name: &[u8]) -> String {
    let escape = |byte: u8| char::from_u32(ESCAPE_BASE + u32::from(byte));
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for character in chunk.valid().chars() {
            match escaped_byte(character) {
                Some(_) => text.extend(character.to_string().bytes().filter_map(escape)),
                None => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape));
    }
    text
}

pub fn decode(text: &str) -> Vec<u8> {
    let mut name = Vec::new();
    for character in text.chars() {
        match escaped_byte(character) {
            Some(byte) => name.push(byte),
            None => name.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    name
}

fn escaped_byte(character: char) -> Option<u8> {
    u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok().filter(|byte| !byte.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_survives_and_text_is_unchanged() {
        for name in [b"user.\xff\xc3", "user.\u{10ff80}\u{10ff00}".as_bytes()] {
            assert_eq!(decode(&encode(name)), name);
        }
        assert_eq!(encode(r"user.é%\".as_bytes()), r"user.é%\");
    }
}
