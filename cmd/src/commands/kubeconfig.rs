//! `minik8s kubeconfig`: prints the admin kubeconfig, or merges it into the user's. `users` issues the others.

mod users;

use anyhow::{Context, Result, ensure};
use machine::kubeconfig::{Select, destination::Destination, merge, merged, missing_kubectl_hint, read_admin, yaml};
use serde_json::{Value, json};

use crate::cli::{
    flags::{ChangeOutput, Kubeconfig},
    output::{self, out, outln},
    terminal::terminal,
};

pub async fn run_for_user(mut flags: Kubeconfig) -> Result<()> {
    if let Some(action) = flags.action.take() {
        return users::run(action).await;
    }
    let server = flags.server.as_deref().map(url).transpose()?;
    users::issue(flags.user.take().unwrap_or_default(), server, flags).await
}

pub fn run_for_admin(flags: &Kubeconfig) -> Result<()> {
    // clap waives a required flag that conflicts with a given one, as --user does with --merge.
    ensure!(!flags.grant.is_given(), "-n, -A, --role, --ttl, --kubeconfig and --context need --user");
    let server = flags.server.as_deref().map(url).transpose()?;
    let mut access = read_admin(&flags.cluster.data_dir())?;
    if let Some(server) = server.or_else(|| crate::wiring::vip::recorded_url(&flags.cluster.data_dir())) {
        access.cluster["server"] = server.into();
    }
    if !flags.merge {
        let kubeconfig = merged(Value::Null, &access, Select::Always)?.0;
        output::write_data(yaml(&kubeconfig)?.as_bytes());
        return Ok(());
    }
    let change = ChangeOutput { output: flags.output }.begin();
    let select = if flags.select { Select::Always } else { Select::IfNone };
    let mut is_current = None;
    // The last one is the user's own.
    for destination in Destination::of_user() {
        is_current = Some(merge(&destination, &access, select, terminal())?);
    }
    let is_current = is_current.context("cannot locate the kubeconfig to merge into: set KUBECONFIG or HOME")?;
    out!("{}", missing_kubectl_hint());
    if is_current {
        outln!("try it:  kubectl get nodes");
    } else {
        outln!("try it:  kubectl --context {} get nodes", access.name);
        outln!("to switch to it:  kubectl config use-context {}", access.name);
    }
    change.finish(terminal().has_changes(), json!({"context": access.name}))
}

/// Normalizes a server address to `https://HOST:PORT`. The port defaults to 6443.
fn url(address: &str) -> Result<String> {
    let host = address.strip_prefix("https://").unwrap_or(address).trim_end_matches('/');
    let is_invalid = host.is_empty() || host.contains(['/', ' ', '@']);
    ensure!(!is_invalid, "--server {address:?}: expected https://HOST:6443");
    // An IPv6 address contains colons inside its brackets.
    let has_port = host.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
    Ok(if has_port { format!("https://{host}") } else { format!("https://{host}:6443") })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn normalizes_server_url() {
        for (address, want) in [
            ("https://h:1/", Some("https://h:1")),
            ("h:1", Some("https://h:1")),
            ("https://h", Some("https://h:6443")),
            ("[::1]", Some("https://[::1]:6443")),
            ("", None),
        ] {
            assert_eq!(url(address).ok().as_deref(), want, "{address}");
        }
        assert!(url("http://h:1").is_err());
    }
}
