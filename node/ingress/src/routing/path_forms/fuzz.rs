//! Fuzzes the spellings of a path: each path that a backend resolves one to is among its readings.

use std::hash::{DefaultHasher, Hasher};

use ::fuzz::Target;
use http::Uri;
use percent_encoding::percent_decode_str;

use super::*;

const PATHS_PER_INPUT: usize = 40;
/// Paths are also built from these, because random bytes would rarely spell one of interest.
const PIECES: [&str; 24] = [
    "/",
    "/",
    "/",
    "/",
    "\\",
    "%2f",
    "%5C",
    ";",
    ";",
    "%3b",
    ".",
    "%2E",
    "%",
    "%25",
    "2f",
    "x",
    "admin",
    "%61dmin",
    "api",
    "keys",
    "a[1]",
    "a%5b1%5D",
    "caf\u{e9}",
    "caf%c3%A9",
];

/// How backends turn a path into the text whose segments they resolve.
const BACKENDS: [fn(&str) -> String; 6] = [
    // nginx, Go and Python.
    decode,
    // Behind a proxy that decodes.
    |path| decode(&decode(path)).split('\0').next().unwrap_or_default().to_owned(),
    // IIS.
    |path| decode(path).replace('\\', "/"),
    // Tomcat, without and with `allowBackslash`.
    |path| decode(&drop_parameters(path)),
    |path| decode(&drop_parameters(path)).replace('\\', "/"),
    // A servlet container behind a proxy that decodes.
    |path| drop_parameters(&decode(path).replace('\\', "/")),
];

#[test]
fn fuzzed_paths_have_no_unknown_reading() {
    ::fuzz::run(&[
        Target { name: "paths", corpus: paths, read: |input| check(&String::from_utf8_lossy(input)) },
        Target { name: "path pieces", corpus: paths, read: read_pieces },
    ]);
}

fn paths() -> Vec<Vec<u8>> {
    ["/;a%2fb/admin/a", "//%61dmin;a=b/./c", "/api%2Fkeys\\a", "/caf%C3%A9/%ff%25", "/a/%2e%2E/a%5B1%5D"]
        .map(Vec::from)
        .into()
}

/// Checks paths of random pieces, with the input as the seed.
fn read_pieces(input: &[u8]) {
    let mut hasher = DefaultHasher::new();
    hasher.write(input);
    for _ in 0..PATHS_PER_INPUT {
        hasher.write_u8(0);
        let pieces = hasher.finish().to_le_bytes().map(|byte| PIECES[usize::from(byte) % PIECES.len()]);
        check(&format!("/{}", pieces.concat()));
    }
}

fn check(target: &str) {
    let Some(mut uri) = target.parse::<Uri>().ok().filter(|_| target.starts_with('/')) else { return };
    let Ok(normal) = NormalPath::new(&mut uri) else { return };
    let path = uri.path();
    // The request is refused without readings.
    let Ok(known) = readings(path, Delimiters::default()) else { return };
    let spelling = Spelling::new(path);
    assert_eq!(spelling.normal, normal.as_str(&uri), "{target}");
    for other in [&sanitized(path), &escaped(&normal_bytes(path)), spelling.rest(0)] {
        assert_eq!(normal_bytes(other), normal_bytes(path), "{target} differs from {other}");
    }
    assert!(normal.forms().is_some() || known.iter().eq([path.as_bytes()]), "{path} is not plain");
    let segments = |path: &str| {
        // Backends replace invalid UTF-8 in different ways.
        let ascii = |segment: &str| segment.replace(|it: char| !it.is_ascii(), "");
        Vec::from_iter(path.split('/').filter(|segment| !matches!(*segment, "" | ".")).map(ascii))
    };
    let known = Vec::from_iter(known.iter().map(|reading| segments(&String::from_utf8_lossy(reading))));
    for backend in BACKENDS {
        let read = backend(path);
        assert!(read.split('/').all(|segment| segment != ".."), "a backend reads {path} as {read}");
        assert!(known.contains(&segments(&read)), "a backend reads {path} as {read}, which is not in {known:?}");
    }
}

fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

fn drop_parameters(path: &str) -> String {
    path.split('/').filter_map(|segment| segment.split(';').next()).collect::<Vec<_>>().join("/")
}
