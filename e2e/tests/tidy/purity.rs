//! Pure modules read no clock, file, socket, environment variable or random source.
//!
//! A module is marked by the sentence `Pure.` in its module comment; an explanation may follow a colon or a semicolon
//! instead of the full stop, or the submodule that is not pure: ``Pure, except `observe`.``
//! `Pure, including its submodules.` also marks every file below it.
//! ``Pure, except for `controller`.`` does the same, but leaves out `controller.rs`, which does a controller's I/O.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::{files, root};

const MARKERS: [&str; 4] = ["Pure.", "Pure:", "Pure;", "Pure, except `"];
const RECURSIVE_MARKER: &str = "Pure, including its submodules.";
const CONTROLLER_MARKER: &str = "Pure, except for `controller`.";

/// What a pure module must not use. Its tests may.
const IMPURE: &[&str] = &[
    "Instant::now",
    "SystemTime",
    "Timestamp::now",
    "tokio::",
    "fs::",
    "Command::new",
    "clock::",
    "random::",
    "runner::now",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "std::process",
    "std::env",
    "thread::",
    "rand::",
    "getrandom",
    "http_client",
    "reqwest",
    "ring::rand",
];

#[test]
fn pure_modules_have_no_hidden_inputs() {
    let modules = pure_modules();
    for file in ["store/src/mvcc.rs", "controllers/src/job.rs", "lib/cel/src/eval.rs", "netdata/src/trace.rs"] {
        assert!(modules.contains(&root().join(file)), "{file} is not marked as pure");
    }
    let mut found = Vec::new();
    for file in modules {
        let uses = impure_uses(&read(&file));
        found.extend(uses.iter().map(|(line, word)| format!("{}:{line}: {word} in a pure module", file.display())));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn code_after_a_test_item_is_checked() {
    let lines = [
        "#[cfg(test)]",
        "mod simulation;",
        "fn first() { Instant::now(); }",
        "impl Plan {",
        "    #[cfg(test)]",
        "    fn for_tests(",
        "        a: u8,",
        "    ) {",
        "        Instant::now();",
        "    }",
        "    fn second() { std::env::args(); Operand::new(); } // fs::read",
        "}",
    ];
    assert_eq!(impure_uses(&lines.join("\n")), [(3, "Instant::now"), (11, "std::env")]);
}

fn pure_modules() -> BTreeSet<PathBuf> {
    let mut pure = BTreeSet::new();
    // This file only quotes the markers.
    for file in files(&root(), "rs").into_iter().filter(|file| !file.ends_with(file!())) {
        let source = read(&file);
        let comment: String = source.lines().map_while(|line| line.strip_prefix("//!")).collect();
        if comment.contains(RECURSIVE_MARKER) {
            let is_root = ["lib.rs", "mod.rs"].iter().any(|name| file.ends_with(name));
            pure.extend(files(&if is_root { file.with_file_name("") } else { file.with_extension("") }, "rs"));
        } else if comment.contains(CONTROLLER_MARKER) {
            pure.extend(files(&file.with_extension(""), "rs").into_iter().filter(|it| !it.ends_with("controller.rs")));
        } else if !MARKERS.iter().any(|marker| comment.contains(marker)) {
            continue;
        }
        pure.insert(file);
    }
    pure.retain(|file| !file.ends_with("tests.rs"));
    pure
}

/// Returns the line number and the word of each impure use outside `#[cfg(test)]` items.
///
/// Relies on rustfmt: an item ends on the first line that has the indentation of its attribute and closes something.
fn impure_uses(source: &str) -> Vec<(usize, &'static str)> {
    let mut found = Vec::new();
    let mut test_item_indent = None;
    for (number, line) in (1..).zip(source.lines()) {
        let indent = line.len() - line.trim_start().len();
        let code = line.split("//").next().unwrap_or_default().trim();
        if let Some(item_indent) = test_item_indent {
            if indent == item_indent && code.ends_with([';', '}', ',']) {
                test_item_indent = None;
            }
        } else if code == "#[cfg(test)]" {
            test_item_indent = Some(indent);
        } else {
            // This trait only reads the fields of a value.
            let code = code.replace("fs::MetadataExt", "");
            // `Operand::` is not `rand::`.
            let starts_word = |offset| !code[..offset].ends_with(|c: char| c.is_alphanumeric() || c == '_');
            let used = IMPURE.iter().filter(|word| code.match_indices(**word).any(|(offset, _)| starts_word(offset)));
            found.extend(used.map(|word| (number, *word)));
        }
    }
    found
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}
