//! The etcd `Cluster` service, and the `Maintenance` calls `MoveLeader` and `Snapshot`.

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use ring::digest::{Context, SHA256};
use tonic::Code;

use super::{
    api::{Api, Archive, ClusterChange, ClusterError, storage_version},
    messages::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
        MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
        MoveLeaderRequest, MoveLeaderResponse, SnapshotResponse,
    },
    status::Status,
};
use crate::MemberInfo;

impl From<ClusterError> for Status {
    fn from(error: ClusterError) -> Status {
        match error {
            ClusterError::NotFound => Status { code: Code::NotFound, message: "etcdserver: member not found".into() },
            ClusterError::Exists => Status::precondition("etcdserver: Peer URLs already exists"),
            ClusterError::NotLearner => Status::precondition("etcdserver: can only promote a learner member"),
            ClusterError::NotInSync => {
                Status::precondition("etcdserver: can only promote a learner member which is in sync with leader")
            }
            ClusterError::Unavailable => Status::NO_LEADER,
            ClusterError::Other(message) => Status { code: Code::Unknown, message: message.into() },
        }
    }
}

pub async fn list(api: &Api, request: MemberListRequest) -> Result<MemberListResponse, Status> {
    if request.linearizable {
        api.store.read_barrier().await?;
    }
    Ok(MemberListResponse { header: api.current_header(), members: members(api) })
}

fn members(api: &Api) -> Vec<Member> {
    let (membership, mut member_infos) = (api.store.membership().borrow().clone(), api.store.snapshot().members());
    let member = |id: u64| {
        let MemberInfo { name, peer_urls, client_urls, .. } = member_infos.remove(&id).unwrap_or_default();
        Member { id, name, peer_urls, client_urls, is_learner: membership.learners.contains(&id) }
    };
    let mut ids: Vec<u64> = membership.ids().collect();
    ids.sort_unstable();
    ids.into_iter().map(member).collect()
}

pub async fn add(api: &Api, request: MemberAddRequest) -> Result<MemberAddResponse, Status> {
    if request.peer_urls.is_empty() {
        return Err(Status {
            code: Code::InvalidArgument,
            message: "etcdserver: given member URLs are invalid".into(),
        });
    }
    let id = api.cluster.change(ClusterChange::Add { peer_urls: request.peer_urls.clone() }).await?;
    // Add the new member to the response if it is missing: this member may apply the change later than the leader.
    let member = Member { id, peer_urls: request.peer_urls, is_learner: true, ..Member::default() };
    let mut members = members(api);
    if members.iter().all(|existing| existing.id != id) {
        members.push(member.clone());
    }
    Ok(MemberAddResponse { header: api.current_header(), member: Some(member), members })
}

pub async fn remove(api: &Api, request: MemberRemoveRequest) -> Result<MemberRemoveResponse, Status> {
    let id = api.cluster.change(ClusterChange::Remove(request.id)).await?;
    let members = members(api).into_iter().filter(|member| member.id != id).collect();
    Ok(MemberRemoveResponse { header: api.current_header(), members })
}

pub async fn update(api: &Api, request: MemberUpdateRequest) -> Result<MemberUpdateResponse, Status> {
    api.cluster.change(ClusterChange::Update { id: request.id, peer_urls: request.peer_urls }).await?;
    Ok(MemberUpdateResponse { header: api.current_header(), members: members(api) })
}

pub async fn promote(api: &Api, request: MemberPromoteRequest) -> Result<MemberPromoteResponse, Status> {
    let id = api.cluster.change(ClusterChange::Promote(request.id)).await?;
    let mut members = members(api);
    members.iter_mut().filter(|member| member.id == id).for_each(|member| member.is_learner = false);
    Ok(MemberPromoteResponse { header: api.current_header(), members })
}

pub async fn move_leader(api: &Api, request: MoveLeaderRequest) -> Result<MoveLeaderResponse, Status> {
    let membership = api.store.membership().borrow().clone();
    if !membership.is_leader() {
        return Err(Status::precondition("etcdserver: not leader"));
    }
    if !membership.voters.contains(&request.target_id) {
        return Err(Status::precondition("etcdserver: bad leader transferee"));
    }
    if api.store.transfer_leadership_to(request.target_id).await {
        return Ok(MoveLeaderResponse { header: api.current_header() });
    }
    Err(Status {
        code: Code::Unavailable,
        message: "etcdserver: request timed out, leader transfer took too long".into(),
    })
}

/// Streams a snapshot, followed by the SHA-256 digest that clients verify.
pub async fn snapshot(api: Api) -> Result<impl Stream<Item = tonic::Result<SnapshotResponse>>, Status> {
    let Archive { len, chunks } = api.cluster.archive().await?;
    let blobs = stream::try_unfold((chunks, Some(Context::new(&SHA256))), |(mut chunks, hasher)| async move {
        let Some(mut hasher) = hasher else { return Ok(None) };
        let Some(chunk) = chunks.try_next().await.map_err(|error| tonic::Status::aborted(error.to_string()))? else {
            return Ok(Some((Bytes::copy_from_slice(hasher.finish().as_ref()), (chunks, None))));
        };
        hasher.update(&chunk);
        tonic::Result::<_>::Ok(Some((chunk, (chunks, Some(hasher)))))
    });
    let mut remaining_bytes = len + SHA256.output_len() as u64;
    Ok(blobs.map_ok(move |blob: Bytes| {
        remaining_bytes -= blob.len() as u64;
        SnapshotResponse { header: api.current_header(), remaining_bytes, blob, version: storage_version() }
    }))
}
