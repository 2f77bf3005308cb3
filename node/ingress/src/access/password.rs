//! Verifies the password hashes that `htpasswd` and `openssl passwd` write. Pure.

mod des_crypt;

use base64::{Engine, prelude::BASE64_STANDARD};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use sha_crypt::{Params, sha256_crypt, sha512_crypt};

/// The cost of SHA-crypt grows with the square of the length. `htpasswd` has the same limit.
const MAX_PASSWORD_BYTES: usize = 256;
/// These two keep a verification at about a second.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_SHA_CRYPT_ROUNDS: u32 = 1_000_000;
/// Those of a hash that names none.
const DEFAULT_SHA_CRYPT_ROUNDS: u32 = 5000;
const MAX_MD5_SALT_BYTES: usize = 8;
const DES_HASH_LEN: usize = 13;
const CRYPT_ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

#[derive(Clone)]
pub enum PasswordHash {
    Bcrypt(String),
    /// `$1$` and `$apr1$`, which differ only in the identifier that is hashed with the password.
    Md5Crypt {
        id: String,
        salt: String,
        checksum: String,
    },
    ShaCrypt {
        variant: ShaVariant,
        rounds: u32,
        salt: String,
        checksum: String,
    },
    DesCrypt([u8; DES_HASH_LEN]),
    Sha1 {
        salt: Vec<u8>,
        checksum: Vec<u8>,
    },
    Plain(String),
}

#[derive(Clone, Copy)]
pub enum ShaVariant {
    Sha256,
    Sha512,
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
        let at_most = |number: &str, max: u32| number.parse().ok().filter(|number: &u32| *number <= max);
        let sha_crypt = |id: &str, rounds: u32, salt: &str, checksum: &str| {
            let variant = if id == "5" { ShaVariant::Sha256 } else { ShaVariant::Sha512 };
            PasswordHash::ShaCrypt { variant, rounds, salt: salt.into(), checksum: checksum.into() }
        };
        let md5_crypt = |id: &str, salt: &str, checksum: &str| PasswordHash::Md5Crypt {
            id: id.into(),
            salt: salt.into(),
            checksum: checksum.into(),
        };
        match text.split('$').collect::<Vec<_>>()[..] {
            ["", "apr1", salt, checksum] if salt.len() <= MAX_MD5_SALT_BYTES => Some(md5_crypt("apr1", salt, checksum)),
            // crypt(3) writes only printable characters.
            _ if !text.bytes().all(|byte| byte.is_ascii_graphic()) => None,
            ["", "2a" | "2b" | "2y", cost, _] => {
                at_most(cost, MAX_BCRYPT_COST).map(|_| PasswordHash::Bcrypt(text.to_owned()))
            }
            ["", _, salt, _] if salt.starts_with("rounds=") => None,
            ["", "1", salt, checksum] => Some(md5_crypt("1", salt, checksum)),
            ["", id @ ("5" | "6"), salt, checksum] => Some(sha_crypt(id, DEFAULT_SHA_CRYPT_ROUNDS, salt, checksum)),
            ["", id @ ("5" | "6"), rounds, salt, checksum] => {
                let rounds = at_most(rounds.strip_prefix("rounds=")?, MAX_SHA_CRYPT_ROUNDS)?;
                Some(sha_crypt(id, rounds, salt, checksum))
            }
            [des] if des.bytes().all(|byte| CRYPT_ALPHABET.contains(&byte)) => {
                des.as_bytes().try_into().ok().map(PasswordHash::DesCrypt)
            }
            _ => None,
        }
    }

    pub fn verify(&self, password: &[u8]) -> bool {
        if password.len() > MAX_PASSWORD_BYTES {
            return false;
        }
        match self {
            PasswordHash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            PasswordHash::Md5Crypt { id, salt, checksum } => {
                is_equal(md5_checksum(id, password, salt.as_bytes()), checksum)
            }
            PasswordHash::ShaCrypt { variant, rounds, salt, checksum } => Params::new(*rounds)
                .is_ok_and(|params| is_equal(sha_checksum(*variant, password, salt.as_bytes(), params), checksum)),
            PasswordHash::DesCrypt(hash) => is_equal(des_crypt::hash(password, [hash[0], hash[1]]), hash),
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

/// MD5-crypt, the default of `htpasswd`. No maintained crate has it.
fn md5_checksum(id: &str, password: &[u8], salt: &[u8]) -> Vec<u8> {
    let mut input = [password, b"$", id.as_bytes(), b"$", salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let length_bits = (0..).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    input.extend(length_bits.map(|rest: usize| if rest & 1 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(&input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let (second, third) = (if round % 3 > 0 { salt } else { &[] }, if round % 7 > 0 { password } else { &[] });
        sum = Md5::digest([first, second, third, last].concat());
    }
    let groups: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    groups.into_iter().flat_map(|group| encode(&sum[..], group)).collect()
}

/// Encodes the digest here, because `sha_crypt` needs three more crates for that.
fn sha_checksum(variant: ShaVariant, password: &[u8], salt: &[u8], params: Params) -> Vec<u8> {
    let (sum, rest): (Vec<u8>, &[usize]) = match variant {
        ShaVariant::Sha256 => (sha256_crypt(password, salt, params).to_vec(), &[31, 30]),
        ShaVariant::Sha512 => (sha512_crypt(password, salt, params).to_vec(), &[63]),
    };
    // Each group has one byte from each third of the digest, in an order that rotates.
    let third = sum.len() / 3;
    let mut checksum = Vec::new();
    for index in 0..third {
        let mut group = [index, index + third, index + 2 * third];
        match variant {
            ShaVariant::Sha256 => group.rotate_right(index % 3),
            ShaVariant::Sha512 => group.rotate_left(index % 3),
        }
        checksum.extend(encode(&sum, &group));
    }
    checksum.extend(encode(&sum, rest));
    checksum
}

/// Encodes up to three bytes of a digest, given by their positions, with the lowest bits first.
fn encode(sum: &[u8], group: &[usize]) -> Vec<u8> {
    let bits = group.iter().fold(0, |bits, index| (bits << 8) | usize::from(sum[*index]));
    (0..=group.len()).map(|digit| CRYPT_ALPHABET[(bits >> (6 * digit)) & 63]).collect()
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

    /// The hashes are libxcrypt's.
    #[test]
    fn verifies_rare_salts_and_passwords() {
        for (password, text) in [
            ("secret", "$5$$o1w7HPzHt8gHmL5zUzDkRqt6Az.BjDfkvuDNNLWnXx5"),
            ("secret", "$1$$ysVNzQc4CTMkp5daOdZ.3/"),
            ("secret", "$5$rounds=1000$0123456789abcdef$oUHx2xFtuyubiiCcMGG7UUd1yBfHmGWG5hHZIbG9Fn8"),
            ("secret", "$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"),
            ("secret", "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"),
            ("longer than eight", "zZb64kacvY9KA"),
            ("", "./Una9Fi.seRo"),
            ("pä55", "9APcWcNCT7jjY"),
        ] {
            let hash = PasswordHash::parse(text).expect(text);
            assert!(hash.verify(password.as_bytes()) && !hash.verify(b"wrong"), "{text}");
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
