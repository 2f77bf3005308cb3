//! `install.sh`, `install` and `uninstall`, with a double for systemd. `make install-test` has the real one.

use anyhow::{Context, Result, ensure};
use e2e::{host::binary, machine::Machine};
use serde_json::Value;

/// Turns `dist` into an unsigned release.
const PACKAGE: &str = r#"
cd dist
cp minik8s "minik8s-linux-$(dpkg --print-architecture)"
umount minik8s
rm minik8s
cp ../repository/cmd/packaging/install.sh .
sha256sum minik8s-* >SHA256SUMS
"#;

/// Signs a release, whose binary prints its arguments, as `make dist` does.
const SIGN: &str = r#"
set -eu
for name in publisher other; do minisign -G -W -p $name.pub -s $name.key; done
printf '#!/bin/sh\necho ran "$@" # %s\n' "$(tail -1 publisher.pub)" >$(echo dist/minik8s-*)
export MINIK8S_COMMIT=0123456789ab SOURCE_DATE_EPOCH=0
repository/cmd/packaging/manifest.sh dist
SIGNING_KEY=other.key repository/cmd/packaging/sign.sh dist 2>&1 | grep "lacks the publisher's key"
SIGNING_KEY=publisher.key repository/cmd/packaging/sign.sh dist
for name in unsigned changed truncated; do cp -r dist $name; done
rm unsigned/SHA256SUMS.minisig
echo >>changed/SHA256SUMS
truncate --size 80 truncated/SHA256SUMS.minisig
mkdir up wk
mount -t overlay -o lowerdir=/usr/bin,upperdir=up,workdir=wk overlay /usr/bin
"#;

#[test]
fn installs_reconfigures_and_uninstalls_a_server() -> Result<()> {
    let machine = machine_with_release()?;
    let install =
        "sh dist/install.sh server --disable-agent --bind 127.0.0.1:6443 --data-dir data --token my-shared-secret";
    machine.sh("mkdir -p /etc/rancher/k3s && echo 'tls-san: old.test' >/etc/rancher/k3s/config.yaml")?;
    let planned = machine.sh(&format!("{install} --dry-run && test ! -e /etc/minik8s"))?;
    ensure!(planned.contains("data-dir: \"/run/data\"") && !planned.contains("my-shared-secret"), "{planned}");

    for line in [format!("{install} 2>&1"), "! minik8s doctor".to_owned()] {
        let output = machine.sh(&line)?;
        ensure!(output.contains("/etc/rancher/k3s/config.yaml is not read"), "{line}: {output}");
    }
    let owners = machine.sh("stat -c %u:%a /etc/minik8s/config.yaml home/.kube/config | xargs")?;
    ensure!(owners.trim() == "0:600 1234:600", "{owners}");
    machine.sh("minik8s status --kubeconfig home/.kube/config && minik8s token")?;

    machine.sh(
        "echo '# mine' >>/etc/minik8s/config.yaml && minik8s install --tls-san k8s.test --https-listen-port 7443",
    )?;
    let config = machine.sh("cat /etc/minik8s/config.yaml")?;
    let kept = ["# mine", "k8s.test", "/run/data/tls/given-token", "127.0.0.1:7443", "node: false"];
    ensure!(kept.iter().all(|part| config.contains(part)), "{config}");
    machine.sh("grep -qx my-shared-secret data/tls/given-token && ! grep -r my-shared-secret /etc/minik8s")?;

    let output = machine.sh("minik8s install --disable-agent=false --dry-run 2>&1")?;
    ensure!(output.contains("to undo this flag, set --node"), "{output}");

    machine.sh("echo my-shared-secret >token")?;
    machine
        .sh("mkdir /etc/minik8s/config.yaml.d && echo 'token-file: /run/token' >/etc/minik8s/config.yaml.d/a.yaml")?;
    machine.sh("echo damage >>$(echo dist/minik8s-*)")?;
    for (command, expected) in [
        ("sh dist/install.sh", "does not match SHA256SUMS"),
        ("minik8s install agent", "already runs `minik8s server`"),
        ("minik8s install --bind nowhere", "--bind"),
        ("minik8s install --data-dir root", "move the data first"),
        ("minik8s install --token another-secret", "a.yaml overrides it"),
        ("minik8s install --audit-policy-file /etc/passwd", "previous configuration"),
        ("minik8s uninstall", "add --yes"),
    ] {
        let error = machine.sh(&format!("! {command} 2>&1"))?;
        ensure!(error.contains(expected), "{command}: {error}");
        ensure!(machine.sh("cat /etc/minik8s/config.yaml")? == config, "{command} changed the config file");
    }

    machine.sh("minik8s install && minik8s uninstall --yes && test ! -e data")?;
    let left = machine.sh("find /etc/minik8s /etc/systemd/system /usr/local/bin home root -mindepth 1 | xargs")?;
    ensure!(left.trim() == "/etc/minik8s/config.yaml.d /etc/minik8s/config.yaml.d/a.yaml", "{left}");
    Ok(())
}

