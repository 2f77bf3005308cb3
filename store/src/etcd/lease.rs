//! The etcd `Lease` service.

use std::time::Duration;

use futures_util::{Stream, stream};
use tonic::Streaming;

use super::{
    api::Api,
    kv::lease_id,
    messages::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesResponse,
        LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    },
    status::Status,
};
use crate::{Error, LeaseId};

/// etcd's TTL bounds, in seconds. Shorter TTLs are raised, longer ones rejected.
const MIN_TTL_SECONDS: i64 = 2;
const MAX_TTL_SECONDS: i64 = 9_000_000_000;

pub async fn grant(api: &Api, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
    if request.ttl > MAX_TTL_SECONDS {
        return Err(Status::LEASE_TTL_TOO_LARGE);
    }
    let seconds = request.ttl.max(MIN_TTL_SECONDS);
    let ttl = Duration::from_secs(seconds as u64);
    let LeaseId(id) = match lease_id(request.id) {
        None => api.store.lease_grant(ttl).await?,
        Some(id) => api.store.lease_grant_as(id, ttl).await?,
    };
    Ok(LeaseGrantResponse { header: api.current_header(), id: id as i64, ttl: seconds, error: String::new() })
}

pub async fn revoke(api: &Api, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
    api.store.lease_revoke(LeaseId(request.id as u64)).await?;
    Ok(LeaseRevokeResponse { header: api.current_header() })
}

/// Renews a lease for each request, until the client closes its side or the server stops.
pub fn keep_alive(
    api: Api,
    requests: Streaming<LeaseKeepAliveRequest>,
) -> impl Stream<Item = tonic::Result<LeaseKeepAliveResponse>> {
    stream::try_unfold((api, requests), |(api, mut requests)| async move {
        let request = tokio::select! {
            request = requests.message() => request?,
            () = api.stopped() => return Err(tonic::Status::from(Status::STOPPED)),
        };
        let Some(LeaseKeepAliveRequest { id }) = request else { return Ok(None) };
        let response = renew(&api, id).await?;
        Ok(Some((response, (api, requests))))
    })
}

/// Responds with the lease's TTL, or 0 if the lease does not exist.
async fn renew(api: &Api, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
    // Read the revision first: the lease may be gone at a later one.
    let header = api.current_header();
    let ttl = match api.store.lease_keep_alive(LeaseId(id as u64)).await {
        Ok(ttl) => ttl.as_secs() as i64,
        Err(Error::LeaseNotFound { .. }) => 0,
        Err(error) => return Err(error.into()),
    };
    Ok(LeaseKeepAliveResponse { header, id, ttl })
}

pub async fn time_to_live(api: &Api, request: LeaseTimeToLiveRequest) -> Result<LeaseTimeToLiveResponse, Status> {
    api.store.read_barrier().await?;
    let header = api.current_header();
    let Some(lease) = api.store.lease(LeaseId(request.id as u64)) else {
        return Ok(LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() });
    };
    Ok(LeaseTimeToLiveResponse {
        header,
        id: request.id,
        ttl: lease.remaining.as_secs() as i64,
        granted_ttl: lease.ttl.as_secs() as i64,
        keys: if request.keys { lease.keys } else { Vec::new() },
    })
}

pub async fn leases(api: &Api) -> Result<LeaseLeasesResponse, Status> {
    api.store.read_barrier().await?;
    let leases = api.store.leases().into_iter().map(|LeaseId(id)| LeaseStatus { id: id as i64 }).collect();
    Ok(LeaseLeasesResponse { header: api.current_header(), leases })
}
