//! A flag with its values and its origin, and the problems found with such settings.

use std::{ffi::OsString, path::PathBuf};

use clap::error::ErrorKind;
use utils::text::escape;

/// More than a config file of another distribution has. With more, it is probably the wrong file.
const MAX_LISTED_PROBLEMS: usize = 30;

/// Where a setting was given, in rising order of precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A server's copy of the cluster's settings.
    Cluster,
    K3sVariable,
    /// `index` is the position among the config file and its drop-ins.
    File {
        index: usize,
        path: PathBuf,
    },
    Variable,
    CommandLine,
}

#[derive(Clone, Debug)]
pub struct Value {
    /// `true` or `false` for a boolean flag.
    pub text: OsString,
    /// How errors refer to it, such as `--server`, `K3S_URL` or `config.yaml: line 3: server`.
    pub origin: String,
}

#[derive(Clone, Debug)]
pub struct Setting {
    /// The long name of a flag.
    pub name: String,
    pub values: Vec<Value>,
    pub source: Source,
}

/// Settings with distinct names.
#[derive(Clone, Debug, Default)]
pub struct Settings(pub Vec<Setting>);

impl Settings {
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.0.iter().find(|setting| setting.name == name)
    }

    pub fn remove(&mut self, name: &str) -> Option<Setting> {
        let index = self.0.iter().position(|setting| setting.name == name)?;
        Some(self.0.remove(index))
    }

    /// Adds a setting, unless it is already set from a source of at least the same precedence.
    pub fn merge(&mut self, setting: Setting) {
        if self.get(&setting.name).is_none_or(|existing| existing.source < setting.source) {
            self.remove(&setting.name);
            self.0.push(setting);
        }
    }

    /// Adds values to those that are already set.
    pub fn append(&mut self, mut setting: Setting) {
        if let Some(existing) = self.remove(&setting.name) {
            setting.values = [existing.values, setting.values].concat();
            setting.source = setting.source.max(existing.source);
        }
        self.0.push(setting);
    }
}

impl Setting {
    pub fn new(name: &str, text: impl Into<OsString>, origin: &str, source: Source) -> Setting {
        Setting { name: name.to_owned(), values: vec![Value { text: text.into(), origin: origin.to_owned() }], source }
    }

    pub fn texts(&self) -> Vec<String> {
        self.values.iter().map(|value| value.text.to_string_lossy().into_owned()).collect()
    }

    pub fn origin(&self) -> &str {
        self.values.last().map_or(&self.name, |value| &value.origin)
    }
}

/// Collects problems, so that one error lists them all.
#[derive(Debug, Default)]
pub struct Report {
    problems: Vec<String>,
    /// Accepted settings whose effect may be a surprise.
    pub notes: Vec<String>,
}

impl Report {
    pub fn problem(&mut self, origin: &str, message: impl std::fmt::Display) {
        let line = escape(&format!("{origin}: {message}"));
        if !self.is_full() && self.problems.last() != Some(&line) {
            self.problems.push(line);
        }
    }

    pub fn note(&mut self, origin: &str, message: &str) {
        self.notes.push(escape(&format!("{origin}: {message}")));
    }

    pub fn absorb(&mut self, other: Report) {
        self.notes.extend(other.notes);
        self.problems.extend(other.problems);
    }

    /// Whether further problems would not be listed.
    pub fn is_full(&self) -> bool {
        self.problems.len() > MAX_LISTED_PROBLEMS
    }

    pub fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }

    pub fn check(&self, subcommand: &str) -> Result<(), clap::Error> {
        let message = match &self.problems[..] {
            [] => return Ok(()),
            [problem] => problem.clone(),
            _ if self.is_full() => {
                let first = self.problems[..MAX_LISTED_PROBLEMS].join("\n  ");
                format!("more than {MAX_LISTED_PROBLEMS} settings cannot be used; these are the first:\n  {first}")
            }
            problems => format!("{} settings cannot be used:\n  {}", problems.len(), problems.join("\n  ")),
        };
        let message = format!("{message}\n\nFor more information, try 'minik8s {subcommand} --help'.\n");
        Err(clap::Error::raw(ErrorKind::ValueValidation, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_the_first_problems() {
        let mut report = Report::default();
        (0..1000).for_each(|line| report.problem(&format!("line {line}"), "unknown key"));
        let message = report.check("server").unwrap_err().to_string();
        assert_eq!(message.matches("unknown key").count(), MAX_LISTED_PROBLEMS);
        assert!(message.contains("more than 30 settings"), "{message}");
    }
}
