//! Creates the saved objects that a cluster lacks, for `backup restore --namespace` and `undelete`.

mod rules;

use std::{collections::BTreeSet, time::Duration};

use admin_client::retry;
use api::meta;
use reporting::{Error, Reporter, Result, bail, ensure, one_line};
use reqwest::StatusCode;
use serde_json::Value;

pub use self::rules::Origin;
use super::{
    CRD, ObjectId, clean, definition, group_kind,
    node_ports::PortUsers,
    order::{self, Stage},
    ownership,
    plan::is_equivalent,
    select::{self, Reason},
};
use crate::cluster::Cluster;

/// Marks an object until it has its original field managers again.
pub const FIELD_MANAGER: &str = "minik8s-restore";
/// An object may need what a controller is about to create, such as the default ServiceAccount.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Enough for a leader election, or for a controller to catch up.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
/// Then the others would fail too, as when the store is full.
const MAX_SERVER_ERRORS_IN_A_ROW: usize = 10;

const ACCOUNT: (&str, &str) = ("", "ServiceAccount");
const CLAIM: (&str, &str) = ("", "PersistentVolumeClaim");
const SECRET: (&str, &str) = ("", "Secret");

/// The objects of a phase are finished before the next begins: their owners exist, and no new webhook can refuse that.
pub fn phase(stage: Stage) -> u8 {
    u8::from(stage >= Stage::Admission)
}

/// Whether an existing object does not count as the saved one.
pub fn differs(saved: &Value, current: &Value) -> bool {
    !is_equivalent(&rules::cleaned(saved), current)
}

pub async fn get_unless_deleting(cluster: &Cluster, object: &Value) -> Result<Option<Value>> {
    let current = cluster.get(object).await?;
    let is_deleting = current.as_ref().and_then(meta::deletion_timestamp).is_some();
    ensure!(!is_deleting, "{} is being deleted: wait until it is gone", ObjectId::of(object));
    Ok(current)
}

/// Creates objects one by one, in the order of their stages, and keeps none of them in memory.
///
/// No existing object is changed, except for an unmodified default ServiceAccount, and those that differ are named. An
/// object that fails holds back the workloads that need it, and the others go on. After a failure or a cancellation,
/// another run continues.
pub struct Creator<'a> {
    cluster: Cluster,
    port_users: PortUsers,
    reporter: &'a Reporter,
    origin: Origin,
    dry_run: bool,
    /// The claims and Secrets that are not as they were saved.
    blockers: Vec<ObjectId>,
    /// The deleted Secrets and ConfigMaps that exist with other values.
    pub replaced: Vec<ObjectId>,
    /// The ServiceAccounts and CRDs among the created objects.
    created_ids: Vec<ObjectId>,
    new_namespaces: Vec<String>,
    created: usize,
    existing: usize,
    failures: usize,
    server_errors_in_a_row: usize,
    /// No further object may be created.
    pub is_stopped: bool,
}

enum Outcome {
    Created,
    Exists(Value),
}

