//! Container state, and the exit record that a shim persists for a restarted agent.

use std::{fs, io, path::Path};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utils::AtomicFile;

/// The exit record's file name in a container's directory.
const EXIT_FILE: &str = "exit.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    Created,
    Running { started_at: Timestamp },
    Exited(Exit),
}

/// How a container's first process ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit code; 128 + the signal's number when a signal ended it.
    pub code: i32,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    pub started_at: Option<Timestamp>,
    pub finished_at: Timestamp,
}

/// Reads a container's exit record, if any.
pub fn read_exit(dir: &Path) -> Option<Exit> {
    serde_json::from_slice(&fs::read(dir.join(EXIT_FILE)).ok()?).ok()
}

pub fn write_exit(dir: &Path, exit: &Exit) -> io::Result<()> {
    AtomicFile::new(&dir.join(EXIT_FILE)).mode(0o644).without_sync().write(serde_json::to_vec(exit)?)
}
