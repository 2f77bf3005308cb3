//! Changes this process's command line, as shown by `ps`.

use std::{fs, io, ops::Range, os::unix::fs::FileExt};

use procfs::{FromRead, process::Stat};

/// Replaces the contents of `/proc/self/cmdline`: arguments that each end with NUL. It cannot grow.
pub fn overwrite(arguments: &[u8]) -> io::Result<()> {
    let range = address_range()?;
    let capacity = range.end.saturating_sub(range.start) as usize;
    if arguments.len() > capacity {
        return Err(io::Error::other(format!("the command line has room for only {capacity} bytes")));
    }
    let mut padded = arguments.to_vec();
    padded.resize(capacity, 0);
    let memory = fs::OpenOptions::new().write(true).open("/proc/self/mem");
    let written = memory.and_then(|memory| memory.write_all_at(&padded, range.start));
    written.map_err(|e| io::Error::new(e.kind(), format!("write the command line to /proc/self/mem: {e}")))
}

/// Returns `arg_start` and `arg_end` of proc_pid_stat(5).
fn address_range() -> io::Result<Range<u64>> {
    let stat = Stat::from_file("/proc/self/stat").map_err(io::Error::other)?;
    let unreadable = || io::Error::new(io::ErrorKind::InvalidData, "no arguments in /proc/self/stat");
    let (start, end) = stat.arg_start.zip(stat.arg_end).ok_or_else(unreadable)?;
    Ok(start..end)
}
