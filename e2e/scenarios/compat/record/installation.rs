//! Records the files that `minik8s install` writes.

use std::fs;

use anyhow::Result;
use e2e::{compat::INSTALLATION_ARCHIVE, machine::Machine};

use super::Release;

/// Has values of each form in the config file, and `e2e/tests/compat/installation.rs` checks each one's effect. The
/// proxy variables make `install` write an environment file.
const INSTALL: &str = "HTTPS_PROXY=http://127.0.0.1:3128 NO_PROXY=127.0.0.1,localhost dist/minik8s install server \
    --disable-agent --data-dir /var/lib/shop --bind 127.0.0.1:7443 --token 00123456789 \
    --tls-san api.shop.test --tls-san k8s.shop.test --service-cidr 10.99.0.0/16 --cluster-domain shop.test \
    --service-node-port-range 20000-20999 --store-quota 512Mi \
    --write-kubeconfig /run/shop.yaml --write-kubeconfig-mode 0640";

pub fn record(release: &Release) -> Result<()> {
    let machine = Machine::start(&release.binary)?;
    machine.sh(INSTALL)?;
    machine.sh("tar --numeric-owner -C / -czf installed.tar.gz etc/minik8s etc/systemd/system/minik8s.service")?;
    fs::copy(machine.path("installed.tar.gz"), release.file(INSTALLATION_ARCHIVE))?;
    println!("recorded the installed files");
    Ok(())
}
