//! Revokes client certificates, and waits until all machines have confirmed that.

use std::{path::Path, pin::pin, time::Duration};

use admin_client::{AdminClient, KubeContext, RETRY_PERIOD, retry};
use api::cluster_api::{Certificate, Pending, RevokeRequest, RevokeResponse, paths};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::TryFutureExt;
use reporting::{Context, Reporter, Result, bail, ensure};
use reqwest::Method;
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::to_value;
use tokio::time::sleep;
use utils::text::escape;

use super::{POLL_INTERVAL, REQUEST_TIMEOUT, await_new_kubeconfig};

const ACTION: &str = "revoke the certificate";

/// Returns the selected certificates, of which some may have been revoked before.
pub async fn revoke(
    admin: &AdminClient,
    request: RevokeRequest,
    timeout: Duration,
    reporter: &Reporter,
) -> Result<Vec<Certificate>> {
    let is_dry_run = request.dry_run;
    admin.discover_servers().await;
    let mut request = RevokeRequest { dry_run: true, ..request };
    let selected: RevokeResponse = admin.post(paths::CERTIFICATES, to_value(&request)?, ACTION).await?;
    // The response does not say whether a certificate from a file is revoked.
    let known: Vec<Certificate> = match request.certificate {
        Some(_) => admin.request_json(Method::GET, paths::CERTIFICATES, ACTION).await?,
        None => selected.certificates.clone(),
    };
    let is_revoked = |serial: &str| known.iter().any(|it| it.revoked && it.serial == serial);
    if !selected.certificates.iter().all(|it| is_revoked(&it.serial)) {
        reporter.record_change();
    }
    if !is_dry_run {
        ensure!(
            !selected.includes_caller || admin.kube_context().data_dir.is_some(),
            "this would revoke the kubeconfig in use: run the command on a server, without --kubeconfig"
        );
        // By serial number, so that a repeated request does not revoke the replacements too.
        if request.user.take().is_some() {
            request.ids = selected.certificates.iter().map(|it| it.serial.clone()).collect();
        }
        request.dry_run = false;
        let body = to_value(&request)?;
        retry(RETRY_PERIOD, reporter, || {
            admin
                .request(Method::POST, paths::CERTIFICATES)
                .json(&body)
                .timeout(REQUEST_TIMEOUT)
                .fetch(ACTION)
                .map_err(await_new_kubeconfig)
        })
        .await?;
    }
    let verb = if is_dry_run { "would revoke" } else { "revoked" };
    for certificate in &selected.certificates {
        reporter.info(format!("{verb} certificate {} of {}", certificate.serial, escape(&certificate.user)));
    }
    if is_dry_run {
        return Ok(selected.certificates);
    }
    if selected.includes_caller {
        reporter.info("the server has a new admin kubeconfig: `minik8s kubeconfig` prints it, and --merge installs it");
    }
    if selected.certificates.iter().any(|certificate| certificate.user.starts_with("system:node:")) {
        reporter.info("to bring a node back, delete its agent/identity.json, and restart it with its name and a token");
    }
    let mut deadline = pin!(sleep(timeout));
    loop {
        let Pending { servers, mut nodes, .. } = super::status(admin, reporter).await?.pending;
        // A revoked node cannot confirm.
        nodes.retain(|node| !selected.certificates.iter().any(|it| it.user == format!("system:node:{node}")));
        let pending = Pending { servers, nodes, ..Pending::default() };
        let Some(pending) = pending.describe() else { return Ok(selected.certificates) };
        tokio::select! {
            () = &mut deadline => bail!(
                "the revocation is stored, but not confirmed by {pending}. A machine that is down or disconnected \
                 applies it when it returns"
            ),
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Returns the certificate of a PEM file or a kubeconfig as DER in base64, without the key that may be beside it.
pub fn read_certificate(file: &Path) -> Result<String> {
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
