//! `Kind` describes a built-in or CRD resource, and `Strategy` holds its special behaviour, like a Kubernetes REST
//! strategy. [`crate::catalog`] lists all kinds; [`crate::built_in`] defines the built-in ones.

use std::{
    borrow::Cow,
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::{
    json::{get, non_empty_str},
    meta::{
        self,
        cause::Cause,
        group_resource::{self, GroupResource},
        selector::{self, FieldSelector},
    },
    resource::{ApiResource, AsApiResource, api_version, qualified_name},
    schema::{self, Message, StructuralSchema, Type, decode_error::DecodeError},
    validation::{
        field::{Errors, Path, Strictness},
        names::{self, Rule},
    },
};
use cel::CrdRules;
use serde_json::{Map, Value};

use crate::{column::Column, object_meta, rules};

pub use api::schema::CowStr;

pub use crate::object_meta::{FinalizerNames, GenerateNameCheck};

mod ratcheted_defaults;
mod ratcheting;
mod subresource;

pub(crate) use subresource::READ_WRITE;
pub use subresource::{Body, Scale, Subresource, SubresourceAction};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Namespaced,
}

/// Which part of an object a write may touch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateScope {
    /// Everything but `status`.
    Main,
    /// Only `status` (and metadata that a status update may carry).
    Status,
    /// Only a CSR's approval conditions.
    Approval,
    /// Only a pod's ephemeral containers.
    Ephemeral,
    /// Only container resources (in-place resize).
    Resources,
}

/// The request attributes that strategies need.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// Seconds since the epoch.
    pub now: i64,
    pub user: &'a str,
    pub uid: &'a str,
    pub groups: &'a [String],
    pub extra: &'a [(String, Vec<String>)],
}

/// All that generic code needs to know about a kind.
pub struct Kind {
    pub group: CowStr,
    pub version: CowStr,
    pub kind: CowStr,
    pub plural: CowStr,
    pub singular: CowStr,
    pub short_names: Vec<CowStr>,
    pub categories: Vec<CowStr>,
    pub scope: Scope,
    /// Validates object names.
    pub name_rule: Rule,
    /// The type of its objects.
    pub schema: Arc<Message>,
    /// The CEL rules of a custom resource's schema, compiled at the first write.
    pub crd_rules: OnceLock<CrdRules>,
    pub subresources: Vec<Arc<Subresource>>,
    pub columns: Vec<Column>,
    /// Field selector paths such as `spec.nodeName`, besides name and namespace.
    pub selectable_fields: Vec<CowStr>,
    pub strategy: &'static dyn Strategy,
    pub verbs: &'static [&'static str],
    /// Set if objects are stored as another kind.
    pub alias: Option<Alias>,
    /// For a custom resource, the `apiVersion` of the CRD's storage version. The CRD can change at any time, so stored
    /// objects are pruned and defaulted with its current schema on every read.
    pub stored_as: Option<CowStr>,
    /// The conversion webhook, if versions differ in more than `apiVersion`.
    pub converter: Option<Arc<ConversionWebhook>>,
    /// Overrides the default list kind.
    pub list_kind: Option<CowStr>,
    /// A create keeps the client's `status`.
    pub create_keeps_status: bool,
    /// The metadata fields that a status update may change.
    pub status_metadata_fields: &'static [&'static str],
    /// Changes to these fields increment `metadata.generation`. For custom resources every field does, except metadata
    /// and a status subresource.
    pub generation_fields: &'static [&'static str],
    /// Updates must specify a `resourceVersion`.
    pub requires_resource_version: bool,
    /// The cluster-wide unique resource that each object holds.
    pub claim: Option<Claim>,
    /// Names of system objects that cannot be deleted.
    pub protected_names: &'static [&'static str],
    /// An update creates a missing object.
    pub create_on_update: bool,
    pub generate_name_check: GenerateNameCheck,
    /// The rule for finalizer names.
    pub finalizers: FinalizerNames,
    /// The paths of immutable fields, which are validated only on create.
    pub create_only_fields: &'static [&'static str],
    /// [`Strategy::validate`] reads only the spec, so updates that leave it unchanged skip the call.
    pub validates_only_spec: bool,
    /// The deprecation warning, or empty.
    pub deprecation_warning: CowStr,
    pub garbage_collection: GarbageCollection,
    /// A delete responds with the object instead of a `Status`. Clients depend on which one.
    pub returns_deleted_object: bool,
    /// Set for review kinds, which are evaluated and not stored.
    pub review: Option<Review>,
    /// Objects are computed from server state on each request.
    pub is_computed: bool,
}

