//! `minik8s kubeconfig --user`, `ls` and `revoke`: the kubeconfigs of people and CI jobs.

use std::time::Duration;

use anyhow::{Result, ensure};
use operations::kubeconfig::{self, Grant, Issued};
use serde_json::json;

use crate::cli::{
    cluster_choice::Effect,
    flags::{ChangeOutput, Kubeconfig, KubeconfigAction, Output, RunningServer},
    output::{self, errln, out},
    terminal::terminal,
};

const DEFAULT_ROLE: &str = "view";
const DEFAULT_TTL: Duration = Duration::from_secs(90 * 24 * 3600);

pub async fn issue(user: String, url: Option<String>, flags: Kubeconfig) -> Result<()> {
    let Kubeconfig { cluster, grant: given, output: format, .. } = flags;
    ensure!(
        given.all_namespaces || !given.namespace.is_empty(),
        "--user needs a namespace: add -n NAME, or --all-namespaces for the whole cluster"
    );
    let change = ChangeOutput { output: format }.begin();
    output::reserve_stdout();
    let server = RunningServer { cluster, kubeconfig: given.kubeconfig, context: given.context };
    let admin = server.connect(Effect::Change)?;
    let role = given.role.unwrap_or_else(|| DEFAULT_ROLE.to_owned());
    let grant = Grant { user, role, namespaces: given.namespace, ttl: given.ttl.unwrap_or(DEFAULT_TTL) };
    let file = kubeconfig::issue(&admin, grant, url, terminal()).await?;

    let mut details = serde_json::to_value(&file.issued)?;
    details["kubeconfig"] = file.yaml.as_str().into();
    if format == Output::Text {
        output::write_data(file.yaml.as_bytes());
    }
    change.finish(true, details)?;
    if let Err(error) = output::check_stdout() {
        file.withdraw(&admin).await?;
        return Err(error.context("the kubeconfig is revoked again"));
    }
    let Issued { user, role, namespaces, expires, .. } = &file.issued;
    let scope = if namespaces.is_empty() { "the whole cluster".to_owned() } else { namespaces.join(", ") };
    errln!("issued a kubeconfig for {user} at {}: role {role} in {scope}, until {expires}", file.server);
    Ok(())
}

pub async fn run(action: KubeconfigAction) -> Result<()> {
    match action {
        KubeconfigAction::Ls { user, report } => {
            let mut files = kubeconfig::list(&report.server.connect(Effect::Read)?).await?;
            files.retain(|file| user.as_ref().is_none_or(|user| *user == file.user));
            if report.output == Output::Json {
                return output::json(&json!({"kubeconfigs": files}));
            }
            out!("{}", output::table(["NAME", "ROLE", "NAMESPACES", "EXPIRES", "STATE"], files.into_iter().map(row)));
            Ok(())
        }
        KubeconfigAction::Revoke { server, user, timeout, if_absent, output } => {
            let change = output.begin();
            if_absent.filter(kubeconfig::revoke(&server.connect(Effect::Change)?, &user, timeout, terminal()).await)?;
            change.finish_operation()
        }
    }
}

fn row(file: Issued) -> [String; 5] {
    let namespaces = if file.namespaces.is_empty() { "<all>".to_owned() } else { file.namespaces.join(",") };
    [file.user, file.role, namespaces, file.expires, format!("{:?}", file.state)]
}
