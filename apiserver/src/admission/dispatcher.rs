//! Dispatches writes to admission webhooks and policies. The API server's internal writes, such as its bootstrap
//! objects, skip them, because the cluster cannot run without those objects.

use std::sync::Arc;

use api::{
    json::str_field,
    meta::{
        self,
        cause::{Cause, CauseReason},
        group_resource::NAMESPACES,
    },
    patch::{self, PatchKind},
    resource::api_version,
    schema::{self, Presence},
};
use cel::{Activation, CelAuthorizer};
use futures_util::future::{BoxFuture, try_join_all};
use kinds::{
    built_in::core::pod,
    catalog::core,
    kind::{Kind, SubresourceAction},
    status::{Reason, Status},
};
use serde_json::{Value, json};

use crate::{
    admission::{
        AdmissionRequest, Phase,
        context::AdmissionContext,
        plugins::{self, helm, limit_ranger, preserved_fields::PreservedFields, selection::Plugin},
        policy::{BoundPolicy, Finding, PolicyDenial},
        webhook::{AdmissionWebhook, WebhookVerdict},
    },
    audit,
    egress::{Egress, conversion_webhook, webhook},
    metrics::{
        excluded_time,
        requests::{WebhookLabels, WebhookMetrics},
    },
    registry::{
        change::{Change, Write, WriteOp},
        ratchet,
    },
    request::{info::RequestInfo, options::DryRun, query::Query, user::Identity},
    storage::Storage,
    subresource,
    util::{self, clock},
};

mod cel_authorizer;
mod policies;

/// Whether webhooks and policies see this write. An Eviction has already gone through [`admit_transient`].
pub fn applies(change: &Change<'_>) -> bool {
    !change.write.skips_admission
        && !matches!(change.write.target.action(), Some(SubresourceAction::Evict))
        && request(change.write, false, "", &Value::Null).is_interceptable()
}

/// Builds the admission request for a write. `is_new` means that the write creates the object.
fn request<'a>(write: &'a Write, is_new: bool, name: &'a str, options: &'a Value) -> AdmissionRequest<'a> {
    let operation = match (&write.op, write.target.action()) {
        (WriteOp::Delete(_), _) => "DELETE",
        (_, Some(SubresourceAction::Bind)) => "CREATE",
        _ if is_new => "CREATE",
        _ => "UPDATE",
    };
    AdmissionRequest { operation, target: &write.target, name, user: &write.identity, dry_run: write.dry_run, options }
}