#[test]
fn restarts_only_if_the_running_service_differs() -> Result<()> {
    const PROFILE: &str = "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration}";
    const INSTALL: &str = "sh dist/install.sh server --disable-agent --bind 127.0.0.1:6443 --data-dir data \
                           --token-file token --scheduler-config scheduler.yaml -o json";
    let machine = machine_with_release()?;
    let first = format!("echo my-shared-secret >token; echo '{PROFILE}' >scheduler.yaml; touch service.pid");
    for (edit, is_changed, is_restarted) in [
        (first.as_str(), true, true),
        ("touch /etc/minik8s/config.yaml token", false, false),
        ("systemctl disable minik8s", true, false),
        ("echo '# edited' >>scheduler.yaml", true, true),
        ("mkdir /etc/minik8s/config.yaml.d; echo 'tls-san: a.test' >/etc/minik8s/config.yaml.d/a.yaml", true, true),
        ("echo NO_PROXY=a.test >/etc/minik8s/service.env", true, true),
        ("systemctl stop minik8s", true, true),
        ("true", false, false),
    ] {
        let pid = machine.sh(&format!("{edit}; cat service.pid"))?;
        let planned = machine.sh(&format!("{INSTALL} --dry-run 2>&1"))?;
        ensure!(is_restarted || !planned.contains("would write"), "{edit}: {planned}");
        let result: Value = serde_json::from_str(&machine.sh(INSTALL)?)?;
        ensure!(result["changed"] == is_changed && result["restarted"] == is_restarted, "{edit}: {result}");
        ensure!((machine.sh("cat service.pid")? != pid) == is_restarted, "{edit}");
    }
    machine.sh("test ! -e json && test $(stat -c %a minik8s-service.json) = 600")?;

    let token: Value = serde_json::from_str(&machine.sh("minik8s token create -o json")?)?;
    let remove = format!("minik8s token rm {} -o json", token["id"]);
    for is_changed in [true, false] {
        let result: Value = serde_json::from_str(&machine.sh(&format!("{remove} --ignore-not-found"))?)?;
        ensure!(result["changed"] == is_changed, "{result}");
    }
    machine.sh(&format!("! {remove}"))?;
    Ok(())
}

#[test]
fn output_format_never_names_the_kubeconfig() -> Result<()> {
    let machine = machine_with_release()?;
    let install = "sh dist/install.sh server --disable-agent --bind 127.0.0.1:6443 --data-dir data";
    let planned = machine.sh(&format!("{install} -o k.yaml --dry-run"))?;
    ensure!(planned.contains("write-kubeconfig: \"/run/k.yaml\""), "{planned}");
    let error = machine.sh("! timeout 60 dist/minik8s-linux-* server -o json 2>&1")?;
    ensure!(error.contains("no output format"), "{error}");

    machine.sh("mkdir /etc/minik8s && echo 'write-kubeconfig: /run/json' >/etc/minik8s/config.yaml")?;
    let output = machine.sh(&format!("{install} 2>&1 && test ! -e json"))?;
    ensure!(output.contains("write-kubeconfig is ignored"), "{output}");
    Ok(())
}

#[test]
fn restored_server_gets_a_node_unless_it_has_run_without_one() -> Result<()> {
    let machine = machine_with_release()?;
    machine.sh("sh dist/install.sh server --disable-agent --bind 127.0.0.1:6443 --data-dir data")?;
    machine.sh("minik8s snapshot save saved && cp data/server-token kept-token && systemctl stop minik8s && cp -a data ran && minik8s uninstall --yes")?;
    machine.sh("sh dist/install.sh --binary-only && minik8s snapshot restore --data-dir restored --token-file kept-token saved")?;
    for (data_dir, expected) in [("restored", "node: true"), ("ran", "node: false")] {
        let planned = machine.sh(&format!("minik8s install server --dry-run --data-dir {data_dir}"))?;
        ensure!(planned.contains(expected), "{data_dir}: {planned}");
    }
    Ok(())
}

