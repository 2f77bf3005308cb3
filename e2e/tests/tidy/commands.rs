//! Commands are thin, and their engines know neither flags nor the terminal.

use std::fs;

use crate::{ALLOWED_DEPENDENCIES, files, key, root, table};

#[test]
fn only_main_imports_a_command() {
    let source = root().join("cmd/src");
    for file in files(&source, "rs").into_iter().filter(|file| !file.ends_with("main.rs")) {
        let text = fs::read_to_string(&file).expect("a source file");
        let in_commands =
            file.strip_prefix(source.join("commands")).map(|path| path.with_extension("")).unwrap_or_default();
        let own = in_commands.iter().next().and_then(|name| name.to_str());
        for path in text.split("commands::").skip(1) {
            let name = path.split([':', ';', ',', '}']).next();
            assert_eq!(name, own, "{} imports another command", file.display());
        }
        if own.is_some() {
            let up_to_commands = "super::".repeat(in_commands.iter().count());
            let code = text.split("mod tests {").next().unwrap_or_default();
            assert!(!code.contains(&up_to_commands), "{} imports another command", file.display());
        }
    }
}

#[test]
fn engines_have_no_flags_untyped_errors_or_output() {
    for (folder, name, _) in ALLOWED_DEPENDENCIES.iter().filter(|(folder, ..)| folder.starts_with("cmd/")) {
        for line in table(folder, "dependencies") {
            assert!(!["clap", "clap_complete", "anyhow"].contains(&key(&line)), "{name} must not use {}", key(&line));
        }
        for file in files(&root().join(folder).join("src"), "rs").iter().filter(|file| !file.ends_with("tests.rs")) {
            let text = fs::read_to_string(file).expect("a source file");
            assert!(
                !["print!(", "println!(", "stdout()", "stderr()"].iter().any(|call| text.contains(call)),
                "{}: use a Reporter",
                file.display()
            );
        }
    }
}