/// What happens to an object's dependents when a delete request has no propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageCollection {
    DeleteDependents,
    OrphanDependents,
    /// Orphans them, and sends the client a warning.
    OrphanAndWarn,
    /// The garbage collector does not watch the kind, so any propagation policy is ignored.
    Unsupported,
}

/// The type of an authentication or authorization review.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Review {
    /// SelfSubjectAccessReview.
    SelfAccess,
    /// SubjectAccessReview and LocalSubjectAccessReview.
    SubjectAccess,
    /// SelfSubjectRulesReview.
    SelfRules,
    /// SelfSubjectReview.
    SelfSubject,
    /// TokenReview.
    Token,
}

/// A kind whose objects are stored as another kind's: `events.k8s.io/v1` over `v1` events.
pub struct Alias {
    /// The kind under whose key and shape the objects are stored, validated and defaulted.
    pub stored: Arc<Kind>,
    /// Pairs of this kind's field name and the stored kind's.
    pub renamed_fields: &'static [(&'static str, &'static str)],
    /// Further conversions to and from the stored form.
    pub to_stored: Option<fn(&mut Value)>,
    pub from_stored: Option<fn(&mut Value)>,
}

/// A CRD conversion webhook.
#[derive(Debug)]
pub struct ConversionWebhook {
    /// Its `clientConfig`.
    pub client_config: Value,
    /// The ConversionReview version to send.
    pub review_version: &'static str,
}

/// Something that the API server allocates to at most one object in the cluster. Unrelated to PersistentVolumeClaims
/// and ResourceClaims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Cluster IPs and node ports.
    Addresses,
    /// A Node's name, which is claimed when the node joins and released when the Node is deleted.
    NodeName,
}

pub const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// Per-kind behaviour that neither [`Kind`] nor the [`schema`] rules express. The defaults suit a plain object.
pub trait Strategy: Send + Sync {
    /// Applies defaults after those declared in `data/*.txt`. Runs on every decoded object before validation; must
    /// be idempotent.
    fn default(&self, _object: &mut Value) {}

