//! Records a data directory with a rotated CA and a revoked certificate.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    compat::{ROTATED_CA_ARCHIVE, shell},
};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, date_time_ymd};

use super::Release;

pub fn record(release: &Release) -> Result<()> {
    let mut cluster = release.start_cluster("record-ca")?;
    cluster.kubectl(&["create", "secret", "generic", "before-rotation", "--from-literal=key=value"])?;
    save_credentials(&cluster, "old")?;
    shell::run(&cluster, "$MINIK8S certificate rotate-ca")?;
    save_credentials(&cluster, "new")?;
    issue(&cluster, "new", "revoked")?;
    shell::run(&cluster, "$MINIK8S certificate revoke --file credentials/new/revoked.pem")?;
    cluster.kill_server()?;
    release.pack(&cluster, ROTATED_CA_ARCHIVE, "m credentials")?;
    println!("recorded a rotated CA");
    Ok(())
}

fn save_credentials(cluster: &Cluster, directory: &str) -> Result<()> {
    let target = format!("credentials/{directory}");
    shell::run(cluster, &format!("mkdir -p {target}; cp m/tls/ca.crt m/token m/server-token {target}"))?;
    issue(cluster, directory, "user")
}

/// Signs an administrator's certificate with the current CA's key, and checks that the server accepts it. The server's
/// own certificates would expire within a year, and a test could then not tell why they are refused.
fn issue(cluster: &Cluster, directory: &str, user: &str) -> Result<()> {
    let ca_key = KeyPair::from_pem(&fs::read_to_string(cluster.path("m/tls/ca.key"))?)?;
    let ca = Issuer::from_ca_cert_pem(&fs::read_to_string(cluster.path("m/tls/ca.crt"))?, ca_key)?;
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(2000, 1, 1);
    params.not_after = date_time_ymd(2999, 1, 1);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    params.distinguished_name.push(DnType::OrganizationName, "system:masters");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    let file = format!("credentials/{directory}/{user}.pem");
    fs::write(cluster.path(&file), params.signed_by(&key, &ca)?.pem() + &key.serialize_pem())?;

    let response = shell::request(cluster, &format!("--cert {file}"), "/api/v1/namespaces")?;
    ensure!(response.code == 200, "the server refuses {file}: {response:?}");
    Ok(())
}
