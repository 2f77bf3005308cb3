//! `--wireguard` fails on a machine that cannot use it. `e2e/machines/vm/wireguard.sh` tests the working case in a VM.

use std::{net::UdpSocket, path::Path, process::Command, thread};

use anyhow::{Result, anyhow, ensure};
use e2e::host::binary;
use nix::sched::{CloneFlags, unshare};

#[test]
fn missing_wireguard_or_busy_port_fails_before_any_change() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let mut dev = Command::new(binary()?);
    dev.args(["dev", "--wireguard", "--data-dir"]).arg(&data);
    let isolated = thread::spawn(move || -> Result<_> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let _taken = UdpSocket::bind("0.0.0.0:51820")?;
        Ok(dev.output()?)
    });
    let output = isolated.join().map_err(|_| anyhow!("the thread has panicked"))??;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let expected = if Path::new("/sys/module/wireguard").exists() {
        "--wireguard-port 51820 cannot be used"
    } else {
        "--wireguard: this kernel has no WireGuard"
    };
    ensure!(output.status.code() == Some(1) && stderr.lines().count() == 1 && stderr.contains(expected), "{stderr}");
    ensure!(!data.exists(), "the data directory was made");
    Ok(())
}
