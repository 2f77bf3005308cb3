//! Converts etcd transactions to the store's form, and their results back.

use super::{
    api::Api,
    kv,
    messages::{
        Compare, DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
        TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    status::Status,
};
use crate::{self as store, Op, OpResult, Operand, Relation, Revision, Snapshot};

/// etcd's limit on operations or comparisons per list. In a nested transaction, the limit is reduced by the length
/// of its parent's longest list.
const MAX_OPS: usize = 128;

pub async fn txn(api: &Api, request: TxnRequest) -> Result<TxnResponse, Status> {
    check(&request, MAX_OPS)?;
    kv::check_size(&request)?;
    let mut branches = [Vec::new(), Vec::new()];
    for (ops, plans) in [&request.success, &request.failure].into_iter().zip(&mut branches) {
        *plans = ops.iter().map(|op| plan(api, op)).collect::<Result<_, _>>()?;
    }
    let [success, failure] = branches;
    let result = api.store.txn(store_txn(request)).await?;
    let plans = if result.succeeded { success } else { failure };
    let responses = op_responses(plans, result.results, result.revision);
    Ok(TxnResponse { header: api.header(result.revision), succeeded: result.succeeded, responses })
}

fn check(request: &TxnRequest, limit: usize) -> Result<(), Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    if longest > limit {
        return Err(Status::TOO_MANY_OPS);
    }
    for compare in &request.compare {
        kv::check_key(&compare.key)?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => kv::check_range(range)?,
            Some(Request::RequestPut(put)) => kv::check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => kv::check_delete(delete)?,
            Some(Request::RequestTxn(txn)) => check(txn, limit - longest)?,
            // etcd returns this error for an operation without a request.
            None => return Err(Status::KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// How to build the response to an operation.
enum ResponsePlan {
    /// A range at an older revision, with that state captured before the transaction.
    Historical(RangeRequest, Snapshot),
    Range(RangeRequest),
    Put {
        wants_previous: bool,
    },
    Delete {
        wants_previous: bool,
    },
    Txn {
        success: Vec<ResponsePlan>,
        failure: Vec<ResponsePlan>,
    },
}

fn plan(api: &Api, op: &RequestOp) -> Result<ResponsePlan, Status> {
    Ok(match &op.request {
        // Read an older revision here, before the transaction is proposed. Members retain different amounts of history,
        // so reading it while applying the transaction could give each a different result.
        Some(Request::RequestRange(range)) if range.revision > 0 => {
            ResponsePlan::Historical(range.clone(), kv::snapshot(api, range.revision)?.1)
        }
        Some(Request::RequestRange(range)) => ResponsePlan::Range(range.clone()),
        Some(Request::RequestPut(put)) => ResponsePlan::Put { wants_previous: put.prev_kv },
        Some(Request::RequestDeleteRange(delete)) => ResponsePlan::Delete { wants_previous: delete.prev_kv },
        Some(Request::RequestTxn(txn)) => {
            let plans = |ops: &[RequestOp]| ops.iter().map(|op| plan(api, op)).collect::<Result<_, _>>();
            ResponsePlan::Txn { success: plans(&txn.success)?, failure: plans(&txn.failure)? }
        }
        None => return Err(Status::KEY_NOT_FOUND),
    })
}

fn store_txn(request: TxnRequest) -> store::Txn {
    store::Txn {
        compare: request.compare.into_iter().map(store_compare).collect(),
        then: request.success.into_iter().filter_map(store_op).collect(),
        otherwise: request.failure.into_iter().filter_map(store_op).collect(),
    }
}

fn store_op(op: RequestOp) -> Option<Op> {
    Some(match op.request? {
        // A placeholder that keeps the results in order. The actual read uses the older state.
        Request::RequestRange(range) if range.revision > 0 => Op::Range { start: range.key, end: None },
        Request::RequestRange(range) => Op::Range { end: kv::range_end(&range.range_end), start: range.key },
        Request::RequestPut(put) => kv::put_op(put),
        Request::RequestDeleteRange(delete) => kv::delete_op(delete),
        Request::RequestTxn(txn) => Op::Txn(store_txn(txn)),
    })
}

/// As in etcd, an operand that is missing or does not match the target counts as the target's zero value.
fn store_compare(compare: Compare) -> store::Compare {
    let relation = match compare.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let operand = match (compare.target(), compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(version),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => Operand::CreateRevision(revision),
        (CompareTarget::Create, _) => Operand::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Operand::ModRevision(revision),
        (CompareTarget::Mod, _) => Operand::ModRevision(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(bytes::Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Operand::Lease(lease),
        (CompareTarget::Lease, _) => Operand::Lease(0),
    };
    store::Compare::Keys { start: compare.key, end: kv::range_end(&compare.range_end), relation, operand }
}

fn op_responses(plans: Vec<ResponsePlan>, results: Vec<OpResult>, revision: Revision) -> Vec<ResponseOp> {
    plans.into_iter().zip(results).map(|(plan, result)| op_response(plan, result, revision)).collect()
}

/// Within a transaction, headers contain only the revision.
fn op_response(plan: ResponsePlan, result: OpResult, revision: Revision) -> ResponseOp {
    let header = Some(ResponseHeader { revision: revision as i64, ..ResponseHeader::default() });
    let response = match (plan, result) {
        (ResponsePlan::Historical(range, snapshot), _) => {
            Response::ResponseRange(RangeResponse { header, ..kv::read_from(&snapshot, &range) })
        }
        (ResponsePlan::Range(range), OpResult::Range { items }) => {
            Response::ResponseRange(RangeResponse { header, ..kv::select(items.iter(), &range) })
        }
        (ResponsePlan::Put { wants_previous }, OpResult::Put { previous, .. }) => {
            let prev_kv = previous.filter(|_| wants_previous).map(|kv| kv::key_value(&kv));
            Response::ResponsePut(PutResponse { header, prev_kv })
        }
        (ResponsePlan::Delete { wants_previous }, OpResult::Delete { deleted }) => {
            let deleted = kv::deleted_keys(&deleted, wants_previous);
            Response::ResponseDeleteRange(DeleteRangeResponse { header, ..deleted })
        }
        (ResponsePlan::Txn { success, failure }, OpResult::Txn { succeeded, results }) => {
            let responses = op_responses(if succeeded { success } else { failure }, results, revision);
            // etcd leaves this header empty.
            Response::ResponseTxn(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
        }
        (
            ResponsePlan::Range(_) | ResponsePlan::Put { .. } | ResponsePlan::Delete { .. } | ResponsePlan::Txn { .. },
            OpResult::Range { .. } | OpResult::Put { .. } | OpResult::Delete { .. } | OpResult::Txn { .. },
        ) => unreachable!("results are in the order of the operations"),
    };
    ResponseOp { response: Some(response) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{
        super::messages::{DeleteRangeRequest, PutRequest},
        *,
    };

    /// Validates an operation placed in the failure branch of a nested transaction.
    fn is_accepted(request: Request) -> bool {
        let single_op = |request| vec![RequestOp { request: Some(request) }];
        let inner = TxnRequest { failure: single_op(request), ..TxnRequest::default() };
        check(&TxnRequest { success: single_op(Request::RequestTxn(inner)), ..TxnRequest::default() }, MAX_OPS).is_ok()
    }

    #[test]
    fn nested_transactions_cannot_write_internal_keys() {
        let keys = ["\0", "/", "/minik8s", "/minik8s.", "/minik8s/", "/minik8s/\0", "/minik8s/z", "/minik8s0", "z"];
        let is_internal = |key: &str| key.starts_with("/minik8s/");
        for key in keys {
            let put = PutRequest { key: Bytes::from(key), ..PutRequest::default() };
            assert_eq!(is_accepted(Request::RequestPut(put)), !is_internal(key), "{key:?}");
            for end in keys.into_iter().filter(|end| *end > key || *end == "\0") {
                let covers_internal_key = keys
                    .iter()
                    .any(|candidate| is_internal(candidate) && key <= *candidate && (*candidate < end || end == "\0"));
                let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
                assert_eq!(
                    is_accepted(Request::RequestDeleteRange(delete)),
                    !covers_internal_key,
                    "{key:?} to {end:?}"
                );
            }
        }
    }
}
