//! Generates `docs/reference/cli.md` from the flag definitions, and checks that the committed page is current.

use std::{collections::HashMap, fmt::Write, fs};

use clap::Command;

use super::help;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const INTRODUCTION: &str = "# Command line\n\nThis page is generated from the flag definitions by `make docs`.\n";
const COLUMNS: usize = 110;

/// Makes the help of a command and its subcommands independent of the terminal and the environment.
fn normalize(command: Command) -> Command {
    let command = command.term_width(COLUMNS).mut_args(|arg| {
        let has_variable = arg.get_env().is_some();
        arg.hide_env_values(has_variable)
    });
    command.mut_subcommands(normalize)
}

/// Appends a section for a command, then one for each of its visible subcommands. `topics` has the text of
/// each group of flags so far, with the command that lists it.
fn render(command: &mut Command, path: &str, page: &mut String, topics: &mut HashMap<String, String>) {
    let help = command.render_long_help().to_string();
    let lines: Vec<&str> = help.trim_end().lines().map(str::trim_end).collect();
    let mut sections = Vec::new();
    for section in lines.chunk_by(|_, next| next.is_empty() || next.starts_with(' ')) {
        let heading = section[0];
        let mut text = section.join("\n");
        if help::TOPICS.iter().any(|(topic, _)| heading.strip_suffix(':') == Some(topic)) {
            let listed_by = topics.entry(text.clone()).or_insert_with(|| path.to_owned());
            if listed_by != path {
                text = format!("{heading} as for `{listed_by}`\n");
            }
        }
        sections.push(text);
    }
    write!(page, "\n## {path}\n\n```text\n{}\n```\n", sections.join("\n")).expect("a String accepts any write");
    for subcommand in command.get_subcommands_mut().filter(|it| !it.is_hide_set() && it.get_name() != "help") {
        let path = format!("{path} {}", subcommand.get_name());
        render(subcommand, &path, page, topics);
    }
}

#[test]
fn cli_reference_is_current() {
    let mut command = normalize(help::command());
    command.build();
    let mut page = INTRODUCTION.to_owned();
    render(&mut command, "minik8s", &mut page, &mut HashMap::new());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(PAGE, &page).expect("the page is writable");
    }
    assert!(fs::read_to_string(PAGE).is_ok_and(|committed| committed == page), "{PAGE} is outdated: run `make docs`");
}
