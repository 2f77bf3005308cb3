//! The normal form of a request's path, and the other ways in which backends read it. Pure.
//!
//! The normal form is that of nginx: all escapes are decoded, and empty segments, `.` and `..` are removed. Routes and
//! rewrites match it. A backend gets the client's spelling where that is safe, because `%2F` and `//` are data to some.

mod readings;

use std::{borrow::Cow, iter, ops::Range};

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode, percent_encode_byte};
use regex::Regex;

pub use self::readings::{Delimiters, readings};
use crate::error::ProxyError;

/// The bytes that no part of a URL can have.
pub const INVALID_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
/// The bytes that nginx escapes in a path.
const ESCAPED_IN_PATH: &AsciiSet =
    &INVALID_IN_URL.add(b'#').add(b'%').add(b'?').add(b'\\').add(b'^').add(b'{').add(b'|').add(b'}');
/// Stands for a byte that is not UTF-8, and has the same length.
const SUBSTITUTE: char = '\u{1a}';

/// A request's path in its normal form. It is empty, and allocates nothing, if the path has only one reading.
#[derive(Default)]
pub struct NormalPath(Option<Box<Forms>>);

pub struct Forms {
    pub bytes: Vec<u8>,
    /// The bytes as routes match them.
    pub text: String,
    /// Whether the client's path ended with `.` or `..`. nginx resolves that to a trailing slash, and Traefik to none.
    pub ended_with_dots: bool,
}

/// A normal form whose parts can be copied in the client's spelling.
pub struct Spelling<'p> {
    path: &'p str,
    pub normal: Cow<'p, str>,
    /// For each byte of `normal`, its position in `path`. Empty if the two are equal.
    offsets: Vec<usize>,
}

/// A byte of a decoded path.
#[derive(Clone, Copy)]
struct Decoded {
    byte: u8,
    /// Its position in the path.
    offset: usize,
    was_escaped: bool,
}

impl NormalPath {
    /// Computes the normal form, and resolves `..` in `uri`, so that no backend does that in its own way.
    pub fn new(uri: &mut Uri) -> Result<NormalPath, ProxyError> {
        let path = uri.path();
        if is_plain(path) {
            return Ok(NormalPath(None));
        }
        // Backends differ on a stray `%`: some read `%u002e` as a dot.
        if decode(path).any(|it| it.byte == 0 || it.byte == b'%' && !it.was_escaped) {
            return Err(ProxyError::InvalidEscape);
        }
        let plain = Cow::from(percent_decode_str(path));
        let bytes = without_dot_segments(&plain, |byte| byte).ok_or(ProxyError::PathTraversal)?;
        let is_spelling_of = |segment: &str, name: &str| percent_decode_str(segment).eq(name.bytes());
        let last = path.rsplit('/').next().unwrap_or_default();
        let ended_with_dots = is_spelling_of(last, ".") || is_spelling_of(last, "..");
        if ended_with_dots || path.split('/').any(|segment| is_spelling_of(segment, "..")) {
            let clean = sanitized(path);
            // They differ if `..` follows a segment with `%2F`.
            if normal_bytes(&clean) != bytes {
                return Err(ProxyError::PathTraversal);
            }
            *uri = with_path(uri, &clean)?;
        }
        Ok(NormalPath(Some(Box::new(Forms { text: as_text(&bytes), bytes, ended_with_dots }))))
    }

    /// `uri` is the one that this was made from.
    pub fn as_str<'a>(&'a self, uri: &'a Uri) -> &'a str {
        self.0.as_ref().map_or_else(|| uri.path(), |forms| &forms.text)
    }

    /// Returns `None` if all backends read the path alike.
    pub fn forms(&self) -> Option<&Forms> {
        self.0.as_deref()
    }
}

impl<'p> Spelling<'p> {
    pub fn new(path: &'p str) -> Spelling<'p> {
        if is_plain(path) {
            return Spelling { path, normal: path.into(), offsets: Vec::new() };
        }
        let all = Vec::from_iter(decode(path));
        let kept = without_dot_segments(&all, |it| it.byte).unwrap_or(all);
        let (bytes, offsets): (Vec<u8>, Vec<usize>) = kept.iter().map(|it| (it.byte, it.offset)).unzip();
        Spelling { path, normal: as_text(&bytes).into(), offsets }
    }

    /// Returns a part of the normal form as the client spelled it.
    pub fn part(&self, range: Range<usize>) -> &'p str {
        let offset = |index: usize| match self.offsets.get(index) {
            Some(offset) => *offset,
            None if self.offsets.is_empty() => index,
            None => self.path.len(),
        };
        let mut part = self.path.get(offset(range.start)..offset(range.end)).unwrap_or_default();
        // At the start of a new path, `//` would name a host.
        while part.starts_with("//") {
            part = &part[1..];
        }
        part
    }

