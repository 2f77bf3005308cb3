//! The etcd `Maintenance`, `Auth` and `Health` services.

use super::{
    api::{Api, VERSION, storage_version},
    kv,
    messages::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthDisableResponse, AuthStatusResponse,
        DefragmentResponse, DowngradeInfo, HashKvRequest, HashKvResponse, HashResponse, HealthCheckRequest,
        HealthCheckResponse, StatusResponse, alarm_request::AlarmAction, health_check_response::ServingStatus,
    },
    status::Status,
};
use crate::{Op, Revision, Snapshot, Txn, quota::alarm, snapshot};

pub async fn alarm(api: &Api, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let nospace_alarm = |id: &u64| AlarmMember { member_id: *id, alarm: AlarmType::Nospace.into() };
    let is_selected = |id: &u64| request.member_id == 0 || request.member_id == *id;
    let includes_nospace = matches!(request.alarm(), AlarmType::None | AlarmType::Nospace);
    let active = api.store.alarms();
    let alarms = match request.action() {
        AlarmAction::Get => active.iter().filter(|_| includes_nospace).map(nospace_alarm).collect(),
        AlarmAction::Activate if request.alarm() == AlarmType::Nospace => {
            api.store.txn(alarm::raise(request.member_id)).await?;
            vec![nospace_alarm(&request.member_id)]
        }
        AlarmAction::Activate => return Err(Status::unimplemented("this alarm cannot be activated manually")),
        AlarmAction::Deactivate => {
            let cleared: Vec<u64> = active.into_iter().filter(|id| includes_nospace && is_selected(id)).collect();
            let delete = |id: &u64| Op::Delete { start: alarm::alarm_key(*id), end: None };
            if !cleared.is_empty() {
                api.store.txn(Txn { then: cleared.iter().map(delete).collect(), ..Txn::default() }).await?;
            }
            cleared.iter().map(nospace_alarm).collect()
        }
    };
    Ok(AlarmResponse { header: api.current_header(), alarms })
}

pub async fn status(api: &Api) -> Result<StatusResponse, Status> {
    let status = api.store.status();
    let mut errors = if status.leader_id == 0 { vec![Status::NO_LEADER.message.into_owned()] } else { Vec::new() };
    errors.extend(api.store.alarms().iter().map(|id| format!("memberID:{id} alarm:NOSPACE ")));
    let is_learner = api.store.membership().borrow().learners.contains(&status.member_id);
    Ok(StatusResponse {
        header: api.header(status.revision),
        version: VERSION.to_owned(),
        db_size: (status.log_bytes + status.bytes) as i64,
        leader: status.leader_id,
        raft_index: status.applied_index,
        raft_term: status.term,
        raft_applied_index: status.applied_index,
        errors,
        db_size_in_use: status.bytes as i64,
        db_size_quota: status.quota_bytes as i64,
        is_learner,
        storage_version: storage_version(),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// Does nothing: the store frees disk space automatically.
pub async fn defragment(api: &Api) -> Result<DefragmentResponse, Status> {
    Ok(DefragmentResponse { header: api.current_header() })
}

pub async fn hash(api: &Api) -> Result<HashResponse, Status> {
    let snapshot = api.store.snapshot();
    Ok(HashResponse { header: api.header(snapshot.revision()), hash: hash_of(&snapshot).await })
}

pub async fn hash_kv(api: &Api, request: HashKvRequest) -> Result<HashKvResponse, Status> {
    let (current_revision, snapshot) = kv::snapshot(api, request.revision)?;
    Ok(HashKvResponse {
        header: api.header(current_revision),
        hash: hash_of(&snapshot).await,
        compact_revision: api.store.compact_revision().map_or(-1, |revision| revision as i64),
        hash_revision: snapshot.revision() as i64,
    })
}

/// Hashes the keys. Members agree at the same revision, whatever history each retains.
async fn hash_of(snapshot: &Snapshot) -> u32 {
    let snapshot = snapshot.clone();
    let hashed = utils::spawn_blocking(move || digest(&snapshot)).await;
    hashed.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn digest(snapshot: &Snapshot) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let mut record = Vec::new();
    for kv in snapshot.map.values() {
        record.clear();
        snapshot::put_key_value(&mut record, kv);
        hasher.update(&record);
    }
    hasher.finalize()
}

pub async fn auth_status(api: &Api) -> Result<AuthStatusResponse, Status> {
    const AUTH_REVISION: Revision = 1;
    Ok(AuthStatusResponse { header: api.current_header(), enabled: false, auth_revision: AUTH_REVISION })
}

/// Serves `UserList`, `RoleList` and `AuthDisable`: the lists are empty, and auth is already disabled.
pub async fn auth_noop(api: &Api) -> Result<AuthDisableResponse, Status> {
    Ok(AuthDisableResponse { header: api.current_header() })
}

pub async fn health(_request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    Ok(HealthCheckResponse { status: ServingStatus::Serving.into() })
}
