//! Measures how much two names differ, to recognize a misspelled one. Pure.

/// Longer than any name in the API. It bounds the work, which is quadratic.
const MAX_BYTES: usize = 253 + 1 + 63;

/// The Levenshtein distance, in bytes.
pub fn edit_distance(a: &str, b: &str) -> usize {
    let longer = a.len().max(b.len());
    if longer > MAX_BYTES {
        return longer;
    }
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, left) in a.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, right) in b.bytes().enumerate() {
            let cost = (diagonal + usize::from(left != right)).min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], cost);
        }
    }
    row[b.len()]
}
