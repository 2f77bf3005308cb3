//! The values that the stages of a write work on: the request, one attempt, and the result. Pure.

use std::{mem, sync::Arc};

use api::{meta, patch::PatchKind};
use bytes::Bytes;
use kinds::{
    kind::{Kind, SubresourceAction, UpdateScope},
    managed_fields::{Force, Manager, Operation},
    status::Status,
};
use serde_json::Value;
use store::{Compare, KeyValue, Op};

use super::{delete::DeleteOptions, prepare::BodyKind};
use crate::{
    registry::service_allocator::Claims,
    request::{
        info::{RequestInfo, Verb},
        negotiation::BodyFormat,
        options::{DryRun, FieldValidation},
        user::{Identity, LOOPBACK_USER},
    },
    storage::{self, encryption::PlainSnapshot, keys},
};

/// A write request for an object or subresource.
pub struct Write {
    pub identity: Arc<Identity>,
    /// The field manager.
    pub manager: Manager,
    pub target: RequestInfo,
    pub op: WriteOp,
    pub validation: FieldValidation,
    pub dry_run: DryRun,
    /// Bypasses admission webhooks and policies. Only [`Write::internal`] sets it: no identity grants it.
    pub skips_admission: bool,
}

pub enum WriteOp {
    Create(Payload),
    Replace(Payload),
    Patch(PatchKind, Value, DuplicateFields),
    /// Server-side apply, which may also create.
    Apply(Value, Force),
    Delete(DeleteOptions),
}

/// Messages about duplicate fields.
pub type DuplicateFields = Vec<String>;

/// A request body.
pub enum Payload {
    Bytes(BodyFormat, Bytes),
    /// Already parsed, for internal writes.
    Value(Value),
}

/// The result of a write.
pub struct WriteResult {
    pub object: WrittenObject,
    pub is_new: bool,
    pub warnings: Vec<String>,
}

pub enum WrittenObject {
    /// The object exists, or would without dry run.
    Present { value: Bytes, revision: u64 },
    /// The object's last state, and the revision of its deletion.
    Deleted { value: Bytes, revision: u64, uid: String },
}

/// The state of one attempt at a write.
pub struct Change<'a> {
    pub write: &'a Write,
    /// The snapshot of the store that this attempt reads.
    pub state: &'a PlainSnapshot<'a>,
    /// The kind under which the object is stored.
    pub kind: &'a Arc<Kind>,
    pub key: Bytes,
    /// The store's entry at `key`; `None` if the object does not exist.
    pub current: Option<Arc<KeyValue>>,
    /// The stored object with its resourceVersion; null if absent.
    pub old: Value,
    /// `old` was decoded without `managedFields`, which deletes rarely need.
    lacks_managed_fields: bool,
    /// The stored form is outdated because the CRD changed, so even a write that changes nothing stores the object
    /// again.
    pub is_stale: bool,
    /// The client's body; after [`super::prepare`], the complete new object.
    pub new: Value,
    /// `new` as converted to the CRD's storage version, if that takes a conversion webhook.
    pub stored: Option<Value>,
    pub outcome: WriteOutcome,
    /// The name came from `generateName`, so a collision can be retried.
    pub has_generated_name: bool,
    /// The body of a create has a resourceVersion.
    pub has_resource_version: bool,
    /// The store's entry for the Namespace of a new object.
    pub namespace_kv: Option<Arc<KeyValue>>,
    /// The namespace's LimitRanges, loaded on first use.
    pub limit_ranges: Option<Vec<Value>>,
    /// Extra conditions and operations for this write's transaction, such as allocating a ClusterIP or charging a
    /// quota.
    pub claims: Claims,
    pub warnings: Vec<String>,
}

/// Whether the object exists after the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    Present,
    Deleted,
}

impl Write {
    /// Builds an internal write to a whole object.
    pub fn internal(target: RequestInfo, op: WriteOp) -> Write {
        let identity = Arc::new(Identity::master(LOOPBACK_USER));
        let manager = manager("minik8s", Operation::Update, &target);
        Write {
            identity,
            manager,
            target,
            op,
            validation: FieldValidation::Ignore,
            dry_run: DryRun::No,
            skips_admission: true,
        }
    }

    pub fn update_scope(&self) -> UpdateScope {
        match self.target.action() {
            Some(SubresourceAction::Status) => UpdateScope::Status,
            Some(SubresourceAction::Approve) => UpdateScope::Approval,
            Some(SubresourceAction::EphemeralContainers) => UpdateScope::Ephemeral,
            Some(SubresourceAction::Resize) => UpdateScope::Resources,
            _ => UpdateScope::Main,
        }
    }

    pub fn body_kind(&self) -> BodyKind {
        match self.target.verb {
            Verb::Update => BodyKind::Whole,
            Verb::Patch => BodyKind::Patched,
            _ => BodyKind::Action,
        }
    }
}

