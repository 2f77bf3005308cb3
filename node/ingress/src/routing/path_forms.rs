//! Other spellings of a request's path. Pure.

use std::iter;

/// Decodes the escapes that cannot change a path's structure. Returns `None` if it has none.
pub fn decoded(path: &str) -> Option<String> {
    let (start, rest) = path.split_once('%')?;
    let mut plain = start.as_bytes().to_vec();
    for chunk in rest.split('%') {
        let is_plain =
            |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"-._~!$&'()*+,=:@".contains(byte);
        match chunk.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) if is_plain(&byte) => plain.extend(iter::once(byte).chain(chunk[2..].bytes())),
            Some(_) => plain.extend("%".bytes().chain(chunk.bytes())),
            // A stray `%` must not form an escape with the decoded bytes after it.
            None => plain.extend("%25".bytes().chain(chunk.bytes())),
        }
    }
    // The result is lossy, so that an invalid byte in one segment does not keep the others from matching.
    (plain != path.as_bytes()).then(|| String::from_utf8_lossy(&plain).into_owned())
}

/// Normalizes a path as many backends do: decodes needless escapes, drops `;` parameters, empty segments and `.`, and
/// treats `\` as `/`. Returns `None` if it contains `..`.
pub fn normalized(path: &str) -> Option<String> {
    let mut chunks = path.split('%');
    let mut plain = chunks.next()?.to_owned();
    for chunk in chunks {
        let character = chunk.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()).map(char::from);
        match character
            .filter(|character| character.is_ascii_alphanumeric() || "-._~/\\!$&'()*+,;=:@".contains(*character))
        {
            Some(character) => plain.extend(iter::once(character).chain(chunk[2..].chars())),
            None => plain.extend(["%", chunk]),
        }
    }
    let mut parts: Vec<&str> = plain.split(['/', '\\']).filter_map(|part| part.split(';').next()).collect();
    let is_empty_segment = |part: &&str| matches!(*part, "" | ".");
    let has_trailing_slash = parts.last().is_some_and(is_empty_segment);
    parts.retain(|part| !is_empty_segment(part));
    let end = if has_trailing_slash && !parts.is_empty() { "/" } else { "" };
    (!parts.contains(&"..")).then(|| format!("/{}{end}", parts.join("/")))
}
