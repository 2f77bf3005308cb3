//! Fuzzes the password hashes in a Secret.

use fuzz::Target;

use super::{PasswordHash, tests::HASHES};

#[test]
fn fuzzed_hashes_accept_no_wrong_password() {
    fuzz::run(&[Target { name: "password hashes", corpus, read }]);
}

fn corpus() -> Vec<Vec<u8>> {
    let others = ["$5$rounds=1000$ab$c", "{SSHA}5en6G6MezRroT3XKqkdPOmY/BfRzYWx0"];
    HASHES.into_iter().chain(others).map(Vec::from).collect()
}

fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let Some(hash) = PasswordHash::parse(&text) else { return };
    // Unoptimized code takes too long for the highest costs that are accepted.
    let is_costly = match text.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", cost, _] => cost.parse().is_ok_and(|cost: u32| cost > 6),
        ["", _, rounds, _, _] => rounds.len() > "rounds=9999".len(),
        _ => false,
    };
    assert!(is_costly || !hash.verify(b"wrong\xff\0"));
}
