//! `minik8s certificate`: lists and revokes client certificates, and rotates the cluster CA.

mod revoke;

use anyhow::Result;
use api::cluster_api::{CaStatus, Certificate, Step, paths};
use reqwest::Method;
use serde_json::json;
use utils::text::escape;

use crate::{
    admin_client::AdminClient,
    cli::{
        flags::certificate::{CertificateAction, ListCertificates, ListFormat},
        output,
    },
    operations::certificate::rotate,
};

pub async fn run(action: CertificateAction) -> Result<()> {
    match action {
        CertificateAction::Ls(flags) => list(flags).await,
        CertificateAction::Revoke(flags) => revoke::run(flags).await,
        CertificateAction::RotateCa(flags) => rotate::run(flags).await,
    }
}

async fn list(flags: ListCertificates) -> Result<()> {
    let (server, action) = (AdminClient::find(flags.server)?, "list the certificates");
    let certificates: Vec<Certificate> = server.request_json(Method::GET, paths::CERTIFICATES, action).await?;
    let status: CaStatus = server.request_json(Method::GET, paths::CA, action).await?;
    if flags.output == ListFormat::Json {
        println!("{:#}", json!({"certificates": certificates, "ca": status}));
        return Ok(());
    }
    let row = |certificate: Certificate| {
        let is_current = status.authorities.first().is_some_and(|ca| ca.fingerprint == certificate.issuer);
        let state = match (certificate.revoked, is_current) {
            (true, _) => "Revoked",
            (false, true) => "Valid",
            (false, false) => "OldCA",
        };
        let Certificate { serial, user, groups, expires, .. } = certificate;
        let groups = if groups.is_empty() { "<none>".to_owned() } else { groups.join(",") };
        [serial, escape(&user), escape(&groups), expires, state.to_owned()]
    };
    println!("{}", output::table(["SERIAL", "USER", "GROUPS", "EXPIRES", "STATUS"], certificates.into_iter().map(row)));
    for (ca, role) in status.authorities.iter().zip(["signs", "is trusted"]) {
        println!("CA {} {role}, and expires {}", ca.fingerprint, ca.expires);
    }
    if status.step != Step::Done {
        println!("a CA rotation is at {}; `minik8s certificate rotate-ca` continues it", rotate::title(status.step));
    }
    if let Some(pending) = status.pending.describe() {
        println!("not up to date: {}", escape(&pending));
    }
    Ok(())
}
