//! Detects AppArmor on the host, and lists and loads its profiles.

use std::{
    env, fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const ENABLED_FILE: &str = "sys/module/apparmor/parameters/enabled";
const PROFILES_FILE: &str = "sys/kernel/security/apparmor/profiles";
const PARSER_PATHS: [&str; 2] = ["sbin/apparmor_parser", "usr/sbin/apparmor_parser"];

/// Whether the node can confine containers with AppArmor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Status {
    Enabled,
    /// The kernel has AppArmor, but `apparmor_parser` is not installed.
    ParserMissing,
    /// The node is rootless, and so may neither load nor list profiles.
    Rootless,
    /// The kernel has no AppArmor, or the node runs in a container that may not manage profiles.
    #[default]
    Disabled,
}

impl Status {
    /// Returns why no profile can be enforced.
    pub fn unavailable_reason(self) -> Option<&'static str> {
        match self {
            Status::Enabled => None,
            Status::ParserMissing => Some("apparmor_parser is not installed on the host"),
            Status::Rootless => Some("AppArmor is not available in a rootless cluster"),
            // The kubelet's message.
            Status::Disabled => Some("AppArmor is not enabled on the host"),
        }
    }
}

/// Returns the host's AppArmor status.
pub fn status() -> Status {
    if super::isolation::is_rootless() {
        return Status::Rootless;
    }
    // Container managers set this variable. Like containerd, leave the profiles to the outer host then.
    let is_in_container = env::var_os("container").is_some_and(|manager| !manager.is_empty());
    if is_in_container { Status::Disabled } else { AppArmorHost::new(Path::new("/")).status() }
}

/// The AppArmor files and tools below a root directory.
#[derive(Debug)]
pub struct AppArmorHost {
    root: PathBuf,
}

impl AppArmorHost {
    pub fn new(root: &Path) -> AppArmorHost {
        AppArmorHost { root: root.to_owned() }
    }

    fn status(&self) -> Status {
        let is_enabled = fs::read(self.root.join(ENABLED_FILE)).is_ok_and(|value| value.starts_with(b"Y"));
        // The kernel refuses to open the list for a process that may not manage profiles.
        if !is_enabled || fs::File::open(self.root.join(PROFILES_FILE)).is_err() {
            return Status::Disabled;
        }
        if self.parser().is_some() { Status::Enabled } else { Status::ParserMissing }
    }

    /// Whether the kernel has a profile of this name.
    pub fn is_loaded(&self, name: &str) -> io::Result<bool> {
        let list = fs::read(self.root.join(PROFILES_FILE))?;
        // A line is `NAME (MODE)`.
        Ok(String::from_utf8_lossy(&list).lines().any(|line| line.rsplit_once(" (").is_some_and(|it| it.0 == name)))
    }

    /// Whether profiles can include this file of `/etc/apparmor.d`.
    pub fn has_include(&self, name: &str) -> bool {
        self.root.join("etc/apparmor.d").join(name).exists()
    }

    /// Loads a profile into the kernel, replacing one of the same name. `text` must fit into a pipe's buffer.
    pub fn load(&self, text: &str) -> io::Result<()> {
        let parser = self.parser().ok_or_else(|| io::Error::other("apparmor_parser is not installed"))?;
        let mut command = Command::new(parser);
        command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(text.as_bytes()));
        let output = child.wait_with_output()?;
        if output.status.success() {
            return written;
        }
        let message = String::from_utf8_lossy(&output.stderr);
        Err(io::Error::other(format!("apparmor_parser failed ({}): {}", output.status, message.trim())))
    }

    fn parser(&self) -> Option<PathBuf> {
        PARSER_PATHS.iter().map(|path| self.root.join(path)).find(|path| path.is_file())
    }
}

/// For the tests of this crate and of `runtime`.
pub mod testing {
    use std::os::unix::fs::symlink;

    use super::*;

    /// A root directory in which AppArmor is enabled and the profile `web (v2)` is loaded.
    pub struct FakeHost(pub tempfile::TempDir);

    impl FakeHost {
        /// `parser` is the shell script of `apparmor_parser`. It runs in the root directory.
        pub fn with_parser(parser: &str) -> FakeHost {
            let host = FakeHost(tempfile::tempdir().unwrap());
            host.write(ENABLED_FILE, "Y\n");
            host.set_profiles("web (v2) (enforce)\n");
            // Another process writes the script: executing a file fails while a child that some other test has forked
            // still holds it open for writing.
            let script = format!("#!/bin/sh\ncd {}\n{parser}\n", host.0.path().display());
            let mut write = Command::new("sh");
            write.args(["-c", "printf %s \"$0\" >apparmor_parser && chmod +x apparmor_parser", &script]);
            assert!(write.current_dir(host.0.path()).status().unwrap().success());
            symlink(".", host.0.path().join("sbin")).unwrap();
            host
        }

        pub fn write(&self, path: &str, text: &str) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        pub fn set_profiles(&self, list: &str) {
            self.write(PROFILES_FILE, list);
        }

        pub fn open(&self) -> AppArmorHost {
            AppArmorHost::new(self.0.path())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{testing::FakeHost, *};

    #[test]
    fn status_needs_kernel_support_and_parser() {
        for (missing, expected) in [
            (None, Status::Enabled),
            (Some(PARSER_PATHS[0]), Status::ParserMissing),
            (Some(PROFILES_FILE), Status::Disabled),
            (Some(ENABLED_FILE), Status::Disabled),
        ] {
            let host = FakeHost::with_parser("true");
            if let Some(file) = missing {
                fs::remove_file(host.0.path().join(file)).unwrap();
            }
            assert_eq!(host.open().status(), expected, "{missing:?}");
        }
        let host = FakeHost::with_parser("true");
        host.write(ENABLED_FILE, "N\n");
        assert_eq!(host.open().status(), Status::Disabled);
    }

    #[test]
    fn matches_whole_profile_names() {
        let host = FakeHost::with_parser("true");
        assert_eq!(["web (v2)", "web", ""].map(|name| host.open().is_loaded(name).unwrap()), [true, false, false]);
    }

    #[test]
    fn load_reports_the_parsers_error() {
        let host = FakeHost::with_parser("echo syntax error >&2; exit 3");
        let error = host.open().load("profile").unwrap_err();
        assert_eq!(error.to_string(), "apparmor_parser failed (exit status: 3): syntax error");
    }
}
