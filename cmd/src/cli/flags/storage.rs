//! The flags for what a node stores for its pods: local volumes and container logs.

use std::path::PathBuf;

use clap::Args;
use node::runtime::LogRotation;

use super::values::bytes;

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
}

impl Storage {
    pub fn log_rotation(&self) -> LogRotation {
        LogRotation { max_bytes: self.container_log_max_size, max_files: self.container_log_max_files }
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
