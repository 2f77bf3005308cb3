//! Fuzzes the spellings of a path: none may reach a guarded path on a backend without matching the guard.

use std::hash::{DefaultHasher, Hasher};

use ::fuzz::Target;
use http::Uri;
use percent_encoding::percent_decode_str;

use super::*;

/// Guarded prefixes.
const GUARDS: [&str; 4] = ["/admin/", "/api/keys/", "/a[1]/", "/caf\u{e9}/"];
const PATHS_PER_INPUT: usize = 40;
/// Paths are also built from these, because random bytes would rarely spell a guarded one.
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
const BACKENDS: [fn(&str) -> String; 5] = [
    // nginx, Go and Python.
    decode,
    // IIS.
    |path| decode(path).replace('\\', "/"),
    // Tomcat, without and with `allowBackslash`.
    |path| decode(&drop_parameters(path)),
    |path| decode(&drop_parameters(path)).replace('\\', "/"),
    // A servlet container behind a proxy that decodes.
    |path| drop_parameters(&decode(path).replace('\\', "/")),
];

#[test]
fn fuzzed_paths_do_not_bypass_guards() {
    ::fuzz::run(&[
        Target { name: "paths", corpus: paths, read: |input| check(&String::from_utf8_lossy(input)) },
        Target { name: "path pieces", corpus: paths, read: read_pieces },
    ]);
}

fn paths() -> Vec<Vec<u8>> {
    ["/;a%2fb/admin/a", "//%61dmin;a=b/./c", "/api%2Fkeys\\a", "/caf%C3%A9/%ff%", "/a/%2e%2E/a%5B1%5D"]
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
    let Some(uri) = target.parse::<Uri>().ok().filter(|_| target.starts_with('/')) else { return };
    let path = uri.path();
    if let Some(plain) = decoded(path) {
        assert_eq!(decode(&plain), decode(path), "decoding changed the meaning of {path}");
        assert_eq!(decoded(&plain), None, "{path} can be decoded twice");
        let delimiters = |text: &str| text.matches(['/', '\\', ';', '?', '#']).count();
        assert_eq!(delimiters(&plain), delimiters(path), "decoding changed the structure of {path}");
    }
    // The request is refused without forms.
    let Some(forms) = normal_forms(path) else { return };
    let matched: Vec<String> = forms.into_iter().map(|form| decoded(&form).unwrap_or(form) + "/").collect();
    for backend in BACKENDS {
        let read = backend(path);
        let segments: Vec<&str> = read.split('/').filter(|segment| !matches!(*segment, "" | ".")).collect();
        assert!(!segments.contains(&".."), "a backend reads {path} as {read}");
        let resolved = format!("/{}/", segments.join("/"));
        if let Some(guard) = GUARDS.into_iter().find(|guard| resolved.starts_with(guard)) {
            assert!(matched.iter().any(|form| form.starts_with(guard)), "{path} reaches {guard} as {matched:?}");
        }
    }
}

fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

fn drop_parameters(path: &str) -> String {
    path.split('/').filter_map(|segment| segment.split(';').next()).collect::<Vec<_>>().join("/")
}
