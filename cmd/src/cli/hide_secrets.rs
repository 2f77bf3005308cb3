//! Hides secrets from this process's command line, as shown by `ps`.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
};

/// Overwrites a secret in the process's arguments. Best effort.
pub fn hide(secret: &str) {
    // There is no logger yet to report a failure. Users who need a guarantee pass the secret in a file.
    let _ = overwrite(secret.as_bytes());
}

fn overwrite(secret: &[u8]) -> io::Result<()> {
    let (start, end) = argv_range()?;
    let mut cmdline = Vec::new();
    File::open("/proc/self/cmdline")?.read_to_end(&mut cmdline)?;
    let mut memory = OpenOptions::new().write(true).open("/proc/self/mem")?;
    let mut from = 0;
    while let Some(offset) = find(&cmdline[from..], secret).map(|offset| from + offset) {
        from = offset + secret.len();
        let address = start + offset as u64;
        if address + secret.len() as u64 > end {
            break;
        }
        memory.seek(SeekFrom::Start(address))?;
        memory.write_all(&vec![b'x'; secret.len()])?;
    }
    Ok(())
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    if needle.is_empty() { None } else { haystack.windows(needle.len()).position(|window| window == needle) }
}

/// Returns the memory range of the process's arguments (`arg_start` and `arg_end` in proc_pid_stat(5)).
fn argv_range() -> io::Result<(u64, u64)> {
    let text = fs::read_to_string("/proc/self/stat")?;
    let unreadable = || io::Error::new(io::ErrorKind::InvalidData, "no arguments in /proc/self/stat");
    // Field 2, the command name, may contain spaces. Field 3 follows its closing parenthesis.
    let (_, rest) = text.rsplit_once(')').ok_or_else(unreadable)?;
    let field = |number: usize| rest.split_whitespace().nth(number - 3)?.parse().ok();
    field(48).zip(field(49)).ok_or_else(unreadable)
}
