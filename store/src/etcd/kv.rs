//! The etcd `KV` service, except for transactions.

use std::{cmp::Ordering, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use super::{
    api::Api,
    grpc::{self, Call, MAX_REQUEST_BYTES, Reply},
    messages::{
        CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest,
        PutResponse, RangeRequest, RangeResponse,
        range_request::{SortOrder, SortTarget},
    },
    status::Status,
};
use crate::{Change, Error, LeaseId, Op, OpResult, Revision, Snapshot, Txn, TxnResult, prefix_end};

/// A larger range response is encoded in pieces of about this size.
const RANGE_CHUNK_BYTES: usize = 256 << 10;

pub async fn put(api: &Api, request: PutRequest) -> Result<PutResponse, Status> {
    check_put(&request)?;
    check_size(&request)?;
    let wants_previous = request.prev_kv;
    let result = apply_op(api, put_op(request)).await?;
    let Some(OpResult::Put { previous, .. }) = result.results.into_iter().next() else {
        unreachable!("a put has a put result")
    };
    let prev_kv = previous.filter(|_| wants_previous).map(|kv| key_value(&kv));
    Ok(PutResponse { header: api.header(result.revision), prev_kv })
}

pub async fn delete_range(api: &Api, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
    check_delete(&request)?;
    check_size(&request)?;
    let wants_previous = request.prev_kv;
    let result = apply_op(api, delete_op(request)).await?;
    let Some(OpResult::Delete { deleted }) = result.results.into_iter().next() else {
        unreachable!("a delete has a delete result")
    };
    Ok(DeleteRangeResponse { header: api.header(result.revision), ..deleted_keys(&deleted, wants_previous) })
}

pub async fn compact(api: &Api, request: CompactionRequest) -> Result<CompactionResponse, Status> {
    // Compacted revisions are unreadable at once, even if still in memory, so `physical` has nothing to wait for.
    let revision = Revision::try_from(request.revision).unwrap_or(0);
    api.store.compact(revision).await?;
    Ok(CompactionResponse { header: api.current_header() })
}

/// tonic encodes a whole message at once, which for a large range would be a second copy of the store.
pub async fn serve_range(api: &Api, call: Call) -> Reply {
    let large = Mutex::new(None);
    let reply = grpc::unary(call, |request| async {
        let response = range(api, request).await?;
        match u32::try_from(response.encoded_len()) {
            Ok(length) if length as usize <= RANGE_CHUNK_BYTES => Ok(response),
            Ok(length) => {
                *large.lock() = Some(grpc::chunked_body(length, encode_in_chunks(response)));
                Ok(RangeResponse::default())
            }
            Err(_) => Err(Status {
                code: tonic::Code::ResourceExhausted,
                message: "the response exceeds gRPC's limit of 4 GiB: set a limit".into(),
            }),
        }
    })
    .await;
    match large.into_inner() {
        Some(body) => reply.map(|_| body),
        None => reply,
    }
}

/// Concatenated protobuf messages decode as one, with their repeated fields joined.
fn encode_in_chunks(mut response: RangeResponse) -> impl Iterator<Item = Vec<u8>> {
    let mut kvs = std::mem::take(&mut response.kvs).into_iter();
    let next_chunk = move || {
        let mut chunk = Vec::new();
        while chunk.len() < RANGE_CHUNK_BYTES
            && let Some(kv) = kvs.next()
        {
            RangeResponse { kvs: vec![kv], ..RangeResponse::default() }.encode(&mut chunk).expect("a vector grows");
        }
        (!chunk.is_empty()).then_some(chunk)
    };
    std::iter::once(response.encode_to_vec()).chain(std::iter::from_fn(next_chunk))
}

async fn range(api: &Api, request: RangeRequest) -> Result<RangeResponse, Status> {
    check_range(&request)?;
    if !request.serializable {
        api.store.read_barrier().await?;
    }
    let (current, snapshot) = snapshot(api, request.revision)?;
    Ok(RangeResponse { header: api.header(current), ..read_from(&snapshot, &request) })
}

/// Returns the current revision, and the state at `revision` (the current one for 0).
pub fn snapshot(api: &Api, revision: i64) -> Result<(Revision, Snapshot), Status> {
    let current = api.store.snapshot();
    match Revision::try_from(revision) {
        Ok(revision) if revision > 0 && revision != current.revision() => {
            Ok((current.revision(), api.store.snapshot_at(revision)?))
        }
        _ => Ok((current.revision(), current)),
    }
}

/// Builds a range response without its header.
pub fn read_from(snapshot: &Snapshot, request: &RangeRequest) -> RangeResponse {
    match range_end(&request.range_end) {
        None => select(snapshot.get(&request.key).into_iter(), request),
        Some(end) => select(snapshot.range(&request.key..&end), request),
    }
}

/// Applies a request's filters, sort order and limit to a range.
pub fn select<'a>(range: impl Iterator<Item = &'a Arc<crate::KeyValue>>, request: &RangeRequest) -> RangeResponse {
    if request.count_only {
        return RangeResponse { count: range.count() as i64, ..RangeResponse::default() };
    }
    let limit = usize::try_from(request.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX);
    let mut count = 0;
    let mut kvs: Vec<&Arc<crate::KeyValue>> = Vec::new();
    let order = order(request);
    // In key order there is no need to collect more than the limit.
    let max_collected = if order.is_none() { limit.saturating_add(1) } else { usize::MAX };
    for kv in range {
        count += 1;
        if kvs.len() < max_collected && matches_revision_filters(kv, request) {
            kvs.push(kv);
        }
    }
    if let Some((target, order)) = order {
        let compare = |a: &&Arc<crate::KeyValue>, b: &&Arc<crate::KeyValue>| compare(target, a, b);
        kvs.sort_by(|a, b| if order == SortOrder::Descend { compare(b, a) } else { compare(a, b) });
    }
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    let convert = |kv: &&Arc<crate::KeyValue>| match request.keys_only {
        true => KeyValue { value: Bytes::new(), ..key_value(kv) },
        false => key_value(kv),
    };
    RangeResponse { header: None, kvs: kvs.iter().map(convert).collect(), more, count }
}

