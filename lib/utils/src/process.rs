//! The resource usage of this process, from proc_pid_stat(5) and proc_pid_status(5).

use std::fs;

use procfs::{FromRead, process::Stat};

/// `USER_HZ` is 100 on every supported architecture.
const TICKS_PER_SECOND: f64 = 100.0;

pub struct Usage {
    pub cpu_seconds: f64,
    pub resident_bytes: f64,
}

impl Usage {
    /// Returns `None` if `/proc` cannot be read.
    pub fn read() -> Option<Usage> {
        let stat = Stat::from_file("/proc/self/stat").ok()?;
        // `stat` counts memory in pages, whose size differs between kernels. `status` counts it in KiB.
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let resident_kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next())?;
        Some(Usage {
            cpu_seconds: (stat.utime + stat.stime) as f64 / TICKS_PER_SECOND,
            resident_bytes: resident_kib.parse::<f64>().ok()? * 1024.0,
        })
    }
}
