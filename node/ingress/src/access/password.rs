//! Verifies the password hashes that `htpasswd` and `openssl passwd` write. Pure.

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

/// The cost of SHA-crypt grows with the square of the length. `htpasswd` has the same limit.
const MAX_PASSWORD_BYTES: usize = 256;
/// These two keep a verification at about a second.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_SHA_CRYPT_ROUNDS: u32 = 1_000_000;
const DES_HASH_LEN: usize = 13;
const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

#[derive(Clone)]
pub enum PasswordHash {
    /// A format of crypt(3).
    Crypt(String),
    Apr1 {
        salt: String,
        checksum: String,
    },
    Sha1 {
        salt: Vec<u8>,
        checksum: Vec<u8>,
    },
    Plain(String),
}

impl PasswordHash {
    /// Returns `None` if the format is unknown or the cost is too high.
    pub fn parse(text: &str) -> Option<PasswordHash> {
        if let Some(password) = text.strip_prefix("{PLAIN}") {
            return Some(PasswordHash::Plain(password.to_owned()));
        }
        if let Some(encoded) = text.strip_prefix("{SHA}").or_else(|| text.strip_prefix("{SSHA}")) {
            let bytes = BASE64_STANDARD.decode(encoded).ok()?;
            let (checksum, salt) = bytes.split_at_checked(SHA1_FOR_LEGACY_USE_ONLY.output_len())?;
            return Some(PasswordHash::Sha1 { salt: salt.into(), checksum: checksum.into() });
        }
        let is_at_most = |number: &str, max: u32| number.parse().is_ok_and(|number: u32| number <= max);
        let is_supported = match text.split('$').collect::<Vec<_>>()[..] {
            ["", "apr1", salt, checksum] if salt.len() <= 8 => {
                return Some(PasswordHash::Apr1 { salt: salt.into(), checksum: checksum.into() });
            }
            ["", "2a" | "2b" | "2y", cost, _] => is_at_most(cost, MAX_BCRYPT_COST),
            ["", "1" | "5" | "6", salt, _] => !salt.starts_with("rounds="),
            ["", "5" | "6", rounds, _, _] => is_at_most(rounds.strip_prefix("rounds=")?, MAX_SHA_CRYPT_ROUNDS),
            [des] => des.len() == DES_HASH_LEN && des.bytes().all(|byte| CRYPT_ALPHABET.contains(&byte)),
            _ => false,
        };
        // pwhash's decoder overflows on a control character.
        (is_supported && text.bytes().all(|byte| byte.is_ascii_graphic())).then(|| PasswordHash::Crypt(text.to_owned()))
    }

    pub fn verify(&self, password: &[u8]) -> bool {
        if password.len() > MAX_PASSWORD_BYTES {
            return false;
        }
        match self {
            PasswordHash::Crypt(hash) => pwhash::unix::crypt(password, hash).is_ok_and(|actual| is_equal(actual, hash)),
            PasswordHash::Apr1 { salt, checksum } => is_equal(apr1(password, salt.as_bytes()), checksum),
            PasswordHash::Sha1 { salt, checksum } => {
                is_equal(digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()), checksum)
            }
            PasswordHash::Plain(expected) => is_equal(password, expected),
        }
    }
}

/// Compares digests, so that the time taken does not reveal a common prefix.
fn is_equal(left: impl AsRef<[u8]>, right: impl AsRef<[u8]>) -> bool {
    digest(&SHA256, left.as_ref()).as_ref() == digest(&SHA256, right.as_ref()).as_ref()
}

/// The default of `htpasswd`. It is MD5-crypt with another prefix, which pwhash does not let a caller choose.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(Md5::digest(&[password, salt, password].concat()).iter().cycle().take(password.len()));
    let length_bits = (0..).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    input.extend(length_bits.map(|rest: usize| if rest & 1 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(&input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let (second, third) = (if round % 3 > 0 { salt } else { &[] }, if round % 7 > 0 { password } else { &[] });
        sum = Md5::digest(&[first, second, third, last].concat());
    }
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let bits = group.iter().fold(0, |bits, index| (bits << 8) | usize::from(sum[*index]));
        (0..=group.len()).map(move |digit| CRYPT_ALPHABET[(bits >> (6 * digit)) & 63])
    };
    groups.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes of the password `secret`.
    pub const HASHES: [&str; 8] = [
        "$apr1$ab$jiiV6N7hIIuIoJbc1hxOE/",
        "$1$ab$dslkcXxVH.x8LwW1W/oAB/",
        "$5$ab$uBQPK5nh89waaCXDSRwBxzVzl.pS5fPkZnKN7HXbvj6",
        "$6$ab$2lDVylRMp48hlYZZFOCx/xnhJEsGPynJ17rt2um9Gb8wX6ygI4uDxg3Bg43pp/Hv397hwWfT8mciHws9eE4sR/",
        "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
        "abNANd1rDfiNc",
        "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
        "{PLAIN}secret",
    ];

    #[test]
    fn verifies_common_formats() {
        for text in HASHES {
            let hash = PasswordHash::parse(text).expect(text);
            assert_eq!(
                ["secret", "Secret", ""].map(|password| hash.verify(password.as_bytes())),
                [true, false, false],
                "{text}"
            );
        }
    }

    #[test]
    fn rejects_unknown_and_costly_hashes() {
        for text in
            ["", "secret", "$2y$31$a", "$6$rounds=999999999$a$b", "$6$rounds=999999999$a", "_zzzzabcdefgh", "$1$\t$a"]
        {
            assert!(PasswordHash::parse(text).is_none(), "{text}");
        }
    }
}
