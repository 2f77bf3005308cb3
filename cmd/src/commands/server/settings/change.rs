//! Validates and begins an administrator's change, and checks that it does not lock that user out.

use std::time::{Duration, Instant};

use api::cluster_api::cluster_settings::{ChangeRequest, ChangeResponse};
use apiserver::{RequestCredentials, SettingsStore};
use cluster_settings::{
    Values, codec, files, keyring,
    plan::{Server, Trial},
    proposal::{self, Proposal, Refusal},
    requirements, table,
};
use kinds::status::{Reason, Status};
use store::{Quota, QuotaUsage};
use tokio::time::{sleep, timeout};
use utils::text::size;

use super::{
    Keeper,
    handler::{Request, internal},
    old_members,
    record::{self, Observation},
};
use crate::cli::parse::setting_changes;

/// Enough for a new OIDC issuer's keys to arrive, and for a webhook to recover from one failure.
const CHECK_PERIOD: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Keeper<'_> {
    pub(super) async fn answer(&mut self, store: &SettingsStore, request: Request) {
        if let Request::Change(call) = request
            && !call.reply.is_closed()
        {
            let call = *call;
            let _ = call.reply.send(self.change(store, call.request, call.credentials).await);
        }
    }

    async fn change(
        &mut self,
        store: &SettingsStore,
        mut request: ChangeRequest,
        credentials: RequestCredentials,
    ) -> Result<ChangeResponse, Status> {
        normalize(&mut request).map_err(Status::bad_request)?;
        store.read_barrier().await?;
        let given = request.settings.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        let mut candidates = keyring::passphrases(&Values::from_iter(given));
        if !request.from_servers.is_empty() {
            candidates.extend(record::peer_passphrases(store).await);
        }
        let old_members =
            old_members::find(&self.machine.data_dir, store, |_| !request.dry_run).await.map_err(internal)?;
        let mut observed = self.observe(store, candidates).await.map_err(internal)?;
        observed.cluster.old_members = old_members;
        let Observation { record, cluster, .. } = &observed;
        let proposal = proposal::propose(record, &self.server, cluster, &request).map_err(refuse)?;
        let (differences, needs_restart) = (proposal.differences.clone(), proposal.needs_restart);
        let response = ChangeResponse { differences, needs_restart, change: None };
        if proposal.changes.is_empty() {
            return Ok(response);
        }
        self.check_proposal(store, &observed, &proposal).await.map_err(Status::bad_request)?;
        if request.dry_run {
            return Ok(response);
        }
        let (next, trial) = proposal.begin(record, &self.server, cluster, &credentials.user).map_err(refuse)?;
        let is_written = self.write(store, &observed, &next).await;
        if !is_written.map_err(|error| Status::service_unavailable(error.to_string()).retry_after(1))? {
            return Err(refuse(Refusal::Busy));
        }
        let change = Some(trial.id);
        self.server.trial = Some(trial);
        self.credentials = Some(credentials);
        Ok(ChangeResponse { change, ..response })
    }

    /// Refuses what a start would, and what is known to do harm.
    async fn check_proposal(
        &self,
        store: &SettingsStore,
        observed: &Observation,
        proposal: &Proposal,
    ) -> Result<(), String> {
        requirements::check_change(&self.server.running, &proposal.values)?;
        let trial = Some(Trial { id: 0, changes: proposal.changes.clone(), verdict: None });
        let setup = self.validate(&Server { trial, ..self.server.clone() }, &proposal.values).await?;
        let usage = QuotaUsage { size: store.raw().quota_usage().size, quota: Quota::new(setup.config.quota_bytes) };
        if proposal.changes.contains_key("store-quota") && usage.is_full() {
            let used = size(usage.used_bytes() as u64);
            return Err(format!("store-quota: the store has {used}, and would be full: choose a larger quota"));
        }
        let mut next = observed.record.clone();
        next.commit(&proposal.changes, 0);
        let encoded = codec::encode(&next, &observed.vault, &mut self.handler.keyring.lock());
        if encoded.map_err(|error| error.to_string())?.len() > codec::MAX_RECORD_BYTES {
            return Err("the settings would be too large for the store: use smaller files".to_owned());
        }
        Ok(())
    }

    pub(super) async fn check_trial(&mut self, store: &SettingsStore) {
        let verdict = match &self.credentials {
            Some(credentials) => check_access(store, credentials).await,
            None => Err("the request that made it is unknown".to_owned()),
        };
        if let Err(reason) = &verdict {
            tracing::error!(reason, "taking back a change of the cluster's settings");
        }
        self.attempt = None;
        if let Some(trial) = &mut self.server.trial {
            trial.verdict = Some(verdict);
        }
    }
}

async fn check_access(store: &SettingsStore, credentials: &RequestCredentials) -> Result<(), String> {
    let started = Instant::now();
    loop {
        let response = match timeout(CHECK_PERIOD, store.replay(credentials)).await {
            Ok(code) if code.is_success() => return Ok(()),
            Ok(code) => format!("gets {code}"),
            Err(_) => "gets no response".to_owned(),
        };
        if started.elapsed() >= CHECK_PERIOD {
            return Err(format!("it would lock out {}: with it, that user's request {response}", credentials.user));
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Checks the form of the values, and gives them the spelling by which they are compared.
fn normalize(request: &mut ChangeRequest) -> Result<(), String> {
    for (name, value) in &mut request.settings {
        if table::setting(name).is_none() {
            return Err(format!("{name:?} is no setting of the cluster"));
        }
        if let Some(given) = value.take() {
            files::check(name, &given).map_err(|error| error.to_string())?;
            *value = setting_changes::normalize(name, given)?;
        }
    }
    Ok(())
}

fn refuse(refusal: Refusal) -> Status {
    match refusal {
        Refusal::NotAdopted(_) | Refusal::OldServer(_) | Refusal::Busy => {
            Status::new(Reason::Conflict, refusal.to_string())
        }
        Refusal::Invalid(message) => Status::bad_request(message),
    }
}
