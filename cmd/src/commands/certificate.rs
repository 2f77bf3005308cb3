//! `minik8s certificate`: lists and revokes client certificates, and rotates the cluster CA.

use std::path::Path;

use anyhow::{Context, Result};
use api::cluster_api::{CaStatus, Certificate, ClusterStatus, RevokeRequest, Step, paths};
use operations::{
    certificate::{revoke, rotate},
    status::fetch_status,
};
use reqwest::Method;
use serde_json::json;
use utils::text::escape;

use crate::cli::{
    cluster_choice::Effect,
    flags::{
        IgnoreNotFound, Output, Report,
        certificate::{CertificateAction, PauseAfter, Revoke, RotateCa},
    },
    output::{self, out, outln},
    terminal::terminal,
};

pub async fn run(action: CertificateAction) -> Result<()> {
    match action {
        CertificateAction::Ls(flags) => list(flags).await,
        CertificateAction::Revoke(flags) => revoke_certificates(flags).await,
        CertificateAction::RotateCa(flags) => rotate_ca(flags).await,
    }
}

async fn list(flags: Report) -> Result<()> {
    let (server, action) = (flags.server.connect(Effect::Read)?, "list the certificates");
    let certificates: Vec<Certificate> = server.request_json(Method::GET, paths::CERTIFICATES, action).await?;
    let status: CaStatus = server.request_json(Method::GET, paths::CA, action).await?;
    if flags.output == Output::Json {
        output::json(&json!({"certificates": certificates, "ca": status}))?;
        return Ok(());
    }
    // The user may have the right to list only the certificates.
    let members = fetch_status::<ClusterStatus>(&server).await.unwrap_or_default().members;
    let row = |certificate: Certificate| {
        let is_current = status.authorities.first().is_some_and(|ca| ca.fingerprint == certificate.issuer);
        let state = match (certificate.revoked, is_current) {
            (true, _) => "Revoked",
            (false, true) => "Valid",
            (false, false) => "OldCA",
        };
        let holder = members.iter().find(|member| certificate.members.contains(&member.id));
        let holder = holder.and_then(|member| member.name.clone()).or_else(|| certificate.members.last().cloned());
        let Certificate { serial, user, groups, expires, .. } = certificate;
        let groups = if groups.is_empty() { "<none>".to_owned() } else { groups.join(",") };
        [
            serial,
            escape(&user),
            escape(&groups),
            expires,
            state.to_owned(),
            holder.unwrap_or_else(|| "<none>".to_owned()),
        ]
    };
    out!(
        "{}\n",
        output::table(["SERIAL", "USER", "GROUPS", "EXPIRES", "STATUS", "SERVER"], certificates.into_iter().map(row))
    );
    for (ca, role) in status.authorities.iter().zip(["signs", "is trusted"]) {
        outln!("CA {} {role}, and expires {}", ca.fingerprint, ca.expires);
    }
    if status.step != Step::Done {
        outln!("a CA rotation is at {}; `minik8s certificate rotate-ca` continues it", rotate::title(status.step));
    }
    if let Some(pending) = status.pending.describe() {
        outln!("not up to date: {pending}");
    }
    Ok(())
}

async fn revoke_certificates(flags: Revoke) -> Result<()> {
    let change = flags.output.begin();
    let read = |file: &Path| revoke::read_certificate(file).with_context(|| format!("--file {}", file.display()));
    let certificate = flags.file.as_deref().map(read).transpose()?;
    let request = RevokeRequest { ids: flags.serials, user: flags.user, certificate, dry_run: flags.dry_run };
    let revoked = revoke::revoke(&flags.server.connect(Effect::Change)?, request, flags.timeout, terminal()).await;
    let revoked = IgnoreNotFound { ignore_not_found: flags.ignore_not_found }.filter(revoked)?.unwrap_or_default();
    let certificates = Vec::from_iter(revoked.iter().map(|it| json!({"serial": it.serial, "user": it.user})));
    change.finish(terminal().has_changes(), json!({"certificates": certificates}))
}

async fn rotate_ca(flags: RotateCa) -> Result<()> {
    let RotateCa { server, until, skip_node, ignore_pods, abort, timeout, output: format } = flags;
    let change = format.begin();
    let pause_after = match until {
        Some(PauseAfter::Trust) => Step::Trust,
        Some(PauseAfter::Sign) => Step::Sign,
        None => Step::Done,
    };
    let options = rotate::Options { abort, skip_nodes: skip_node, ignore_pods, pause_after, timeout };
    rotate::rotate(&server.connect(Effect::Change)?, options, terminal()).await?;
    change.finish_operation()
}
