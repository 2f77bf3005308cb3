//! A machine that cannot have WireGuard is refused. That it works is shown in a virtual machine, by `e2e/vm/wireguard.sh`.

use std::{net::UdpSocket, path::Path, process::Command, thread};

use anyhow::{Result, anyhow, ensure};
use e2e::host::binary;
use nix::sched::{CloneFlags, unshare};

#[test]
fn without_wireguard_or_its_port_nothing_is_started() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data");
    let mut dev = Command::new(binary()?);
    dev.args(["dev", "--wireguard", "--data-dir"]).arg(&data);
    let apart = thread::spawn(move || -> Result<_> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let _taken = UdpSocket::bind("0.0.0.0:51820")?;
        Ok(dev.output()?)
    });
    let output = apart.join().map_err(|_| anyhow!("the thread has panicked"))??;
    let said = String::from_utf8_lossy(&output.stderr);
    let why = if Path::new("/sys/module/wireguard").exists() {
        "--wireguard-port 51820 cannot be used"
    } else {
        "--wireguard: this kernel has no WireGuard"
    };
    ensure!(output.status.code() == Some(1) && said.lines().count() == 1 && said.contains(why), "{said}");
    ensure!(!data.exists(), "the data directory was made");
    Ok(())
}
