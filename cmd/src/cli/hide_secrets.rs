//! Hides secrets from this process's command line, as shown by `ps`.

use std::{fs, io};

use host::command_line;

/// Overwrites a secret in the process's arguments. Best effort.
pub fn hide(secret: &str) {
    // There is no logger yet to report a failure. Users who need a guarantee pass the secret in a file.
    let _ = overwrite(secret.as_bytes());
}

fn overwrite(secret: &[u8]) -> io::Result<()> {
    let mut cmdline = fs::read("/proc/self/cmdline")?;
    let mut from = 0;
    while let Some(offset) = find(&cmdline[from..], secret).map(|offset| from + offset) {
        from = offset + secret.len();
        cmdline[offset..from].fill(b'x');
    }
    command_line::overwrite(&cmdline)
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    if needle.is_empty() { None } else { haystack.windows(needle.len()).position(|window| window == needle) }
}
