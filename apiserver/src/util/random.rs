//! Random values from the operating system: ids, name suffixes, secrets. Nothing else in the crate draws randomness.

use ring::rand::{SecureRandom, SystemRandom};

/// # Panics
/// When the operating system has no random source, as nothing here can be safe then.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut buffer = [0; N];
    source().fill(&mut buffer).expect("the operating system's random source works");
    buffer
}

/// For signing, which draws its own randomness.
#[expect(clippy::disallowed_methods, reason = "this is where randomness comes in")]
pub fn source() -> SystemRandom {
    SystemRandom::new()
}

/// A version 4 UUID.
pub fn uid() -> String {
    let mut octets = bytes::<16>();
    // Set the version and variant bits (RFC 9562).
    octets[6] = octets[6] & 0x0f | 0x40;
    octets[8] = octets[8] & 0x3f | 0x80;
    let digits = hex::encode(octets);
    format!("{}-{}-{}-{}-{}", &digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..])
}

pub fn number() -> u64 {
    u64::from_le_bytes(bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uids_have_the_version_4_form() {
        let id = uid();
        assert_eq!(id.len(), 36);
        assert_eq!(id.as_bytes()[14], b'4');
        assert!(b"89ab".contains(&id.as_bytes()[19]), "{id}");
        assert_ne!(id, uid());
    }
}
