//! Parses every `minik8s` and `install.sh` command in the manual with the real parser.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{flags::Command, parse};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Values for the placeholders and shell variables whose own name is not a valid value.
const SAMPLES: [(&str, &str); 4] =
    [("URL", "https://10.0.0.1:6443"), ("ADDRESS", "10.0.0.1"), ("NEW-ADDRESS", "10.0.0.1"), ("COMMAND", "server")];
/// The words that may stand before a program in a shell or in a CI job.
const WRAPPERS: [&str; 6] = ["sudo", "sh", "-s", "--", "-", "run:"];
/// The options that `install.sh` does not pass to `minik8s install`, and whether each takes a value.
const SCRIPT_OPTIONS: [(&str, bool); 4] =
    [("--from", true), ("--publisher-key", true), ("--skip-signature", false), ("--binary-only", false)];

/// A line of a code block, with its continuation lines, or code within a sentence.
struct Snippet {
    line: usize,
    text: String,
    /// A sentence may name a command or a flag without what it requires.
    is_inline: bool,
}

#[test]
fn every_command_in_the_manual_parses() {
    let mut pages = markdown_files(&Path::new(ROOT).join("docs"));
    pages.push(Path::new(ROOT).join("README.md"));
    let mut commands = 0;
    let mut failures = String::new();
    for page in pages {
        let results = check_page(&fs::read_to_string(&page).expect("a page"));
        commands += results.len();
        for error in results.into_iter().filter_map(Result::err) {
            failures += &format!("{}:{error}\n", page.strip_prefix(ROOT).expect("a page of the tree").display());
        }
    }
    assert!(commands > 100, "only {commands} commands were found");
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn finds_invalid_commands_wherever_they_stand() {
    for page in [
        "Run `minik8s\nstatuz` first.",
        "| `docker save a \\| minik8s image import --nope` |",
        "```sh\nminik8s backup create \\\n  --nope\n```",
        "```sh\nminik8s snapshot save\n```",
        "```sh\nT=\"$(sudo minik8s token --nope)\"\n```",
        "```sh\nssh HOST sudo minik8s nope\n```",
        "```sh\nPODS=many\nsudo minik8s install --max-pods $PODS\n```",
        "```sh\nsudo sh install.sh agent --from . --acme-email a@example.org\n```",
        "```yaml\n- run: minik8s dev --nope\n```",
    ] {
        assert!(matches!(check_page(page).as_slice(), [Err(_)]), "{page}");
    }
}

/// Returns a result for each command.
fn check_page(page: &str) -> Vec<Result<(), String>> {
    let mut values = HashMap::from(SAMPLES.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut results = Vec::new();
    for snippet in snippets(page) {
        for words in simple_commands(&snippet.text) {
            for word in words.iter().filter(|_| words[0] == "export" || words.len() == 1) {
                if let Some((name, value)) = word.split_once('=').filter(|(_, value)| !value.is_empty()) {
                    values.insert(name.to_owned(), expand(value, &values));
                }
            }
            let Some(args) = arguments(&words) else { continue };
            let args = args.iter().filter(|arg| *arg != "...").map(|arg| expand(arg, &values).into());
            results.push(match parse_arguments(args.collect()) {
                Err(error) if !is_acceptable(&error, snippet.is_inline, &values) => {
                    Err(format!("{}: {}\n{error}", snippet.line, words.join(" ")))
                }
                _ => Ok(()),
            });
        }
    }
    results
}

fn parse_arguments(mut args: Vec<OsString>) -> Result<(), clap::Error> {
    let no_config = Path::new("/dev/null");
    if let Some(file) = args.iter_mut().skip_while(|arg| *arg != "--config").nth(1) {
        *file = no_config.into();
    }
    args.insert(0, "minik8s".into());
    let Command::Install(install) = parse::parse_from(&args, &Default::default(), no_config, &mut Default::default())?
    else {
        return Ok(());
    };
    let args = install.parse_trailing_options()?.args;
    match args.first().and_then(|first| first.to_str()) {
        Some(role @ ("server" | "agent")) => parse::explicit_settings(role, &args[1..], no_config),
        _ => parse::explicit_settings("agent", &args, no_config)
            .or_else(|_| parse::explicit_settings("server", &args, no_config)),
    }
    .map(drop)
}

fn is_acceptable(error: &clap::Error, is_inline: bool, values: &HashMap<String, String>) -> bool {
    // The error names a flag as `--passphrase-file <FILE>`.
    let has_variable = |flag: &String| {
        let name = flag.trim_start_matches('-').split(' ').next().unwrap_or_default();
        values.contains_key(&format!("MINIK8S_{}", name.to_uppercase().replace('-', "_")))
    };
    match (error.kind(), error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue)) {
        (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, ..) => true,
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing)), _) => {
            is_inline || missing.iter().all(has_variable)
        }
        (ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, ..) => is_inline,
        (ErrorKind::InvalidValue, _, Some(ContextValue::String(value))) => is_inline && value.is_empty(),
        _ => false,
    }
}

