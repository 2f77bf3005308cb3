//! Enforces the rules in ARCHITECTURE.md: allowed crate dependencies, pure modules, and document format.

mod purity;

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Each crate's directory, its name, and the workspace crates that it may depend on besides `utils`. There are no
/// cycles.
const ALLOWED_DEPENDENCIES: &[(&str, &str, &[&str])] = &[
    (
        "cmd",
        "minik8s",
        &[
            "api",
            "apiserver",
            "client",
            "controllers",
            "doctor",
            "input",
            "kinds",
            "netdata",
            "node",
            "backup",
            "scheduler",
            "store",
            "shared",
        ],
    ),
    ("cmd/doctor", "doctor", &["api", "kinds", "shared"]),
    ("apiserver", "apiserver", &["api", "codec", "input", "kinds", "store", "tls-verify"]),
    ("lib/api", "api", &[]),
    ("lib/client", "client", &["api", "codec"]),
    ("lib/codec", "codec", &["api"]),
    ("lib/input", "input", &[]),
    ("lib/kinds", "kinds", &["api"]),
    ("lib/shared", "shared", &["api", "client"]),
    ("lib/tls-verify", "tls-verify", &[]),
    ("lib/utils", "utils", &[]),
    ("store", "store", &[]),
    ("lib/backup", "backup", &[]),
    ("scheduler", "scheduler", &["api", "client", "shared"]),
    ("controllers", "controllers", &["api", "client", "kinds", "shared", "tls-verify"]),
    ("node", "node", &["api", "client", "ingress", "input", "netdata", "shared", "tls-verify"]),
    ("node/ingress", "ingress", &["api", "client", "netdata", "shared", "tls-verify"]),
    ("netdata", "netdata", &["api", "client", "input", "shared"]),
    ("e2e", "e2e", &[]),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// Lists the files with this extension below `path`, without build output.
fn files(path: &Path, extension: &str) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let paths = entries.map(|entry| entry.expect("a directory entry").path());
    let keep = |p: &PathBuf| !["target", ".git", "node_modules"].iter().any(|skip| p.ends_with(skip));
    paths
        .filter(keep)
        .filter(|p| p.is_dir() || p.extension().is_some_and(|e| e == extension))
        .flat_map(|p| files(&p, extension))
        .collect()
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let workspace_crates: Vec<&str> = ALLOWED_DEPENDENCIES.iter().map(|(_, name, _)| *name).collect();
    for (folder, name, allowed) in ALLOWED_DEPENDENCIES {
        let manifest = fs::read_to_string(root().join(folder).join("Cargo.toml")).expect("a manifest");
        // Dev-dependencies are unrestricted.
        let dependencies =
            manifest.split("[dependencies]").nth(1).and_then(|d| d.split("\n[").next()).unwrap_or_default();
        for line in dependencies.lines() {
            let used = line.split(['.', ' ', '=']).next().unwrap_or_default();
            assert!(
                !workspace_crates.contains(&used) || used == "utils" || allowed.contains(&used),
                "{name} must not use {used}"
            );
        }
    }
}

/// The maximum line length in documents.
const MAX_COLUMNS: usize = 120;
/// Keeps the README short enough to read before a first run.
const MAX_README_LINES: usize = 120;

#[test]
fn documents_fit_line_limits_and_links_resolve() {
    for document in files(&root(), "md") {
        let text = fs::read_to_string(&document).expect("a document");
        for (number, line) in (1..).zip(text.lines()) {
            let columns = line.chars().count();
            assert!(
                columns <= MAX_COLUMNS,
                "{}:{number}: {columns} columns, {MAX_COLUMNS} at most",
                document.display()
            );
        }
        // A link is `](target)`, optionally with a fragment.
        for link in text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()) {
            let exists = link.is_empty() || link.contains("://") || document.with_file_name(link).exists();
            assert!(exists, "{}: broken link to {link}", document.display());
        }
    }
    let readme = fs::read_to_string(root().join("README.md")).expect("a README").lines().count();
    assert!(readme <= MAX_README_LINES, "README.md: {readme} lines, {MAX_README_LINES} at most");
}
