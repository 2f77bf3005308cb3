//! The flags for what a node stores for its pods: local volumes, container logs and history.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use node::history;
use runtime::LogRotation;

use super::values::{bytes, duration};

#[derive(Args, Clone, Debug)]
pub struct Storage {
    /// Directory for new local persistent volumes. Existing volumes stay where they are. Defaults to
    /// <data-dir>/agent/storage.
    #[arg(long, env = "MINIK8S_DEFAULT_LOCAL_STORAGE_PATH", value_name = "DIR")]
    pub default_local_storage_path: Option<PathBuf>,
    /// Size at which a container's log file is rotated, such as 10Mi.
    #[arg(long, env = "MINIK8S_CONTAINER_LOG_MAX_SIZE", default_value = "10Mi", value_name = "SIZE", value_parser = log_size)]
    container_log_max_size: u64,
    /// Number of log files to keep for a container, including the current one. From 2 to 1000.
    #[arg(long, env = "MINIK8S_CONTAINER_LOG_MAX_FILES", default_value_t = LogRotation::default().max_files, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(i64::from(LogRotation::MIN_FILES)..=i64::from(LogRotation::MAX_FILES)))]
    container_log_max_files: u32,
    /// Disk space for the logs of deleted pods and the usage history of containers. 0 turns both off, and removes what
    /// was kept.
    #[arg(long, env = "MINIK8S_POD_HISTORY_MAX_SIZE", default_value = "64Mi", value_name = "SIZE")]
    #[arg(value_parser = history_size)]
    pod_history_max_size: u64,
    /// How long to keep the logs of deleted pods. The usage history of containers is kept as long, up to 24h.
    #[arg(long, env = "MINIK8S_POD_HISTORY_MAX_AGE", default_value = "3d", value_name = "DURATION")]
    #[arg(value_parser = history_age)]
    pod_history_max_age: Duration,
}

impl Storage {
    pub fn log_rotation(&self) -> LogRotation {
        LogRotation { max_bytes: self.container_log_max_size, max_files: self.container_log_max_files }
    }

    pub fn pod_history(&self) -> history::Limits {
        history::Limits { max_bytes: self.pod_history_max_size, max_age: self.pod_history_max_age }
    }
}

fn history_size(text: &str) -> Result<u64, String> {
    // Anything smaller is most likely a number of megabytes without its unit.
    const MIN_BYTES: usize = 1 << 20;
    match bytes(text)? {
        1..MIN_BYTES => Err("must be 0 or at least 1Mi; give a size with a unit, such as 64Mi".to_owned()),
        size => Ok(size as u64),
    }
}

/// Rejects 0, which could be meant as "for ever".
fn history_age(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("must not be 0; to turn pod history off, use --pod-history-max-size=0".to_owned()),
        age => Ok(age),
    }
}

fn log_size(text: &str) -> Result<u64, String> {
    // Anything smaller holds a few lines, and is most likely a number of megabytes without its unit.
    const MIN_BYTES: usize = 1 << 10;
    match bytes(text)? {
        size if size >= MIN_BYTES => Ok(size as u64),
        _ => Err("must be at least 1Ki; give a size with a unit, such as 10Mi".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        storage: Storage,
    }

    #[test]
    fn log_rotation_takes_the_kubelets_syntax() {
        let parse = |args: &[&str]| Flags::try_parse_from([&["x"], args].concat()).map(|it| it.storage.log_rotation());
        assert_eq!(parse(&[]).ok(), Some(LogRotation::default()));
        let rotation = parse(&["--container-log-max-size=1.5M", "--container-log-max-files=2"]);
        assert_eq!(rotation.ok(), Some(LogRotation { max_bytes: 1_500_000, max_files: 2 }));
        for (flag, value) in [("size", "10"), ("size", "10m"), ("size", "-1"), ("files", "1"), ("files", "1001")] {
            let flag = format!("--container-log-max-{flag}");
            assert!(
                parse(&[&format!("{flag}={value}")]).is_err_and(|error| error.to_string().contains(&flag)),
                "{value}"
            );
        }
    }
}
