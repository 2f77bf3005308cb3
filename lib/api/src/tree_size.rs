//! Estimates the memory of a parsed [`serde_json::Value`], which can be a hundred times its text.

/// A map that is not empty allocates a B-tree node with room for eleven entries.
pub const MAP_BYTES: usize = 640;
/// A list that is not empty allocates room for four values.
pub const LIST_BYTES: usize = 128;
/// A value of 32 bytes, and the spare capacity of its list or map.
pub const VALUE_BYTES: usize = 64;
/// No valid JSON grows more than nested maps with empty keys, which take five bytes each.
pub const MAX_BYTES_PER_JSON_BYTE: usize = MAP_BYTES / 5 + 1;

/// Returns about how many bytes the text takes once it is parsed. It need not be valid.
pub fn of_json(text: &[u8]) -> usize {
    let mut total = text.len();
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match (byte, bytes.as_slice().first()) {
            (b'{', Some(b'}')) | (b'[', Some(b']')) => {}
            (b'{', _) => total += MAP_BYTES,
            (b'[', _) => total += LIST_BYTES,
            (b',', _) => total += VALUE_BYTES,
            (b'"', _) => {
                while let Some(b'\\') = bytes.find(|byte| matches!(byte, b'"' | b'\\')) {
                    bytes.next();
                }
            }
            _ => {}
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_structure_outside_strings() {
        for (text, expected) in [
            (r#"{"a":[1,2],"b":{}}"#, MAP_BYTES + LIST_BYTES + 2 * VALUE_BYTES),
            (r#""{[,\"{,""#, 0),
            (r#"["\\",{"a":[]}]"#, LIST_BYTES + VALUE_BYTES + MAP_BYTES),
            (r#""unclosed\"#, 0),
        ] {
            assert_eq!(of_json(text.as_bytes()), text.len() + expected, "{text}");
        }
    }
}
