//! The drop-in that gives a server of 0.3.0 the cluster's settings. See `api::release_0_3_0`.
//!
//! This release does not count it among a server's flags: it would take later changes back, and to delete it would
//! remove settings. Its first line names its original, which is beside the server's copy of the settings. So a file
//! that was edited, or is on a server without that copy, is the user's own, and is not ignored.

use std::{ffi::OsString, path::Path};

use machine::paths::DEFAULT_CONFIG;

use super::{command_line, config_files, overlay::Given, schema::Schema, setting::Report};
use crate::cli::k3s;

const HEADER: &str = "# For a rollback. Later releases ignore this file while it equals ";

/// Returns the content of the drop-in whose original is at `path`.
pub fn content(path: &Path, settings: &str) -> String {
    format!("{HEADER}{}\n{settings}", serde_json::Value::from(path.to_string_lossy()))
}

pub(super) fn is_one(content: &str) -> bool {
    let quoted = content.lines().next().and_then(|line| line.strip_prefix(HEADER));
    let original = quoted.and_then(|quoted| serde_json::from_str::<String>(quoted).ok());
    original.is_some_and(|path| input::read(Path::new(&path)).is_ok_and(|original| original == content))
}

/// Returns what 0.3.0 would read for the command line of a server. Whether that is valid is for 0.3.0 to say.
pub fn given_to_old_release(args: &[OsString]) -> Given {
    let schema = Schema::of("server");
    let mut report = Report::default();
    let flags = args.get(2..).unwrap_or_default();
    let mut given = command_line::read(&schema, flags, &std::env::vars_os().collect(), &mut report);
    if let Some(files) = config_files(&given, Path::new(DEFAULT_CONFIG), &mut report) {
        files.settings_of_old_release(&schema, &mut report).0.into_iter().for_each(|setting| given.merge(setting));
    }
    Given::read(&schema, k3s::translate(&schema, given, &mut report))
}
