//! Deletion of corrupt objects, which cannot be decrypted or decoded.

use kinds::status::Status;
use serde_json::json;
use store::{Compare, Op, Txn};

use super::{
    change::{Write, WriteOp, WriteResult, WrittenObject},
    delete::DeleteOptions,
    retry::{AttemptError, Step},
};
use crate::{
    request::{info::RequestInfo, options::DryRun},
    storage::{self, Storage, encryption::PlainSnapshot, keys, leader_fence},
};

/// Deletes an unreadable object if the request has no preconditions. Its allocations are not released.
pub async fn run(
    storage: &Storage,
    write: &Write,
    state: &PlainSnapshot<'_>,
    read_error: Status,
) -> Result<Step<WriteResult>, AttemptError> {
    let RequestInfo { kind, namespace, name, .. } = &write.target;
    let key = keys::object(kind, namespace, name);
    let (WriteOp::Delete(DeleteOptions { preconditions: None, .. }), Some(kv)) = (&write.op, state.sealed(&key)) else {
        return Err(read_error.into());
    };
    let metadata = json!({"namespace": namespace, "name": name});
    let object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": metadata});
    let object = WrittenObject::Deleted { value: storage::codec::encode(&object), revision: 0, uid: String::new() };
    let deleted = WriteResult { object, is_new: false, warnings: Vec::new() };
    if write.dry_run == DryRun::All {
        return Ok(Step::Unchanged(deleted));
    }
    tracing::warn!(error = %read_error.message, "deleting corrupt object");
    let mut txn = Txn {
        compare: vec![Compare::ModRevision { key: key.clone(), equals: kv.mod_revision }],
        then: vec![Op::Delete { start: key, end: None }],
        otherwise: Vec::new(),
    };
    txn.compare.extend(leader_fence::fence(&storage.store, &write.identity)?);
    let result = storage.store.txn(txn).await.map_err(|error| AttemptError::Final(storage.failure(error)))?;
    Ok(if result.succeeded { Step::Written(deleted) } else { Step::Conflict })
}
