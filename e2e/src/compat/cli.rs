//! Reads a binary's commands, flags and environment variables from its `--help` output.

use std::{path::Path, process::Command};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::host::stdout_of;

/// A command, or one of its flags.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Entry {
    /// The words after `minik8s`, such as `snapshot save`.
    pub command: String,
    /// With its dashes. A flag with a short and a long name has an entry for each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flag: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub takes_value: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub env: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Not recorded.
    #[serde(skip)]
    pub is_cluster_setting: bool,
}

/// Lists `command`, its flags, and the same for all of its subcommands.
pub fn describe(binary: &Path, command: &str) -> Result<Vec<Entry>> {
    let mut help = Command::new(binary);
    help.args(command.split_whitespace()).arg("--help").env_clear();
    let help = stdout_of(help.output().context("run minik8s")?, &format!("minik8s {command} --help"))?;
    let mut entries = vec![Entry { command: command.to_owned(), ..Entry::default() }];
    entries.extend(flags(command, &help));
    for subcommand in subcommands(&help) {
        entries.extend(describe(binary, format!("{command} {subcommand}").trim())?);
    }
    Ok(entries)
}

fn subcommands(help: &str) -> Vec<&str> {
    let sections = help.split("\n\n").filter_map(|section| section.split_once("Commands:\n"));
    let section = sections.flat_map(|(_, list)| list.lines());
    // A line that is indented further continues a description.
    let names = section.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty() && *name != "help").collect()
}

fn flags(command: &str, help: &str) -> Vec<Entry> {
    let starts_flag = |line: &str| line.starts_with("  -") || line.starts_with("      --");
    let mut entries = Vec::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        if !starts_flag(line) {
            continue;
        }
        let mut words: Vec<&str> = line.split_whitespace().collect();
        while let Some(continuation) =
            lines.next_if(|next| !starts_flag(next) && (next.is_empty() || next.starts_with(' ')))
        {
            words.extend(continuation.split_whitespace());
        }
        let description = words.join(" ");
        let annotation = |start: &str, end: char| Some(description.split_once(start)?.1.split(end).next()?.to_owned());
        let signature = line.trim_start().split("  ").next().unwrap_or_default();
        let names = signature.split([' ', ',', '[', '=']).filter(|word| word.starts_with('-'));
        entries.extend(names.map(|name| Entry {
            command: command.to_owned(),
            flag: Some(name.to_owned()),
            takes_value: signature.contains('<'),
            env: annotation("[env: ", ']').map(|name| name.trim_end_matches('=').to_owned()),
            default: annotation("[default: ", ']'),
            is_cluster_setting: description.contains(". Cluster setting"),
        }));
    }
    entries.retain(|entry| !matches!(entry.flag.as_deref(), Some("-h" | "--help")));
    entries
}