/// Builds the field manager entry for a write to `target`.
pub fn manager(name: &str, operation: Operation, target: &RequestInfo) -> Manager {
    let subresource = target.subresource().to_owned();
    Manager { name: name.to_owned(), operation, api_version: target.kind.api_version(), subresource }
}

impl<'a> Change<'a> {
    /// Loads the stored object. Fails if it cannot be decoded.
    pub fn load(write: &'a Write, state: &'a PlainSnapshot<'a>) -> Result<Change<'a>, Status> {
        let RequestInfo { namespace, name, .. } = &write.target;
        let kind = write.target.kind.stored();
        let key = keys::object(kind, namespace, name);
        let current = if name.is_empty() { None } else { state.get(&key)?.map(|kv| kv.into_owned()) };
        let lacks_managed_fields = matches!(write.op, WriteOp::Delete(_)) && kind.stored_as.is_none();
        let decode =
            if lacks_managed_fields { storage::codec::decode_without_managed_fields } else { storage::codec::decode };
        let old = current.as_ref().map(|kv| decode(&kv.value, kv.mod_revision)).transpose();
        let mut old = old.map_err(Status::internal)?.unwrap_or_default();
        let mut is_stale = false;
        // A custom resource is stale if a round trip through its current CRD changes it.
        if kind.stored_as.is_some() && kind.converter.is_none() && !old.is_null() {
            let stored = old.clone();
            kind.from_stored(&mut old);
            kind.to_stored(&mut old);
            is_stale = old != stored;
        }
        let (new, stored, outcome) = (Value::Null, None, WriteOutcome::Present);
        let (has_generated_name, namespace_kv, limit_ranges, claims, warnings) = Default::default();
        Ok(Change {
            write,
            state,
            kind,
            key,
            current,
            old,
            lacks_managed_fields,
            is_stale,
            new,
            stored,
            outcome,
            has_generated_name,
            has_resource_version: false,
            namespace_kv,
            limit_ranges,
            claims,
            warnings,
        })
    }

    /// Loads the `managedFields` that were skipped.
    pub fn load_managed_fields(&mut self) {
        let Some(kv) = self.current.as_ref().filter(|_| mem::take(&mut self.lacks_managed_fields)) else { return };
        let managed_fields = storage::codec::managed_fields(&kv.value);
        for object in [&mut self.old, &mut self.new].into_iter().filter(|_| !managed_fields.is_null()) {
            if object.is_object() {
                meta::set(object, "managedFields", managed_fields.clone());
            }
        }
    }

    /// Lists objects of a kind in this object's namespace, or all if it is cluster-scoped.
    pub fn list_related(&self, kind: &Arc<Kind>) -> Result<Vec<Value>, Status> {
        let namespace = if kind.namespaced() { &self.write.target.namespace } else { "" };
        let range = keys::collection(kind, namespace);
        let entries = self.state.range(&range.start, &range.end);
        entries
            .map(|kv| kv.and_then(|kv| storage::codec::decode(&kv.value, kv.mod_revision).map_err(Status::internal)))
            .collect()
    }

    /// Like [`Self::list_related`], for objects that restrict the write. Fails if one has a field of the wrong type,
    /// unless the write may be its repair.
    pub fn list_restrictions(&self, kind: &Arc<Kind>) -> Result<Vec<Value>, Status> {
        let objects = self.list_related(kind)?;
        for object in objects.iter().filter(|_| !self.kind.is(kind.group_resource())) {
            if let Err(error) = kind.decode(&mut object.clone()) {
                let (kind, name) = (&kind.kind, meta::name(object));
                let message =
                    format!("the stored {kind} {name:?} cannot be read: {error}; delete it and create it again");
                return Err(Status::internal(message));
            }
        }
        Ok(objects)
    }

    /// Updates another object in the same transaction, guarded by its resourceVersion.
    pub fn update_related(&mut self, kind: &Arc<Kind>, new: &Value) -> Result<(), Status> {
        let key = keys::object(kind, meta::namespace(new), meta::name(new));
        let equals = meta::resource_version(new).parse().map_err(Status::internal)?;
        let sealed = self.state.seal(&key, &storage::codec::encode(new))?;
        self.claims.compare.push(Compare::ModRevision { key: key.clone(), equals });
        self.claims.compare.extend(sealed.guard);
        self.claims.ops.push(Op::Put { key, value: sealed.value, lease: None });
        Ok(())
    }

    pub fn is_new(&self) -> bool {
        match self.write.op {
            WriteOp::Create(_) => true,
            WriteOp::Apply(..) => self.old.is_null(),
            WriteOp::Replace(_) => {
                self.kind.create_on_update && self.old.is_null() && self.write.target.subresource_spec.is_none()
            }
            WriteOp::Patch(..) | WriteOp::Delete(_) => false,
        }
    }

    /// Whether the kind's validation runs. It does not for a delete, or for the `binding` subresource, which changes a
    /// field that an ordinary update may not.
    pub fn is_validated(&self) -> bool {
        !matches!(self.write.op, WriteOp::Delete(_))
            && !matches!(self.write.target.action(), Some(SubresourceAction::Bind))
    }
}
