//! The files that `minik8s install` of earlier releases wrote.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    compat::INSTALLATION_ARCHIVE,
    host::binary,
    machine::Machine,
    wait::{seconds, wait},
};
use serde_json::Value;

use crate::{directory, releases_since};

const FIRST_RELEASE: &str = "00840f52";
const URL: &str = "https://127.0.0.1:7443";
/// curl as the administrator, with the files in the configured data directory.
const CURL: &str = "cd /var/lib/shop/tls; curl -sS --fail -m 30 --cacert ca.crt --cert admin.crt --key admin.key";

/// What happens when only the binary is replaced, as by a package upgrade.
#[test]
fn unit_starts_a_server_with_the_configured_settings() -> Result<()> {
    for release in releases_since(FIRST_RELEASE) {
        let machine = installed_machine(release)?;
        machine.sh("ln -s /run/dist/minik8s /usr/local/bin; systemctl start minik8s")?;
        wait("ready API server", seconds(60), || machine.sh(&format!("{CURL} {URL}/readyz")).map(Some))
            .with_context(|| machine.sh("cat service.log").unwrap_or_default())?;
        check_settings(&machine).with_context(|| format!("the config file of {release}"))?;
    }
    Ok(())
}

#[test]
fn install_keeps_the_settings_and_uninstall_removes_the_files() -> Result<()> {
    const READ_SETTINGS: &str = "cat /etc/minik8s/config.yaml /etc/minik8s/service.env";
    for release in releases_since(FIRST_RELEASE) {
        let machine = installed_machine(release)?;
        let settings = machine.sh(READ_SETTINGS)?;
        // Only the record of the installation tells that this machine is a server.
        let refusal = machine.sh("! dist/minik8s install agent 2>&1")?;
        ensure!(refusal.contains("already runs `minik8s server`"), "{release}: {refusal}");

        machine.sh("dist/minik8s install")?;
        assert_eq!(machine.sh(READ_SETTINGS)?, settings, "{release}");
        machine.sh("grep -x EnvironmentFile=-/etc/minik8s/service.env /etc/systemd/system/minik8s.service")?;
        check_settings(&machine).with_context(|| format!("the config file of {release}"))?;

        machine.sh("minik8s uninstall --yes; test ! -e /etc/minik8s")?;
        assert_eq!(machine.sh("find /etc/systemd/system /usr/local/bin /var/lib -mindepth 1")?, "", "{release}");
    }
    Ok(())
}

/// Starts a machine with a release's files. It has no data directory, so every setting must come from those files.
fn installed_machine(release: &str) -> Result<Machine> {
    let machine = Machine::start(&binary()?)?;
    let archive = directory(release).join(INSTALLATION_ARCHIVE);
    fs::copy(&archive, machine.path("installed.tar.gz")).with_context(|| format!("copy {}", archive.display()))?;
    machine.sh("tar -C / -xzf installed.tar.gz")?;
    let refusal = machine.sh("! timeout 60 dist/minik8s server 2>&1 && test ! -e /var/lib/shop")?;
    ensure!(refusal.contains("If its disk is not mounted"), "{release}: {refusal}");
    machine.sh("dist/minik8s server reset --new-cluster")?;
    Ok(machine)
}

/// Checks the effect of each flag in `e2e/scenarios/compat/record/installation.rs`.
fn check_settings(machine: &Machine) -> Result<()> {
    let get = |path: &str| -> Result<Value> { Ok(serde_json::from_str(&machine.sh(&format!("{CURL} {URL}{path}"))?)?) };
    let status = get("/minik8s/v1/status")?;
    assert_eq!(status["networks"]["serviceCIDR"], "10.99.0.0/16");
    assert_eq!(status["networks"]["clusterDomain"], "shop.test");
    assert_eq!(status["networks"]["serviceNodePortRange"], "20000-20999");
    assert_eq!(status["quotaBytes"], 512 << 20);
    for name in ["api.shop.test", "k8s.shop.test"] {
        machine.sh(&format!("{CURL} --resolve {name}:7443:127.0.0.1 https://{name}:7443/readyz"))?;
    }
    // The token must not be read as a number, nor the mode as a decimal one.
    machine.sh("grep '[.]00123456789$' /var/lib/shop/token")?;
    assert_eq!(machine.sh("stat -c %a shop.yaml")?, "640\n");
    machine.sh("test ! -e /var/lib/shop/agent")?;
    Ok(())
}