    /// Returns the normal form from this position on, as the client spelled it.
    pub fn rest(&self, start: usize) -> &'p str {
        self.part(start..self.normal.len())
    }

    /// Returns `$0` to `$9` of a pattern that [`matches_pattern`], with their escapes.
    pub fn groups(&self, pattern: &Regex) -> Option<Vec<String>> {
        let spelled = || capture_groups(pattern, &self.normal, |range| self.part(range).to_owned());
        spelled().or_else(|| {
            let text = for_pattern_with_escapes(pattern, &self.normal)?;
            capture_groups(pattern, &text, |range| text[range].to_owned())
        })
    }
}

/// Returns whether a pattern matches a normal form.
pub fn matches_pattern(pattern: &Regex, normal: &str) -> bool {
    pattern.is_match(normal) || for_pattern_with_escapes(pattern, normal).is_some_and(|text| pattern.is_match(&text))
}

/// A pattern may itself be written with escapes, such as `/my%20files/.*`.
fn for_pattern_with_escapes(pattern: &Regex, normal: &str) -> Option<String> {
    pattern.as_str().contains('%').then(|| escaped(normal.as_bytes()))
}

/// Returns `$0` to `$9`. `copy` gets the position of each in `text`.
pub fn capture_groups(pattern: &Regex, text: &str, copy: impl Fn(Range<usize>) -> String) -> Option<Vec<String>> {
    let captures = pattern.captures(text)?;
    Some(captures.iter().take(10).map(|group| group.map(|it| copy(it.range())).unwrap_or_default()).collect())
}

/// Returns a route's literal path as it appears in normal forms.
pub fn decoded_literal(path: &str) -> String {
    as_text(&Cow::from(percent_decode_str(path)))
}

/// Returns the normal form. A path that leaves the root is only decoded.
pub fn normal_bytes(path: &str) -> Vec<u8> {
    let plain = Cow::from(percent_decode_str(path));
    without_dot_segments(&plain, |byte| byte).unwrap_or_else(|| plain.into_owned())
}

/// Returns a normal form as routes match it.
pub fn as_text(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        text.extend(iter::repeat_n(SUBSTITUTE, chunk.invalid().len()));
    }
    text
}

/// Spells a normal form as a valid path.
pub fn escaped(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED_IN_PATH).to_string()
}

/// Returns the path as Traefik passes it on: in the normal form, except that delimiters keep their escapes.
pub fn sanitized(path: &str) -> String {
    let all = Vec::from_iter(decode(path));
    let is_data = |it: Decoded| it.was_escaped && b"/;[]".contains(&it.byte);
    let kept = without_dot_segments(&all, |it| if is_data(it) { b'%' } else { it.byte }).unwrap_or(all);
    let mut clean = String::with_capacity(path.len());
    for it in kept {
        if is_data(it) {
            clean += percent_encode_byte(it.byte);
        } else {
            clean.extend(percent_encode(&[it.byte], ESCAPED_IN_PATH));
        }
    }
    clean
}

/// Returns the paths that an auth server must admit, since it may have rules for any of them. The first is
/// [`sanitized`], and usually the only one.
pub fn paths_to_authorize(path: &str) -> Result<Vec<String>, ProxyError> {
    let mut paths = vec![sanitized(path)];
    for reading in readings(path, Delimiters { escaped_slash: true, ..Delimiters::default() })? {
        let reading = escaped(&reading);
        if !paths.contains(&reading) {
            paths.push(reading);
        }
    }
    Ok(paths)
}

/// Fails if a backend may find `..` in a path, and so leave the prefix that a route or a rewrite has chosen.
pub fn refuse_traversal(path: &str) -> Result<(), ProxyError> {
    if is_plain(path) { Ok(()) } else { readings(path, Delimiters::default()).map(drop) }
}

/// Keeps the query.
pub fn with_path(uri: &Uri, path: &str) -> Result<Uri, ProxyError> {
    let target = uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    target.parse().map_err(|_| ProxyError::UriTooLong)
}

/// Returns whether a path is its own normal form, and has no other reading.
fn is_plain(path: &str) -> bool {
    let bytes = path.as_bytes();
    bytes.iter().enumerate().all(|(offset, byte)| match byte {
        b'%' | b';' | b'\\' => false,
        b'/' => !matches!(
            bytes[offset + 1..],
            [b'/', ..] | [b'.'] | [b'.', b'.' | b'/'] | [b'.', b'/', _, ..] | [b'.', b'.', b'/', ..]
        ),
        _ => true,
    })
}

