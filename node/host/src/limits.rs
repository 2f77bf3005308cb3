//! Raises the limits at which containers fail with "too many open files".

use std::{fs, io, path::Path};

const INOTIFY_INSTANCES: &str = "/proc/sys/fs/inotify/max_user_instances";

/// All containers that run as one user share this limit, and the kernel's 128 is about one for each of 110 pods.
const MIN_INOTIFY_INSTANCES: u64 = 1024;

/// Raises the open file limit, which containers inherit, and the host's inotify limit, which is not restored.
pub fn raise() {
    if let Err(error) = utils::open_files::raise_limit() {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    if super::isolation::is_isolated() {
        return;
    }
    if let Err(error) = raise_sysctl(Path::new(INOTIFY_INSTANCES), MIN_INOTIFY_INSTANCES) {
        tracing::warn!(
            %error,
            "failed to raise the inotify limit, so pods may fail with \"too many open files\": run \
             `sysctl fs.inotify.max_user_instances={MIN_INOTIFY_INSTANCES}` on the host"
        );
    }
}

fn raise_sysctl(path: &Path, min: u64) -> io::Result<()> {
    let current: u64 = fs::read_to_string(path)?.trim().parse().map_err(io::Error::other)?;
    if current < min { fs::write(path, min.to_string()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raises_sysctl_and_never_lowers_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (current, expected) in [("128\n", "1024"), ("8192\n", "8192\n")] {
            fs::write(file.path(), current).unwrap();
            raise_sysctl(file.path(), MIN_INOTIFY_INSTANCES).unwrap();
            assert_eq!(fs::read_to_string(file.path()).unwrap(), expected);
        }
    }
}
