//! The service `minik8s` under systemd or OpenRC.

use std::{
    collections::BTreeSet,
    fs,
    io::{Read, Seek, SeekFrom},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::Command,
};

use jiff::Timestamp;
use reporting::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::{
    files::{self, Replacement},
    record::Role,
};

/// Tells our service definitions from those that users wrote.
pub const MARKER: &str = "Written by `minik8s install`";
const NAME: &str = "minik8s";
/// The line of the unit that gives way to the configured directories.
const DEFAULT_MOUNTS: &str = "RequiresMountsFor=/var/lib/minik8s\n";
pub const OPENRC_LOG: &str = "/var/log/minik8s.log";
/// How often supervise-daemon has restarted the service.
const OPENRC_RESTART_COUNT: &str = "/run/openrc/options/minik8s/start_count";
const OPENRC_PID: &str = "/run/openrc/options/minik8s/child_pid";
const OPENRC_RUNLEVEL_LINK: &str = "/etc/runlevels/default/minik8s";
/// Enough for the last few lines.
const MAX_LOG_BYTES: u64 = 16 << 10;

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    Systemd,
    OpenRc,
}

/// The moment of a start.
pub struct Start {
    pub time: Timestamp,
    openrc_log_size: u64,
}

/// What the service manager reports of the service. The default is that of a service which it does not know.
#[derive(Default)]
pub struct Status {
    /// `None` unless it runs.
    pub pid: Option<u32>,
    /// Whether it starts at boot.
    pub is_enabled: bool,
    /// Whether the manager has yet to read a change of the definition.
    pub needs_reload: bool,
}

#[derive(PartialEq, Eq)]
pub enum State {
    Starting,
    Running,
    /// The process has exited at least once since the start.
    Exited,
}

impl Service {
    pub fn detect() -> Option<Service> {
        let markers = [("/run/systemd/system", Service::Systemd), ("/run/openrc", Service::OpenRc)];
        markers.into_iter().find(|(dir, _)| Path::new(dir).is_dir()).map(|(_, service)| service)
    }