impl<'a> Creator<'a> {
    pub async fn new(
        cluster: &Cluster,
        origin: Origin,
        failed_claims: Vec<ObjectId>,
        dry_run: bool,
        reporter: &'a Reporter,
    ) -> Result<Creator<'a>> {
        Ok(Creator {
            cluster: Cluster {
                admin: cluster.admin.clone(),
                resources: cluster.resources.clone(),
                unavailable: Vec::new(),
            },
            port_users: cluster.port_users().await?,
            reporter,
            origin,
            dry_run,
            blockers: failed_claims,
            replaced: Vec::new(),
            created_ids: Vec::new(),
            new_namespaces: Vec::new(),
            created: 0,
            existing: 0,
            failures: 0,
            server_errors_in_a_row: 0,
            is_stopped: false,
        })
    }

    pub fn report_skipped(&self, id: &ObjectId, reason: Reason) {
        if matches!(reason, Reason::Terminating | Reason::Storage) {
            self.reporter.info(format!("{id}: skipped ({reason})"));
        }
    }

    /// Returns whether the object needs [`Self::finish_object`] at the end of its [`phase`].
    pub async fn create(&mut self, saved: &Value) -> bool {
        if self.is_stopped {
            return false;
        }
        let (id, kind) = (ObjectId::of(saved), group_kind(saved));
        let is_unfinished = match self.create_with_retries(saved).await {
            Ok(Outcome::Created) => {
                if self.dry_run {
                    self.reporter.info(format!("{id}: would be created"));
                }
                self.reporter.record_change();
                self.created += 1;
                self.server_errors_in_a_row = 0;
                if [ACCOUNT, CRD].contains(&kind) {
                    self.created_ids.push(id);
                }
                true
            }
            Ok(Outcome::Exists(current)) => {
                self.compare(saved, &current);
                ownership::is_unfinished(&current, FIELD_MANAGER)
            }
            Err(error) if kind == ("networking.k8s.io", "NetworkPolicy") => {
                self.is_stopped = true;
                self.fail(error.context("stopped, so that no workload starts without its NetworkPolicy"));
                return false;
            }
            Err(error) => {
                if [CLAIM, SECRET].contains(&kind) {
                    self.blockers.push(id);
                }
                self.fail(error);
                return false;
            }
        };
        if kind == CRD && !self.dry_run {
            match retry(RETRY_PERIOD, self.reporter, || definition::discover(&self.cluster, saved)).await {
                Ok(Some(cluster)) => self.cluster = cluster,
                Ok(None) => {}
                Err(error) => self.fail(error),
            }
        }
        if is_unfinished && kind == ("", "Namespace") {
            self.new_namespaces.push(meta::name(saved).to_owned());
        }
        is_unfinished && !self.dry_run
    }

    /// Restores an object's owners and field managers.
    pub async fn finish_object(&mut self, saved: &Value) {
        if self.is_stopped {
            return;
        }
        match self.restore_ownership(saved).await {
            Ok(()) => self.server_errors_in_a_row = 0,
            Err(error) => self.fail(error),
        }
    }

    /// Prints a summary, and fails if any object has. `saved` must have the role bindings.
    pub fn finish(&self, saved: &[Value]) -> Result<()> {
        ensure!(
            !self.is_stopped,
            "stopped after creating {} objects: remove the cause above, and run this again to continue",
            self.created
        );
        self.summarize(saved);
        ensure!(
            self.failures == 0,
            "{} of the objects could not be restored: run this again to continue",
            self.failures
        );
        Ok(())
    }

    fn fail(&mut self, error: Error) {
        self.reporter.failure(one_line(&error));
        self.failures += 1;
        self.server_errors_in_a_row += usize::from(error.status().is_some_and(|code| code.is_server_error()));
        self.is_stopped |=
            error.connection_failure().is_some() || self.server_errors_in_a_row >= MAX_SERVER_ERRORS_IN_A_ROW;
    }

    /// Only the first failure is retried, so that a lasting one does not delay every object.
    async fn create_with_retries(&self, saved: &Value) -> Result<Outcome> {
        match self.create_if_missing(saved).await {
            Err(_) if self.failures == 0 && !self.dry_run => {
                tokio::time::sleep(RETRY_DELAY).await;
                retry(RETRY_PERIOD, self.reporter, || self.create_if_missing(saved)).await
            }
            result => result,
        }
    }

    async fn create_if_missing(&self, saved: &Value) -> Result<Outcome> {
        let (mut object, id) = (self.origin.prepare(saved), ObjectId::of(saved));
        let awaits_definition = self.dry_run
            && self.cluster.resource(saved).is_err()
            && self.created_ids.iter().any(|it| it.kind == CRD.1 && it.name.ends_with(&format!(".{}", id.group)));
        let current = if awaits_definition { None } else { get_unless_deleting(&self.cluster, saved).await? };
        if let Some(current) = current {
            // A controller creates the default ServiceAccount before the saved one, which may have pull secrets.
            let is_placeholder = group_kind(saved) == ACCOUNT && select::is_unmodified_default(&current);
            if !is_placeholder || select::is_unmodified_default(saved) {
                return Ok(Outcome::Exists(current));
            }
            if !self.dry_run {
                self.cluster.merge_patch_as(&object, &object, FIELD_MANAGER).await?;
            }
            return Ok(Outcome::Created);
        }
        if order::stage(saved) >= Stage::Workloads
            && let Some(blocker) = self.blockers.iter().find(|blocker| rules::needs(saved, blocker))
        {
            bail!("{id} is held back, so that it does not start without the original {blocker}");
        }
        let is_taken = |port: u64| self.port_users.is_taken(saved, port);
        for port in clean::release_node_ports(&mut object, &is_taken) {
            self.reporter.warning(format!("{id} gets another node port, since {port} is in use"));
        }
        if self.origin == Origin::Backup && group_kind(saved) == CLAIM && saved["status"]["phase"] == "Bound" {
            self.reporter.warning(format!("{id} is created without its data: it was excluded from the backup"));
        }
        if self.dry_run || self.send(object).await? {
            return Ok(Outcome::Created);
        }
        Ok(Outcome::Exists(self.cluster.get(saved).await?.unwrap_or_default()))
    }

    /// Returns false if the object exists.
    async fn send(&self, mut object: Value) -> Result<bool> {
        let has_address = group_kind(&object) == ("", "Service") && self.origin == Origin::Trash;
        match self.cluster.create_as(&object, FIELD_MANAGER).await {
            Err(error) if has_address && error.status() == Some(StatusCode::UNPROCESSABLE_ENTITY) => {
                clean::clean(&mut object);
                let is_created = self.cluster.create_as(&object, FIELD_MANAGER).await?;
                self.reporter.warning(format!("{} gets another cluster IP: its own is in use", ObjectId::of(&object)));
                Ok(is_created)
            }
            result => result,
        }
    }

    fn compare(&mut self, saved: &Value, current: &Value) {
        self.existing += 1;
        let id = ObjectId::of(saved);
        if !differs(saved, current) {
            return;
        }
        // A backup is often older than a deliberate change of a password.
        if self.origin == Origin::Trash && rules::has_other_values(saved, current) {
            self.reporter.warning(format!("{id} exists with other values, and is left unchanged"));
            self.blockers.extend((group_kind(saved) == SECRET).then(|| id.clone()));
            self.replaced.push(id);
        } else {
            self.reporter.warning(format!(
                "{id} exists and differs from the saved one, and is left unchanged; to replace it, delete it first"
            ));
        }
    }

    async fn restore_ownership(&self, saved: &Value) -> Result<()> {
        let mut owners = meta::owner_references(saved).to_vec();
        // A later pod of the same name would take the object with it.
        owners.retain(|owner| group_kind(owner) != ("", "Pod"));
        let managers = ownership::managers(saved, FIELD_MANAGER);
        let period = if self.failures == 0 { RETRY_PERIOD } else { Duration::ZERO };
        retry(period, self.reporter, || ownership::restore(&self.cluster, saved, &owners, &managers)).await
    }

    fn summarize(&self, saved: &[Value]) {
        let Creator { created, existing, .. } = self;
        if self.dry_run {
            self.reporter.info(format!("would create {created} objects, and leave {existing} existing ones unchanged"));
        } else {
            self.reporter.info(format!("created {created} objects, and left {existing} existing ones unchanged"));
        }
        let is_account = |id: &&ObjectId| (id.group.as_str(), id.kind.as_str()) == ACCOUNT;
        let mut accounts = BTreeSet::from_iter(self.created_ids.iter().filter(is_account).cloned());
        // A controller creates the default ServiceAccount of a new namespace. Without a role, its tokens are of no use.
        let defaults = self.new_namespaces.iter().map(|namespace| ObjectId::new(ACCOUNT, namespace, "default"));
        accounts.extend(defaults.filter(|id| rules::is_granted_a_role(id, saved)));
        for id in accounts {
            self.reporter.info(format!(
                "{id} gets a new UID, which voids its earlier tokens: clients outside the cluster need new ones"
            ));
        }
    }
}
