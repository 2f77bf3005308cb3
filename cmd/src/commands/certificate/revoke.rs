//! `minik8s certificate revoke`.

use std::{path::Path, pin::pin};

use anyhow::{Context, Result, bail, ensure};
use api::cluster_api::{Pending, RevokeRequest, RevokeResponse, paths};
use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::to_value;
use tokio::time::sleep;
use utils::text::escape;

use crate::{
    admin_client::KubeContext,
    cli::flags::certificate::Revoke,
    operations::certificate::connection::{Connection, POLL_INTERVAL},
};

const ACTION: &str = "revoke the certificate";

pub async fn run(flags: Revoke) -> Result<()> {
    let read = |file: &Path| read_certificate(file).with_context(|| format!("--file {}", file.display()));
    let certificate = flags.file.as_deref().map(read).transpose()?;
    let connection = Connection::new(flags.server)?;
    let mut request = RevokeRequest { ids: flags.serials, user: flags.user, certificate, dry_run: true };
    let selected: RevokeResponse = connection.client()?.post(paths::CERTIFICATES, to_value(&request)?, ACTION).await?;
    if !flags.dry_run {
        ensure!(
            !selected.includes_caller || matches!(connection, Connection::Local(_)),
            "this would revoke the kubeconfig in use: run the command on a server, without --kubeconfig"
        );
        // By serial number, so that a repeated request does not revoke the replacements too.
        if request.user.take().is_some() {
            request.ids = selected.certificates.iter().map(|it| it.serial.clone()).collect();
        }
        request.dry_run = false;
        connection.retry(paths::CERTIFICATES, Some(to_value(&request)?), ACTION).await?;
    }
    let verb = if flags.dry_run { "would revoke" } else { "revoked" };
    for certificate in &selected.certificates {
        println!("{verb} certificate {} of {}", certificate.serial, escape(&certificate.user));
    }
    if flags.dry_run {
        return Ok(());
    }
    if selected.includes_caller {
        println!("the server has a new admin kubeconfig: `minik8s kubeconfig` prints it, and --merge installs it");
    }
    if selected.certificates.iter().any(|certificate| certificate.user.starts_with("system:node:")) {
        println!("to bring a node back, delete its agent/identity.json, and restart it with its name and a token");
    }
    let mut deadline = pin!(sleep(flags.timeout));
    loop {
        let Pending { servers, mut nodes, .. } = connection.status().await?.pending;
        // A revoked node cannot confirm.
        nodes.retain(|node| !selected.certificates.iter().any(|it| it.user == format!("system:node:{node}")));
        let pending = Pending { servers, nodes, ..Pending::default() };
        let Some(pending) = pending.describe() else { return Ok(()) };
        tokio::select! {
            () = &mut deadline => bail!(
                "the revocation is stored, but not confirmed by {pending}. A machine that is down or disconnected \
                 applies it when it returns; one with an older release must be upgraded"
            ),
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns the certificate of a PEM file or a kubeconfig as DER in base64, without the key that may be beside it.
fn read_certificate(file: &Path) -> Result<String> {
    let text = input::read(file)?;
    let pem = if text.contains("-----BEGIN ") {
        text.into_bytes()
    } else {
        let context = KubeContext::load(&[file.to_owned()], None).context("expected PEM or a kubeconfig")?;
        context.certificate_pem.context("the current context has no client certificate")?
    };
    let der = CertificateDer::from_pem_slice(&pem).ok().context("it contains no certificate")?;
    Ok(BASE64_STANDARD.encode(der))
}
