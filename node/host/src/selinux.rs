//! Detects the host's SELinux mode.

use std::{fs, path::Path};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    Enforcing,
    Permissive,
    #[default]
    Disabled,
}

impl Mode {
    /// Returns why a container that asks for a label cannot run. The node labels no containers, which makes a
    /// difference only where the policy is enforced.
    pub fn label_refusal(self) -> Option<&'static str> {
        (self == Mode::Enforcing).then_some("SELinux is enforcing on the host, and minik8s does not label containers")
    }
}

/// Returns the current mode, which `setenforce` can change at any time.
pub fn mode() -> Mode {
    mode_in(Path::new("/sys/fs/selinux"))
}

/// Touches no disk.
fn mode_in(selinuxfs: &Path) -> Mode {
    match fs::read(selinuxfs.join("enforce")) {
        Ok(value) if value.starts_with(b"0") => Mode::Permissive,
        Ok(_) => Mode::Enforcing,
        Err(_) => Mode::Disabled,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_mode_from_selinuxfs() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(mode_in(dir.path()), Mode::Disabled);
        for (value, expected) in [("0", Mode::Permissive), ("1", Mode::Enforcing)] {
            fs::write(dir.path().join("enforce"), value).unwrap();
            assert_eq!(mode_in(dir.path()), expected);
        }
    }
}
