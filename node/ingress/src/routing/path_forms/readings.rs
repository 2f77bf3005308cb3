//! Lists the paths that backends may take one spelling for. Pure.

use std::collections::BTreeSet;

use super::{SUBSTITUTE, decode, without_dot_segments};
use crate::error::ProxyError;

/// Each reading costs a route lookup. A path with `;`, `\`, `%2F` and a double escape has 16.
const MAX_READINGS: usize = 32;

/// The delimiters that a route's own path has. They are plain text to its backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delimiters {
    pub semicolon: bool,
    pub backslash: bool,
    pub percent: bool,
    pub escaped_slash: bool,
}

type Paths = BTreeSet<Vec<u8>>;

impl Delimiters {
    pub fn of(literal: &str) -> Delimiters {
        let has = |byte: u8| decode(literal).any(|it| it.byte == byte);
        Delimiters {
            semicolon: has(b';'),
            backslash: has(b'\\'),
            percent: has(b'%'),
            escaped_slash: decode(literal).any(|it| it.byte == b'/' && it.was_escaped),
        }
    }
}

/// Returns the normal form of each reading. Fails if one of them has `..`.
pub fn readings(path: &str, literal: Delimiters) -> Result<Paths, ProxyError> {
    let mut spellings = Paths::from([path.as_bytes().to_vec()]);
    // URL parsers.
    add(&mut spellings, without_host)?;
    // Servlet containers.
    if !literal.semicolon {
        add(&mut spellings, without_parameters)?;
    }
    let mut paths: Paths = spellings.iter().map(|path| decode(path).map(|it| it.byte).collect()).collect();
    // Routers that split a path before they decode it.
    if !literal.escaped_slash {
        paths.extend(spellings.iter().map(|path| decoded_except_slashes(path)));
    }
    // A backend behind a further proxy that decodes. In C, NUL ends the text.
    if !literal.percent {
        add(&mut paths, |path| decode(path).map(|it| it.byte).take_while(|byte| *byte != 0).collect())?;
    }
    // Windows.
    if !literal.backslash {
        add(&mut paths, |path| replaced(path, b'\\', b'/'))?;
    }
    if !literal.semicolon {
        add(&mut paths, without_parameters)?;
    }
    // Patterns differ in whether `$` matches before a final line feed, and in whether `.` matches one.
    add(&mut paths, |path| path.strip_suffix(b"\n").unwrap_or(path).to_vec())?;
    add(&mut paths, |path| replaced(path, b'\n', SUBSTITUTE as u8))?;
    let normal_form = |path: &Vec<u8>| {
        let has_parent = path.split(|byte| *byte == b'/').any(|segment| segment == b"..");
        without_dot_segments(path, |byte| byte).filter(|_| !has_parent).ok_or(ProxyError::PathTraversal)
    };
    paths.iter().map(normal_form).collect()
}

/// Adds another reading of each path.
fn add(paths: &mut Paths, read: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), ProxyError> {
    let others: Vec<Vec<u8>> = paths.iter().map(|path| read(path)).collect();
    paths.extend(others);
    if paths.len() <= MAX_READINGS { Ok(()) } else { Err(ProxyError::AmbiguousPath) }
}

/// Reads `//a/b` as the host `a` and the path `/b`.
fn without_host(path: &[u8]) -> Vec<u8> {
    let is_slash = |byte: &&u8| matches!(byte, b'/' | b'\\');
    if path.iter().take_while(is_slash).count() < 2 {
        return path.to_vec();
    }
    let rest = path.iter().skip_while(is_slash).skip_while(|byte| !is_slash(byte)).skip(1);
    b"/".iter().chain(rest).copied().collect()
}

fn without_parameters(path: &[u8]) -> Vec<u8> {
    let segments = path.split_inclusive(|byte| *byte == b'/');
    let mut kept = Vec::with_capacity(path.len());
    for segment in segments {
        kept.extend(segment.iter().take_while(|byte| !matches!(byte, b';' | b'/')));
        kept.extend(segment.last().filter(|byte| **byte == b'/'));
    }
    kept
}

fn decoded_except_slashes(path: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(path.len());
    for it in decode(path) {
        if it.was_escaped && it.byte == b'/' {
            plain.extend(b"%2F");
        } else {
            plain.push(it.byte);
        }
    }
    plain
}

fn replaced(path: &[u8], old: u8, new: u8) -> Vec<u8> {
    path.iter().map(|byte| if *byte == old { new } else { *byte }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::path_forms::as_text;

    #[test]
    fn lists_each_reading() {
        for (path, expected) in [
            ("/a/./%62//c%20", Some("/a/b/c ")),
            ("//a/b", Some("/a/b|/b")),
            ("/a;b/c", Some("/a/c|/a;b/c")),
            ("/a%2fb", Some("/a%2Fb|/a/b")),
            ("/a%5Cb", Some("/a/b|/a\\b")),
            ("/%2561", Some("/%61|/a")),
            ("/a/%2e.;b/c", None),
            ("/a/..%2Fb", None),
            ("/a/..\\b", None),
            ("/a/%252e%252e/b", None),
            ("/a/..%2500", None),
        ] {
            let joined = |paths: Paths| Vec::from_iter(paths.iter().map(|path| as_text(path))).join("|");
            assert_eq!(readings(path, Delimiters::default()).ok().map(joined).as_deref(), expected, "{path}");
        }
    }
}
