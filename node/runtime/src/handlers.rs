//! The handlers that a RuntimeClass can name.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use api::validation::names;
use host::info::is_version_at_least;

use super::nvidia;
use crate::protocol::DEFAULT_PATH;

/// Handlers of the built-in runtime. A pod without a RuntimeClass has the empty one, and containerd calls its default
/// `runc`.
const BUILT_IN: [&str; 4] = ["", "runc", "youki", nvidia::HANDLER];

/// OCI runtimes that are looked up in the PATH. Other names are not: a RuntimeClass could then run any host program.
const DETECTED: [&str; 1] = ["crun"];

/// Earlier versions ignore the mount options `rro` and `rnodev`, which would leave volumes writable.
const MIN_VERSIONS: [(&str, [u32; 2]); 2] = [("crun", [1, 4]), ("runc", [1, 1])];
/// `--version` takes milliseconds.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The node's runtime handlers.
#[derive(Clone, Debug, Default)]
pub struct Handlers {
    /// The programs of `--runtime-handler`, by handler. They take precedence.
    configured: BTreeMap<String, PathBuf>,
}

impl Handlers {
    /// Parses the values of `--runtime-handler`, and checks that their programs exist.
    pub fn parse(values: &[String]) -> Result<Handlers, String> {
        let mut configured = BTreeMap::new();
        for value in values {
            let invalid = |problem: &str| format!("--runtime-handler {value:?}: {problem}");
            let (name, program) = Handlers::parse_entry(value).map_err(invalid)?;
            if !is_executable(&program) {
                return Err(invalid(if program.exists() { "not an executable file" } else { "no such file" }));
            }
            if configured.insert(name.to_owned(), program).is_some() {
                return Err(invalid("the name is given twice"));
            }
        }
        Ok(Handlers { configured })
    }

    /// Parses `NAME=PATH`, without looking at the file.
    pub fn parse_entry(value: &str) -> Result<(&str, PathBuf), &'static str> {
        match value.split_once('=') {
            Some((name, _)) if !names::dns1123_label(name).is_empty() => {
                Err("the name must be a DNS label, of lower-case letters, digits and '-'")
            }
            Some((name, program)) if program.starts_with('/') => Ok((name, program.into())),
            _ => Err("expected NAME=PATH with an absolute path, such as runc=/usr/sbin/runc"),
        }
    }

    /// Returns the handler's OCI runtime program, or `None` for the built-in runtime.
    pub fn program(&self, handler: &str) -> Result<Option<PathBuf>, String> {
        let missing = |remedy: &str| format!("no runtime for {handler:?} is configured: {remedy}");
        match self.configured.get(handler) {
            Some(program) => Ok(Some(program.clone())),
            None if BUILT_IN.contains(&handler) => Ok(None),
            None if DETECTED.contains(&handler) => {
                find_program(handler).map(Some).ok_or_else(|| missing("install it on the node"))
            }
            None => Err(missing(&format!("start the node with --runtime-handler {handler}=PATH"))),
        }
    }

    /// Returns the handlers that pods can use now.
    pub fn available(&self) -> BTreeSet<&str> {
        let names = self.configured.keys().map(String::as_str).chain(BUILT_IN).chain(DETECTED);
        names.filter(|name| self.program(name).is_ok()).collect()
    }
}

/// Fails for an OCI runtime that is known to be too old.
pub async fn check_version(program: &Path) -> Result<(), String> {
    let output =
        tokio::process::Command::new(program).arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(VERSION_TIMEOUT, output).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let output = output.map_err(|error| format!("cannot run {} --version: {error}", program.display()))?;
    check_version_text(&String::from_utf8_lossy(&output.stdout))
}

fn check_version_text(text: &str) -> Result<(), String> {
    let Some((name, version)) = text.lines().next().and_then(|line| line.split_once(" version ")) else {
        return Ok(());
    };
    match MIN_VERSIONS.iter().find(|(known, min)| *known == name && !is_version_at_least(version, *min)) {
        Some((_, [major, minor])) => {
            Err(format!("{name} {version} is too old: install {major}.{minor} or later on the node"))
        }
        None => Ok(()),
    }
}

/// Searches `PATH`, then the standard directories.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(std::env::split_paths(DEFAULT_PATH));
    dirs.map(|dir| dir.join(name)).find(|program| program.is_absolute() && is_executable(program))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|meta| meta.is_file() && meta.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_runtimes_without_recursive_mount_options() {
        for (text, is_accepted) in [
            ("crun version 0.17\ncommit: 0e9229ae", false),
            ("crun version 1.14.1\n", true),
            ("runc version 1.0.0~rc93+ds1", false),
            ("runc version 1.1.5+ds1", true),
            ("youki version 0.5.0", true),
        ] {
            assert_eq!(check_version_text(text).is_ok(), is_accepted, "{text}");
        }
    }

    #[test]
    fn resolves_only_known_and_configured_handlers() {
        let handlers = Handlers::parse(&["youki=/bin/true".to_owned()]).unwrap();
        assert_eq!(handlers.program("youki"), Ok(Some("/bin/true".into())));
        assert_eq!(handlers.program("runc"), Ok(None));
        assert!(handlers.program("sh").unwrap_err().contains("--runtime-handler sh=PATH"));
    }

    #[test]
    fn rejects_invalid_flags() {
        for (values, expected) in [
            ("crun", "expected NAME=PATH"),
            ("=/bin/true", "DNS label"),
            ("Crun=/bin/true", "DNS label"),
            ("a=true", "absolute path"),
            ("a=/etc/passwd", "executable file"),
            ("a=/bin/true a=/bin/false", "given twice"),
        ] {
            let error = Handlers::parse(&values.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap_err();
            assert!(error.starts_with("--runtime-handler") && error.contains(expected), "{error}");
        }
    }
}
