//! Waits until no change of the settings restarts servers, for a command that restarts one itself.

use std::time::Duration;

use admin_client::{AdminClient, RETRY_PERIOD};
use api::cluster_api::{
    ClusterStatus,
    cluster_settings::{Change, Phase, SettingsStatus, ShownValue},
    paths,
};
use reporting::{Error, Event, Reporter, Result, ensure};
use reqwest::{Method, StatusCode};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::change::{describe_progress, has_ended, poll};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The server asks the others, of which one may be restarting.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

pub enum Outcome {
    Settled(Settled),
    /// The server keeps no settings for its cluster. See `api::release_0_3_0`.
    Unsupported,
    /// The server does not respond, or has no quorum.
    Unknown(Error),
}

/// The settings while no change is under way.
pub struct Settled {
    /// The name and the ID of the server that was asked. The ID stands for a name that several servers have.
    names: Vec<String>,
    status: SettingsStatus,
}

/// Why a server does not enforce a setting.
#[derive(Serialize)]
pub struct Unenforced {
    pub server: String,
    pub reason: String,
    /// Whether this is the server that was asked.
    #[serde(skip)]
    is_own: bool,
}

impl Unenforced {
    /// Whether the server that was asked does without this setting. A problem names the flag that it is about.
    pub fn is_own_failure_of(&self, name: &str) -> bool {
        self.is_own && self.reason.split([' ', ':', ',']).any(|word| word.strip_prefix("--") == Some(name))
    }
}