fn options(write: &Write, is_new: bool) -> Value {
    let kind = match write.op {
        WriteOp::Delete(_) => "DeleteOptions",
        _ if is_new => "CreateOptions",
        _ => "UpdateOptions",
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if write.dry_run == DryRun::All {
        options["dryRun"] = json!(["All"]);
    }
    let WriteOp::Delete(delete_options) = &write.op else {
        options["fieldManager"] = write.manager.name.as_str().into();
        return options;
    };
    if let Some(seconds) = delete_options.grace_period_seconds {
        options["gracePeriodSeconds"] = seconds.into();
    }
    if let Some(policy) = delete_options.propagation_policy {
        options["propagationPolicy"] = format!("{policy:?}").into();
    }
    options
}

/// The new and old object in the request's API version; null if absent.
struct AdmissionObjects {
    object: Value,
    old: Value,
    /// The object that namespace selectors match. `None` for cluster-scoped kinds other than Namespace, or if the
    /// namespace is missing.
    namespace: Option<Value>,
}

impl AdmissionObjects {
    /// For a subresource whose body is not the object itself, such as a Scale, mutating admission sees the request
    /// body. Validating admission sees the subresource as derived from the updated object.
    fn new(storage: &Storage, phase: Phase, change: &Change<'_>) -> Result<AdmissionObjects, Status> {
        let (target, action) = (&change.write.target, change.write.target.action());
        let in_request_version = |object: &Value| {
            let mut object = object.clone();
            target.kind.from_stored(&mut object);
            object
        };
        let mut object = match change.write.op {
            WriteOp::Delete(_) => Value::Null,
            _ if subresource::has_object_body(action) => in_request_version(&change.new),
            _ if phase == Phase::Mutating => change.new.clone(),
            _ if matches!(action, Some(SubresourceAction::Bind)) => binding(&change.new),
            _ => subresource::view(&target.kind, action, &change.new),
        };
        if object.is_object() && target.kind.namespaced() && meta::namespace(&object).is_empty() {
            meta::set_namespace(&mut object, &target.namespace);
        }
        // Webhook patches assume the empty `status` that kube-apiserver always serializes.
        let status = target.kind.schema.field("status").filter(|field| field.presence != Presence::Optional);
        if let Some(status) =
            status.and_then(|field| field.ty.message()).filter(|_| subresource::has_object_body(action))
            && let Some(fields) = object.as_object_mut()
        {
            fields.entry("status").or_insert_with(|| schema::zero_object(status));
        }
        let is_create = change.old.is_null() || matches!(action, Some(SubresourceAction::Bind));
        let old = if is_create { Value::Null } else { subresource::view(&target.kind, action, &change.old) };
        let namespace = match target.kind.group_resource() {
            NAMESPACES => Some(if object.is_null() { old.clone() } else { object.clone() }),
            _ => namespace(storage, target)?,
        };
        Ok(AdmissionObjects { object, old, namespace })
    }

    /// Converts both objects to another version.
    async fn as_kind(
        &self,
        egress: &Egress,
        request: &AdmissionRequest<'_>,
        kind: &Arc<Kind>,
    ) -> Result<[Value; 2], Status> {
        let requested = &request.target.kind;
        if Arc::ptr_eq(requested, kind) || !subresource::has_object_body(request.target.action()) {
            return Ok([self.object.clone(), self.old.clone()]);
        }
        let mut converted = [Value::Null, Value::Null];
        for (out, object) in
            converted.iter_mut().zip([&self.object, &self.old]).filter(|(_, object)| object.is_object())
        {
            *out = convert(egress, requested, kind, object.clone()).await?;
        }
        Ok(converted)
    }

    /// Verifies that a mutation kept the object's identity. Omitted identity fields count as unchanged.
    fn check_mutation(&self, request: &AdmissionRequest<'_>, patched: &mut Value) -> Result<(), String> {
        if !patched.is_object() {
            return Err("the result is not an object".to_owned());
        }
        // On create, a mutator may set the name and UID, so only the first three fields are checked.
        let immutable_count = if self.old.is_null() { 3 } else { IDENTITY_FIELDS.len() };
        for pointer in &IDENTITY_FIELDS[..immutable_count] {
            let (old_value, new_value) = (str_at(&self.object, pointer), str_at(patched, pointer));
            if !old_value.is_empty() && !new_value.is_empty() && old_value != new_value {
                return Err(format!(
                    "{} cannot change from {old_value:?} to {new_value:?}",
                    pointer[1..].replace('/', ".")
                ));
            }
        }
        for field in ["apiVersion", "kind"] {
            if let Some(old_value) = self.object.get(field) {
                patched[field] = old_value.clone();
            }
        }
        if !subresource::has_object_body(request.target.action()) {
            return Ok(());
        }
        request.target.kind.decode(patched).map(drop).map_err(|error| error.to_string())
    }

    /// Converts a mutated object back to the request's version.
    async fn in_request_kind(
        &self,
        egress: &Egress,
        request: &AdmissionRequest<'_>,
        kind: &Kind,
        object: Value,
    ) -> Result<Value, Status> {
        let requested = &request.target.kind;
        let needs_conversion = (&requested.group, &requested.version) != (&kind.group, &kind.version)
            && subresource::has_object_body(request.target.action());
        if needs_conversion { convert(egress, kind, requested, object).await } else { Ok(object) }
    }
}

/// Fields that a mutator must not change; name and UID only once the object exists.
const IDENTITY_FIELDS: [&str; 5] = ["/apiVersion", "/kind", "/metadata/namespace", "/metadata/name", "/metadata/uid"];

fn str_at<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn namespace(storage: &Storage, target: &RequestInfo) -> Result<Option<Value>, Status> {
    if target.namespace.is_empty() { Ok(None) } else { storage.find(core("namespaces"), "", &target.namespace) }
}

/// Reconstructs the Binding of a bound pod.
fn binding(pod: &Value) -> Value {
    json!({"kind": "Binding", "apiVersion": "v1",
        "metadata": {"name": meta::name(pod), "namespace": meta::namespace(pod), "uid": meta::uid(pod)},
        "target": {"kind": "Node", "name": str_field(&pod["spec"], "nodeName")}})
}

async fn convert(egress: &Egress, from: &Kind, to: &Kind, mut object: Value) -> Result<Value, Status> {
    if from.converter.is_some() {
        let mut converted = conversion_webhook::convert_objects(egress, from, &to.api_version(), vec![object]).await?;
        return Ok(converted.pop().unwrap_or_default());
    }
    from.to_stored(&mut object);
    to.from_stored(&mut object);
    Ok(object)
}

enum Mutator {
    Policy(BoundPolicy),
    /// A webhook, and the version of the kind that its rules matched.
    Hook(Arc<AdmissionWebhook>, Arc<Kind>),
}

impl Mutator {
    fn reinvokes(&self) -> bool {
        match self {
            Mutator::Policy(policy) => policy.reinvokes(),
            Mutator::Hook(hook, _) => hook.reinvokes,
        }
    }

    fn name(&self) -> String {
        match self {
            Mutator::Policy(policy) => policy.display_name(),
            Mutator::Hook(hook, _) => format!("admission webhook {:?}", hook.name),
        }
    }
}

/// Finds matching webhooks and policies. Most writes match none, so the request options are built later.
async fn find_matches(
    context: &AdmissionContext<'_>,
    phase: Phase,
    change: &Change<'_>,
) -> Result<MatchedAdmission, Status> {
    MatchedAdmission::of(context, phase, &request(change.write, change.is_new(), name_of(change), &Value::Null)).await
}

/// Runs mutating admission.
pub fn mutate<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let matched = find_matches(context, Phase::Mutating, change).await?;
        if matched.is_empty() { Ok(()) } else { Box::pin(run_mutating(context, change, matched)).await }
    })
}