/// Returns the arguments that a shell command gives to minik8s, if it runs it.
fn arguments(words: &[String]) -> Option<Vec<String>> {
    let runs_another = |word: &String| matches!(word.as_str(), "ssh" | "podman");
    let start = words.iter().position(|word| !WRAPPERS.contains(&word.as_str()) && !word.contains('='))?;
    let end = if runs_another(&words[start]) { words.len() } else { start + 1 };
    let name = |index: usize| words[index].rsplit('/').next();
    let program = (start..end).rfind(|index| matches!(name(*index), Some("minik8s" | "install.sh")))?;
    let mut args = words[program + 1..].to_vec();
    if name(program) == Some("install.sh") {
        for (option, has_value) in SCRIPT_OPTIONS {
            if let Some(index) = args.iter().position(|arg| arg == option) {
                args.drain(index..args.len().min(index + 1 + usize::from(has_value)));
            }
        }
        args.insert(0, "install".to_owned());
    }
    (!args.is_empty()).then_some(args)
}

/// Replaces each placeholder or variable by its value, or else by its name in lower case.
fn expand(word: &str, values: &HashMap<String, String>) -> String {
    let is_delimiter = |c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-';
    let mut expanded = String::new();
    for part in word.replace(['$', '{', '}'], "").split_inclusive(is_delimiter) {
        let name = part.trim_end_matches(is_delimiter);
        if name.starts_with(|c: char| c.is_ascii_uppercase()) && name == name.to_uppercase() {
            expanded += &values.get(name).cloned().unwrap_or_else(|| name.to_lowercase());
            expanded += &part[name.len()..];
        } else {
            expanded += part;
        }
    }
    expanded
}

/// Splits a line of shell into commands, and those into words. A command substitution is a command of its own, and
/// leaves `OUTPUT` in its word. Comments and redirections are dropped.
fn simple_commands(line: &str) -> Vec<Vec<String>> {
    if let Some((before, rest)) = line.rsplit_once("$(") {
        let (inner, after) = rest.split_once(')').unwrap_or((rest, ""));
        return [simple_commands(inner), simple_commands(&format!("{before}OUTPUT{after}"))].concat();
    }
    let mut commands = vec![Vec::new()];
    let mut word = String::new();
    let mut quote = None;
    let mut is_redirection = false;
    for c in line.chars().chain([' ']) {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') if word.is_empty() => break,
            (None, '<' | '>') => is_redirection = true,
            (None, ' ' | '|' | '&' | ';') => {
                if !word.is_empty() && !std::mem::take(&mut is_redirection) {
                    commands.last_mut().expect("a command").push(word.clone());
                }
                word.clear();
                if c != ' ' {
                    commands.push(Vec::new());
                }
            }
            _ => word.push(c),
        }
    }
    commands
}

fn snippets(page: &str) -> Vec<Snippet> {
    let mut snippets = Vec::new();
    let mut line = 1;
    for (index, part) in page.split("```").enumerate() {
        if index % 2 == 0 {
            for (index, span) in part.split('`').enumerate() {
                if index % 2 == 1 {
                    snippets.push(Snippet { line, text: span.replace('\n', " ").replace("\\|", "|"), is_inline: true });
                }
                line += span.matches('\n').count();
            }
            continue;
        }
        if !part.starts_with("text") {
            let mut text = String::new();
            for (offset, row) in part.lines().enumerate() {
                text += row.strip_suffix('\\').unwrap_or(row);
                if !row.ends_with('\\') {
                    snippets.push(Snippet { line: line + offset, text: std::mem::take(&mut text), is_inline: false });
                }
            }
        }
        line += part.matches('\n').count();
    }
    snippets
}

fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            files.extend(markdown_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
}