#[test]
fn keeps_a_unit_that_the_user_wrote() -> Result<()> {
    let machine = machine_with_release()?;
    machine.sh("mkdir -p /etc/systemd/system && echo '[Service]' >/etc/systemd/system/minik8s.service")?;
    let error = machine.sh("! sh dist/install.sh server --disable-agent 2>&1 && test ! -e /etc/minik8s")?;
    ensure!(error.contains("was not written by `minik8s install`"), "{error}");
    Ok(())
}

#[test]
fn sudo_finds_the_binary_without_usr_local_bin() -> Result<()> {
    let machine = machine_with_release()?;
    machine.sh("mkdir up wk && mount -t overlay -o lowerdir=/usr/bin,upperdir=up,workdir=wk overlay /usr/bin")?;
    let sudo = |line: &str| machine.sh(&format!("set -e; PATH=/run/bin:/usr/bin:/bin; {line}"));
    sudo("sh dist/install.sh server --disable-agent --bind 127.0.0.1:6443 --data-dir data")?;
    let status = "setpriv --reuid 1234 --regid 1234 --clear-groups env HOME=/run/home minik8s status";
    sudo(&format!("{status}; minik8s uninstall --yes; test ! -L /usr/bin/minik8s"))?;

    let error = sudo("rm -r /run/systemd; ! sh dist/install.sh server --disable-agent --data-dir data 2>&1")?;
    ensure!(error.contains("--binary-only") && error.contains("minik8s dev"), "{error}");
    machine.sh("mount -t tmpfs tmpfs /var/cache && mkdir /var/cache/minik8s")?;
    let error = sudo("sh dist/install.sh --binary-only; ! minik8s uninstall --data-dir data 2>&1")?;
    ensure!(error.contains("rm -r /usr/local/bin/minik8s /var/cache/minik8s /usr/bin/minik8s`"), "{error}");
    Ok(())
}

#[test]
fn script_verifies_the_signature_with_either_tool() -> Result<()> {
    let machine = machine_with_release()?;
    machine.sh(SIGN)?;
    let check = |arguments: &str, installs: bool, expected: &str| -> Result<()> {
        let output = machine.sh(&format!("sh dist/install.sh {arguments} 2>&1 || echo refused"))?;
        let has_outcome = output.contains("ran install") == installs && output.contains("refused") != installs;
        ensure!(has_outcome && output.contains(expected), "{arguments}: {output}");
        Ok(())
    };
    for tool in ["minisign", "openssl"] {
        for (arguments, installs, expected) in [
            ("", true, "verified the signature"),
            ("--publisher-key $(tail -1 publisher.pub) agent", true, "ran install agent\n"),
            ("--release-key other.pub --release-key=publisher.pub", true, "other.pub --release-key=publisher.pub"),
            ("--release-key other.pub,publisher.pub", true, "verified the signature"),
            ("--from unsigned --skip-signature", true, "no signature"),
            ("--from unsigned", false, "cannot fetch SHA256SUMS.minisig"),
            ("--from changed", false, "does not match the key"),
            ("--from truncated", false, "does not match the key"),
            ("--release-key other.pub", false, "does not match the key"),
            ("--release-key publisher.key", false, "not a minisign public key"),
            ("--publisher-key=", false, "needs a minisign public key"),
            ("--publisher-key", false, "needs a value"),
            ("--release-key publisher.pub --skip-signature", false, "cannot be used with"),
        ] {
            check(arguments, installs, expected).context(tool)?;
        }
        // This changes only the overlay.
        machine.sh(&format!("rm /usr/bin/{tool}"))?;
    }
    check("--skip-signature", true, "no signature")?;
    check("", false, "cannot verify the signature")
}

#[test]
fn action_verifies_signatures_as_the_script_does() -> Result<()> {
    let action = include_str!("../../../.github/actions/cluster/signature.sh");
    let (_, functions) = action.split_once("\n\n").context("no header")?;
    ensure!(include_str!("../../../cmd/packaging/install.sh").contains(functions), "the two copies differ");
    Ok(())
}

fn machine_with_release() -> Result<Machine> {
    let machine = Machine::start(&binary()?)?;
    machine.sh(PACKAGE)?;
    Ok(machine)
}
