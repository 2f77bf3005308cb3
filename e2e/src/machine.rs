//! A machine on which `minik8s install` is safe to run, with a double for systemd.

use std::{
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use crate::host::{Running, stdout_of};

/// Hides the directories that an installation changes. Its arguments are the repository and the binary.
/// `/var/lib` comes last, because both may lie below it.
const SETUP: &str = r#"
set -eu
ip link set lo up
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/system /run/bin /run/dist /run/home /run/root /run/etc /run/work /run/repository
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
rm -rf /etc/minik8s /etc/systemd/system
printf 'root:x:0:0::/run/root:\nuser:x:1234:1234::/run/home:\n' >/etc/passwd.new
mv /etc/passwd.new /etc/passwd
chown 1234 /run/home
mount --bind -o ro "$1" /run/repository
cp "$1/e2e/machines/install/fake-systemctl.sh" /run/bin/systemctl
ln -s systemctl /run/bin/journalctl
touch /run/dist/minik8s
mount --bind -o ro "$2" /run/dist/minik8s
mount -t tmpfs tmpfs /usr/local/bin
mount -t tmpfs tmpfs /var/lib
echo ready
exec sleep infinity
"#;

/// Network, mount and PID namespaces, which end with this value.
pub struct Machine {
    unshare: Running,
}

impl Machine {
    /// Starts a machine that has `binary` as `/run/dist/minik8s`, and this checkout as `/run/repository`.
    pub fn start(binary: &Path) -> Result<Machine> {
        let mut command = Command::new("unshare");
        command.args(["--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", SETUP, "setup"]);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).arg(binary);
        let mut unshare = Running(command.stdout(Stdio::piped()).spawn().context("run unshare")?);
        let output = unshare.0.stdout.take().context("the set-up has no output")?;
        let first_line = BufReader::new(output).lines().next().transpose()?;
        ensure!(first_line.as_deref() == Some("ready"), "the set-up failed");
        Ok(Machine { unshare })
    }

    /// Runs a script in /run, as `sudo` would for `user`.
    pub fn sh(&self, script: &str) -> Result<String> {
        let pid = self.unshare.0.id();
        let mut nsenter = Command::new("nsenter");
        nsenter.args([&format!("--target={pid}"), "--net", "--mount"]);
        nsenter.arg(format!("--pid=/proc/{pid}/ns/pid_for_children"));
        nsenter.args(["env", "--ignore-environment", "--chdir=/run", "HOME=/run/root", "SUDO_USER=user"]);
        nsenter.args(["PATH=/run/bin:/usr/local/bin:/usr/bin:/bin", "sh", "-ec", script]);
        stdout_of(nsenter.output().context("run nsenter")?, script)
    }

    /// The path at which this process finds a file of the machine's /run.
    pub fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/root/run/{name}", self.unshare.0.id()).into()
    }
}