async fn run_mutating(
    context: &AdmissionContext<'_>,
    change: &mut Change<'_>,
    matched: MatchedAdmission,
) -> Result<(), Status> {
    change.load_managed_fields();
    let (name, options) = (name_of(change).to_owned(), options(change.write, change.is_new()));
    let request = request(change.write, change.is_new(), &name, &options);
    if plugins::is_new_pod(change) {
        let preserved = PreservedFields::of(&context.admission.plugins, change.kind, &change.new);
        pod::admit(&mut change.new);
        preserved.restore(&mut change.new);
    }
    let mut objects = AdmissionObjects::new(context.storage, matched.phase, change)?;
    let (mutation_count, warnings) = matched.run_mutators(context, &request, &mut objects).await?;
    change.warnings.extend(warnings);
    if mutation_count == 0 {
        return Ok(());
    }
    change.new = objects.object;
    if !subresource::has_object_body(change.write.target.action()) {
        return Ok(());
    }
    change.write.target.kind.to_stored(&mut change.new);
    ratchet::default(change);
    // Injected containers need the same defaults as the others.
    if context.admission.plugins.is_enabled(Plugin::LimitRanger) {
        limit_ranger::apply_defaults(context, change)?;
    }
    if plugins::is_pod_write(change) {
        plugins::admit_pod(context, change).await?;
    }
    Ok(())
}

/// Runs validating admission.
pub fn validate<'a>(
    context: &'a AdmissionContext<'_>,
    change: &'a mut Change<'_>,
) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let matched = find_matches(context, Phase::Validating, change).await?;
        if matched.is_empty() { Ok(()) } else { Box::pin(run_validating(context, change, matched)).await }
    })
}

async fn run_validating(
    context: &AdmissionContext<'_>,
    change: &mut Change<'_>,
    matched: MatchedAdmission,
) -> Result<(), Status> {
    change.load_managed_fields();
    let (name, options) = (name_of(change).to_owned(), options(change.write, change.is_new()));
    let request = request(change.write, change.is_new(), &name, &options);
    let objects = AdmissionObjects::new(context.storage, matched.phase, change)?;
    change.warnings.extend(matched.run_validators(context, &request, &objects).await?);
    Ok(())
}

