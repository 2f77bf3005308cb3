//! Fuzzes query strings and percent-encoding.

use fuzz::Target;

use super::{Query, decode, encode};

#[test]
fn fuzzed_queries_round_trip() {
    let corpus = || ["command=sh&command=-c&watch=1&limit=&x", "a%2Fb+c=%zz%e2%82%ac&=%ff%"].map(Vec::from).into();
    fuzz::run(&[Target { name: "queries", corpus, read }]);
}

fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert_eq!(decode(&encode(&text)), text);
    let query = Query::parse(Some(&text));
    let pairs: Vec<String> =
        query.0.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value))).collect();
    assert_eq!(Query::parse(Some(&pairs.join("&"))), query);
}