    /// Last changes before a new object is validated. The caller has already reset `status`, and set the UID, the
    /// creation timestamp and generation 1.
    fn prepare_create(&self, _object: &mut Value, _context: &Context<'_>) {}

    /// Carries over fields that an update may not change. The caller has restored immutable metadata and everything
    /// outside the update scope, and increments `generation` afterwards if needed.
    fn prepare_update(&self, _new: &mut Value, _old: &Value, _scope: UpdateScope, _context: &Context<'_>) {}

    /// Returns the object as the schema rules and [`Strategy::validate`] see it.
    fn validated_form<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        Cow::Borrowed(object)
    }

    /// Validates everything except metadata.
    fn validate(&self, _errors: &mut Errors, _object: &Value) {}

    /// Validates a create, in addition to [`Strategy::validate`].
    fn validate_create(&self, _errors: &mut Errors, _object: &Value) {}

    /// Validates an update (immutable fields), in addition to [`Strategy::validate`].
    fn validate_update(&self, _errors: &mut Errors, _new: &Value, _old: &Value, _scope: UpdateScope) {}

    /// Returns warnings for an accepted create or update.
    fn warnings(&self, _object: &Value, _old: Option<&Value>) -> Vec<String> {
        Vec::new()
    }

    /// Returns the graceful deletion period in seconds. Zero deletes at once.
    fn grace_period(&self, _object: &Value, _requested: Option<i64>) -> i64 {
        0
    }

    /// Modifies an object that is being marked for deletion.
    fn prepare_delete(&self, _object: &mut Value) {}

    /// Returns whether anything besides `metadata.finalizers` blocks deletion.
    fn blocks_deletion(&self, _object: &Value) -> bool {
        false
    }

    /// Returns the TTL since the last update. Keep distinct values few: objects with the same TTL share a store lease.
    fn ttl(&self, _object: &Value) -> Option<Duration> {
        None
    }

    /// Lists every field that the kind's columns read, other than its name and age. A table then parses only these,
    /// which pays for kinds with many large objects.
    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// Returns the table cells for columns without a JSON pointer, in order. `now` is in seconds since the epoch.
    fn cells(&self, _object: &Value, _now: i64) -> Vec<Value> {
        Vec::new()
    }

    /// Returns a field selector value that is not stored at its path.
    fn field(&self, _object: &Value, _path: &str) -> Option<String> {
        None
    }
}

impl Alias {
    /// Translates a dotted path to the stored kind's field names.
    fn stored_path(&self, path: &str) -> String {
        let (first, rest) = path.split_at(path.find('.').unwrap_or(path.len()));
        let renamed = self.renamed_fields.iter().find(|(alias_name, _)| *alias_name == first);
        [renamed.map_or(first, |(_, stored)| stored), rest].concat()
    }
}

struct DefaultStrategy;

impl Strategy for DefaultStrategy {}

fn rename(fields: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = fields.remove(from) {
        fields.insert(to.to_owned(), value);
    }
}

pub fn cow_strs(strings: &[&'static str]) -> Vec<CowStr> {
    strings.iter().map(|name| CowStr::Borrowed(name)).collect()
}

fn field_at<'v>(object: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(object, |value, step| value.get(step))
}

/// Whether validation covers the spec, and with it the strategy's rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SpecValidation {
    Checked,
    Skipped,
}

impl AsApiResource for Kind {
    fn api_resource(&self) -> ApiResource {
        ApiResource {
            group: self.group.clone(),
            version: self.version.clone(),
            kind: self.kind.clone(),
            plural: self.plural.clone(),
            namespaced: self.namespaced(),
            has_conversion_webhook: self.converter.is_some(),
        }
    }
}

impl Subresource {
    /// Group, version and kind of the body.
    pub fn body_gvk<'a>(&'a self, kind: &'a Kind) -> (&'a str, &'a str, &'a str) {
        match self.body {
            Body::Object => (&kind.group, &kind.version, &kind.kind),
            Body::Type { group, version, kind } => (group, version, kind),
        }
    }
}

impl Kind {
    /// Creates a namespaced kind with default behaviour.
    pub fn new(
        group: impl Into<CowStr>,
        kind: impl Into<CowStr>,
        plural: impl Into<CowStr>,
        schema: Arc<Message>,
    ) -> Kind {
        let kind = kind.into();
        Kind {
            group: group.into(),
            version: "v1".into(),
            singular: kind.to_lowercase().into(),
            kind,
            plural: plural.into(),
            short_names: Vec::new(),
            categories: Vec::new(),
            scope: Scope::Namespaced,
            name_rule: names::dns1123_subdomain,
            status_metadata_fields: if schema.crd_schema.is_some() { &[] } else { &meta::MUTABLE_FIELDS },
            schema,
            crd_rules: OnceLock::new(),
            subresources: Vec::new(),
            columns: vec![Column::name(), Column::age()],
            selectable_fields: Vec::new(),
            strategy: &DefaultStrategy,
            verbs: ALL_VERBS,
            alias: None,
            stored_as: None,
            converter: None,
            list_kind: None,
            create_keeps_status: false,
            generation_fields: &["spec"],
            requires_resource_version: false,
            claim: None,
            protected_names: &[],
            create_on_update: false,
            generate_name_check: GenerateNameCheck::Always,
            finalizers: FinalizerNames::Prefixed,
            create_only_fields: &[],
            validates_only_spec: false,
            deprecation_warning: CowStr::default(),
            garbage_collection: GarbageCollection::DeleteDependents,
            returns_deleted_object: false,
            review: None,
            is_computed: false,
        }
    }