    pub fn name(self) -> &'static str {
        match self {
            Service::Systemd => "systemd",
            Service::OpenRc => "OpenRC",
        }
    }

    pub fn definition(self, binary: &str, role: Role, dirs: &BTreeSet<PathBuf>) -> Result<Replacement> {
        let (mode, template) = match self {
            // The CIS benchmark asks for this mode.
            Service::Systemd => (0o600, include_str!("minik8s.service")),
            Service::OpenRc => (0o755, include_str!("minik8s.openrc")),
        };
        let mount = |dir: &PathBuf| Ok(format!("RequiresMountsFor={}\n", quote(dir)?));
        let mounts = dirs.iter().map(mount).collect::<Result<String>>()?;
        let text = template.replace("@BINARY@", binary).replace("@ROLE@", role.command());
        Replacement::new(self.path(), mode, text.replace(DEFAULT_MOUNTS, &mounts))
    }

    /// Loads the definition, and makes the service start at boot.
    pub fn enable(self) -> Result<()> {
        match self {
            Service::Systemd => run("systemctl", &["enable", NAME]).map(drop),
            Service::OpenRc => run("rc-update", &["add", NAME, "default"]).map(drop),
        }
    }

    /// Does not wait for the service.
    pub fn start(self) -> Result<Start> {
        let start = Start { time: Timestamp::now(), openrc_log_size: openrc_log_size() };
        match self {
            Service::Systemd => {
                // Resets the restart count. It fails for a unit that is not loaded, which has none.
                let _ = run("systemctl", &["reset-failed", NAME]);
                run("systemctl", &["start", "--no-block", NAME])?
            }
            Service::OpenRc => run("rc-service", &[NAME, "start"])?,
        };
        Ok(start)
    }

    /// Waits until the service has stopped. Its pods keep running.
    pub fn stop(self) -> Result<()> {
        match self {
            _ if !Path::new(self.path()).exists() => Ok(()),
            Service::Systemd => run("systemctl", &["stop", NAME]).map(drop),
            Service::OpenRc => run("rc-service", &[NAME, "stop"]).map(drop),
        }
    }

    /// Disables and deletes the stopped service.
    pub fn remove(self) -> Result<()> {
        match self {
            _ if !Path::new(self.path()).exists() => Ok(()),
            Service::Systemd => {
                // Fails unless the unit is loaded.
                let _ = run("systemctl", &["reset-failed", NAME]);
                run("systemctl", &["disable", "--no-reload", NAME])?;
                files::remove(self.path())?;
                run("systemctl", &["daemon-reload"]).map(drop)
            }
            Service::OpenRc => {
                // Fails if the user has disabled the service.
                let _ = run("rc-update", &["delete", NAME, "default"]);
                files::remove(self.path())
            }
        }
    }

    pub fn status(self) -> Status {
        let parse_pid = |text: &str| text.trim().parse::<u32>().ok().filter(|pid| *pid != 0);
        match self {
            Service::Systemd => {
                let names = "--property=MainPID,UnitFileState,NeedDaemonReload";
                let properties = run("systemctl", &["show", names, NAME]).unwrap_or_default();
                let value = |name: &str| properties.lines().find_map(|line| line.strip_prefix(name));
                Status {
                    pid: value("MainPID=").and_then(parse_pid),
                    is_enabled: value("UnitFileState=") == Some("enabled"),
                    needs_reload: value("NeedDaemonReload=") == Some("yes"),
                }
            }
            Service::OpenRc => Status {
                pid: parse_pid(&fs::read_to_string(OPENRC_PID).unwrap_or_default()),
                is_enabled: Path::new(OPENRC_RUNLEVEL_LINK).exists(),
                needs_reload: false,
            },
        }
    }

    pub fn state(self) -> Result<State> {
        match self {
            Service::Systemd => {
                let properties = run("systemctl", &["show", "--property=SubState,NRestarts", NAME])?;
                let value = |name| properties.lines().find_map(|line| line.strip_prefix(name));
                Ok(match (value("SubState=").unwrap_or_default(), value("NRestarts=").unwrap_or("0")) {
                    ("auto-restart" | "failed", _) => State::Exited,
                    ("running", "0") => State::Running,
                    (_, "0") => State::Starting,
                    _ => State::Exited,
                })
            }
            Service::OpenRc => {
                let restarts = files::read(OPENRC_RESTART_COUNT)?.and_then(|count| count.trim().parse::<u32>().ok());
                Ok(if restarts > Some(0) { State::Exited } else { State::Running })
            }
        }
    }

    /// Returns the last error or warning that the service has logged since `start`.
    pub fn last_problem(self, start: &Start) -> Option<String> {
        let log = match self {
            Service::Systemd => {
                let since = format!("--since=@{}.{:06}", start.time.as_second(), start.time.subsec_microsecond());
                // By identifier: the journal cannot always find the unit of a process that has exited.
                run("journalctl", &["--identifier", NAME, &since, "--output=cat"]).ok()?
            }
            Service::OpenRc => {
                let (mut file, mut tail) = (fs::File::open(OPENRC_LOG).ok()?, Vec::new());
                let offset = start.openrc_log_size.max(openrc_log_size().saturating_sub(MAX_LOG_BYTES));
                file.seek(SeekFrom::Start(offset)).and_then(|_| file.read_to_end(&mut tail)).ok()?;
                String::from_utf8_lossy(&tail).into_owned()
            }
        };
        let fatal = log.lines().rev().find_map(|line| line.strip_prefix("minik8s: ").or(line.strip_prefix("error: ")));
        let logged = log.lines().rev().find_map(|line| line.split_once(" ERROR ").or(line.split_once(" WARN ")));
        // A logged line starts with the name of its module.
        fatal.or_else(|| Some(logged?.1.split_once(": ")?.1)).map(str::to_owned)
    }

    pub fn log_command(self) -> String {
        match self {
            Service::Systemd => format!("journalctl -u {NAME}"),
            Service::OpenRc => format!("tail {OPENRC_LOG}"),
        }
    }

    /// The definition, and the files and directories in which users amend it.
    pub(super) fn definition_paths(self) -> Vec<&'static str> {
        match self {
            Service::Systemd => vec![
                self.path(),
                "/etc/systemd/system/minik8s.service.d",
                "/etc/systemd/system/service.d",
                "/run/systemd/system/minik8s.service.d",
            ],
            Service::OpenRc => vec![self.path(), "/etc/conf.d/minik8s"],
        }
    }

    fn path(self) -> &'static str {
        match self {
            Service::Systemd => "/etc/systemd/system/minik8s.service",
            Service::OpenRc => "/etc/init.d/minik8s",
        }
    }
}

/// Quotes a path for a systemd unit, in which a line break would start another directive.
fn quote(path: &Path) -> Result<String> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    let text =
        text.with_context(|| format!("the service cannot use {path:?}: choose a path of printable characters"))?;
    Ok(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")))
}

fn openrc_log_size() -> u64 {
    fs::metadata(OPENRC_LOG).map_or(0, |metadata| metadata.len())
}

/// Runs a program and returns its output.
fn run(program: &str, args: &[&str]) -> Result<String> {
    // supervise-daemon stays in its caller's process group, where Ctrl-C would stop the service.
    let output =
        Command::new(program).args(args).process_group(0).output().with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{program} {}` failed: {}", args.join(" "), errors.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_adds_no_directive_to_the_unit() {
        assert_eq!(quote(Path::new(r#"/a b/"c"\%h"#)).ok().as_deref(), Some(r#""/a b/\"c\"\\%%h""#));
        for path in ["/a\nOnFailure=b.service", "/a\rb"] {
            assert!(quote(Path::new(path)).is_err_and(|error| error.to_string().contains("printable")), "{path:?}");
        }
    }
}
