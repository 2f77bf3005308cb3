//! The resource usage of this process, from proc_pid_stat(5) and proc_pid_status(5).

use std::fs;

/// `USER_HZ` is 100 on every supported architecture.
const TICKS_PER_SECOND: f64 = 100.0;

pub struct Usage {
    pub cpu_seconds: f64,
    pub resident_bytes: f64,
}

impl Usage {
    /// Returns `None` if `/proc` cannot be read.
    pub fn read() -> Option<Usage> {
        let stat = fs::read_to_string("/proc/self/stat").ok()?;
        // Fields are numbered from 1: 14 is utime and 15 is stime. Field 2 is the program's name in parentheses,
        // which may contain spaces, so counting starts after it, at field 3.
        let field = |nth: usize| stat.rsplit_once(") ")?.1.split(' ').nth(nth - 3)?.parse::<f64>().ok();
        // `stat` counts memory in pages, whose size differs between kernels. `status` counts it in KiB.
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let resident_kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next())?;
        Some(Usage {
            cpu_seconds: (field(14)? + field(15)?) / TICKS_PER_SECOND,
            resident_bytes: resident_kib.parse::<f64>().ok()? * 1024.0,
        })
    }
}
