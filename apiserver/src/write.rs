//! The write path. Every create, update, patch and delete passes the same [`STAGES`] against the stored object, and
//! commits if that is unchanged; otherwise it is retried.
//!
//! The stages live in `admission` (plugins, webhooks and policies) and `registry` (decoding, field management,
//! allocation and deletion).

use std::{mem, time::Duration};

use api::{meta, schema};
use futures_util::future::BoxFuture;
use kinds::{
    kind::{Context, SubresourceAction, UpdateScope},
    status::{Reason, Status},
};
use store::{Compare, Op, Txn};
use tokio::time::{Instant, timeout_at};

use crate::{
    admission::{
        context::AdmissionContext,
        dispatcher,
        plugins::{
            self, always_pull_images, anti_affinity, backup_hooks, certificates, crd_terminating, default_class,
            deny_external_ips, disabled_components, dra_admin_access, event_rate_limit, field_authorization, helm,
            limit_ranger, local_volumes, namespace_exists, namespace_lifecycle, node_declared_features,
            node_restriction, owner_references, pod_node_selector, pod_resize, pod_security,
            pod_toleration_restriction, pod_topology_labels, preserved_fields::PreservedFields, pvc_resize,
            rbac_escalation, resource_quota, runtime_class, selection::Plugin, taint_nodes,
        },
    },
    app::App,
    audit, authz,
    registry::{
        allocations,
        change::{Change, WriteOutcome, WriteResult},
        conversion, decode, delete, delete_corrupt, eviction, field_manager, field_manager_versions,
        prepare::{self, BodyKind},
        ratchet,
        retry::{self, AttemptError, Attempts, Step},
        token_secret, write_priority,
    },
    request::{info::Verb, options::DryRun, user::Identity},
    storage::{self, keys, leader_fence},
    subresource, trash,
    util::{self, clock},
};

pub use crate::registry::change::{Payload, Write, WriteOp, WrittenObject, manager};

struct Stage {
    name: &'static str,
    run: Run,
}