fn matches_revision_filters(kv: &crate::KeyValue, request: &RangeRequest) -> bool {
    let (modified, created) = (kv.mod_revision as i64, kv.create_revision as i64);
    modified >= request.min_mod_revision
        && (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
        && created >= request.min_create_revision
        && (request.max_create_revision == 0 || created <= request.max_create_revision)
}

/// Returns the sort target and order, or `None` for ascending key order.
fn order(request: &RangeRequest) -> Option<(SortTarget, SortOrder)> {
    match (request.sort_target(), request.sort_order()) {
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
        other => Some(other),
    }
}

fn compare(target: SortTarget, a: &crate::KeyValue, b: &crate::KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}

fn apply_op(api: &Api, op: Op) -> impl Future<Output = Result<TxnResult, Error>> {
    api.store.txn(Txn { then: vec![op], ..Txn::default() })
}

pub fn check_key(key: &Bytes) -> Result<(), Status> {
    if key.is_empty() { Err(Status::EMPTY_KEY) } else { Ok(()) }
}

pub fn check_size(request: &impl Message) -> Result<(), Status> {
    if request.encoded_len() > MAX_REQUEST_BYTES { Err(Status::TOO_LARGE) } else { Ok(()) }
}

/// The prefix of internal keys (members, alarms, generation). Changing them would break the cluster.
const INTERNAL_PREFIX: &[u8] = b"/minik8s/";

pub fn check_delete(request: &DeleteRangeRequest) -> Result<(), Status> {
    check_key(&request.key)?;
    let is_internal = match range_end(&request.range_end) {
        None => request.key.starts_with(INTERNAL_PREFIX),
        // The range overlaps the internal prefix.
        Some(end) => request.key < prefix_end(INTERNAL_PREFIX) && (end.is_empty() || end[..] > *INTERNAL_PREFIX),
    };
    if is_internal { Err(Status::INTERNAL_KEYS) } else { Ok(()) }
}

pub fn check_put(request: &PutRequest) -> Result<(), Status> {
    check_key(&request.key)?;
    if request.key.starts_with(INTERNAL_PREFIX) {
        return Err(Status::INTERNAL_KEYS);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Status::LEASE_PROVIDED);
    }
    Ok(())
}

pub fn check_range(request: &RangeRequest) -> Result<(), Status> {
    check_key(&request.key)?;
    let is_valid_sort =
        SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if is_valid_sort { Ok(()) } else { Err(Status::INVALID_SORT) }
}

pub fn put_op(request: PutRequest) -> Op {
    let PutRequest { key, value, lease, ignore_value, ignore_lease, .. } = request;
    let lease = lease_id(lease);
    if !ignore_value && !ignore_lease {
        return Op::Put { key, value, lease };
    }
    let value = if ignore_value { Change::Keep } else { Change::Set(value) };
    let lease = if ignore_lease { Change::Keep } else { Change::Set(lease) };
    Op::Update { key, value, lease }
}

pub fn delete_op(request: DeleteRangeRequest) -> Op {
    Op::Delete { end: range_end(&request.range_end), start: request.key }
}

/// Builds a delete response without its header.
pub fn deleted_keys(deleted: &[Arc<crate::KeyValue>], wants_previous: bool) -> DeleteRangeResponse {
    let prev_kvs = if wants_previous { deleted.iter().map(|kv| key_value(kv)).collect() } else { Vec::new() };
    DeleteRangeResponse { header: None, deleted: deleted.len() as i64, prev_kvs }
}

/// Converts etcd's `range_end` to the store's form: `None` for a single key, and empty for unbounded (a zero byte in
/// etcd).
pub fn range_end(end: &Bytes) -> Option<Bytes> {
    match &end[..] {
        b"" => None,
        b"\0" => Some(Bytes::new()),
        _ => Some(end.clone()),
    }
}

/// In etcd's API, 0 means no lease.
pub fn lease_id(id: i64) -> Option<LeaseId> {
    (id != 0).then_some(LeaseId(id as u64))
}

pub fn key_value(kv: &crate::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.clone(),
        create_revision: kv.create_revision as i64,
        mod_revision: kv.mod_revision as i64,
        version: kv.version as i64,
        value: kv.value.clone(),
        lease: kv.lease.map_or(0, |lease| lease.0 as i64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_writes_to_internal_keys() {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        for (key, is_internal) in
            [("/minik8s/members/1", true), ("/minik8s", false), ("/registry/a", false), ("a", false)]
        {
            let put = PutRequest { key: bytes(key), ..PutRequest::default() };
            assert_eq!(check_put(&put).is_err(), is_internal, "{key}");
        }
        for (key, end, is_internal) in [
            ("/minik8s/generation", "", true),
            ("/registry/", "/registry0", false),
            ("\0", "\0", true),
            ("/a", "/z", true),
            ("/a", "/minik8s/", false),
            ("/minik8s0", "\0", false),
            ("0", "\0", false),
        ] {
            let delete = DeleteRangeRequest { key: bytes(key), range_end: bytes(end), ..DeleteRangeRequest::default() };
            assert_eq!(check_delete(&delete).is_err(), is_internal, "{key:?} to {end:?}");
        }
    }
}
