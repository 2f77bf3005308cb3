//! The data directories of earlier releases after a CA rotation and a revocation.

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    compat::{ROTATED_CA_ARCHIVE, shell},
};
use serde_json::Value;

use crate::{directory, releases_since};

const SECRET: &str = "/api/v1/namespaces/default/secrets/before-rotation";

#[test]
fn only_current_credentials_are_accepted() -> Result<()> {
    let mut cluster = Cluster::start("compat-ca", &[])?;
    for release in releases_since("00840f52") {
        cluster.stop_server()?;
        let archive = directory(release).join(ROTATED_CA_ARCHIVE);
        shell::run(&cluster, &format!("rm -rf m credentials; tar -xzf {}", archive.display()))?;
        cluster.start_server()?;
        check_certificates(&cluster).with_context(|| format!("the certificates of {release}"))?;
        check_tokens(&cluster).with_context(|| format!("the tokens of {release}"))?;
        check_listing(&cluster).with_context(|| format!("the trust records of {release}"))?;
    }
    Ok(())
}

fn check_certificates(cluster: &Cluster) -> Result<()> {
    shell::run(cluster, "cmp m/tls/ca.crt credentials/new/ca.crt")?;
    // A client that knows only the old CA verifies the server through the cross-certificate.
    for ca in ["new", "old"] {
        let flags = format!("--cacert credentials/{ca}/ca.crt --cert credentials/new/user.pem");
        let response = shell::request(cluster, &flags, SECRET)?;
        // `value` in base64.
        ensure!(response.code == 200 && response.body.contains("dmFsdWU="), "with the {ca} CA: {response:?}");
    }
    let revoked = shell::request(cluster, "--cert credentials/new/revoked.pem", SECRET)?;
    ensure!(revoked.code == 401, "with the revoked certificate: {revoked:?}");

    // With TLS 1.2 the refusal is part of the handshake, so that curl always reports its reason.
    let old = shell::request(cluster, "--tls-max 1.2 --cert credentials/old/user.pem", SECRET);
    let is_refused = old.as_ref().is_err_and(|error| error.to_string().contains("unknown ca"));
    ensure!(is_refused, "with a certificate of the old CA: {old:?}");
    Ok(())
}

/// The server checks a token before the body, so an empty request to join gets 400 with a valid token.
fn check_tokens(cluster: &Cluster) -> Result<()> {
    for (file, path) in [("token", "/minik8s/v1/join"), ("server-token", "/minik8s/v1/servers")] {
        for (age, expected) in [("new", 400), ("old", 401)] {
            let token = shell::run(cluster, &format!("cat credentials/{age}/{file}"))?;
            let response =
                shell::request(cluster, &format!("-H 'Authorization: Bearer {}' -d {{}}", token.trim()), path)?;
            ensure!(response.code == expected, "with the {age} {file}: {response:?}");
        }
    }
    Ok(())
}

/// The listing comes from the records in the store, and the listeners start from their copy in `tls/trust.json`.
fn check_listing(cluster: &Cluster) -> Result<()> {
    let listing: Value = serde_json::from_str(&shell::run(cluster, "$MINIK8S certificate ls -o json")?)?;
    let certificates = listing["certificates"].as_array().context("the listing has no certificates")?;
    let revoked = certificates.iter().filter(|certificate| certificate["revoked"] == true);
    ensure!(revoked.map(|certificate| &certificate["user"]).eq(["revoked"]), "{listing}");
    let authorities = listing["ca"]["authorities"].as_array().context("the listing has no CAs")?;
    ensure!(listing["ca"]["step"] == "done" && authorities.len() == 1, "{listing}");
    Ok(())
}