/// How a stage runs, and what it may use.
enum Run {
    /// Uses nothing but the change.
    Plain(fn(&mut Change<'_>) -> Result<(), Status>),
    Sync(fn(&App, &mut Change<'_>) -> Result<(), Status>),
    Async(Applies, for<'a> fn(&'a App, &'a mut Change<'_>) -> StageFuture<'a>),
    Admit(fn(&AdmissionContext<'_>, &mut Change<'_>) -> Result<(), Status>),
    /// Like `Admit`, but only if the admission plugin is enabled.
    Plugin(Plugin, fn(&AdmissionContext<'_>, &mut Change<'_>) -> Result<(), Status>),
    AdmitAsync(Applies, for<'a> fn(&'a AdmissionContext<'_>, &'a mut Change<'_>) -> StageFuture<'a>),
}

/// Whether an async stage runs. Asking first spares most writes the allocation of its future.
type Applies = fn(&Change<'_>) -> bool;
type StageFuture<'a> = BoxFuture<'a, Result<(), Status>>;

/// The deadline for all async stages of a write together. The same as kube-apiserver's request timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The stages in order. A subresource body becomes a full object only at `prepare`.
const STAGES: &[Stage] = &[
    Stage { name: "authorize create", run: Run::Async(creates_implicitly, authorize_create) },
    Stage {
        name: "convert request",
        run: Run::Async(conversion::applies, |app, change| conversion::read(&app.egress, change)),
    },
    Stage { name: "decode", run: Run::Plain(decode::run) },
    Stage {
        name: "server-side apply",
        run: Run::Async(field_manager::spans_versions, |app, change| {
            field_manager_versions::apply(&app.kinds, &app.egress, change)
        }),
    },
    Stage { name: "default", run: Run::Plain(default) },
    // Record managed fields before admission, so that the fields that admission adds to a new object have no manager.
    Stage { name: "managed fields", run: Run::Plain(field_manager::on_create) },
    Stage { name: "CRD terminating", run: Run::Admit(crd_terminating::run) },
    Stage { name: "NamespaceLifecycle", run: Run::Plugin(Plugin::NamespaceLifecycle, namespace_lifecycle::run) },
    Stage { name: "LimitRanger defaults", run: Run::Plugin(Plugin::LimitRanger, limit_ranger::apply_defaults) },
    Stage { name: "pod admission", run: Run::AdmitAsync(plugins::is_pod_write, plugins::admit_pod) },
    Stage { name: "DefaultStorageClass, DefaultIngressClass", run: Run::Admit(default_class::run) },
    Stage { name: "PodTopologyLabels", run: Run::Plugin(Plugin::PodTopologyLabels, pod_topology_labels::run) },
    Stage { name: "TaintNodesByCondition", run: Run::Plugin(Plugin::TaintNodesByCondition, taint_nodes::run) },
    Stage { name: "mutating admission", run: Run::AdmitAsync(dispatcher::applies, dispatcher::mutate) },
    Stage { name: "prepare", run: Run::Sync(prepare_object) },
    // After `prepare`, so that it also covers subresources and the patches of webhooks.
    Stage { name: "disabled components", run: Run::Admit(disabled_components::run) },
    Stage { name: "managed fields", run: Run::Plain(field_manager::on_update) },
    Stage {
        name: "managed fields versions",
        run: Run::Async(field_manager::spans_versions, |app, change| {
            field_manager_versions::update(&app.kinds, &app.egress, change)
        }),
    },
    // Before validation, so that an allocation failure is the only error reported.
    Stage {
        name: "allocate",
        run: Run::Sync(|app, change| allocations::run(&app.cluster, &app.program_ports, change)),
    },
    Stage { name: "validate", run: Run::Plain(validate) },
    Stage { name: "NamespaceExists", run: Run::Plugin(Plugin::NamespaceExists, namespace_exists::run) },
    Stage {
        name: "hard anti-affinity",
        run: Run::Plugin(Plugin::LimitPodHardAntiAffinityTopology, anti_affinity::run),
    },
    Stage { name: "NodeRestriction", run: Run::Plugin(Plugin::NodeRestriction, node_restriction::run) },
    Stage { name: "AlwaysPullImages", run: Run::Plugin(Plugin::AlwaysPullImages, always_pull_images::validate) },
    Stage { name: "RuntimeClass overhead", run: Run::Plugin(Plugin::RuntimeClass, runtime_class::check_overhead) },
    Stage {
        name: "PersistentVolumeClaimResize",
        run: Run::Plugin(Plugin::PersistentVolumeClaimResize, pvc_resize::run),
    },
    Stage { name: "local volumes", run: Run::Admit(local_volumes::run) },
    Stage { name: "PodSecurity", run: Run::Plugin(Plugin::PodSecurity, pod_security::run) },
    Stage { name: "PodNodeSelector", run: Run::Admit(pod_node_selector::validate) },
    Stage { name: "PodTolerationRestriction", run: Run::Admit(pod_toleration_restriction::validate) },
    Stage { name: "DRA admin access", run: Run::Admit(dra_admin_access::run) },
    Stage { name: "field authorization", run: Run::AdmitAsync(field_authorization::applies, field_authorization::run) },
    Stage { name: "owner references", run: Run::AdmitAsync(owner_references::applies, owner_references::run) },
    Stage { name: "certificate admission", run: Run::AdmitAsync(certificates::applies, certificates::run) },
    Stage { name: "DenyServiceExternalIPs", run: Run::Plugin(Plugin::DenyServiceExternalIPs, deny_external_ips::run) },
    Stage { name: "HelmChart authorization", run: Run::AdmitAsync(helm::applies, helm::run) },
    Stage { name: "backup hooks", run: Run::AdmitAsync(backup_hooks::applies, backup_hooks::run) },
    Stage { name: "trash period", run: Run::Async(trash::setting::is_changed, trash::setting::admit) },
    Stage { name: "RBAC escalation", run: Run::AdmitAsync(rbac_escalation::applies, rbac_escalation::run) },
    Stage { name: "LimitRanger", run: Run::Plugin(Plugin::LimitRanger, limit_ranger::check) },
    Stage {
        name: "node features",
        run: Run::Plugin(Plugin::NodeDeclaredFeatureValidator, node_declared_features::run),
    },
    Stage { name: "pod resize", run: Run::Plugin(Plugin::PodResizeValidator, pod_resize::run) },
    Stage { name: "EventRateLimit", run: Run::Plugin(Plugin::EventRateLimit, event_rate_limit::run) },
    Stage { name: "validating admission", run: Run::AdmitAsync(dispatcher::applies, dispatcher::validate) },
    Stage { name: "eviction", run: Run::Plain(eviction::run) },
    Stage { name: "ResourceQuota", run: Run::Plugin(Plugin::ResourceQuota, resource_quota::run) },
    Stage { name: "token Secret", run: Run::Sync(token_secret::run) },
    // Restores a deleted Node's labels, annotations, taints and cordon when its running agent re-creates it.
    Stage { name: "node settings", run: Run::Plain(allocations::node_settings::run) },
    Stage { name: "managed fields timestamp", run: Run::Plain(field_manager::drop_timestamp_only_change) },
    Stage {
        name: "convert for storage",
        run: Run::Async(conversion::applies, |app, change| conversion::write(&app.egress, change)),
    },
];

impl App {
    pub async fn write(&self, write: &Write) -> Result<WriteResult, Status> {
        if let WriteOp::Delete(_) = write.op {
            delete::reject_protected(&write.target)?;
        }
        let mut attempts = Attempts::new(&self.storage, &write.target.namespace);
        let deadline = clock::instant() + WRITE_TIMEOUT;
        while attempts.next().await {
            let attempt = attempt(self, write, deadline).await;
            if let Some(done) = attempts.evaluate(attempt).await {
                return done;
            }
        }
        Err(retry::too_busy(&write.target.kind))
    }
}

async fn attempt(app: &App, write: &Write, deadline: Instant) -> Result<Step<WriteResult>, AttemptError> {
    let state = app.storage.store.snapshot();
    let mut change = match Change::load(write, &state) {
        Ok(change) => change,
        Err(load_error) => return delete_corrupt::run(&app.storage, write, &state, load_error).await,
    };
    let admission = app.admission_context();
    for stage in STAGES {
        let timed_out = |_| AttemptError::Final(stage_timeout(stage.name));
        let result = match stage.run {
            Run::Plain(run) => run(&mut change),
            Run::Sync(run) => run(app, &mut change),
            Run::Async(applies, run) if applies(&change) => {
                timeout_at(deadline, run(app, &mut change)).await.map_err(timed_out)?
            }
            Run::Admit(run) => run(&admission, &mut change),
            Run::Plugin(plugin, run) if app.admission.plugins.is_enabled(plugin) => run(&admission, &mut change),
            Run::AdmitAsync(applies, run) if applies(&change) => {
                timeout_at(deadline, run(&admission, &mut change)).await.map_err(timed_out)?
            }
            Run::Async(..) | Run::Plugin(..) | Run::AdmitAsync(..) => Ok(()),
        };
        if let Err(status) = result {
            tracing::debug!(stage = stage.name, %status, "write rejected");
            change.audit_name();
            return Err(status.into());
        }
    }
    change.audit_name();
    change.commit(app).await
}

/// Whether an update or apply turns out to create the object.
fn creates_implicitly(change: &Change<'_>) -> bool {
    let target = &change.write.target;
    change.is_new() && target.verb != Verb::Create && target.subresource_spec.is_none()
}

fn authorize_create<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(authz::require_create(&app.authz, &change.write.identity, &change.write.target))
}

/// The error for a stage that hit [`WRITE_TIMEOUT`]. Stages run before the commit, so nothing has been written.
fn stage_timeout(stage: &str) -> Status {
    let timeout_message = format!("request did not complete within {} s", WRITE_TIMEOUT.as_secs());
    Status::new(Reason::Timeout, format!("Timeout: {timeout_message}: timed out in the {stage:?} stage"))
}

impl Change<'_> {
    /// Records a new object's name in the audit event, since the URL of a create does not have it.
    fn audit_name(&self) {
        if self.is_new() {
            audit::set_object_name(meta::name(&self.new));
        }
    }

    async fn commit(mut self, app: &App) -> Result<Step<WriteResult>, AttemptError> {
        let App { storage, history, .. } = app;
        let is_new = self.is_new();
        if is_new {
            // In kube-apiserver the storage layer checks this: after admission, and not in a dry run.
            if self.has_resource_version && self.write.dry_run != DryRun::All {
                return Err(Status::bad_request("resourceVersion should not be set on objects to be created").into());
            }
            self.key = keys::object(self.kind, meta::namespace(&self.new), meta::name(&self.new));
            if self.state.contains(&self.key) {
                // Retry with another generated name, or apply to the existing object.
                return match self.has_generated_name || matches!(self.write.op, WriteOp::Apply(..)) {
                    true => Ok(Step::Conflict),
                    false => Err(Status::already_exists(self.kind, meta::name(&self.new)).into()),
                };
            }
        }
        let read_revision = self.current.as_ref().map_or(0, |kv| kv.mod_revision);
        // An equal object does not count as unchanged if its CRD has changed since it was stored (`is_stale`), or if a
        // webhook has converted it to the storage version (`stored`).
        let unchanged =
            self.outcome == WriteOutcome::Present && self.new == self.old && !self.is_stale && self.stored.is_none();
        // A deleted object is returned in its last state. For a custom resource (`stored_as`) that is `old`, which
        // unlike the stored bytes has been pruned and defaulted.
        let is_deleted = self.outcome == WriteOutcome::Deleted && matches!(self.write.op, WriteOp::Delete(_));
        let value = match &self.current {
            Some(kv) if unchanged || is_deleted && self.kind.stored_as.is_none() => kv.value.clone(),
            _ if is_deleted => storage::codec::encode(&self.old),
            _ => storage::codec::encode(self.stored.as_ref().unwrap_or(&self.new)),
        };
        // Respond in the request's version.
        let converted = self.kind.converter.as_ref().filter(|_| !is_deleted).map(|_| storage::codec::encode(&self.new));
        let (outcome, uid) = (self.outcome, meta::uid(&self.old).to_owned());
        let object = |value, revision| match (outcome, converted.unwrap_or(value)) {
            (WriteOutcome::Present, value) => WrittenObject::Present { value, revision },
            (WriteOutcome::Deleted, value) => WrittenObject::Deleted { value, revision, uid },
        };
        let ttl = self.kind.strategy.ttl(&self.new);
        let priority = write_priority::of(&self, value.len());
        let growth = if unchanged { None } else { write_priority::growth(&self, value.len()) };
        let headroom = || write_priority::headroom(&self, value.len());
        let reservation = growth.map(|growth| storage.quota.admit(storage.store.raw(), &growth, headroom)).transpose();
        // Held until the commit has returned.
        let mut reservation = reservation.map_err(|error| AttemptError::Final(storage.failure(error)))?;
        let captured = if unchanged { None } else { history.capture(&self) };
        let mut trashed = trash::capture(app, &self);
        // Free the objects now, while they are in this CPU's cache. After the disk wait, another thread may have to
        // free them.
        drop([self.old, self.new, self.stored.unwrap_or_default()]);
        // Skip the write for a dry run or a no-op update. A no-op update is still written if the stored value needs
        // re-encryption.
        if unchanged && self.state.is_current(&self.key)? || self.write.dry_run == DryRun::All {
            // A dry-run create has no revision.
            return Ok(Step::Unchanged(WriteResult {
                object: object(value, read_revision),
                is_new,
                warnings: self.warnings,
            }));
        }
        let mut txn = Txn::default();
        txn.compare.push(Compare::ModRevision { key: self.key.clone(), equals: read_revision });
        // `claims` holds the conditions and operations on other keys that stages have added to this transaction.
        txn.compare.extend(self.claims.compare);
        txn.compare.extend(leader_fence::fence(&storage.store, &self.write.identity)?);
        match self.outcome {
            WriteOutcome::Present => {
                // Encrypts the value if its resource is encrypted at rest. `guard` then fails the transaction if the
                // encryption keys have changed in the meantime.
                let sealed = self.state.seal(&self.key, &value)?;
                txn.compare.extend(sealed.guard);
                let lease = storage.lease(ttl).await?;
                txn.then.push(Op::Put { key: self.key, value: sealed.value, lease });
            }
            WriteOutcome::Deleted => txn.then.push(Op::Delete { start: self.key, end: None }),
        }
        txn.then.extend(self.claims.ops);
        if let Some(reservation) = &mut reservation {
            txn.then.append(&mut reservation.ops);
        }
        // Before the commit, so that no crash leaves the object in neither place.
        if let Some(trashed) = &mut trashed {
            self.warnings.extend(Box::pin(app.trash.keep(trashed)).await);
        }
        let result = storage.store.txn_with_priority(txn, priority).await;
        let result = result.map_err(|error| AttemptError::Final(storage.failure(error)))?;
        if !result.succeeded {
            if let Some(trashed) = trashed {
                app.trash.retract(*trashed);
            }
            return Ok(Step::Conflict);
        }
        if let Some(captured) = captured {
            history.record(*captured, result.revision);
        }
        // Return this write's revision even for a deletion, so that a watch from it does not repeat the event.
        Ok(Step::Written(WriteResult { object: object(value, result.revision), is_new, warnings: self.warnings }))
    }
}

/// Applies defaults.
fn default(change: &mut Change<'_>) -> Result<(), Status> {
    let has_full_object =
        !matches!(change.write.op, WriteOp::Delete(_)) && subresource::has_object_body(change.write.target.action());
    if has_full_object {
        ratchet::default(change);
    }
    Ok(())
}

/// Builds the complete new object from the body.
fn prepare_object(app: &App, change: &mut Change<'_>) -> Result<(), Status> {
    let (kind, target, old) = (change.kind, &change.write.target, &change.old);
    let mut body = mem::take(&mut change.new);
    change.warnings.extend(prepare::dedup_owner_references(&mut body));
    let Identity { user, groups, uid, extra, .. } = &*change.write.identity;
    let context = Context { now: clock::seconds(), user, uid, groups, extra };
    let is_new = change.is_new();
    change.new = match &change.write.op {
        _ if is_new => {
            if !target.name.is_empty() {
                prepare::check_and_set_name(kind, &mut body, &target.name)?;
            }
            // An unparsable resourceVersion counts as unset.
            change.has_resource_version =
                meta::resource_version(&body).parse::<u64>().is_ok_and(|revision| revision != 0);
            // An explicit name overrides `generateName`.
            change.has_generated_name = meta::name(&body).is_empty() && !meta::generate_name_base(&body).is_empty();
            let random =
                if change.has_generated_name { util::random::bytes() } else { [0; meta::GENERATED_SUFFIX_LEN] };
            let generated = prepare::Generated { uid: &util::random::uid(), random: &random };
            let preserved = PreservedFields::of(&app.admission.plugins, kind, &body);
            let mut created = prepare::create(kind, &target.namespace, body, generated, &context)?;
            preserved.restore(&mut created);
            created
        }
        WriteOp::Delete(options) => {
            change.warnings.extend(options.warning(kind));
            if delete::is_immediate(kind, old, options)? {
                change.outcome = WriteOutcome::Deleted;
                return Ok(());
            }
            delete::mark(kind, old, options, context.now)?
        }
        // An apply has already merged the subresource into the object.
        WriteOp::Apply(..) => {
            prepare::check_identity(kind, &body, old, BodyKind::Patched)?;
            prepare::update(kind, body, old, change.write.update_scope(), &context)?
        }
        WriteOp::Create(_) | WriteOp::Replace(_) | WriteOp::Patch(..) => {
            prepare::check_identity(kind, &body, old, change.write.body_kind())?;
            match target.action() {
                Some(SubresourceAction::Finalize) => prepare::finalized(&body, old),
                Some(SubresourceAction::Scale(fields)) => prepare::update(
                    kind,
                    subresource::scaled(kind, fields, &body, old)?,
                    old,
                    UpdateScope::Main,
                    &context,
                )?,
                Some(SubresourceAction::Bind) => subresource::bound(kind, &body, old, context.now)?,
                _ => prepare::update(kind, body, old, change.write.update_scope(), &context)?,
            }
        }
    };
    if prepare::is_finished(kind, &change.new) {
        change.outcome = WriteOutcome::Deleted;
    } else {
        change.load_managed_fields();
    }
    Ok(())
}

/// The maximum nesting depth of an object. Serde reads at most 127 levels, and a list or watch event wraps the object
/// in up to two more.
const MAX_DEPTH: usize = 120;

/// Validates the object and collects warnings.
fn validate(change: &mut Change<'_>) -> Result<(), Status> {
    if !change.is_validated() {
        return Ok(());
    }
    let (kind, new, scope) = (change.kind, &change.new, change.write.update_scope());
    // Includes `managedFields`: a deeper object could not be read back.
    if schema::depth(new, MAX_DEPTH + 1) > MAX_DEPTH {
        let message = format!("the object is too deep: {MAX_DEPTH} levels are the limit");
        return Err(Status::new(Reason::RequestEntityTooLarge, message));
    }
    let old = (!change.is_new()).then_some(&change.old);
    let mut causes = kind.validate_write(new, old, scope);
    ratchet::waive(change, &mut causes);
    if !causes.is_empty() {
        return Err(Status::invalid(kind, meta::name(new), causes));
    }
    if scope == UpdateScope::Main {
        change.warnings.extend(kind.warnings(new, old));
    }
    Ok(())
}
