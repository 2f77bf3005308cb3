//! Lets `sudo minik8s` work where sudo's `secure_path` lacks `/usr/local/bin`, as on RHEL and its rebuilds.

use std::{env, fs, os::unix::fs::symlink, path::Path};

use reporting::{Event, Reporter};

use super::record::{LOCAL_BINARY, PACKAGED_BINARY};

/// Where the Debian package has its binary, so that installing the package replaces the link.
pub const LINK: &str = PACKAGED_BINARY;

pub fn is_needed() -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = env::split_paths(&path).any(|dir| dir.join("minik8s") == Path::new(LOCAL_BINARY));
    env::var_os("SUDO_USER").is_some() && !is_found && !Path::new(LINK).exists()
}

/// A failure is only reported, since `/usr` may be read-only.
pub fn create(reporter: &Reporter) {
    match symlink(LOCAL_BINARY, LINK) {
        Ok(()) => {
            reporter.record_change();
            reporter.info(format!("linked {LINK}, because sudo does not search /usr/local/bin"));
        }
        Err(error) => reporter
            .report(Event::Notice(format!("note: cannot link {LINK}: {error}. Run minik8s as `sudo {LOCAL_BINARY}`"))),
    }
}

pub fn exists() -> bool {
    fs::read_link(LINK).is_ok_and(|target| target == Path::new(LOCAL_BINARY))
}