/// A `%` without two hexadecimal digits stands for itself.
fn decode(path: &(impl AsRef<[u8]> + ?Sized)) -> impl Iterator<Item = Decoded> {
    let bytes = path.as_ref();
    let mut next = 0;
    iter::from_fn(move || {
        let offset = next;
        let first = *bytes.get(offset)?;
        let digit = |index: usize| char::from(*bytes.get(offset + index)?).to_digit(16);
        let escape = if first == b'%' { digit(1).zip(digit(2)) } else { None };
        next += if escape.is_some() { 3 } else { 1 };
        let byte = escape.map_or(first, |(high, low)| (high * 16 + low) as u8);
        Some(Decoded { byte, offset, was_escaped: escape.is_some() })
    })
}

/// Removes empty segments, `.` and `..`. The first of several slashes stays. Returns `None` if `..` leaves the root.
fn without_dot_segments<T: Copy>(path: &[T], byte: impl Fn(T) -> u8) -> Option<Vec<T>> {
    let mut kept: Vec<T> = Vec::with_capacity(path.len());
    let mut pending_slash = None;
    for segment in path.chunk_by(|_, next| byte(*next) != b'/') {
        let name = &segment[1..];
        let slash = *pending_slash.get_or_insert(segment[0]);
        if name.len() > 2 || name.iter().any(|it| byte(*it) != b'.') {
            kept.push(slash);
            kept.extend(name);
            pending_slash = None;
        } else if name.len() == 2 {
            kept.truncate(kept.iter().rposition(|it| byte(*it) == b'/')?);
        }
    }
    kept.extend(pending_slash);
    Some(kept)
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_the_normal_form_and_resolves_parents() {
        for (path, expected) in [
            ("/a/.b/..c/...", Ok(("/a/.b/..c/...", "/a/.b/..c/..."))),
            ("//%61/./b%2Fc%20%C3%a9/", Ok(("/a/b/c \u{e9}/", "//%61/./b%2Fc%20%C3%a9/"))),
            ("/a//b/%2e%2E/c%2fd%7c?e/../f", Ok(("/a/c/d|", "/a/c%2Fd%7C?e/../f"))),
            ("/a/b/..", Ok(("/a/", "/a/"))),
            ("/a/.", Ok(("/a/", "/a/"))),
            ("/%ff%252%46", Ok(("/\u{1a}%2F", "/%ff%252%46"))),
            ("/a/../..", Err(ProxyError::PathTraversal)),
            ("/a%2Fb/../c", Err(ProxyError::PathTraversal)),
            ("/a%00", Err(ProxyError::InvalidEscape)),
            ("/a%+f", Err(ProxyError::InvalidEscape)),
            ("/%u002e", Err(ProxyError::InvalidEscape)),
        ] {
            let mut uri: Uri = path.parse().expect("a path");
            let actual = NormalPath::new(&mut uri).map(|normal| (normal.as_str(&uri).to_owned(), uri.to_string()));
            assert_eq!(actual, expected.map(|(normal, sent)| (normal.to_owned(), sent.to_owned())), "{path}");
        }
    }

    #[test]
    fn usual_path_is_not_copied() {
        for path in ["/", "*", "/.well-known/a.b/", "/a..b/.../caf\u{e9}"] {
            let normal = NormalPath::new(&mut path.parse().expect("a path")).expect("a normal form");
            assert!(normal.forms().is_none(), "{path}");
        }
    }

    #[test]
    fn groups_keep_the_spelling() {
        for (pattern, path, expected) in [
            ("^/app/(.*)", "//%61pp//a%2Fb//c%20", "a%2Fb//c%20"),
            ("^/app(.*)", "/app//queues/%2F", "/queues/%2F"),
            ("^/caf. (.)", "/caf%C3%A9%20%ff%41", "%ff"),
            ("^/a%20b/(.*)", "/%61%20b/c%20d", "c%20d"),
        ] {
            let groups = Spelling::new(path).groups(&Regex::new(pattern).expect("a pattern")).expect("a match");
            assert_eq!(groups[1], expected, "{path}");
        }
    }

    #[test]
    fn auth_server_is_asked_for_each_reading() {
        for (path, expected) in [
            ("/./%61//b%20\u{e9}", "/a/b%20%C3%A9"),
            ("/%2fadmin", "/%2Fadmin /admin"),
            ("/;a/admin", "/;a/admin /admin"),
        ] {
            assert_eq!(paths_to_authorize(path).expect("paths").join(" "), expected);
        }
    }
}
