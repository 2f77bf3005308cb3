//! The table of `make verify` matches the tree, and its script selects, continues and fails as documented.

use std::{fs, process::Command};

use e2e::host::stdout_of;
use tempfile::TempDir;

use crate::root;

/// The folders of `e2e` that are no suite of the second tier.
const OTHER_FOLDERS: [&str; 5] = ["lib", "manifests", "tools", "upstream", "verify"];
/// The folders of `e2e` that have one folder for each suite.
const GROUPS: [&str; 3] = ["differential", "machines", "scenarios"];

/// Each suite logs its name and seed. `two` then runs the script in `target/fault`.
const SUITES: &str = "
one   | 1 | echo one $SEED >>target/ran                    | a
two   | 1 | echo two $SEED >>target/ran; . ./target/fault  | a b
three | 1 | echo three $SEED >>target/ran                  | c
";

#[test]
fn table_guards_every_suite_and_only_existing_folders() {
    let table = fs::read_to_string(root().join("e2e/verify/suites.txt")).expect("the table");
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    let guarded: Vec<&str> = rows.filter_map(|row| row.rsplit('|').next()).flat_map(str::split_whitespace).collect();
    for path in &guarded {
        assert!(root().join(path).exists(), "suites.txt: {path} does not exist");
    }
    let mut parents = vec!["e2e".to_owned()];
    while let Some(parent) = parents.pop() {
        let entries = fs::read_dir(root().join(&parent)).expect("a folder");
        for entry in entries.flatten().filter(|entry| entry.path().is_dir()) {
            let name = entry.file_name().into_string().expect("a name");
            let path = format!("{parent}/{name}");
            if GROUPS.contains(&name.as_str()) {
                parents.push(path);
            } else if !OTHER_FOLDERS.contains(&name.as_str()) {
                assert!(guarded.contains(&path.as_str()), "add a row for {path} to suites.txt");
            }
        }
    }
}

#[test]
fn interrupted_run_continues_with_its_seed_and_the_next_run_gets_another() {
    let checkout = Checkout::new();
    let output = checkout.sh("echo 'kill $PPID' >target/fault; ! verify");
    assert!(output.contains("two interrupted three pending"), "{output}");
    checkout.sh(": >target/fault; verify; verify one");
    assert_eq!(checkout.suites_run(), "one two two three one");
    assert_eq!(checkout.sh("cut -d' ' -f2 target/ran | uniq -c | awk '{print $1}'"), "4 1");
}

#[test]
fn failed_suite_fails_the_run_and_is_repeated_with_those_that_its_fix_affects() {
    let checkout = Checkout::new();
    let output = checkout.sh("echo false >target/fault; ! verify");
    assert!(output.contains("two FAILED") && output.contains("three passed"), "{output}");
    checkout.sh("verify one; : >target/fault; echo fix >c/file; verify");
    assert_eq!(checkout.suites_run(), "one two three two three");
}

#[test]
fn since_selects_the_suites_that_guard_a_change() {
    for (change, expected) in [
        ("echo >b/file", "two"),
        ("rm a/file", "one two"),
        ("touch c/new", "three"),
        ("touch Cargo.lock", "one two three"),
        ("touch a/README.md", ""),
    ] {
        assert_eq!(Checkout::new().sh(&format!("{change}; verify --list --since HEAD")), expected, "{change}");
    }
}

#[test]
fn unknown_suite_or_commit_is_refused() {
    let checkout = Checkout::new();
    assert!(checkout.sh("! verify four 2>&1").contains("unknown suite 'four'"));
    assert!(checkout.sh("! verify --since nothing 2>&1").contains("'nothing' is not a commit"));
}

/// A repository with the script and [`SUITES`].
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Checkout {
        let checkout = Checkout(TempDir::new().expect("a directory"));
        checkout.sh(&format!(
            "mkdir -p a b c e2e/verify target; touch a/file b/file c/file
             cp '{}/e2e/verify/run.sh' e2e/verify; echo '{SUITES}' >e2e/verify/suites.txt
             git init; git add .; git -c user.name=test -c user.email=test@example.com commit -m start",
            root().display()
        ));
        checkout
    }

    /// Runs a script that has the command `verify`, and returns the words of its output.
    fn sh(&self, script: &str) -> String {
        let mut command = Command::new("/bin/sh");
        command.arg("-ec").arg(format!("verify() {{ e2e/verify/run.sh \"$@\"; }}; {script}"));
        let output = command.current_dir(&self.0).env_clear().env("PATH", "/usr/bin:/bin").output().expect("sh");
        Vec::from_iter(stdout_of(output, script).expect("success").split_whitespace()).join(" ")
    }

    fn suites_run(&self) -> String {
        self.sh("cut -d' ' -f1 target/ran")
    }
}
