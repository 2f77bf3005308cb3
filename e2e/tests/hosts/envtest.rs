//! `minik8s envtest`, started with the command lines of controller-runtime. `make envtest` runs the real library.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use e2e::{
    host::{Network, Running, binary, stdout_of},
    wait::{seconds, wait},
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

const ETCD: &str = "etcd --listen-client-urls=http://127.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380";
const API_SERVER: &str = "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --client-ca-file=ca.crt \
    --bind-address=127.0.0.1 --secure-port=6443 --authorization-mode=RBAC --allow-privileged=true \
    --disable-admission-plugins=ServiceAccount --service-account-issuer=https://127.0.0.1:6443/ \
    --service-account-key-file=signer.crt --service-account-signing-key-file=signer.key";

#[test]
fn real_binaries_are_replaced_only_with_force() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (dir, real) = (dir.path(), dir.path().join("kube-apiserver"));
    fs::write(&real, "real")?;
    ensure!(prepare(dir, &[]).is_err_and(|error| error.to_string().contains("--force")));
    ensure!(prepare(dir, &["--force", "--controllers=gc"]).is_err_and(|error| error.to_string().contains("\"gc\"")));
    ensure!(fs::read(&real)? == b"real" && !dir.join("etcd").exists());
    for flags in [&["--force"][..], &[]] {
        ensure!(prepare(dir, flags)? == format!("{}\n", dir.display()));
    }
    let help = stdout_of(Command::new(real).arg("--help").output()?, "--help")?;
    ensure!(help.contains("--secure-port") && !help.contains("--insecure-port"), "{help}");
    Ok(())
}

#[test]
fn api_server_uses_given_certificates_and_keeps_data_across_restart() -> Result<()> {
    let (network, dir) = (Network::new("envtest")?, tempfile::tempdir()?);
    let (host, dir) = (network.router(), dir.path());
    prepare(dir, &[])?;
    write_certificates(dir)?;
    let shell = |line: &str| {
        let mut command = host.command("sh");
        command.args(["-c", line]).current_dir(dir);
        command
    };
    let status = |user: &str, request: &str| -> Result<String> {
        let options = "-s -m 20 --noproxy '*' -o /dev/null -w '%{http_code}' --cacert ca.crt";
        let line = format!("curl {options} --cert {user}.crt --key {user}.key https://127.0.0.1:6443/{request}");
        Ok(String::from_utf8(shell(&line).output()?.stdout)?)
    };
    let wait_for = |request, code| wait(request, seconds(30), || Ok((status("admin", request)? == code).then_some(())));
    let data_dir = "k8s_test_framework_1";
    let etcd_parent = Running(shell(&format!("./{ETCD} --data-dir={data_dir} & wait")).spawn()?);
    wait("etcd", seconds(30), || Ok(host.curl("http://127.0.0.1:2379/health").ok()))?;

    let mut server = Running(shell(&format!("exec ./{API_SERVER}")).spawn()?);
    wait_for("healthz", "200")?;
    for (user, request, expected) in [
        ("admin", r#"api/v1/namespaces --json '{"metadata": {"name": "a"}}'"#, "201"),
        ("admin", "api/v1/namespaces/default/serviceaccounts/default", "404"),
        ("jane", "api/v1/namespaces/a", "403"),
        // The generated cluster CA is not trusted, so the handshake fails.
        (&format!("{data_dir}/minik8s/tls/admin"), "api/v1/namespaces/a", "000"),
    ] {
        let code = status(user, request)?;
        ensure!(code == expected, "{user}, {request}: {code}");
    }
    host.sh(&format!("kill {}", server.0.id()))?;
    ensure!(server.0.wait()?.success());

    prepare(dir, &["--controllers=namespace"])?;
    let server_parent = Running(shell(&format!("./{API_SERVER} & wait")).spawn()?);
    wait_for("api/v1/namespaces/a -X DELETE", "200")?;
    wait_for("api/v1/namespaces/a", "404")?;

    drop((etcd_parent, server_parent));
    let is_clean = || Ok((host.sh("ss -Hlt")?.is_empty() && !dir.join(data_dir).exists()).then_some(()));
    wait("the orphans to clean up", seconds(30), is_clean)?;
    ensure!(dir.join("apiserver.crt").exists(), "a directory that the test chose was removed");
    Ok(())
}

fn prepare(dir: &Path, flags: &[&str]) -> Result<String> {
    stdout_of(Command::new(binary()?).arg("envtest").arg(dir).args(flags).output()?, "minik8s envtest")
}

fn write_certificates(dir: &Path) -> Result<()> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    fs::write(dir.join("ca.crt"), ca.pem())?;
    for (name, group) in [("apiserver", "test"), ("signer", "test"), ("jane", "test"), ("admin", "system:masters")] {
        let (mut params, key) =
            (CertificateParams::new(["127.0.0.1".to_owned()])?, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);
        fs::write(dir.join(format!("{name}.crt")), params.signed_by(&key, &ca)?.pem())?;
        fs::write(dir.join(format!("{name}.key")), key.serialize_pem())?;
    }
    Ok(())
}