    /// Creates a built-in `v1` kind. Panics if the compiled-in field table, `data/fields.txt`, lacks it.
    pub(crate) fn built_in(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
        Kind::built_in_version(group, "v1", kind, plural)
    }

    pub(crate) fn built_in_version(
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        plural: &'static str,
    ) -> Kind {
        let api_version = api_version(group, version);
        let Some(schema) = schema::by_kind(&api_version, kind) else {
            panic!("{api_version} {kind} is not in the table")
        };
        Kind { version: version.into(), ..Kind::new(group, kind, plural, schema.clone()) }
    }

    /// `PodList`
    pub fn list_kind(&self) -> CowStr {
        self.list_kind.clone().unwrap_or_else(|| format!("{}List", self.kind).into())
    }

    /// Returns whether objects are served without conversion.
    pub fn is_served_as_stored(&self) -> bool {
        self.alias.is_none() && self.stored_as.is_none()
    }

    /// Returns whether a change increments `metadata.generation`.
    pub fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        if self.schema.crd_schema.is_none() {
            return self.generation_fields.iter().any(|path| field_at(new, path) != field_at(old, path));
        }
        let content_fields = |object: &Value| {
            let mut fields = object.as_object().cloned().unwrap_or_default();
            fields.retain(|name, _| {
                !["apiVersion", "kind", "metadata"].contains(&name.as_str()) && (name != "status" || !self.has_status())
            });
            fields
        };
        content_fields(new) != content_fields(old)
    }

    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// `pods` or `deployments.apps`, as messages and store keys name it.
    pub fn resource(&self) -> String {
        qualified_name(&self.group, &self.plural)
    }

    pub fn group_resource(&self) -> GroupResource<'_> {
        GroupResource { group: &self.group, resource: &self.plural }
    }

    pub fn is(&self, resource: GroupResource<'_>) -> bool {
        self.group_resource() == resource
    }

    /// Whether this is Event in either of the two groups that serve it.
    pub fn is_event(&self) -> bool {
        self.is(group_resource::CORE_EVENTS) || self.is(group_resource::EVENTS)
    }

    /// Decodes a body as kube-apiserver does into its Go structs: drops nulls and unknown fields, and canonicalizes
    /// times and quantities.
    /// Returns the unknown fields, such as `spec.foo`, for strict field validation or warnings.
    pub fn decode(&self, object: &mut Value) -> Result<Vec<String>, DecodeError> {
        Ok(rules::decode(&self.schema, object)?)
    }

    /// Returns the storage kind: this one, unless it is an alias.
    pub fn stored(self: &Arc<Kind>) -> &Arc<Kind> {
        self.alias.as_ref().map_or(self, |alias| &alias.stored)
    }

    /// Converts an object to its storage form.
    pub fn to_stored(&self, object: &mut Value) {
        if let (Some(version), Some(fields)) = (&self.stored_as, object.as_object_mut()) {
            // With a conversion webhook, keep the served version here. The webhook converts the object to the storage
            // version when it is written.
            let version = if self.converter.is_some() { self.api_version() } else { version.to_string() };
            fields.insert("apiVersion".to_owned(), version.into());
        }
        let (Some(alias), Some(fields)) = (&self.alias, object.as_object_mut()) else { return };
        alias.renamed_fields.iter().for_each(|(alias_name, stored)| rename(fields, alias_name, stored));
        fields.insert("apiVersion".to_owned(), alias.stored.api_version().into());
        if let Some(convert) = alias.to_stored {
            convert(object);
        }
    }

    /// Converts a stored object to this kind.
    pub fn from_stored(&self, object: &mut Value) {
        if self.stored_as.is_some() {
            object["apiVersion"] = self.api_version().into();
            // Prune fields that the CRD no longer has, without failing the read.
            let _ = rules::decode(&self.schema, object);
            rules::apply_defaults(&self.schema, object);
        }
        let (Some(alias), Some(fields)) = (&self.alias, object.as_object_mut()) else { return };
        alias.renamed_fields.iter().for_each(|(alias_name, stored)| rename(fields, stored, alias_name));
        fields.insert("apiVersion".to_owned(), self.api_version().into());
        if let Some(convert) = alias.from_stored {
            convert(object);
        }
    }

    pub fn namespaced(&self) -> bool {
        self.scope == Scope::Namespaced
    }

    pub fn subresource(&self, name: &str) -> Option<&Arc<Subresource>> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// `/status` exists, and plain updates leave `status` alone.
    pub fn has_status(&self) -> bool {
        self.subresources.iter().any(|subresource| subresource.action == SubresourceAction::Status)
    }

    /// Checks that the kind supports every selected field.
    pub fn check_selector(&self, selector: &FieldSelector) -> Result<(), selector::Error> {
        selector.check(|path| self.field(&Value::Null, path).is_some())
    }

    /// Returns whether an object of this kind matches the selector.
    pub fn matches(&self, selector: &FieldSelector, object: &Value) -> bool {
        selector.matches_with(|path| self.field(object, path))
    }

    /// Applies defaults.
    pub fn default(&self, object: &mut Value) {
        rules::apply_defaults(&self.schema, object);
        self.strategy.default(object);
    }

    /// Returns all errors of a create, or of an update from `old`.
    pub fn validate_write(&self, new: &Value, old: Option<&Value>, scope: UpdateScope) -> Vec<Cause> {
        let mut errors = Errors::new();
        match old {
            Some(old) => errors.extend(ratcheting::update_errors(self, new, old, scope)),
            None => errors.extend(self.validate(new).into_iter().chain(self.validate_create(new))),
        }
        self.check_custom_resource(&mut errors, new, old, scope);
        // Kubernetes lists the errors of `check_scale`, whose paths start with a dot, after those of the schema.
        errors.causes.sort_by_key(|cause| cause.field.starts_with('.'));
        errors.causes
    }

    /// Validates a custom resource against its CRD's schema and rules, for a create or an update from `old`.
    pub fn check_custom_resource(&self, errors: &mut Errors, new: &Value, old: Option<&Value>, scope: UpdateScope) {
        let Some((structure, rules)) = self.structure_and_rules() else { return };
        match (old, scope) {
            (Some(old), UpdateScope::Status) => structure.check_status(errors, new, old),
            _ => structure.check(errors, new, old),
        }
        rules.check(errors, structure, new, old);
    }

    /// Returns `None` for a built-in kind.
    fn structure_and_rules(&self) -> Option<(&StructuralSchema, &CrdRules)> {
        let crd_schema = self.schema.crd_schema.as_ref()?;
        Some((crd_schema.structure(), self.crd_rules.get_or_init(|| CrdRules::read(&crd_schema.schema()))))
    }

    /// Runs the built-in validation that creates and updates share.
    pub fn validate(&self, object: &Value) -> Vec<Cause> {
        self.run_validation(object, SpecValidation::Checked, Strictness::Strict)
    }

    /// Runs all validation of an object that a controller creates from a stored template.
    pub fn validate_from_template(&self, object: &Value) -> Vec<Cause> {
        let mut causes = self.run_validation(object, SpecValidation::Checked, Strictness::StoredTemplate);
        causes.extend(self.run_create_validation(object, Strictness::StoredTemplate));
        causes
    }

    /// Validates an updated object. May skip an unchanged spec: most updates touch status or metadata, and most rules
    /// concern the spec.
    pub fn validate_changed(&self, new: &Value, old: &Value) -> Vec<Cause> {
        let is_spec_unchanged = self.validates_only_spec && get(new, "spec") == get(old, "spec");
        let spec = if is_spec_unchanged { SpecValidation::Skipped } else { SpecValidation::Checked };
        self.run_validation(new, spec, Strictness::Strict)
    }

    fn run_validation(&self, object: &Value, spec: SpecValidation, strictness: Strictness) -> Vec<Cause> {
        let form = (spec == SpecValidation::Checked).then(|| self.strategy.validated_form(object));
        let object = form.as_deref().unwrap_or(object);
        let mut errors = Errors::with_strictness(strictness);
        self.check_name(&mut errors, object);
        object_meta::validate(&mut errors, object, self.finalizers);
        let first = errors.causes.len();
        rules::check_except(&mut errors, &self.schema, object, (spec == SpecValidation::Skipped).then_some("spec"));
        // The schema errors that the strategy may suppress. The range is empty for custom resources, which report every
        // error.
        let schema_errors = first..if self.schema.crd_schema.is_some() { first } else { errors.causes.len() };
        if spec == SpecValidation::Checked {
            self.strategy.validate(&mut errors, object);
        }
        self.check_scale(&mut errors, object);
        let remaining = errors.drop_suppressed(schema_errors);
        // Move the remaining schema errors behind the strategy's errors.
        errors.causes[first..].rotate_left(remaining);
        errors.causes
    }

    /// Rejects negative replicas in custom resources. Built-in kinds have their own rules.
    fn check_scale(&self, errors: &mut Errors, object: &Value) {
        for subresource in self.subresources.iter().filter(|_| self.schema.crd_schema.is_some()) {
            let SubresourceAction::Scale(scale) = &subresource.action else { continue };
            for pointer in [&scale.replicas, &scale.status_replicas] {
                if let Some(count) =
                    object.pointer(pointer).filter(|count| count.as_i64().is_some_and(|count| count < 0))
                {
                    errors.invalid(&Path::root(&pointer.replace('/', ".")), count, "should be a non-negative integer");
                }
            }
        }
    }

    /// Validates the name and namespace.
    fn check_name(&self, errors: &mut Errors, object: &Value) {
        let path = Path::root("metadata");
        let meta = object.get("metadata").unwrap_or(&Value::Null);
        match non_empty_str(meta, "name") {
            None => errors.required(&path.child("name"), "name or generateName is required"),
            Some(name) => {
                let mut messages = (self.name_rule)(name);
                if messages.is_empty() {
                    messages = names::path_segment(name);
                }
                errors.invalid_each(&path.child("name"), name, messages);
            }
        }
        match non_empty_str(meta, "namespace") {
            None if self.namespaced() => errors.required(&path.child("namespace"), ""),
            Some(_) if !self.namespaced() => {
                errors.forbidden(&path.child("namespace"), "not allowed on this type");
            }
            Some(namespace) => {
                errors.invalid_each(&path.child("namespace"), namespace, names::dns1123_label(namespace));
            }
            None => {}
        }
    }

    /// Validates `generateName`, which an update may change.
    fn check_generate_name(&self, errors: &mut Errors, object: &Value, rule: Rule) {
        let meta = object.get("metadata").unwrap_or(&Value::Null);
        let Some(base) = non_empty_str(meta, "generateName") else { return };
        errors.invalid_each(&Path::root("metadata.generateName"), base, names::as_prefix(base, rule));
    }

    /// Runs the validation specific to creates.
    pub fn validate_create(&self, object: &Value) -> Vec<Cause> {
        self.run_create_validation(object, Strictness::Strict)
    }

    fn run_create_validation(&self, object: &Value, strictness: Strictness) -> Vec<Cause> {
        let mut errors = Errors::with_strictness(strictness);
        self.check_generate_name(
            &mut errors,
            object,
            if self.generate_name_check == GenerateNameCheck::Never { names::path_segment } else { self.name_rule },
        );
        self.strategy.validate_create(&mut errors, object);
        errors.causes
    }

    /// Runs the validation specific to updates.
    pub fn validate_update(&self, new: &Value, old: &Value, scope: UpdateScope) -> Vec<Cause> {
        let mut errors = Errors::new();
        self.check_generate_name(&mut errors, new, names::path_segment);
        if self.generate_name_check == GenerateNameCheck::Always {
            self.check_generate_name(&mut errors, new, self.name_rule);
        }
        object_meta::validate_update(&mut errors, new, old);
        self.strategy.validate_update(&mut errors, new, old, scope);
        rules::check_update(&mut errors, &self.schema, new, old);
        errors.causes
    }

    /// Returns warnings for an accepted create or update.
    pub fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = self.strategy.warnings(object, old);
        if let Some(((structure, rules), old)) = self.structure_and_rules().zip(old) {
            warnings.extend(rules.ratcheting_warnings(structure, object, old));
        }
        warnings
    }

    /// Returns the path at which a selectable field is stored, or `None` if it is computed or not supported.
    pub fn stored_field_path<'p>(&self, path: &'p str) -> Option<Cow<'p, str>> {
        if let Some(alias) = &self.alias {
            return Some(alias.stored.stored_field_path(&alias.stored_path(path))?.into_owned().into());
        }
        let is_key = path == "metadata.name" || path == "metadata.namespace" && self.namespaced();
        (is_key || self.selectable_fields.iter().any(|selectable| selectable == path)).then_some(path.into())
    }

    /// Returns a stored object's value for a field selector: `Some("")` if unset, `None` if the field is not supported.
    pub fn field(&self, object: &Value, path: &str) -> Option<String> {
        if let Some(alias) = &self.alias {
            return alias.stored.field(object, &alias.stored_path(path));
        }
        match path {
            "metadata.name" => return Some(meta::name(object).to_owned()),
            "metadata.namespace" if self.namespaced() => return Some(meta::namespace(object).to_owned()),
            _ => {}
        }
        if !self.selectable_fields.iter().any(|selectable| selectable == path) {
            return self.strategy.field(object, path);
        }
        let (mut value, mut message, mut ty) = (object, Some(&*self.schema), None);
        for name in path.split('.') {
            value = value.get(name).unwrap_or(&Value::Null);
            ty = message.and_then(|m| m.field(name)).map(|f| &f.ty);
            message = ty.and_then(Type::message);
        }
        let zero = ty.filter(|_| value.is_null()).map(schema::zero);
        Some(match zero.as_ref().unwrap_or(value) {
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => other.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::built_in;

    #[test]
    fn field_selectors_match() {
        let pods = built_in().by_plural("", "v1", "pods").expect("pods are served");
        let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": "a"},
            "status": {"phase": "Running"}});
        let table = [
            ("", true),
            ("metadata.name=p", true),
            ("metadata.name==p,metadata.namespace=n", true),
            ("metadata.namespace!=n", false),
            ("spec.nodeName=a,status.phase!=Succeeded,status.phase!=Failed", true),
            ("spec.nodeName=", false),
            ("spec.hostNetwork=false", true),
        ];
        for (text, expected) in table {
            let selector = FieldSelector::parse(text).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(pods.check_selector(&selector), Ok(()));
            assert_eq!(pods.matches(&selector, &pod), expected, "{text}");
        }
        let unknown = FieldSelector::parse("spec.foo=1").expect("parses");
        assert_eq!(pods.check_selector(&unknown), Err(selector::Error::UnknownField { path: "spec.foo".to_owned() }));
        assert!(FieldSelector::parse("metadata.name").is_err());
        let escaped = FieldSelector::parse("metadata.name=a\\,b\\=c").expect("parses");
        assert_eq!(escaped.exact("metadata.name"), Some("a,b=c"));
    }
}