/// Asks only the client's own server. Gives up if that cannot tell for `grace`, or for longer once it has reported a
/// change, since it may be taking its turn. Fails if a change is still under way after `timeout`.
pub async fn wait(admin: &AdminClient, timeout: Duration, grace: Duration, reporter: &Reporter) -> Result<Outcome> {
    let began = Instant::now();
    let mut give_up_after = grace;
    let mut last_progress = String::new();
    loop {
        match observe(admin).await {
            Ok((names, status)) => {
                let progress = match status.changes.iter().find(|change| !has_ended(change)) {
                    Some(change) => describe_progress(change, &status),
                    None if status.rolling_out => "the servers take their turns".to_owned(),
                    None => return Ok(Outcome::Settled(Settled { names, status })),
                };
                ensure!(
                    began.elapsed() < timeout,
                    "a change of the cluster's settings has not ended after {} seconds: {progress}",
                    timeout.as_secs()
                );
                if progress != last_progress {
                    reporter.report(Event::Notice(format!("waiting for a change of the settings: {progress}")));
                    last_progress = progress;
                }
                give_up_after = began.elapsed() + RETRY_PERIOD;
            }
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => return Ok(Outcome::Unsupported),
            Err(error) if began.elapsed() >= give_up_after => return Ok(Outcome::Unknown(error)),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn observe(admin: &AdminClient) -> Result<(Vec<String>, SettingsStatus)> {
    let request = admin.request(Method::GET, paths::STATUS).timeout(STATUS_TIMEOUT).without_retries();
    let cluster: ClusterStatus = request.fetch_json("get the cluster status").await?;
    ensure!(cluster.has_leader(), "the cluster has no leader");
    let own = cluster.members.iter().find(|member| member.id == cluster.id);
    let names = Vec::from_iter(own.and_then(|member| member.name.clone()).into_iter().chain([cluster.id.clone()]));
    Ok((names, poll(admin).await?))
}

impl Settled {
    /// 0 if there has been none.
    pub fn last_change_id(&self) -> u64 {
        self.status.changes.last().map_or(0, |change| change.id)
    }

    /// The settings for which this server's flags have a value that the cluster does not use.
    pub fn overridden(&self) -> &[String] {
        let own = self.status.servers.iter().find(|server| self.names.contains(&server.name));
        own.map(|server| server.overridden.as_slice()).unwrap_or_default()
    }

    /// Lists the problems of all servers, and the other servers that may not share this one's values of `given`.
    pub fn unenforced(&self, given: &[String]) -> Vec<Unenforced> {
        let mut found = Vec::new();
        for server in &self.status.servers {
            let is_own = self.names.contains(&server.name);
            let mut reasons = server.problems.clone();
            if !is_own && self.status.version == 0 {
                reasons.push("it enforces only its own flags until all servers are upgraded: give it the same".into());
            }
            let differing = given.iter().filter(|name| !is_own && self.may_differ(name, &server.name));
            reasons.extend(differing.map(|name| format!("it keeps its own --{name}: see `minik8s settings`")));
            found.extend(reasons.into_iter().map(|reason| Unenforced { server: server.name.clone(), reason, is_own }));
        }
        found
    }

    /// Credentials cannot be compared.
    fn may_differ(&self, name: &str, server: &str) -> bool {
        let Some(by_server) = self.status.undecided.get(name) else { return false };
        let own = self.names.iter().find_map(|own_name| by_server.get(own_name));
        by_server.get(server) != own || matches!(own, Some(Some(ShownValue::Credential)))
    }

    /// Finds a change that this server's flags have made after the change `previous_id` and since a Unix time, and that
    /// was taken back.
    pub fn taken_back(&self, previous_id: u64, since: i64) -> Option<&Change> {
        let is_own = |change: &Change| change.user.is_none() && self.names.contains(&change.server);
        let is_new = |change: &Change| change.id > previous_id && change.unix_time() >= since;
        self.status.changes.iter().find(|change| change.phase == Phase::TakenBack && is_own(change) && is_new(change))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_new_change_by_this_servers_flags_is_its_own() {
        let change = |id: u64, server: &str, user: Option<&str>, phase: &str| {
            json!({"id": id, "time": format!("1970-01-01T00:00:0{id}Z"), "server": server, "user": user,
                "differences": [], "phase": phase})
        };
        let status = json!({
            "servers": [{"name": "b", "overridden": ["encrypt"]}, {"name": "a", "overridden": ["acme-email"]}],
            "changes": [
                change(1, "a", None, "TakenBack"),
                change(2, "b", None, "TakenBack"),
                change(3, "a", Some("ann"), "TakenBack"),
                change(4, "a", None, "Applied"),
            ],
        });
        let settled = Settled { names: vec!["a".to_owned()], status: serde_json::from_value(status).unwrap() };
        for (previous_id, since, expected) in [(0, 1, Some(1)), (1, 0, None), (0, 2, None)] {
            assert_eq!(settled.taken_back(previous_id, since).map(|change| change.id), expected);
        }
        assert_eq!(settled.overridden(), ["acme-email"]);
        assert_eq!(settled.last_change_id(), 4);
    }

    #[test]
    fn names_the_servers_that_do_not_enforce_a_flag() {
        let with_problems = |own: &[&str], other: &[&str]| {
            let servers = json!([{"name": "a", "problems": own}, {"name": "b", "problems": other}]);
            json!({"version": 1, "servers": servers})
        };
        let mut undecided = with_problems(&[], &[]);
        undecided["undecided"] = json!({"api-vip": {"a": {"texts": ["10.0.0.9"]}, "b": null}});
        for (status, servers, is_failure) in [
            (with_problems(&[], &[]), "", false),
            (json!({"servers": [{"name": "a"}, {"name": "b"}]}), "b", false),
            (undecided, "b", false),
            (with_problems(&[], &["it cannot hold --api-vip: no interface"]), "b", false),
            (with_problems(&["it cannot hold --api-vip: no interface"], &[]), "a", true),
            (with_problems(&["--etcd-s3: no keys"], &[]), "a", false),
        ] {
            let settled = Settled { names: vec!["a".to_owned()], status: serde_json::from_value(status).unwrap() };
            let found = settled.unenforced(&["api-vip".to_owned()]);
            assert_eq!(String::from_iter(found.iter().map(|it| it.server.as_str())), servers);
            assert_eq!(found.iter().any(|it| it.is_own_failure_of("api-vip")), is_failure, "{servers}");
        }
    }
}
