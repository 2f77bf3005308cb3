//! The process's limit on open files.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Enough for a server's clients and store, and for a node's pods. A shell's default is 1024.
const MIN_OPEN_FILES: u64 = 32_768;

/// Raises a low soft limit, as far as the hard limit allows. Child processes inherit it.
pub fn raise_limit() -> nix::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let wanted = MIN_OPEN_FILES.min(hard);
    if soft < wanted { setrlimit(Resource::RLIMIT_NOFILE, wanted, hard) } else { Ok(()) }
}