/// Runs admission for a CONNECT request. `path` is the proxy path.
pub async fn connect(
    context: &AdmissionContext<'_>,
    user: &Identity,
    target: &RequestInfo,
    query: &Query,
    path: &str,
) -> Result<(), Status> {
    let (name, options) = (&target.name, Value::Null);
    let request = AdmissionRequest { operation: "CONNECT", target, name, user, dry_run: DryRun::No, options: &options };
    let mut object = json!({});
    match target.action() {
        Some(SubresourceAction::Proxy) if !path.is_empty() => object["path"] = path.into(),
        Some(SubresourceAction::PortForward) if query.get("ports").is_some() => {
            let ports = query.all("ports").flat_map(|list| list.split(','));
            object["ports"] = ports.filter_map(|port| port.parse::<u16>().ok()).collect();
        }
        Some(SubresourceAction::Exec | SubresourceAction::Attach) => {
            for flag in ["stdin", "stdout", "stderr", "tty"].into_iter().filter(|flag| query.flag(flag)) {
                object[flag] = true.into();
            }
            if let Some(container) = query.get("container") {
                object["container"] = container.into();
            }
            if query.get("command").is_some() {
                object["command"] = query.all("command").collect();
            }
        }
        _ => {}
    }
    run_both_phases(context, &request, &mut object).await.map(drop)
}

/// Runs admission for a subresource body that is not stored (Eviction, TokenRequest, Binding), mutating it in place.
pub async fn admit_transient(
    context: &AdmissionContext<'_>,
    user: &Identity,
    target: &RequestInfo,
    dry_run: DryRun,
    body: &mut Value,
) -> Result<Vec<String>, Status> {
    let mut options = json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"});
    if dry_run == DryRun::All {
        options["dryRun"] = json!(["All"]);
    }
    let request =
        AdmissionRequest { operation: "CREATE", target, name: &target.name, user, dry_run, options: &options };
    meta::set_name(body, &target.name);
    meta::set_namespace(body, &target.namespace);
    run_both_phases(context, &request, body).await
}

/// Runs both phases on an object that is not stored.
async fn run_both_phases(
    context: &AdmissionContext<'_>,
    request: &AdmissionRequest<'_>,
    body: &mut Value,
) -> Result<Vec<String>, Status> {
    let target = request.target;
    helm::job::check_request(context.authz, request.user, target).await?;
    let mutating = MatchedAdmission::of(context, Phase::Mutating, request).await?;
    let validating = MatchedAdmission::of(context, Phase::Validating, request).await?;
    if mutating.is_empty() && validating.is_empty() {
        return Ok(Vec::new());
    }
    let requested = (&*target.kind.group, &*target.kind.version, &*target.kind.kind);
    let (group, version, kind) =
        target.subresource_spec.as_ref().map_or(requested, |subresource| subresource.body_gvk(&target.kind));
    body["kind"] = kind.into();
    body["apiVersion"] = api_version(group, version).into();
    let mut objects =
        AdmissionObjects { object: body.take(), old: Value::Null, namespace: namespace(context.storage, target)? };
    // Mutations have no effect on a CONNECT, so keep its original options and validate those.
    let original = (request.operation == "CONNECT").then(|| objects.object.clone());
    let (_, mut warnings) = mutating.run_mutators(context, request, &mut objects).await?;
    objects.object = original.unwrap_or(objects.object);
    warnings.extend(validating.run_validators(context, request, &objects).await?);
    *body = objects.object;
    Ok(warnings)
}

/// The policies and webhooks that match a request.
struct MatchedAdmission {
    phase: Phase,
    policies: Vec<BoundPolicy>,
    /// Each with the version of the kind that its rules matched.
    hooks: Vec<(Arc<AdmissionWebhook>, Arc<Kind>)>,
}

impl MatchedAdmission {
    async fn of(
        context: &AdmissionContext<'_>,
        phase: Phase,
        request: &AdmissionRequest<'_>,
    ) -> Result<MatchedAdmission, Status> {
        let catalog = context.kinds.catalog();
        let (policy_plugin, webhook_plugin) = match phase {
            Phase::Mutating => (Plugin::MutatingAdmissionPolicy, Plugin::MutatingAdmissionWebhook),
            Phase::Validating => (Plugin::ValidatingAdmissionPolicy, Plugin::ValidatingAdmissionWebhook),
        };
        let (admission, store) = (context.admission, &context.storage.store);
        if phase == Phase::Validating {
            admission.unreadable.query(store, |index| index.check(&admission.plugins, &catalog, request)).await?.0?;
        }
        let policies = match admission.plugins.is_enabled(policy_plugin) {
            true => admission.policies.query(store, |policies| policies.matching(phase, &catalog, request)).await?.0,
            false => Vec::new(),
        };
        let hooks = match admission.plugins.is_enabled(webhook_plugin) {
            true => admission.webhooks.query(store, |hooks| hooks.matching(phase, &catalog, request)).await?.0,
            false => Vec::new(),
        };
        Ok(MatchedAdmission { phase, policies, hooks })
    }

    fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.hooks.is_empty()
    }

    /// Runs the mutators in order, with one reinvocation round. Returns the mutation count and the warnings.
    async fn run_mutators(
        self,
        context: &AdmissionContext<'_>,
        request: &AdmissionRequest<'_>,
        objects: &mut AdmissionObjects,
    ) -> Result<(usize, Vec<String>), Status> {
        let phase = self.phase;
        let hooks = self.hooks.into_iter().map(|(hook, kind)| Mutator::Hook(hook, kind));
        let mutators: Vec<Mutator> = self.policies.into_iter().map(Mutator::Policy).chain(hooks).collect();
        let mut all_warnings = Vec::new();
        // The mutation count at each mutator's last invocation.
        let (mut mutation_count, mut mutations_seen) = (0, vec![0; mutators.len()]);
        for is_reinvocation in [false, true] {
            for (index, (mutator, mutations_seen)) in mutators.iter().zip(&mut mutations_seen).enumerate() {
                if is_reinvocation && (!mutator.reinvokes() || *mutations_seen == mutation_count) {
                    continue;
                }
                let (patched, warnings) = match mutator {
                    Mutator::Policy(policy) => match policies::mutate(context, policy, request, objects).await? {
                        Ok(patched) => (patched, Vec::new()),
                        Err(PolicyDenial { reason, message }) => {
                            return Err(denied(&request.target.kind, request.name, reason, message));
                        }
                    },
                    Mutator::Hook(hook, kind) => invoke_webhook(context, phase, hook, kind, request, objects).await?,
                };
                all_warnings.extend(warnings);
                if let Some(mut patched) = patched.filter(|patched| *patched != objects.object) {
                    let checked = objects.check_mutation(request, &mut patched);
                    checked.map_err(|detail| {
                        Status::internal(format!("{} made an invalid mutation: {detail}", mutator.name()))
                    })?;
                    if let Mutator::Hook(hook, _) = mutator {
                        let key = || {
                            format!(
                                "mutation.webhook.admission.k8s.io/round_{}_index_{index}",
                                u8::from(is_reinvocation)
                            )
                        };
                        audit::annotate(|| Some((key(), json!({"webhook": hook.name, "mutated": true}).to_string())));
                    }
                    objects.object = patched;
                    mutation_count += 1;
                }
                *mutations_seen = mutation_count;
            }
        }
        Ok((mutation_count, all_warnings))
    }

    /// Runs the validators. Returns their warnings, or the first denial.
    async fn run_validators(
        &self,
        context: &AdmissionContext<'_>,
        request: &AdmissionRequest<'_>,
        objects: &AdmissionObjects,
    ) -> Result<Vec<String>, Status> {
        let (mut all_warnings, mut failures, mut denial) = (Vec::new(), Vec::new(), None);
        // Evaluate every policy even after a denial, for the audit annotations.
        for policy in &self.policies {
            for finding in policies::findings(context, policy, request, objects).await? {
                match finding {
                    Finding::Denial(policy_denial) => denial = denial.or(Some(policy_denial)),
                    Finding::Warning(warning) => all_warnings.push(warning),
                    Finding::Failure(failure) => failures.push(failure),
                    Finding::Annotation(key, value) => audit::annotate(|| Some((key, value))),
                }
            }
        }
        if !failures.is_empty() {
            let key = "validation.policy.admission.k8s.io/validation_failure";
            audit::annotate(|| Some((key.to_owned(), Value::from(failures).to_string())));
        }
        if let Some(PolicyDenial { reason, message }) = denial {
            return Err(denied(&request.target.kind, request.name, reason, message));
        }
        let calls =
            self.hooks.iter().map(|(hook, kind)| invoke_webhook(context, self.phase, hook, kind, request, objects));
        for (_, warnings) in try_join_all(calls).await? {
            all_warnings.extend(warnings);
        }
        Ok(all_warnings)
    }
}

