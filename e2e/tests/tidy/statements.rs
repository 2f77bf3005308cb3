//! Each statement on the page about multi-tenancy names the tests that show it.
//!
//! A statement is a list item or a paragraph. It names its tests in a comment: `<!-- test: NAME, NAME -->`.
//! A paragraph that ends with a colon introduces what follows, and one that starts with "See" only links.

use std::{collections::BTreeSet, fs};

use crate::{files, root};

const PAGE: &str = "docs/security/multi-tenancy.md";
const COMMENT_START: &str = "<!-- test:";

#[test]
fn statements_on_multi_tenancy_name_existing_tests() {
    let sources = files(&root(), "rs").into_iter().map(|file| fs::read_to_string(file).expect("a source file"));
    let tests: BTreeSet<String> = sources.flat_map(|source| test_functions(&source)).collect();
    let page = fs::read_to_string(root().join(PAGE)).expect("the page");
    assert!(!statements(&page).is_empty());
    let found = problems(&page, &tests);
    assert!(found.is_empty(), "{PAGE}:\n{}", found.join("\n"));
}

#[test]
fn statement_without_an_existing_test_is_reported() {
    let source = "#[tokio::test]\n#[should_panic]\nasync fn shown() {}\nfn helper() {}";
    let tests = test_functions(source).into_iter().collect();
    let page = "# Title\n\nRun:\n\n```sh\nls\n```\n\n- One\n  <!-- test:\n  shown -->\n- Two\n\n\
                Three <!-- test: shown, helper -->\n\nSee more.";
    assert_eq!(problems(page, &tests), ["no test is named for: - Two", "there is no test `helper`"]);
}

fn problems(page: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let mut found = Vec::new();
    for statement in statements(page) {
        match statement.split_once(COMMENT_START).and_then(|(_, rest)| rest.split_once("-->")) {
            None => found.push(format!("no test is named for: {statement}")),
            Some((names, _)) => {
                let missing = names.split(',').map(str::trim).filter(|name| !tests.contains(*name));
                found.extend(missing.map(|name| format!("there is no test `{name}`")));
            }
        }
    }
    found
}

/// Returns each statement on one line.
fn statements(page: &str) -> Vec<String> {
    let mut blocks = vec![String::new()];
    // Every second part is a code block.
    for line in page.split("```").step_by(2).flat_map(str::lines) {
        match blocks.last_mut() {
            Some(block) if !line.is_empty() && !line.starts_with("- ") => {
                *block = format!("{block} {}", line.trim()).trim_start().to_owned();
            }
            _ => blocks.push(line.to_owned()),
        }
    }
    blocks.retain(|it| !(it.is_empty() || it.starts_with('#') || it.starts_with("See ") || it.ends_with(':')));
    blocks
}

/// Returns the names of the functions that follow a test attribute.
fn test_functions(source: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut is_test = false;
    for line in source.lines().map(str::trim) {
        if line == "#[test]" || line.starts_with("#[tokio::test") {
            is_test = true;
        } else if let Some((_, signature)) = line.split_once("fn ").filter(|_| is_test) {
            names.extend(signature.split('(').next().map(str::to_owned));
            is_test = false;
        }
    }
    names
}
