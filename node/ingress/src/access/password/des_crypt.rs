//! The traditional crypt(3): DES with a salted expansion, which no maintained crate offers. Pure.
//!
//! The tables are those of FIPS 46-3, which numbers the bits from 1, the highest first.

use super::CRYPT_ALPHABET;

/// How often a block of zeros is encrypted.
const ITERATIONS: usize = 25;

/// Permuted choice 1: selects the two halves of the key.
const PC1: [u8; 56] = [
    57, 49, 41, 33, 25, 17, 9, 1, 58, 50, 42, 34, 26, 18, 10, 2, 59, 51, 43, 35, 27, 19, 11, 3, 60, 52, 44, 36, 63, 55,
    47, 39, 31, 23, 15, 7, 62, 54, 46, 38, 30, 22, 14, 6, 61, 53, 45, 37, 29, 21, 13, 5, 28, 20, 12, 4,
];
/// Permuted choice 2: selects a round's key.
const PC2: [u8; 48] = [
    14, 17, 11, 24, 1, 5, 3, 28, 15, 6, 21, 10, 23, 19, 12, 4, 26, 8, 16, 7, 27, 20, 13, 2, 41, 52, 31, 37, 47, 55, 30,
    40, 51, 45, 33, 48, 44, 49, 39, 56, 34, 53, 46, 42, 50, 36, 29, 32,
];
/// By how many bits each round rotates the halves of the key.
const SHIFTS: [u8; 16] = [1, 1, 2, 2, 2, 2, 2, 2, 1, 2, 2, 2, 2, 2, 2, 1];
/// The expansion of half a block.
const E: [u8; 48] = [
    32, 1, 2, 3, 4, 5, 4, 5, 6, 7, 8, 9, 8, 9, 10, 11, 12, 13, 12, 13, 14, 15, 16, 17, 16, 17, 18, 19, 20, 21, 20, 21,
    22, 23, 24, 25, 24, 25, 26, 27, 28, 29, 28, 29, 30, 31, 32, 1,
];
/// The permutation of the S-boxes' output.
const P: [u8; 32] = [
    16, 7, 20, 21, 29, 12, 28, 17, 1, 15, 23, 26, 5, 18, 31, 10, 2, 8, 24, 14, 32, 27, 3, 9, 19, 13, 30, 6, 22, 11, 4,
    25,
];
/// The inverse of the initial permutation.
const FP: [u8; 64] = [
    40, 8, 48, 16, 56, 24, 64, 32, 39, 7, 47, 15, 55, 23, 63, 31, 38, 6, 46, 14, 54, 22, 62, 30, 37, 5, 45, 13, 53, 21,
    61, 29, 36, 4, 44, 12, 52, 20, 60, 28, 35, 3, 43, 11, 51, 19, 59, 27, 34, 2, 42, 10, 50, 18, 58, 26, 33, 1, 41, 9,
    49, 17, 57, 25,
];
/// The S-boxes. A row has one hex digit for each column.
const S: [[u64; 4]; 8] = [
    [0xe4d1_2fb8_3a6c_5907, 0x0f74_e2d1_a6cb_9538, 0x41e8_d62b_fc97_3a50, 0xfc82_4917_5b3e_a06d],
    [0xf18e_6b34_972d_c05a, 0x3d47_f28e_c01a_69b5, 0x0e7b_a4d1_58c6_932f, 0xd8a1_3f42_b67c_05e9],
    [0xa09e_63f5_1dc7_b428, 0xd709_346a_285e_cbf1, 0xd649_8f30_b12c_5ae7, 0x1ad0_6987_4fe3_b52c],
    [0x7de3_069a_1285_bc4f, 0xd8b5_6f03_472c_1ae9, 0xa690_cb7d_f13e_5284, 0x3f06_a1d8_945b_c72e],
    [0x2c41_7ab6_853f_d0e9, 0xeb2c_47d1_50fa_3986, 0x421b_ad78_f9c5_630e, 0xb8c7_1e2d_6f09_a453],
    [0xc1af_9268_0d34_e75b, 0xaf42_7c95_61de_0b38, 0x9ef5_28c3_704a_1db6, 0x432c_95fa_be17_608d],
    [0x4b2e_f08d_3c97_5a61, 0xd0b7_491a_e35c_2f86, 0x14bd_c37e_af68_0592, 0x6bd8_14a7_950f_e23c],
    [0xd284_6fb1_a93e_50c7, 0x1fd8_a374_c56b_0e92, 0x7b41_9ce2_06ad_f358, 0x21e7_4a8d_fc90_356b],
];

/// Returns the salt and the checksum. Only the low 7 bits of the password's first 8 bytes count.
pub fn hash(password: &[u8], salt: [u8; 2]) -> Vec<u8> {
    let mut key = [0; 8];
    for (slot, byte) in key.iter_mut().zip(password) {
        *slot = byte << 1;
    }
    let round_keys = round_keys(u64::from_be_bytes(key));
    let expansion = salted_expansion(salt);
    // The initial permutation leaves zeros as they are, and undoes the final one between two iterations.
    let mut left: u64 = 0;
    let mut right: u64 = 0;
    for _ in 0..ITERATIONS {
        for round_key in round_keys {
            let mixed = substitute(permute(right, 32, &expansion) ^ round_key);
            (left, right) = (right, left ^ permute(mixed, 32, &P));
        }
        std::mem::swap(&mut left, &mut right);
    }
    // Two more bits fill 11 digits.
    let bits = u128::from(permute((left << 32) | right, 64, &FP)) << 2;
    let digits = (0..11).rev().map(|digit: u32| CRYPT_ALPHABET[((bits >> (6 * digit)) & 63) as usize]);
    salt.into_iter().chain(digits).collect()
}

fn round_keys(key: u64) -> [u64; 16] {
    const HALF: u64 = (1 << 28) - 1;
    let rotate = |half: u64, shift: u8| ((half << shift) | (half >> (28 - shift))) & HALF;
    let mut halves = permute(key, 64, &PC1);
    SHIFTS.map(|shift| {
        halves = (rotate(halves >> 28, shift) << 28) | rotate(halves & HALF, shift);
        permute(halves, 56, &PC2)
    })
}

/// Each of the salt's 12 bits swaps two entries of the expansion.
fn salted_expansion(salt: [u8; 2]) -> [u8; 48] {
    let [low, high] = salt.map(|digit| CRYPT_ALPHABET.iter().position(|it| *it == digit).unwrap_or_default());
    let bits = (high << 6) | low;
    let mut expansion = E;
    for bit in 0..12_usize {
        if (bits >> bit) & 1 == 1 {
            expansion.swap(bit, bit + 24);
        }
    }
    expansion
}

/// Maps 48 bits to 32. Of the 6 bits for an S-box, the outer two select the row, and the others the column.
fn substitute(input: u64) -> u64 {
    let mut output = 0;
    for (index, rows) in S.iter().enumerate() {
        let bits = (input >> (42 - 6 * index)) & 63;
        let row = ((bits >> 4) & 2) | (bits & 1);
        let column = (bits >> 1) & 15;
        output = (output << 4) | ((rows[row as usize] >> (60 - 4 * column)) & 15);
    }
    output
}

/// Selects bits of an input that has `width` of them.
fn permute(input: u64, width: u8, table: &[u8]) -> u64 {
    table.iter().fold(0, |output, position| (output << 1) | ((input >> (width - position)) & 1))
}