fn name_of<'c>(change: &'c Change<'_>) -> &'c str {
    let requested = &*change.write.target.name;
    if requested.is_empty() { meta::name(&change.new) } else { requested }
}

fn denied(kind: &Kind, name: &str, reason: Reason, message: String) -> Status {
    let mut status = Status::forbidden(kind, name, &message);
    (status.reason, status.code) = (reason, reason.code());
    status.details.causes.push(Cause { reason: CauseReason::None, message, field: String::new() });
    status
}

/// Invokes a webhook if it matches. Returns the patched object, if any, and warnings.
async fn invoke_webhook(
    context: &AdmissionContext<'_>,
    phase: Phase,
    hook: &AdmissionWebhook,
    kind: &Arc<Kind>,
    request: &AdmissionRequest<'_>,
    objects: &AdmissionObjects,
) -> Result<(Option<Value>, Vec<String>), Status> {
    let no_change = || Ok((None, Vec::new()));
    if !hook.match_resources.selects(objects.namespace.as_ref(), [&objects.object, &objects.old]) {
        return no_change();
    }
    let (uid, [object, old]) = (util::random::uid(), objects.as_kind(context.egress, request, kind).await?);
    let mut review_request = request.to_json(&uid, kind);
    if !hook.conditions.is_empty() {
        let evaluate_conditions = |authorizer: &CelAuthorizer, resource: &Value| {
            let activation = Activation::new([("object", &object), ("oldObject", &old), ("request", &review_request)]);
            hook.conditions.evaluate(&activation.with_authorizer(authorizer, resource))
        };
        match cel_authorizer::evaluate(context.authz, request, evaluate_conditions).await? {
            Ok(true) => {}
            Err(detail) if hook.fail_closed => {
                return Err(Status::forbidden(kind, request.name, &format!("webhook {:?}: {detail}", hook.name)));
            }
            Ok(false) | Err(_) => return no_change(),
        }
    }
    if request.dry_run == DryRun::All {
        hook.check_dry_run()?;
    }
    (review_request["object"], review_request["oldObject"]) = (object.clone(), old);
    let outcome = call(context.egress, context.webhook_metrics, phase, hook, request, review_request, &uid).await;
    let (patch, warnings) = match outcome {
        Ok(WebhookVerdict::Allowed(Some(patch), warnings)) => (patch, warnings),
        Ok(WebhookVerdict::Allowed(None, warnings)) => return Ok((None, warnings)),
        Ok(WebhookVerdict::Denied(status)) => return Err(status),
        Err(detail) if hook.fail_closed => {
            return Err(Status::internal(format!("failed calling webhook {:?}: {detail}", hook.name)));
        }
        Err(detail) => {
            tracing::warn!(webhook = hook.name, detail, "failed to call webhook; ignoring it per failurePolicy");
            return no_change();
        }
    };
    let patched = patch::apply(PatchKind::Json, &kind.schema, object, &patch);
    let patched = patched.map_err(|error| {
        Status::internal(format!("failed to apply the patch from webhook {:?}: {error}", hook.name))
    })?;
    Ok((Some(objects.in_request_kind(context.egress, request, kind, patched).await?), warnings))
}

/// Sends an AdmissionReview and records metrics and audit annotations.
async fn call(
    egress: &Egress,
    metrics: &WebhookMetrics,
    phase: Phase,
    hook: &AdmissionWebhook,
    request: &AdmissionRequest<'_>,
    review_request: Value,
    uid: &str,
) -> Result<WebhookVerdict, String> {
    let started = clock::instant();
    let response = webhook::call(egress, &hook.client_config, &hook.review(review_request), hook.timeout).await;
    let outcome = response.map_err(|detail| format!("failed to call webhook: {detail}")).and_then(|response| {
        let body = hook.parse_response(phase, &response, uid);
        let body = body.map_err(|detail| format!("received invalid webhook response: {detail}"))?;
        hook.annotations(&response).for_each(|annotation| audit::annotate(|| Some(annotation)));
        Ok(body)
    });
    let labels = WebhookLabels {
        name: hook.name.clone(),
        phase,
        operation: request.operation.to_owned(),
        is_rejected: outcome.as_ref().map_or(hook.fail_closed, |body| matches!(body, WebhookVerdict::Denied(_))),
    };
    let ended = clock::instant();
    metrics.count(labels, ended - started);
    excluded_time::add(started, ended);
    outcome
}
