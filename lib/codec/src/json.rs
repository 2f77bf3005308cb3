//! A value as compact JSON: byte for byte what `serde_json` writes.

use serde_json::Value;

/// Appends members of an object, with commas between them and no braces around them.
pub fn members(out: &mut Vec<u8>, members: &mut dyn Iterator<Item = (&String, &Value)>) {
    for (index, (name, member)) in members.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        string(out, name);
        out.push(b':');
        value(out, member);
    }
}

pub fn value(out: &mut Vec<u8>, input: &Value) {
    match input {
        Value::String(text) => string(out, text),
        Value::Object(object) => {
            out.push(b'{');
            members(out, &mut object.iter());
            out.push(b'}');
        }
        Value::Array(items) => {
            out.push(b'[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                value(out, item);
            }
            out.push(b']');
        }
        Value::Null => out.extend_from_slice(b"null"),
        Value::Bool(boolean) => out.extend_from_slice(if *boolean { b"true" } else { b"false" }),
        Value::Number(number) => serde_json::to_writer(out, number).expect("a number can be written"),
    }
}

fn string(out: &mut Vec<u8>, text: &str) {
    if unescaped_len(text.as_bytes()) < text.len() {
        return serde_json::to_writer(out, text).expect("a string can be written");
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Returns the length of the prefix that needs no escaping: no quotes, backslashes or control characters.
///
/// Most strings are too short for `memchr` to pay off, so this tests eight bytes at once: subtracting a larger value
/// from a byte sets its high bit. Borrows only reach later bytes, so the first match is exact.
#[inline]
fn unescaped_len(text: &[u8]) -> usize {
    /// The value 1 in each of the eight bytes.
    const ONES: u64 = u64::MAX / 0xff;
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    let equal = |word: u64, byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let matches = equal(word, b'"') | equal(word, b'\\') | below(word, b' ');
        if matches != 0 {
            return index * 8 + matches.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub fn any_value() -> impl Strategy<Value = Value> {
        const TEXT: &str = r#"[a-c"\\{}\[\],: \n\x01\x7fé😀]{0,20}|[a-z]{0,20}"#;
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            TEXT.prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 40, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Value::from),
                prop::collection::vec((TEXT, inner), 0..5).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn output_matches_serde_json(input in any_value()) {
            let mut out = Vec::new();
            value(&mut out, &input);
            prop_assert_eq!(String::from_utf8(out).unwrap(), input.to_string());
        }
    }
}
