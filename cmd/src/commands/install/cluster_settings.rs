//! Keeps `install` in step with the cluster's settings, which a server's flags change: `docs/design/settings.md`.

use std::{path::Path, time::Duration};

use admin_client::{AdminClient, RETRY_PERIOD};
use anyhow::{Context, Result};
use machine::{
    install::{inputs::Running, record::Role},
    paths::shell_word,
};
use operations::settings::settle::{self, Outcome, Settled};
use serde::Serialize;

use super::{config_file, plan::Plan};
use crate::cli::{parse, terminal::terminal};

/// Spans an election. A server that has no quorum for longer may need the restart to get one.
const QUORUM_GRACE: Duration = Duration::from_secs(10);

/// A setting for which the config file has a value that the cluster does not use.
#[derive(Serialize)]
pub struct Overridden {
    pub name: String,
    /// Gives the cluster that value.
    pub command: String,
}

/// Waits until no other server restarts for a change. Returns `None` if the running service cannot tell.
pub async fn before_restart(plan: &Plan, timeout: Duration) -> Result<Option<Settled>> {
    let Some(previous) = plan.previous.as_ref().filter(|previous| previous.role == Role::Server) else {
        return Ok(None);
    };
    if timeout.is_zero() || matches!(plan.running, Running::Stopped) {
        return Ok(None);
    }
    // It may never have been ready.
    let Ok(admin) = AdminClient::of_server(&previous.data_dir) else { return Ok(None) };
    match settle::wait(&admin, timeout, QUORUM_GRACE, terminal()).await.context("nothing was changed")? {
        Outcome::Settled(settled) => Ok(Some(settled)),
        Outcome::Unsupported | Outcome::Unknown(_) => Ok(None),
    }
}

/// Waits until the change that a ready server may have begun has ended. Returns `None` for an agent.
pub async fn when_ready(plan: &Plan, timeout: Duration) -> Result<Option<Settled>> {
    if plan.record.role == Role::Agent {
        return Ok(None);
    }
    let admin = AdminClient::of_server(&plan.record.data_dir)?;
    let advice = "the service runs with its new files: run `minik8s install` again to wait for the cluster's settings";
    match settle::wait(&admin, timeout, RETRY_PERIOD.min(timeout), terminal()).await.context(advice)? {
        Outcome::Settled(settled) => Ok(Some(settled)),
        Outcome::Unsupported => Ok(None),
        Outcome::Unknown(error) => Err(error).context(advice),
    }
}

pub fn overridden(settled: &Settled) -> Vec<Overridden> {
    let own = parse::service::all_settings(Role::Server.command());
    let describe = |name: &String| {
        let values = own.iter().find(|(key, _)| key == name).map(|(_, values)| values.as_slice());
        Overridden { name: name.clone(), command: set_command(name, values.unwrap_or_default()) }
    };
    settled.overridden().iter().map(describe).collect()
}

fn set_command(name: &str, values: &[String]) -> String {
    let is_secret = config_file::is_secret(name) || values.iter().any(|value| config_file::redact_url(value) != *value);
    if is_secret || values.is_empty() {
        return format!("minik8s settings set {name}=VALUE");
    }
    let pairs = Vec::from_iter(values.iter().map(|value| format!("{name}={}", shell_word(Path::new(value)))));
    format!("minik8s settings set {}", pairs.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_shows_no_secret() {
        for (name, value, expected) in [
            ("acme-email", "a@b.org", "acme-email='a@b.org'"),
            ("etcd-s3-secret-key", "secret", "etcd-s3-secret-key=VALUE"),
            ("etcd-s3-proxy", "http://user:secret@proxy", "etcd-s3-proxy=VALUE"),
        ] {
            assert!(set_command(name, &[value.to_owned()]).ends_with(expected), "{name}");
        }
    }
}
